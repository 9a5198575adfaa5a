//! Keys and signed messages for tests. [`Keys`] signs for all processes of a cluster, and [`forge`]
//! for a single one.

pub mod archives;
pub mod forge;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, LazyLock};

use bts_core::configuration::{Configuration, Genesis, Policy};
use bts_core::consensus::certificate::{
    QuorumCertificate, SignedVote, Statement, VoteBatch, VoteKind,
};
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::Decision;
use bts_core::crypto::sign::{Kind, SignedBytes, Signer};
use bts_core::generation::Generation;
use bts_core::hash::{Digest, FileId};
use bts_core::ids::{
    Ballot, ClusterId, Incarnation, Lsn, PublicKey, ReplicaId, RunId, Session, TakeHash, VersionId,
};
use bts_core::peer_wals::{ReportedWal, WalHistory};
use bts_core::reconfiguration::Wish;
use bts_core::time::Span;
use bts_core::verified::{VerifiedRoots, Verifier};
use bts_core::{client, codec, replica};
use ed25519_dalek::SigningKey;

use crate::forge::{ClientForge, first_statement};

/// The id of the cluster, unless a test chooses another one.
pub const CLUSTER: ClusterId = ClusterId([9; 32]);

/// A configuration with the private keys of all its replicas. Each key is made from a seed of one
/// byte.
#[derive(Debug)]
pub struct Keys {
    pub configuration: Arc<Configuration>,
    pub verifier: Verifier,
    pub replicas: Vec<Signer>,
    first_seed: u8,
}

impl Keys {
    /// Creates the keys of four replicas, one of which may be faulty.
    pub fn of_four() -> Self {
        Self::new(0..4, 1)
    }

    /// Creates the first configuration of a cluster, with one replica for each seed, and the
    /// [`open_policy`].
    pub fn new(seeds: Range<u8>, faults: usize) -> Self {
        Self::of(seeds, faults, CLUSTER, 1, open_policy(), None)
    }

    /// Returns the same keys, for one stop of this configuration.
    pub fn for_stop(&self, stop: u64) -> Self {
        Self::with(self.first_seed, self.configuration.for_stop(stop))
    }

    /// Returns the wishes of all replicas for a stop.
    pub fn wishes(&self, stop: u64) -> Vec<SignedBytes> {
        let signers = self.for_stop(stop).replicas;
        signers
            .iter()
            .map(|signer| signer.sign(Kind::Wish, codec::encode(&Wish::Full)))
            .collect()
    }

    /// Returns the same replicas in another generation.
    pub fn after_checkpoint(&self, genesis: Genesis) -> Self {
        Self::with(
            self.first_seed,
            self.configuration.after_checkpoint(Some(genesis)),
        )
    }

    /// Returns the same replicas after backups have led to this generation.
    pub fn at(&self, generation: u64) -> Self {
        let genesis = self.configuration.genesis();
        Self::with(self.first_seed, self.configuration.at(generation, genesis))
    }

    fn with(first_seed: u8, configuration: Configuration) -> Self {
        let configuration = Arc::new(configuration);
        let seeds = (first_seed..).take(configuration.size().replicas());
        Self {
            first_seed,
            replicas: seeds
                .map(|seed| signer(&configuration, key(seed)))
                .collect(),
            verifier: Verifier::new(Arc::clone(&configuration)),
            configuration,
        }
    }

    /// Creates any configuration. With the `root` of earlier decisions, it is in generation 1.
    pub fn of(
        seeds: Range<u8>,
        faults: usize,
        cluster: ClusterId,
        number: u64,
        policy: Policy,
        root: Option<Digest>,
    ) -> Self {
        let replica_keys = seeds.clone().map(|seed| public(&key(seed))).collect();
        let genesis = root.map(|decisions_root| Genesis {
            generation: Generation {
                number: 1,
                first_recent: 0,
                key_floor: 0,
            },
            decisions_root,
            state: FileId::of(&[]),
        });
        let configuration =
            Configuration::with_genesis(cluster, number, replica_keys, faults, policy, genesis);
        Self::with(seeds.start, configuration.expect("a legal cluster"))
    }

    /// Returns the public key of a replica.
    pub fn key(&self, replica: u16) -> PublicKey {
        self.replica(replica).public()
    }

    /// Returns the signer of the client with this seed.
    pub fn client(&self, seed: u8) -> Signer {
        signer(&self.configuration, key(seed))
    }

    /// Returns a session of the client with this seed.
    pub fn session(&self, seed: u8, session: Session) -> ClientForge {
        ClientForge::new(&self.configuration, key(seed), session)
    }

    pub fn vote(&self, by: u16, kind: VoteKind, statement: &Statement) -> SignedVote {
        let generation = self.configuration.generation().number;
        SignedVote::new(self.replica(by), ReplicaId(by), generation, kind, statement)
    }

    /// Returns a vote as a replica sends it to its peers.
    pub fn batch(&self, by: u16, kind: VoteKind, statement: Statement) -> VoteBatch {
        let generation = self.configuration.generation().number;
        VoteBatch::sign(
            self.replica(by),
            ReplicaId(by),
            generation,
            vec![(kind, statement)],
        )
        .0
    }

    /// Returns a certificate with the votes of these replicas, even if they are too few.
    pub fn certificate(
        &self,
        kind: VoteKind,
        statement: &Statement,
        by: impl IntoIterator<Item = u16>,
    ) -> QuorumCertificate {
        let votes = by
            .into_iter()
            .map(|voter| self.vote(voter, kind, statement));
        QuorumCertificate {
            kind,
            payload: statement.to_payload(self.configuration.generation().number),
            votes: votes.map(|vote| (vote.replica, vote.signature)).collect(),
            inherited: None,
        }
    }

    /// Returns a decision for a take request, with the votes of these replicas in this ballot, even
    /// if they are too few.
    pub fn decision(
        &self,
        take: &SignedBytes,
        kind: VoteKind,
        ballot: u32,
        by: impl IntoIterator<Item = u16>,
    ) -> Decision {
        let first = first_statement(&self.configuration, take).expect("a take request");
        Decision {
            certificate: self.certificate(kind, &statement(&first.id, ballot, first.hash), by),
            take: take.clone(),
        }
    }

    pub fn promise(&self, by: u16, promise: &PromisePayload) -> SignedBytes {
        self.replica(by).sign(Kind::Promise, codec::encode(promise))
    }

    /// Returns the options of a replica, with default limits.
    pub fn replica_options(
        &self,
        number: u16,
        ballot_timeout: Span,
        reservation: Span,
    ) -> replica::Options {
        replica::Options {
            id: ReplicaId(number),
            configuration: Arc::clone(&self.configuration),
            key: key(self.first_seed + number as u8),
            run: 0,
            ballot_timeout,
            reservation,
            limits: replica::Limits::default(),
            roots: VerifiedRoots::default(),
            started_at: Span::default(),
        }
    }

    /// Returns the options of the client with this seed. The client sends each read to all
    /// replicas.
    pub fn client_options(&self, seed: u8, session: Session) -> client::Options {
        client::Options {
            configuration: Arc::clone(&self.configuration),
            key: key(seed),
            session,
            candidates: 4,
            resend: Span::from_millis(500),
            thrifty_from: usize::MAX,
            roots: VerifiedRoots::default(),
        }
    }

    fn replica(&self, number: u16) -> &Signer {
        &self.replicas[usize::from(number)]
    }
}

/// Returns a policy that gives all rights to the clients of all 256 seeds.
pub fn open_policy() -> Policy {
    static CLIENTS: LazyLock<BTreeSet<PublicKey>> =
        LazyLock::new(|| (0..=u8::MAX).map(|seed| public(&key(seed))).collect());
    Policy {
        clients: CLIENTS.clone(),
        ..Policy::default()
    }
}

/// Returns a valid policy for a cluster file. Its only client is also its operator.
pub fn policy_of(client: PublicKey) -> Policy {
    Policy {
        clients: [client].into(),
        operators: [client].into(),
        ..Policy::default()
    }
}

/// Returns the private key with this seed.
pub fn key(seed: u8) -> SigningKey {
    SigningKey::from_bytes(&[seed; 32])
}

pub fn public(key: &SigningKey) -> PublicKey {
    PublicKey(key.verifying_key().to_bytes())
}

/// Returns a signer that signs with this key in this configuration.
pub fn signer(configuration: &Configuration, key: SigningKey) -> Signer {
    Signer::new(key, *configuration.signing_context())
}

pub fn statement(id: &VersionId, ballot: u32, hash: TakeHash) -> Statement {
    Statement {
        id: id.clone(),
        ballot: Ballot(ballot),
        hash,
    }
}

/// Returns a write-ahead log in which one run has written all records.
pub fn reported_wal(incarnation: Incarnation, last: Lsn) -> ReportedWal {
    let run = RunId(5);
    let mut history = WalHistory::new(incarnation);
    history.extend(run, last, &[]);
    ReportedWal { history, run }
}
