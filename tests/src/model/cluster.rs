//! The cluster that all models share: its keys, an entry, and the means to create replicas and
//! clients of bts-core.

use bts_core::client::{self, Client};
use bts_core::ids::{ReplicaId, Session, SpaceName, VersionId};
use bts_core::replica::Options;
use bts_core::time::{Span, Time};
use bts_core::tuple::Tuple;
use bts_core::verified::VerifiedRoots;
use bts_test_signing::Keys;

use crate::adversary::forge::ClientForge;

/// The time at which all models begin.
pub(super) const BEGIN: Time = Time::from_micros(1_000_000);

/// The seed of the key with which [`Cluster::reader`] signs.
const READER: u8 = 120;

/// The session of all clients that did not write the entry.
const SESSION: Session = Session(5);

/// A cluster, and an entry that a client wrote.
pub(super) struct Cluster {
    pub(super) keys: Keys,
    pub(super) space: SpaceName,
    pub(super) writer: ClientForge,
    /// The id of the entry.
    pub(super) id: VersionId,
    roots: VerifiedRoots,
}

impl Cluster {
    pub(super) fn new(replicas: usize, faults: usize) -> Self {
        let keys = Keys::new(0..replicas as u8, faults);
        let space = SpaceName::new("jobs").expect("a valid name");
        let writer = keys.session(100, Session(3));
        Self {
            id: writer.id(&space, 1),
            writer,
            space,
            roots: VerifiedRoots::default(),
            keys,
        }
    }

    /// Returns a client that takes entries. Different seeds give different keys.
    pub(super) fn client(&self, seed: u8) -> ClientForge {
        self.keys.session(seed, SESSION)
    }

    /// Returns the options of a replica.
    pub(super) fn options(&self, number: u16, ballot_timeout: Span) -> Options {
        let reservation = Span::from_millis(100);
        Options {
            run: 1,
            roots: self.roots.clone(),
            ..self
                .keys
                .replica_options(number, ballot_timeout, reservation)
        }
    }

    /// Returns a client that is connected to all replicas.
    pub(super) fn reader(&self) -> Client {
        let mut client = Client::new(self.keys.client_options(READER, SESSION));
        for replica in 0..self.keys.configuration.size().replicas() {
            let connected = client::Input::Connected(ReplicaId(replica as u16));
            client.handle(BEGIN, connected, &mut client::Outputs::default());
        }
        client
    }
}

/// Returns the tuple that consists of this number.
pub(super) fn tuple(number: u8) -> Tuple {
    Tuple(vec![u64::from(number).into()])
}
