//! The malicious processes of the fuzz targets. Their messages come from the generator that the
//! simulator uses too.

use bts_core::client::{Op, Wanted};
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{ClientId, ReplicaId, RequestId, TakeNumber};
use bts_core::message::{ClientRequest, PeerMessage, Reply};

use crate::adversary::Adversaries;
use crate::adversary::forge::ReplicaForge;
use crate::adversary::random_messages::RandomMessages;
use crate::kit::node::Message;
use crate::kit::rng::Rng;
use crate::sim::cluster::{out, read, swap, take};
use crate::sim::setup::Setup;

/// The `expect` message for the generator, which returns a value whenever it has the keys of a
/// replica and of a client.
pub(super) const HAS_KEYS: &str = "a replica and a client can sign";

/// Returns a message of a malicious process. The bytes determine it.
pub fn message_from(bytes: &[u8]) -> Message {
    let faulty = Faulty::new(&Setup::fault_free(4, 1), &[0, 1, 2, 3]);
    let rng = &mut Rng::from_input(bytes);
    match rng.below(3) {
        0 => Message::Request(faulty.request(rng)),
        1 => Message::Reply(faulty.reply(&faulty.request(rng), rng)),
        _ => Message::Peer(faulty.peer_message(rng)),
    }
}

/// The keys and the knowledge of some faulty replicas and two malicious clients.
pub(super) struct Faulty {
    pub(super) adversaries: Adversaries,
    pub(super) names: Vec<ClientId>,
}

impl Faulty {
    pub(super) fn new(setup: &Setup, replicas: &[u16]) -> Self {
        let configuration = setup.configuration();
        let replica =
            |n: &u16| ReplicaForge::new(&configuration, ReplicaId(*n), setup.replica_key(*n));
        let client = |n| setup.client_forge(&configuration, n);
        let adversaries = Adversaries::new(configuration.clone());
        adversaries.knowledge().replicas = replicas.iter().map(replica).collect();
        adversaries.knowledge().clients = (0..2).map(client).collect();
        let names = (0..2).map(|n| client(n).identity()).collect();
        Self { adversaries, names }
    }

    pub(super) fn random<'a>(&'a self, rng: &'a mut Rng) -> RandomMessages<'a> {
        RandomMessages::wide(&self.adversaries, rng)
    }

    /// Returns a request. Its numbers are small, so that several requests use the same ones.
    pub(super) fn request(&self, rng: &mut Rng) -> ClientRequest {
        ClientRequest {
            request: RequestId(rng.below(8)),
            settled_below: TakeNumber(rng.below(4)),
            body: self.random(rng).request().expect(HAS_KEYS),
        }
    }

    /// Returns a reply to this request. Sometimes the reply does not fit the request.
    pub(super) fn reply(&self, asked: &ClientRequest, rng: &mut Rng) -> Reply {
        let request = if rng.once_in(16) {
            RequestId(rng.below(16))
        } else {
            asked.request
        };
        let body = if rng.once_in(2) {
            self.random(rng).reply()
        } else {
            self.random(rng).reply_to(&asked.body)
        };
        let body = body.expect(HAS_KEYS);
        Reply { request, body }
    }

    pub(super) fn peer_message(&self, rng: &mut Rng) -> PeerMessage {
        self.random(rng).peer_message().expect(HAS_KEYS)
    }

    /// Returns an operation for a correct client. Listings, counts, reservations, watches and
    /// operations on keys occur only if `of_any_kind` is true.
    pub(super) fn operation(&self, of_any_kind: bool, rng: &mut Rng) -> Op {
        let mut random = self.random(rng);
        match random.rng.below(if of_any_kind { 12 } else { 6 }) {
            0 => out(random.tuple()),
            kind @ (1 | 2) => read(random.template(), kind == 2),
            kind @ (3 | 4) => take(random.template(), kind == 4),
            5 => swap(random.template(), false, random.tuple()),
            6 => Op::List {
                after: None,
                space: random.space(),
                template: random.template(),
            },
            7 => Op::Get {
                id: random.key_id(),
            },
            8 => {
                let id = random.key_id();
                Op::CompareAndSwap {
                    hash: random.hash(&id).expect(HAS_KEYS),
                    replacement: random.replacement(&id, SignedBytes::NOBODY),
                    id,
                    partial_content: None,
                }
            }
            11 => Op::Reserve(Wanted {
                space: random.space(),
                template: random.template(),
                wait: random.rng.once_in(2),
                count: random.rng.index(70),
                has_lost: random.rng.once_in(2),
            }),
            10 => {
                let count = random.count();
                Op::Count {
                    space: count.space,
                    template: count.template,
                    by: count.by,
                }
            }
            _ => {
                let watch = random.watch();
                Op::Watch {
                    space: watch.space,
                    template: watch.template,
                    with_existing: random.rng.once_in(2),
                    with_taken: watch.with_taken,
                }
            }
        }
    }
}
