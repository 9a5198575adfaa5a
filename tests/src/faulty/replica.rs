//! Runs a state machine of [`adversary`](crate::adversary) in a real server. It can also ignore
//! some clients, or delay all messages.

use std::collections::BTreeMap;

use bts_core::ids::{Lsn, PublicKey, ReplicaId};
use bts_core::replica::{Input, Outgoing, Outputs};
use bts_core::time::{Span, Time};
use bts_replica::{Start, StateMachine};

use super::behavior::Behavior;
use crate::adversary::Adversaries;
use crate::kit::machine::ReplicaMachine;
use crate::kit::rng::Rng;

/// Maximum delay of a message.
const DELAY_MS_MAX: u64 = 1000;

/// A faulty state machine, and the messages that it delays.
#[derive(Debug)]
pub(super) struct FaultyReplica {
    machine: Box<dyn ReplicaMachine>,
    delivery: Delivery,
    rng: Rng,
    /// Whether [`Delivery::Selective`] ignores each client key: every second one, in the order in
    /// which they connected.
    ignored: BTreeMap<PublicKey, bool>,
    late: BTreeMap<(Time, u64), Outgoing>,
    counted: u64,
    /// The number of records that the store had at the start. The machine ignores these records,
    /// and numbers its own from 1.
    ignored_records: u64,
}

/// How the replica delivers its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Delivery {
    Normal,
    /// Some clients are ignored.
    Selective,
    Delayed,
}

impl FaultyReplica {
    /// Creates a replica with this behavior. The replica's id is the seed of its random choices.
    pub(super) fn new(start: Start<'_>, behavior: Behavior) -> Self {
        let options = start.options;
        let mut rng = Rng::new(u64::from(options.id.0));
        let adversaries = Adversaries::new(options.configuration.clone());
        let kind = behavior.kind();
        Self {
            machine: kind.machine(options, adversaries, rng.fork()),
            delivery: match behavior {
                Behavior::Silent => Delivery::Selective,
                Behavior::Slow => Delivery::Delayed,
                _ => Delivery::Normal,
            },
            rng,
            ignored: BTreeMap::new(),
            late: BTreeMap::new(),
            counted: 0,
            ignored_records: start.log.last().map_or(0, |(lsn, _)| lsn.0),
        }
    }

    fn is_ignored(&self, outgoing: &Outgoing) -> bool {
        match outgoing {
            Outgoing::Client(client, _) => self.ignored.get(&client.key) == Some(&true),
            Outgoing::Peer(..) => false,
        }
    }

    fn send_later(&mut self, now: Time, outgoing: Outgoing) {
        let delay = Span::from_millis(self.rng.below(DELAY_MS_MAX));
        self.counted += 1;
        self.late.insert((now + delay, self.counted), outgoing);
    }

    fn send_due(&mut self, now: Time, out: &mut Outputs) {
        let later = self.late.split_off(&(now, u64::MAX));
        let due = std::mem::replace(&mut self.late, later);
        out.send.extend(due.into_values());
    }
}

impl StateMachine for FaultyReplica {
    fn handle(&mut self, now: Time, input: Input, out: &mut Outputs) {
        if let Input::ClientConnected(client) = &input {
            let second = self.ignored.len() % 2 == 1;
            self.ignored.entry(client.key).or_insert(second);
        }
        let input = match input {
            Input::Synced(lsn) => Input::Synced(Lsn(lsn.0.saturating_sub(self.ignored_records))),
            other => other,
        };
        let mut statement = Outputs::default();
        self.machine.handle(now, input, &mut statement);
        for outgoing in statement.send {
            match self.delivery {
                Delivery::Selective if self.is_ignored(&outgoing) => {}
                Delivery::Selective | Delivery::Normal => out.send.push(outgoing),
                Delivery::Delayed => self.send_later(now, outgoing),
            }
        }
        self.send_due(now, out);
        let moved = |(lsn, record): (Lsn, _)| (Lsn(lsn.0 + self.ignored_records), record);
        out.records.extend(statement.records.into_iter().map(moved));
        out.events.append(&mut statement.events);
    }

    fn deadline(&self) -> Option<(Time, &'static str)> {
        let late = self
            .late
            .keys()
            .next()
            .map(|(at, _)| (*at, "delayed message"));
        late.into_iter()
            .chain(self.machine.deadline())
            .min_by_key(|(at, _)| *at)
    }

    fn stream_next(&self, peer: ReplicaId) -> u64 {
        self.machine.stream_next(peer)
    }

    fn lies_about_files(&self) -> bool {
        true
    }
}
