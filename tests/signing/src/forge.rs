//! The keys of single replicas and clients. They sign anything, whether it is true or not, so
//! adversaries use them too. No adversary can forge the signature of another key.

use bts_core::codec;
use bts_core::configuration::Configuration;
use bts_core::consensus::certificate::{
    QuorumCertificate, SignedVote, Statement, VoteBatch, VoteKind,
};
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::{Attributes, Content, EntryPayload, NewTuple, TakeRequest};
use bts_core::crypto::batch;
use bts_core::crypto::sign::{BatchSignature, Kind, SignedBytes, Signer, SigningContext};
use bts_core::generation::Generation;
use bts_core::ids::{
    ClientId, ClusterId, ContentHash, PublicKey, ReplicaId, Seq, Session, SpaceName, TakeHash,
    TakeNumber, VersionId,
};
use bts_core::message::ClientBody;
use bts_core::replica::Record;
use bts_core::tombstones::CreatorSession;
use bts_core::tuple::Tuple;
use ed25519_dalek::SigningKey;

use crate::{signer, statement};

/// The key of a faulty replica.
#[derive(Clone, Debug)]
pub struct ReplicaForge {
    id: ReplicaId,
    key: SigningKey,
    context: SigningContext,
    signer: Signer,
    generation: u64,
}

impl ReplicaForge {
    pub fn new(configuration: &Configuration, id: ReplicaId, key: SigningKey) -> Self {
        Self {
            id,
            signer: signer(configuration, key.clone()),
            key,
            generation: configuration.generation().number,
            context: *configuration.signing_context(),
        }
    }

    pub fn id(&self) -> ReplicaId {
        self.id
    }

    /// Continues after a light transition.
    pub fn enter(&mut self, next: &Configuration) {
        self.generation = next.generation().number;
    }

    /// Returns the same key for another cluster. Its signatures are invalid in this one.
    pub fn for_other_cluster(&self) -> Self {
        let context = SigningContext {
            cluster: ClusterId([0xAB; 32]),
            ..self.context
        };
        Self {
            signer: Signer::new(self.key.clone(), context),
            context,
            ..self.clone()
        }
    }

    /// Signs a vote, even if it contradicts earlier ones.
    pub fn vote(&self, kind: VoteKind, statement: &Statement) -> SignedVote {
        SignedVote::new(&self.signer, self.id, self.generation, kind, statement)
    }

    /// Signs several votes together, even if they contradict earlier ones. There must be at least
    /// one.
    pub fn votes(&self, votes: Vec<(VoteKind, Statement)>) -> VoteBatch {
        VoteBatch::sign(&self.signer, self.id, self.generation, votes).0
    }

    /// Signs a vote in the name of another replica.
    pub fn vote_of(&self, other: ReplicaId, kind: VoteKind, statement: &Statement) -> SignedVote {
        SignedVote {
            replica: other,
            ..self.vote(kind, statement)
        }
    }

    /// Signs an entry in the name of another writer.
    pub fn entry_of(&self, writer: PublicKey, payload: &EntryPayload) -> SignedBytes {
        let own = self.signer.sign(Kind::Entry, codec::encode(payload));
        SignedBytes {
            signer: writer,
            ..own
        }
    }

    pub fn promise(&self, payload: &PromisePayload) -> SignedBytes {
        self.signer.sign(Kind::Promise, codec::encode(payload))
    }
}

/// The key and the session of a client.
#[derive(Clone, Debug)]
pub struct ClientForge {
    signer: Signer,
    context: SigningContext,
    session: Session,
    generation: Generation,
}

impl ClientForge {
    pub fn new(configuration: &Configuration, key: SigningKey, session: Session) -> Self {
        Self {
            signer: signer(configuration, key),
            context: *configuration.signing_context(),
            session,
            generation: configuration.generation(),
        }
    }

    pub fn public(&self) -> PublicKey {
        self.signer.public()
    }

    pub fn signer(&self) -> &Signer {
        &self.signer
    }

    pub fn session(&self) -> Session {
        self.session
    }

    pub fn identity(&self) -> ClientId {
        ClientId {
            key: self.public(),
            session: self.session,
        }
    }

    /// Returns the same key with another session.
    pub fn in_session(&self, session: Session) -> Self {
        Self {
            session,
            ..self.clone()
        }
    }

    /// Returns the id of an entry with this counter.
    pub fn id(&self, space: &SpaceName, seq: u64) -> VersionId {
        VersionId::written(space.clone(), self.public(), self.session, Seq(seq))
    }

    /// Signs an entry. Several entries may have the same id.
    pub fn entry(&self, id: VersionId, tuple: Tuple) -> SignedBytes {
        self.entry_with(id, tuple, None)
    }

    /// Signs an entry with access lists or an expiry.
    pub fn entry_with(
        &self,
        id: VersionId,
        tuple: Tuple,
        attributes: Option<Attributes>,
    ) -> SignedBytes {
        let payload = EntryPayload {
            id,
            tuple,
            attributes,
        };
        self.signer.sign(Kind::Entry, codec::encode(&payload))
    }

    pub fn content_hash(&self, entry: &SignedBytes) -> ContentHash {
        ContentHash(
            self.context
                .leaf(Kind::Entry, &entry.signer, &entry.payload),
        )
    }

    pub fn take(
        &self,
        number: u64,
        id: VersionId,
        content: ContentHash,
        replacement: Option<NewTuple>,
    ) -> SignedBytes {
        let payload = TakeRequest {
            client: self.public(),
            session: self.session,
            number: TakeNumber(number),
            generation: self.generation.number,
            id,
            content,
            replacement,
        };
        self.sign_take(&payload)
    }

    /// Signs a take request, even one that names another client.
    pub fn sign_take(&self, payload: &TakeRequest) -> SignedBytes {
        self.signer.sign(Kind::Take, codec::encode(payload))
    }
}

/// Returns a write-back of an entry.
pub fn write_back(entry: SignedBytes) -> ClientBody {
    let payload = codec::decode_payload::<EntryPayload>(&entry.payload);
    ClientBody::WriteBack {
        id: payload.expect("somebody signed an entry").id,
        content: Content::Signed(entry),
    }
}

pub fn content_hash(configuration: &Configuration, entry: &SignedBytes) -> ContentHash {
    let context = configuration.signing_context();
    ContentHash(context.leaf(Kind::Entry, &entry.signer, &entry.payload))
}

/// Returns the hash of a signed take request.
pub fn take_hash_of(configuration: &Configuration, take: &SignedBytes) -> TakeHash {
    let context = configuration.signing_context();
    TakeHash(context.leaf(Kind::Take, &take.signer, &take.payload))
}

/// Returns the statement of a first vote for this take request.
pub fn first_statement(configuration: &Configuration, take: &SignedBytes) -> Option<Statement> {
    let payload: TakeRequest = codec::decode_payload(&take.payload).ok()?;
    Some(statement(&payload.id, 0, take_hash_of(configuration, take)))
}

/// Splits a batch into single votes, without verifying the signature.
pub fn votes_of(
    configuration: &Configuration,
    voter: ReplicaId,
    batch: &VoteBatch,
) -> Vec<SignedVote> {
    let Some(key) = configuration
        .key_of(voter)
        .filter(|_| !batch.votes.is_empty())
    else {
        return Vec::new();
    };
    let context = configuration.signing_context();
    let votes = batch.votes.iter();
    let leaves = votes
        .clone()
        .map(|(kind, payload)| context.leaf(kind.signed_kind(), &key, payload));
    let (_, paths) = batch::build(&leaves.collect::<Vec<_>>());
    let votes = votes.zip(paths);
    let votes = votes.map(|((kind, payload), path)| SignedVote {
        kind: *kind,
        payload: payload.to_vec(),
        replica: voter,
        signature: BatchSignature {
            of_root: batch.signature,
            path,
        },
    });
    votes.collect()
}

/// Makes a certificate of these votes, without checking them.
pub fn certificate(votes: &[SignedVote]) -> Option<QuorumCertificate> {
    let first = votes.first()?;
    Some(QuorumCertificate {
        kind: first.kind,
        payload: first.payload.clone(),
        votes: votes
            .iter()
            .map(|vote| (vote.replica, vote.signature.clone()))
            .collect(),
        inherited: None,
    })
}

/// Returns the record that says that an entry is gone. Nobody signs it.
pub fn tombstone(id: &VersionId) -> Record {
    let session = CreatorSession {
        space: id.space().clone(),
        creator: *id.origin(),
        session: id.session(),
    };
    Record::Collected(session, vec![(id.seq().0, id.seq().0)])
}
