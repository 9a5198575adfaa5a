//! The parameters, private keys and options of a simulated cluster.

use std::ops::Range;
use std::sync::Arc;

use bts_core::configuration::{Configuration, Policy};
use bts_core::ids::{ClientId, ClusterId, Incarnation, ReplicaId, Session};
use bts_core::time::Span;
use bts_core::verified::VerifiedRoots;
use bts_core::{client, replica};
use bts_test_signing::forge::ClientForge;
pub use bts_test_signing::public;
use ed25519_dalek::SigningKey;

use super::environment::network::NetworkConditions;
use crate::kit::constants::{FINAL_CLIENTS, MALICIOUS, STALE};
use crate::kit::keys::WALL_CLOCK_MAX_MS;
use crate::kit::rng::Rng;

/// The parameters of a simulated cluster.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The seed of all private keys and random choices.
    pub seed: u64,
    pub replicas: u16,
    /// How many replicas may be faulty.
    pub faults: usize,
    /// The rights in spaces, and the operators. [`Setup::configuration`] adds the list of clients.
    pub policy: Policy,
    /// How many keys of correct clients the cluster lists, apart from those of the final clients.
    pub client_keys: usize,
    pub conditions: NetworkConditions,
    /// Minimum and maximum duration of a sync, in microseconds.
    pub sync_us: (u64, u64),
    /// How many of a thousand messages are encoded and decoded.
    pub encoded_per_mille: u64,
    /// How much clocks may run fast or slow, in thousandths.
    pub skew_per_mille: u64,
    /// What the wall clocks of the replicas may show at the start, in milliseconds since 1970.
    pub wall_clocks_ms: Range<u64>,
    /// The limit of each store. All snapshots of correct replicas together must be shorter.
    pub store_bytes: u64,
    /// The timeout of ballot 0 (R-5.1a).
    pub ballot_timeout: Span,
    /// How long a version stays reserved.
    pub reservation: Span,
    /// When a client first repeats an unanswered request.
    pub resend: Span,
    /// With at least this many open requests, a client sends an `rdp` to a quorum first (R-4.2e).
    pub thrifty_from: usize,
    pub limits: replica::Limits,
    /// Signatures that any machine has verified. All machines share them, to save time.
    pub roots: VerifiedRoots,
    /// Candidates in one read.
    pub candidates: u8,
    /// How long clients wait to sign several messages together.
    pub batch_delay: Span,
}

impl Setup {
    /// Returns the setup of a cluster without faults. Each message takes 1 ms, and each sync 0.5
    /// ms.
    pub fn fault_free(replicas: u16, faults: usize) -> Self {
        Self {
            seed: 0,
            replicas,
            faults,
            policy: Policy::default(),
            client_keys: 16,
            conditions: NetworkConditions::reliable(1000),
            sync_us: (500, 500),
            encoded_per_mille: 1000,
            skew_per_mille: 0,
            // The wall clocks of replicas and clients differ by hours.
            wall_clocks_ms: 0..WALL_CLOCK_MAX_MS,
            store_bytes: 4 << 20,
            ballot_timeout: Span::from_millis(50),
            reservation: Span::from_millis(100),
            resend: Span::from_millis(50),
            thrifty_from: usize::MAX,
            limits: replica::Limits::default(),
            roots: VerifiedRoots::default(),
            candidates: 4,
            batch_delay: Span::from_micros(0),
        }
    }

    /// Makes the replicas summarize even small pages, for three of four seeds (R-4.6b).
    pub fn summarize_in_most_runs(&mut self) {
        if !self.seed.is_multiple_of(4) {
            self.limits.small_page_bytes = 0;
        }
    }

    /// Returns the first configuration. It also admits the malicious clients.
    pub fn configuration(&self) -> Arc<Configuration> {
        let keys = (0..self.replicas).map(|number| public(&self.replica_key(number)));
        let cluster = ClusterId(Rng::new(self.seed ^ 0xc1).bytes());
        let numbers = (0..self.client_keys).chain(MALICIOUS..=STALE);
        let numbers = numbers.chain(FINAL_CLIENTS..FINAL_CLIENTS + 2);
        let policy = Policy {
            clients: numbers
                .map(|number| public(&self.client_key(number)))
                .collect(),
            ..self.policy.clone()
        };
        let configuration = Configuration::new(cluster, 1, keys.collect(), self.faults, policy);
        Arc::new(configuration.expect("a legal size and distinct keys"))
    }

    pub fn replica_key(&self, number: u16) -> SigningKey {
        key(self.seed, 1 << 32 | u64::from(number))
    }

    pub fn client_key(&self, number: usize) -> SigningKey {
        key(self.seed, 2 << 32 | number as u64)
    }

    pub fn operator_key(&self, number: u16) -> SigningKey {
        key(self.seed, 3 << 32 | u64::from(number))
    }

    /// Returns a forge that signs as a malicious client. No correct client has its client key.
    pub fn client_forge(&self, first: &Configuration, number: usize) -> ClientForge {
        ClientForge::new(first, self.client_key(MALICIOUS + number), Session(1))
    }

    /// Returns the options of the replica with this key number.
    pub fn replica_options(
        &self,
        configuration: &Arc<Configuration>,
        number: u16,
    ) -> replica::Options {
        let key = self.replica_key(number);
        let place = configuration.replica_of(&public(&key));
        let Range { start, end } = self.wall_clocks_ms;
        let ahead_ms = Rng::new(self.seed ^ u64::from(number)).below(end - start);
        replica::Options {
            id: place.expect("a replica of this configuration"),
            configuration: Arc::clone(configuration),
            key,
            run: 0,
            ballot_timeout: self.ballot_timeout,
            reservation: self.reservation,
            limits: self.limits.clone(),
            roots: self.roots.clone(),
            started_at: Span::from_millis(start + ahead_ms),
        }
    }

    pub fn client_options(
        &self,
        configuration: &Arc<Configuration>,
        key: SigningKey,
        session: Session,
    ) -> client::Options {
        client::Options {
            configuration: Arc::clone(configuration),
            key,
            session,
            candidates: self.candidates,
            resend: self.resend,
            thrifty_from: self.thrifty_from,
            roots: self.roots.clone(),
        }
    }
}

/// Returns the incarnation of a replica's first log.
pub fn incarnation(id: ReplicaId) -> Incarnation {
    Incarnation(u64::from(id.0) + 1)
}

pub fn client_id(key: &SigningKey, session: Session) -> ClientId {
    ClientId {
        key: public(key),
        session,
    }
}

fn key(seed: u64, number: u64) -> SigningKey {
    SigningKey::from_bytes(&Rng::new(seed.rotate_left(17) ^ number).bytes())
}
