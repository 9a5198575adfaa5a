//! A client that batches its messages: it waits for a while, and then signs all new ones with one
//! signature. The real client does so while it has more input to read.

use bts_core::client::{self, Client};
use bts_core::time::{Span, Time};

use crate::kit::machine::ClientMachine;

#[derive(Debug)]
pub struct BatchingClient {
    client: Client,
    within: Span,
    signs_at: Option<Time>,
}

impl BatchingClient {
    /// Creates a client that waits for `within` before it signs. If `within` is 0, it signs at
    /// once.
    pub fn new(client: Client, within: Span) -> Self {
        Self {
            client,
            within,
            signs_at: None,
        }
    }
}

impl ClientMachine for BatchingClient {
    fn handle(&mut self, now: Time, input: client::Input, out: &mut client::Outputs) {
        self.client.accept(now, input, out);
        if !self.client.has_unsigned() {
            self.signs_at = None;
            return;
        }
        let signs_at = *self.signs_at.get_or_insert(now + self.within);
        if signs_at <= now {
            self.client.sign(now, out);
            self.signs_at = None;
        }
    }

    fn deadline(&self) -> Option<(Time, &'static str)> {
        let signs_at = self.signs_at.map(|at| (at, "a batch to sign"));
        let deadlines = [self.client.deadline(), signs_at];
        deadlines.into_iter().flatten().min()
    }

    fn is_idle(&self) -> bool {
        self.client.is_idle()
    }
}
