//! Four real replicas in one thread. The allocator counts the memory of each. All inputs and
//! outputs are copied through their encoding, so a replica shares no allocation with the test or
//! with a peer.

use std::collections::{BTreeMap, VecDeque};

use allocation_counter::{measure, opt_out};
use bts_core::codec::{self, Payload};
use bts_core::ids::{ClientId, ContentHash, Lsn, ReplicaId, VersionId};
use bts_core::message::{ClientRequest, PeerMessage, ReplyBody};
use bts_core::replica::{Input, Options, Outgoing, Outputs, Record, Replica};
use bts_core::time::{Span, Time};

pub(crate) const REPLICAS: u16 = 4;

pub(crate) struct Cluster {
    pub(crate) replicas: Vec<Metered>,
    pub(crate) now: Time,
    /// The replies to all clients, until the test takes them.
    pub(crate) replies: Vec<(ClientId, ReplyBody)>,
    /// Messages between replicas, with their senders and receivers.
    in_flight: VecDeque<(ReplicaId, ReplicaId, PeerMessage)>,
}

pub(crate) struct Metered {
    pub(crate) replica: Replica,
    /// The bytes that the replica has allocated and not freed.
    pub(crate) bytes: i64,
    options: Options,
    /// The records that are not obsolete.
    log: BTreeMap<Lsn, Record>,
    unsynced: Option<Lsn>,
}

impl Cluster {
    /// Starts the replicas, and connects them to each other.
    pub(crate) fn start(options: impl Fn(u16) -> Options) -> Self {
        let start = |number| Metered::restore(options(number), Time::ZERO, BTreeMap::new());
        let mut cluster = Self {
            replicas: (0..REPLICAS).map(start).collect(),
            now: Time::ZERO,
            replies: Vec::new(),
            in_flight: VecDeque::new(),
        };
        for (one, other) in
            (0..REPLICAS).flat_map(|one| (0..REPLICAS).map(move |other| (one, other)))
        {
            if one != other {
                cluster.step(one, || Input::PeerConnected(ReplicaId(other), 0));
            }
        }
        cluster
    }

    /// Passes a request to a replica. Returns the number of allocations that this took.
    pub(crate) fn request(&mut self, to: u16, from: ClientId, request: &ClientRequest) -> u64 {
        self.step(to, || Input::Client(from, copy(request)))
    }

    /// Passes an input to a replica. Returns the number of allocations that this took.
    pub(crate) fn step(&mut self, to: u16, input: impl FnOnce() -> Input) -> u64 {
        let metered = &mut self.replicas[usize::from(to)];
        let used = measure(|| {
            let mut out = Outputs::default();
            metered.replica.handle(self.now, input(), &mut out);
            opt_out(|| {
                for (lsn, record) in &out.records {
                    metered.log.insert(*lsn, copy(record));
                    metered.unsynced = Some(*lsn);
                }
                out.obsolete
                    .iter()
                    .for_each(|lsn| _ = metered.log.remove(lsn));
                for outgoing in &out.send {
                    match outgoing {
                        Outgoing::Client(to, reply) => self.replies.push((*to, copy(&reply.body))),
                        Outgoing::Peer(peer, message) => {
                            self.in_flight
                                .push_back((ReplicaId(to), *peer, copy(message)));
                        }
                    }
                }
            });
        });
        metered.bytes += used.bytes_current;
        used.count_total
    }

    /// Syncs the disks, delivers the messages between replicas and runs the timers that are due,
    /// until nothing is left to do.
    pub(crate) fn settle(&mut self) {
        while (0..REPLICAS).fold(false, |any, number| self.wake(number) | any) {
            while let Some((from, to, message)) = self.in_flight.pop_front() {
                self.step(to.0, || Input::Peer(from, copy(&message)));
            }
        }
    }

    /// Syncs the disk of a replica, or runs its timers. Returns false if the cluster had nothing to
    /// do.
    fn wake(&mut self, number: u16) -> bool {
        let metered = &mut self.replicas[usize::from(number)];
        let is_due = metered
            .replica
            .deadline()
            .is_some_and(|(at, _)| at <= self.now);
        match metered.unsynced.take() {
            Some(lsn) => self.step(number, || Input::Synced(lsn)),
            None if is_due => self.step(number, || Input::Tick),
            None => return !self.in_flight.is_empty(),
        };
        true
    }

    /// Lets time pass, and calls `check` after each instant at which a replica had something to do.
    pub(crate) fn run_for(&mut self, span: Span, mut check: impl FnMut(&Self)) {
        let end = self.now + span;
        loop {
            self.settle();
            check(self);
            let deadlines = self
                .replicas
                .iter()
                .filter_map(|metered| metered.replica.deadline());
            match deadlines.map(|(at, _)| at).min().filter(|at| *at <= end) {
                Some(at) => self.now = at,
                None => return self.now = end,
            }
        }
    }
}

impl Metered {
    fn restore(options: Options, now: Time, log: BTreeMap<Lsn, Record>) -> Self {
        let mut made = None;
        let used = measure(|| {
            let records = log.iter().map(|(lsn, record)| (*lsn, copy(record)));
            let out = &mut Outputs::default();
            made = Some(Replica::restore(options.clone(), now, records, out));
        });
        Self {
            replica: made.expect("it was made").expect("a good log"),
            bytes: used.bytes_current,
            options,
            log,
            unsynced: None,
        }
    }

    /// Returns a second replica that has only replayed the write-ahead log of this one.
    pub(crate) fn restarted(&self, now: Time) -> Self {
        Self::restore(self.options.clone(), now, self.log.clone())
    }

    pub(crate) fn present(&self) -> Vec<(VersionId, ContentHash)> {
        self.replica
            .present_contents()
            .map(|content| copy(&content))
            .collect()
    }
}

fn copy<T: Payload>(value: &T) -> T {
    codec::decode_peer(&codec::encode(value)).expect("it was just encoded")
}
