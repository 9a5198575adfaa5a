//! Readers that begin after a take request was decided. A client of bts-core receives replies, and
//! the model checks whether it returns the entry.

use std::collections::BTreeMap;
use std::rc::Rc;

use bts_core::client::{Handle, Input, Op, Outcome, Outputs};
use bts_core::content::Content;
use bts_core::ids::ReplicaId;
use bts_core::message::{Candidate, Disclosed, Reply, VersionStatus};
use bts_core::time::Span;

use super::Bounds;
use super::messages::Messages;
use crate::kit::messages::found;
use crate::model::cluster::{BEGIN, tuple};

/// Whether clients return the entry, by the number of correct replicas that name it.
pub(super) struct Readers {
    bounds: Bounds,
    messages: Rc<Messages>,
    returned: BTreeMap<usize, bool>,
}

impl Readers {
    pub(super) fn new(bounds: &Bounds, messages: &Rc<Messages>) -> Self {
        Self {
            bounds: bounds.clone(),
            messages: Rc::clone(messages),
            returned: BTreeMap::new(),
        }
    }

    /// Returns whether a client returns the entry if `correct` correct replicas and all faulty ones
    /// name it.
    pub(super) fn is_misled(&mut self, correct: usize) -> bool {
        let (bounds, messages) = (&self.bounds, &self.messages);
        let uncontested = correct + bounds.faults;
        let returns = || (0..bounds.contents).any(|content| reads(messages, content, uncontested));
        *self.returned.entry(correct).or_insert_with(returns)
    }
}

/// Returns whether a client that reads this content gets it if `uncontested` replicas report it as
/// uncontested, and the others as contested.
fn reads(messages: &Messages, content: u8, uncontested: usize) -> bool {
    let (mut client, mut out) = (messages.cluster.reader(), Outputs::default());
    let op = Op::Read {
        space: messages.cluster.space.clone(),
        template: tuple(content).into(),
        wait: false,
    };
    client.handle(BEGIN, Input::Invoke(Handle(1), op), &mut out);
    let (_, read) = out.send.first().cloned().expect("a read is sent");
    let mut now = BEGIN + Span::from_millis(1);
    for replica in 0..messages.size().replicas() {
        let body = found(vec![candidate(messages, content, replica >= uncontested)]);
        let reply = Reply {
            request: read.request,
            body,
        };
        client.handle(
            now,
            Input::Reply(ReplicaId(replica as u16), reply),
            &mut out,
        );
    }
    for _ in 0..4 {
        if let Some((deadline, _)) = client.deadline() {
            now = now.max(deadline);
            client.handle(now, Input::Tick, &mut out);
        }
    }
    assert!(out.faults.is_empty(), "nobody lied: {:?}", out.faults);
    out.done
        .iter()
        .any(|(_, outcome)| matches!(outcome, Outcome::Found(_)))
}

fn candidate(messages: &Messages, content: u8, is_contested: bool) -> Candidate {
    let (hash, entry) = &messages.contents[usize::from(content)];
    Candidate {
        id: messages.cluster.id.clone(),
        hash: *hash,
        full: Some(Disclosed(Content::Signed(entry.clone()))),
        status: VersionStatus {
            contents: messages.contents.iter().map(|(hash, _)| *hash).collect(),
            is_contested,
            is_reserved: false,
        },
    }
}
