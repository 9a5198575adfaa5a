//! The cluster that all models share: its keys, an entry, and the means to run replicas and clients of bts-core.

use std::sync::Arc;

use bts_core::client::{self, Client};
use bts_core::configuration::{Configuration, Policy};
use bts_core::consensus::certificate::{Certificate, Statement, VoteBatch, VoteKind};
use bts_core::ids::{
    ClientRef, ClusterId, EntryId, Incarnation, PublicKey, ReplicaId, RequestId, Session,
    SpaceName, TakeNumber,
};
use bts_core::message::{ClientBody, ClientRequest};
use bts_core::replica::{Input, Limits, Options, Outputs, Replica};
use bts_core::time::{Span, Time};
use bts_core::tuple::Tuple;
use bts_core::verified::VerifiedRoots;
use ed25519_dalek::SigningKey;

use crate::adversary::forge::{self, ClientForge, ReplicaForge};

/// The time at which all models begin.
pub(super) const BEGIN: Time = Time::from_micros(1_000_000);

/// The seed of the key with which [`Cluster::reader`] signs.
pub(super) const READER: u8 = 120;

/// The session of all clients that did not write the entry.
const SESSION: Session = Session(5);

/// A cluster, and an entry that a client wrote.
pub(super) struct Cluster {
    pub(super) configuration: Arc<Configuration>,
    pub(super) space: SpaceName,
    pub(super) writer: ClientForge,
    /// The id of the entry.
    pub(super) id: EntryId,
    pub(super) replicas: Vec<ReplicaForge>,
    roots: VerifiedRoots,
}

impl Cluster {
    pub(super) fn new(replicas: usize, faults: usize) -> Self {
        let public = |seed| PublicKey(key(seed).verifying_key().to_bytes());
        let keys = (0..replicas as u8).map(public).collect();
        let cluster = ClusterId([9; 32]);
        let configuration = Configuration::new(cluster, 1, keys, faults, Policy::default());
        let configuration = Arc::new(configuration.expect("a legal cluster"));
        let space = SpaceName::new("jobs").expect("a legal name");
        let writer = ClientForge::new(&configuration, key(100), Session(3));
        let replica =
            |number| ReplicaForge::new(&configuration, ReplicaId(number), key(number as u8));
        Self {
            replicas: (0..replicas as u16).map(replica).collect(),
            id: writer.id(&space, 1),
            writer,
            space,
            roots: VerifiedRoots::default(),
            configuration,
        }
    }

    /// Returns a client that takes entries. Each has another seed.
    pub(super) fn client(&self, seed: u8) -> ClientForge {
        ClientForge::new(&self.configuration, key(seed), SESSION)
    }

    /// Returns the certificate that these replicas make with their votes.
    pub(super) fn certificate(
        &self,
        kind: VoteKind,
        said: &Statement,
        voters: impl IntoIterator<Item = u16>,
    ) -> Certificate {
        let voters = voters.into_iter();
        let votes = voters.map(|voter| self.replicas[usize::from(voter)].vote(kind, said));
        forge::certificate(&votes.collect::<Vec<_>>()).expect("at least one vote")
    }

    /// Returns a vote as a replica sends it to its peers.
    pub(super) fn vote(&self, replica: u16, kind: VoteKind, said: Statement) -> VoteBatch {
        self.replicas[usize::from(replica)].votes(vec![(kind, said)])
    }

    /// Returns the options of a replica.
    pub(super) fn options(&self, number: u16, ballot_timeout: Span) -> Options {
        Options {
            id: ReplicaId(number),
            configuration: Arc::clone(&self.configuration),
            key: key(number as u8),
            incarnation: Incarnation(1 + u64::from(number)),
            ballot_timeout,
            reservation: Span::from_millis(100),
            limits: Limits::default(),
            run: 1,
            roots: self.roots.clone(),
            started_at: Span::default(),
        }
    }

    /// Returns a client that is connected to all replicas.
    pub(super) fn reader(&self) -> Client {
        let mut client = Client::new(client::Options {
            configuration: Arc::clone(&self.configuration),
            key: key(READER),
            session: SESSION,
            candidates: 4,
            resend: Span::from_millis(500),
            thrifty_from: usize::MAX,
            roots: VerifiedRoots::default(),
        });
        for replica in 0..self.configuration.size().replicas() {
            let connected = client::Input::Connected(ReplicaId(replica as u16));
            client.handle(BEGIN, connected, &mut client::Outputs::default());
        }
        client
    }
}

fn key(seed: u8) -> SigningKey {
    SigningKey::from_bytes(&[seed; 32])
}

/// Returns the tuple that consists of this number.
pub(super) fn tuple(number: u8) -> Tuple {
    Tuple(vec![u64::from(number).into()])
}

/// Returns the client with this key.
pub(super) fn session_of(client: &ClientForge) -> ClientRef {
    ClientRef {
        key: client.public(),
        session: client.session(),
    }
}

/// Returns a request of a client that has settled none of its Takes.
pub(super) fn request(number: u64, body: ClientBody) -> ClientRequest {
    ClientRequest {
        request: RequestId(number),
        settled_below: TakeNumber(0),
        body,
    }
}

/// Lets a replica handle an input. All its records are durable at once.
pub(super) fn handle(replica: &mut Replica, now: Time, input: Input, out: &mut Outputs) {
    replica.handle(now, input, out);
    sync(replica, now, out);
}

/// Tells a replica that its records are durable, until that causes no further ones.
pub(super) fn sync(replica: &mut Replica, now: Time, out: &mut Outputs) {
    let mut synced = None;
    while let Some(last) = out.records.last().map(|(last, _)| *last)
        && synced != Some(last)
    {
        replica.handle(now, Input::Synced(last), out);
        synced = Some(last);
    }
}
