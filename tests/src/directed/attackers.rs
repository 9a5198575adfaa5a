//! Malicious clients that a schedule drives step by step, and the faulty replica that helps them.

use bts_core::client;
use bts_core::consensus::certificate::QuorumCertificate;
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::{Content, NewTuple};
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{Ballot, ContentHash, VersionId};
use bts_core::message::{ClientBody, PeerMessage};
use bts_core::time::{Span, Time};

use crate::adversary::forge::{ClientForge, take_hash_of};
use crate::adversary::misbehavior::Misbehavior;
use crate::adversary::{Adversaries, FaultKind};
use crate::kit::machine::ClientMachine;
use crate::kit::messages::client_request;
use crate::kit::messages::take_message;
use crate::kit::node::{Envelope, Message, Node, replica};
use crate::kit::rng::Rng;
use crate::sim::cluster::{Cluster, space, tuple};
use crate::sim::setup::Setup;

/// The number of the faulty replica.
pub const FAULTY: u16 = 3;

/// An entry that a malicious client has signed.
#[derive(Clone, Debug)]
pub struct Item {
    pub id: VersionId,
    pub content: ContentHash,
    pub signed: SignedBytes,
}

/// A client that sends only what a schedule makes it send.
#[derive(Debug)]
pub struct MaliciousClient {
    pub node: usize,
    pub forge: ClientForge,
    requests: u64,
}

impl MaliciousClient {
    /// Connects `N` malicious clients to all replicas.
    pub fn join<const N: usize>(c: &mut Cluster) -> [Self; N] {
        let clients = std::array::from_fn(|number| {
            let forge = c.world.setup.client_forge(&c.world.configuration, number);
            let node = c
                .world
                .add_client_machine(Box::new(Mute), forge.identity(), false);
            c.world.connect_client(node, 1);
            Self {
                node,
                forge,
                requests: 0,
            }
        });
        c.run_ms(10);
        clients
    }

    /// Signs an entry with this counter.
    pub fn item(&self, seq: u64, words: &str) -> Item {
        let id = self.forge.id(&space(), seq);
        let signed = self.forge.entry(id.clone(), tuple(words));
        let content = self.forge.content_hash(&signed);
        Item {
            id,
            content,
            signed,
        }
    }

    /// Signs a take request, or with a replacement a swap.
    pub fn take(&self, number: u64, item: &Item, replacement: Option<&str>) -> SignedBytes {
        let replacement = replacement.map(|words| NewTuple::from(tuple(words)));
        self.forge
            .take(number, item.id.clone(), item.content, replacement)
    }

    pub fn write(&mut self, c: &mut Cluster, item: &Item, to: &[u16]) {
        let entry = item.signed.clone();
        self.ask(c, to, &ClientBody::Out { entry });
    }

    /// Sends a take request together with the content of its entry.
    pub fn send_take(&mut self, c: &mut Cluster, item: &Item, take: &SignedBytes, to: &[u16]) {
        let content = Content::Signed(item.signed.clone());
        self.ask(c, to, &take_message(take.clone(), Some(content)));
    }

    /// Sends a request to these replicas.
    pub fn ask(&mut self, c: &mut Cluster, to: &[u16], body: &ClientBody) {
        self.requests += 1;
        for number in to {
            let request = client_request(self.requests, body.clone());
            c.world.send(Envelope {
                from: Node::Client(self.node),
                to: replica(*number),
                message: Message::Request(request),
            });
        }
    }
}

/// Creates a cluster of four replicas, of which s3 always misbehaves in these ways.
pub fn cluster_with_liar(misbehaviors: &[Misbehavior]) -> Cluster {
    let setup = Setup {
        // Longer than replicas wait for missing votes, as it is by default.
        ballot_timeout: Span::from_millis(200),
        ..Setup::fault_free(4, 1)
    };
    let configuration = setup.configuration();
    let options = setup.replica_options(&configuration, FAULTY);
    let always = misbehaviors.iter().map(|one| (one.clone(), 1000));
    let liar = FaultKind::Liar(always.collect());
    let machine = liar.machine(options, Adversaries::new(configuration), Rng::new(7));
    Cluster::with(setup, vec![(FAULTY, machine)])
}

/// Sends a message of the faulty replica to these replicas.
pub fn send_as_faulty(c: &mut Cluster, to: &[u16], message: &PeerMessage) {
    for number in to {
        c.world.send(Envelope {
            from: replica(FAULTY),
            to: replica(*number),
            message: Message::Peer(message.clone()),
        });
    }
}

/// Returns a promise of the faulty replica with this first vote and this prepared certificate.
pub fn promise(
    c: &Cluster,
    item: &Item,
    ballot: u32,
    first: Option<&SignedBytes>,
    prepared: Option<QuorumCertificate>,
    takes: &[&SignedBytes],
) -> SignedBytes {
    let hash = |take: &SignedBytes| take_hash_of(&c.world.configuration, take);
    c.forge(FAULTY).promise(&PromisePayload {
        id: item.id.clone(),
        ballot: Ballot(ballot),
        first: first.map(hash),
        prepared,
        takes: takes.iter().copied().map(hash).take(2).collect(),
    })
}

/// Sends a promise of the faulty replica to these replicas, with the take requests that it names.
pub fn send_promise(c: &mut Cluster, promise: SignedBytes, takes: &[&SignedBytes], to: &[u16]) {
    let takes = takes.iter().copied().cloned().collect();
    send_as_faulty(c, to, &PeerMessage::Promise { promise, takes });
}

/// A client that never acts by itself.
#[derive(Debug)]
struct Mute;

impl ClientMachine for Mute {
    fn handle(&mut self, _now: Time, _input: client::Input, _out: &mut client::Outputs) {}
}
