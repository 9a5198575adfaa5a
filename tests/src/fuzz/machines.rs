//! Fuzzes the state machine of a replica or of a client. The other processes are malicious, and the
//! bytes determine what they send. The machine must not panic, its messages must be decodable, and
//! a replica must limit the number of waiters.

use std::collections::BTreeSet;
use std::sync::Arc;

use bts_core::client::{self, Client, Handle};
use bts_core::codec;
use bts_core::ids::{Lsn, ReplicaId, Session};
use bts_core::message::{ClientBody, ClientRequest, ReplyBody, StatusReport};
use bts_core::replica::{self, Limits, Outgoing, Replica};
use bts_core::time::{Span, Time};

use super::faulty::Faulty;
use crate::kit::messages::client_request;
use crate::kit::node::Message;
use crate::kit::rng::Rng;
use crate::sim::setup::Setup;

/// Maximum number of inputs.
const STEPS_MAX: usize = 100;
/// Maximum number of messages that one input may cause. The protocol needs far fewer.
const SENT_MAX: usize = 500;
/// A low value for the limits of the replica, so that short inputs reach them.
const LIMIT: usize = 3;

/// Fuzzes a replica. One of its peers and two clients are malicious, and the other two peers send
/// nothing.
pub fn replica(bytes: &[u8]) {
    let mut setup = Setup::fault_free(4, 1);
    setup.ballot_timeout = Span::from_millis(20);
    let faulty = Faulty::new(&setup, &[3]);
    let mut options = setup.replica_options(faulty.adversaries.configuration(), 0);
    options.limits = Limits {
        open_votes_per_client: LIMIT,
        waiting_bytes_per_client: LIMIT * 2000,
        stored_bytes_per_client: 4096,
        index_chunk: 2,
        journal_removals: 1,
        ..Limits::default()
    };
    let mut host = ReplicaHost {
        machine: Replica::new(options),
        faulty,
        now: Time::ZERO,
        last: Lsn(0),
        report: None,
    };
    let mut rng = Rng::from_input(bytes);
    host.connect();
    for _ in 0..STEPS_MAX {
        if rng.is_exhausted() {
            break;
        }
        let input = host.input(&mut rng);
        host.handle(input);
    }
    host.end();
}

struct ReplicaHost {
    machine: Replica,
    faulty: Faulty,
    now: Time,
    last: Lsn,
    report: Option<Box<StatusReport>>,
}

impl ReplicaHost {
    fn connect(&mut self) {
        for name in self.faulty.names.clone() {
            self.handle(replica::Input::ClientConnected(name));
        }
        for peer in 1..4 {
            self.handle(replica::Input::PeerConnected(ReplicaId(peer), 0));
        }
    }

    fn input(&mut self, rng: &mut Rng) -> replica::Input {
        let which = rng.index(16);
        let client = self.faulty.names[rng.index(2)];
        let faulty = ReplicaId(3);
        match which {
            0..=5 => {
                let request = self.faulty.request(rng);
                replica::Input::Client(client, request)
            }
            6..=9 => replica::Input::Peer(faulty, self.faulty.peer_message(rng)),
            10 => match codec::decode_client(&rng.chunk()) {
                Ok(request) => replica::Input::Client(client, request),
                Err(_) => replica::Input::Tick,
            },
            11 => match codec::decode_peer(&rng.chunk()) {
                Ok(message) => replica::Input::Peer(faulty, message),
                Err(_) => replica::Input::Tick,
            },
            12 => replica::Input::Synced(self.last),
            13 => {
                self.now = self.now + Span::from_millis(u64::from(rng.byte()));
                replica::Input::Tick
            }
            14 => {
                self.handle(replica::Input::ClientDisconnected(client));
                replica::Input::ClientConnected(client)
            }
            _ => {
                self.handle(replica::Input::PeerDisconnected(faulty));
                replica::Input::PeerConnected(faulty, u64::from(rng.byte()))
            }
        }
    }

    fn handle(&mut self, input: replica::Input) {
        self.faulty.adversaries.learn_input(&input);
        let mut out = replica::Outputs::default();
        self.machine.handle(self.now, input, &mut out);
        self.last = out.records.last().map_or(self.last, |(lsn, _)| *lsn);
        assert!(out.send.len() <= SENT_MAX, "{} messages", out.send.len());
        for outgoing in out.send {
            let message = match outgoing {
                Outgoing::Client(_, reply) => Message::Reply(reply),
                Outgoing::Peer(_, message) => Message::Peer(message),
            };
            assert_eq!(message.over_the_wire().as_ref(), Ok(&message));
            match &message {
                Message::Peer(message) => self.faulty.adversaries.learn_from(ReplicaId(0), message),
                other => self.faulty.adversaries.learn(other),
            }
            if let Message::Reply(reply) = message
                && let ReplyBody::Report(report) = reply.body
            {
                self.report = Some(report);
            }
        }
        let stuck = self.machine.deadline().is_some_and(|(at, _)| at < self.now);
        assert!(!stuck, "{:?} is over", self.machine.deadline());
    }

    /// Asserts that the replica keeps no more waiters than two clients may have, and exactly two
    /// sessions.
    fn end(&mut self) {
        let inspect = client_request(99, ClientBody::Inspect);
        self.report = None;
        self.handle(replica::Input::Client(self.faulty.names[0], inspect));
        self.handle(replica::Input::Synced(self.last));
        let report = self.report.take().expect("somebody connected asked for it");
        assert!(report.waiters <= 2 * LIMIT as u64, "{report:?}");
        assert_eq!(report.sessions, 2);
    }
}

/// Fuzzes a client. All replicas are malicious, so its answers may be wrong. But it must not panic,
/// and its operations must end when they are cancelled.
pub fn client(bytes: &[u8]) {
    let setup = Setup::fault_free(4, 1);
    let faulty = Faulty::new(&setup, &[0, 1, 2, 3]);
    let configuration = Arc::clone(faulty.adversaries.configuration());
    let options = setup.client_options(&configuration, setup.client_key(0), Session(1));
    let mut host = ClientHost {
        machine: Client::new(options),
        faulty,
        now: Time::ZERO,
        asked: Vec::new(),
        open: BTreeSet::new(),
        begun: 0,
    };
    let mut rng = Rng::from_input(bytes);
    for id in 0..4 {
        host.handle(client::Input::Connected(ReplicaId(id)));
    }
    for _ in 0..STEPS_MAX {
        if rng.is_exhausted() {
            break;
        }
        let input = host.input(&mut rng);
        host.handle(input);
    }
    for handle in host.open.iter().copied().collect::<Vec<_>>() {
        host.handle(client::Input::Cancel(handle));
    }
    assert!(host.open.is_empty(), "what is cancelled ends");
}

struct ClientHost {
    machine: Client,
    faulty: Faulty,
    now: Time,
    asked: Vec<(ReplicaId, ClientRequest)>,
    open: BTreeSet<Handle>,
    begun: u64,
}

impl ClientHost {
    fn input(&mut self, rng: &mut Rng) -> client::Input {
        match rng.index(16) {
            0..=10 => self.reply(rng),
            11 => match codec::decode_client(&rng.chunk()) {
                Ok(reply) => client::Input::Reply(ReplicaId(rng.index(4) as u16), reply),
                Err(_) => client::Input::Tick,
            },
            12 if self.open.len() < 4 => self.invoke(rng),
            13 => {
                self.now = self.now + Span::from_millis(u64::from(rng.byte()));
                client::Input::Tick
            }
            14 => {
                let replica = ReplicaId(rng.index(4) as u16);
                self.handle(client::Input::Disconnected(replica));
                client::Input::Connected(replica)
            }
            _ => {
                let handles: Vec<_> = self.open.iter().copied().collect();
                let handle = rng.pick(&handles).copied();
                handle.map_or(client::Input::Tick, |handle| {
                    if rng.once_in(4) {
                        client::Input::Consumed(handle, rng.index(4))
                    } else {
                        client::Input::Cancel(handle)
                    }
                })
            }
        }
    }

    /// Returns a reply to one of the latest requests.
    fn reply(&mut self, rng: &mut Rng) -> client::Input {
        let latest: Vec<_> = self.asked.iter().rev().take(16).cloned().collect();
        let Some((to, request)) = rng.pick(&latest).cloned() else {
            return self.invoke(rng);
        };
        client::Input::Reply(to, self.faulty.reply(&request, rng))
    }

    fn invoke(&mut self, rng: &mut Rng) -> client::Input {
        let handle = Handle(self.begun);
        self.begun += 1;
        self.open.insert(handle);
        client::Input::Invoke(handle, self.faulty.operation(true, rng))
    }

    fn handle(&mut self, input: client::Input) {
        if let client::Input::Reply(_, reply) = &input {
            self.faulty
                .adversaries
                .learn(&Message::Reply(reply.clone()));
        }
        let mut out = client::Outputs::default();
        self.machine.handle(self.now, input, &mut out);
        assert!(out.send.len() <= SENT_MAX, "{} messages", out.send.len());
        for (to, request) in out.send {
            let request = Arc::unwrap_or_clone(request);
            let message = Message::Request(request.clone());
            assert_eq!(message.over_the_wire().as_ref(), Ok(&message));
            self.faulty.adversaries.learn(&message);
            self.asked.push((to, request));
        }
        for (handle, _) in out.done {
            assert!(self.open.remove(&handle), "{handle:?} ends twice");
        }
        let stuck = self.machine.deadline().is_some_and(|(at, _)| at < self.now);
        assert!(!stuck, "{:?} is over", self.machine.deadline());
    }
}
