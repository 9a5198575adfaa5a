//! Malicious clients and replicas for these tests, and functions that record messages.

use std::sync::{Arc, Mutex};

use bts_core::configuration::Policy;
use bts_core::consensus::ballot::owner;
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::Content;
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{Ballot, ContentHash, EntryId, ReplicaId, RequestId, Session, TakeNumber};
use bts_core::message::{ClientBody, ClientRequest, PeerMessage, TakeRequest};
use bts_core::time::Span;
use bts_core::tuple::Tuple;
use bts_tests::adversary::client;
use bts_tests::adversary::forge::{self, ClientForge};
use bts_tests::adversary::misbehavior::Misbehavior;
use bts_tests::adversary::{Adversaries, FaultKind};
use bts_tests::kit::node::{Flight, Message, Node, replica};
use bts_tests::kit::rng::Rng;
use bts_tests::sim::cluster::{Cluster, space};
use bts_tests::sim::setup::{Setup, client_ref};

/// A malicious client that a test drives step by step.
pub(crate) struct MaliciousClient {
    pub(crate) node: usize,
    pub(crate) forge: ClientForge,
    requests: u64,
}

/// An entry, with all that a Take needs.
#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) id: EntryId,
    pub(crate) hash: ContentHash,
    pub(crate) content: Content,
}

impl MaliciousClient {
    /// Connects a malicious client to all replicas.
    pub(crate) fn join(c: &mut Cluster) -> Self {
        let key = c.world.setup.client_key(1_000_000);
        let configuration = Arc::clone(&c.world.configuration);
        let forge = ClientForge::new(&configuration, key.clone(), Session(1));
        let mute = client::MaliciousClient::new(
            forge.clone(),
            Adversaries::new(configuration),
            0,
            Rng::new(1),
        );
        let identity = client_ref(&key, Session(1));
        let node = c.world.add_client_machine(Box::new(mute), identity, false);
        c.world.connect_client(node, 1);
        c.run_ms(10);
        Self {
            node,
            forge,
            requests: 0,
        }
    }

    /// Sends a request to one replica.
    pub(crate) fn tell(&mut self, c: &mut Cluster, to: u16, body: ClientBody) {
        self.requests += 1;
        let request = ClientRequest {
            request: RequestId(self.requests),
            settled_below: TakeNumber(0),
            body,
        };
        c.world.send(Flight {
            from: Node::Client(self.node),
            to: replica(to),
            message: Message::Request(request),
        });
    }

    /// Returns an entry that this client has signed.
    pub(crate) fn entry(&self, c: &Cluster, seq: u64, tuple: Tuple) -> Entry {
        let signed = self.forge.entry(self.forge.id(&space(), seq), tuple);
        Entry {
            id: self.forge.id(&space(), seq),
            hash: forge::content_hash(&c.world.configuration, &signed),
            content: Content::Signed(signed),
        }
    }

    pub(crate) fn write(&mut self, c: &mut Cluster, entry: &Entry, to: &[u16]) {
        let Content::Signed(signed) = &entry.content else {
            unreachable!("malicious clients write no replacements");
        };
        for replica in to {
            let entry = signed.clone();
            self.tell(c, *replica, ClientBody::Out { entry });
        }
    }

    /// Returns a request for the Take of an entry, which may have a replacement.
    pub(crate) fn take(
        &self,
        entry: &Entry,
        number: u64,
        replacement: Option<Tuple>,
    ) -> TakeRequest {
        let replacement = replacement.map(Into::into);
        let take = self
            .forge
            .take(number, entry.id.clone(), entry.hash, replacement);
        TakeRequest {
            take,
            content: Some(entry.content.clone()),
        }
    }
}

/// Returns the counter of an entry whose ballot 1 belongs to this replica.
pub(crate) fn number_owned_by(c: &Cluster, forge: &ClientForge, owned_by: u16) -> u64 {
    let size = c.world.configuration.size();
    let mut numbers = 0..1000;
    let is_owned = |seq: &u64| {
        let id = forge.id(&space(), *seq);
        owner(size, &id, Ballot(1)) == ReplicaId(owned_by)
    };
    numbers.find(is_owned).expect("every replica owns some")
}

/// Creates four replicas. s3 always misbehaves in these ways.
pub(crate) fn beside(misbehaviors: &[Misbehavior], policy: Policy) -> Cluster {
    let setup = Setup {
        policy,
        // Longer than replicas wait for missing votes, as it is by default.
        ballot_timeout: Span::from_millis(200),
        ..Setup::calm(4, 1)
    };
    let configuration = setup.configuration();
    let options = setup.replica_options(&configuration, 3);
    let misbehaviors = misbehaviors
        .iter()
        .map(|misbehavior| (misbehavior.clone(), 1000))
        .collect();
    let adversaries = Adversaries::new(configuration);
    let machine = FaultKind::Liar(misbehaviors).machine(options, adversaries, Rng::new(7));
    Cluster::with(setup, vec![(3, machine)])
}

/// Creates four replicas. s3 votes for everything, claims everything, and finds nothing.
pub(crate) fn beside_an_accomplice() -> Cluster {
    beside(
        &[Misbehavior::Agree, Misbehavior::Boast, Misbehavior::Empty],
        Policy::default(),
    )
}

/// Returns a promise of s3 that names this Take. s3 may claim that it voted for the Take.
pub(crate) fn promise_of_s3(
    c: &Cluster,
    entry: &Entry,
    ballot: u32,
    request: &TakeRequest,
    voted: bool,
) -> SignedBytes {
    let hash = forge::take_hash_of(&c.world.configuration, &request.take);
    c.forge(3).promise(&PromisePayload {
        id: entry.id.clone(),
        ballot: Ballot(ballot),
        first: voted.then_some(hash),
        prepared: None,
        takes: vec![hash],
    })
}

/// Sends this promise of s3 to the others, with its Take.
pub(crate) fn promise_to_all(c: &mut Cluster, promise: &SignedBytes, request: &TakeRequest) {
    for to in 0..3 {
        let message = PeerMessage::Promise {
            promise: promise.clone(),
            takes: vec![request.take.clone()],
        };
        say(c, 3, to, message);
    }
}

/// Sends a message from one replica to another.
pub(crate) fn say(c: &mut Cluster, from: u16, to: u16, message: PeerMessage) {
    c.world.send(Flight {
        from: replica(from),
        to: replica(to),
        message: Message::Peer(message),
    });
}

/// Records what `pick` returns for the messages that are sent from now on.
pub(crate) fn overhear<T: Send + 'static>(
    c: &mut Cluster,
    pick: impl Fn(&Flight) -> Option<T> + Send + 'static,
) -> Arc<Mutex<Vec<T>>> {
    let heard = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&heard);
    c.world.lose(move |flight| {
        recorded.lock().expect("one thread").extend(pick(flight));
        false
    });
    heard
}

/// Returns whether a replica sends this message to one of these.
pub(crate) fn between_replicas_to(flight: &Flight, to: &[u16]) -> bool {
    matches!(flight.from, Node::Replica(_)) && to.iter().any(|to| flight.to == replica(*to))
}
