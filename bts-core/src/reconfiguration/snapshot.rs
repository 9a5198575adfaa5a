//! Snapshots: the write-ahead log of a stopped replica, under one signature. A faulty replica can leave out records. It can
//! also lie about its votes, about removed entries, and about settled watermarks. It cannot forge entries, the take requests of
//! clients, or decisions, because their signatures are verified here.

use std::collections::BTreeSet;
use std::sync::Arc;

use thiserror::Error;

use super::files::decode_records;
use crate::codec::{self, DecodeError};
use crate::configuration::Configuration;
use crate::consensus::choose::ReportedVotes;
use crate::content::{DecidedTake, HeldContent, TakeRequest};
use crate::crypto::sign::{Kind, SignedBytes, Signer};
use crate::hash::{Digest, FileId};
use crate::ids::{ClientId, ContentHash, Lsn, ReplicaId, TakeHash, TakeNumber, VersionId};
use crate::invalid::InvalidMessage;
use crate::replica::kernel::{DurableState, VerifiedRecord};
use crate::tombstones::RemovedRanges;
use crate::verified::{Verified, Verifier};

/// Returns the header of a snapshot: the signed statement that the replica has stopped with the records in this file.
pub fn sign_snapshot(signer: &Signer, file: FileId) -> SignedBytes {
    signer.sign(Kind::Snapshot, codec::encode(&file))
}

/// The reason why a snapshot is invalid. Its replica is faulty.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum InvalidSnapshot {
    #[error("record {0} cannot be read: {1}")]
    Undecodable(Lsn, DecodeError),
    #[error("record {0} is forged: {1}")]
    Forged(Lsn, InvalidMessage),
    #[error("record {0} contradicts those before it: {1}")]
    Contradicts(Lsn, &'static str),
}

/// Verifies the snapshots of one configuration. They have many records in common, whose signatures are checked only once.
#[derive(Debug)]
pub struct SnapshotReader {
    checking: Verifier,
    trusting: Verifier,
    /// Hashes of the records that were verified.
    verified: BTreeSet<Digest>,
}

impl SnapshotReader {
    pub fn new(ending: &Arc<Configuration>) -> Self {
        Self {
            checking: Verifier::new(Arc::clone(ending)),
            trusting: Verifier::assume_verified_signatures(Arc::clone(ending)),
            verified: BTreeSet::new(),
        }
    }

    /// Verifies the snapshot of `replica`. If `is_own`, the caller wrote the file, so the signature checks are skipped.
    pub fn read(
        &mut self,
        replica: ReplicaId,
        file: &[u8],
        is_own: bool,
    ) -> Result<Snapshot, InvalidSnapshot> {
        let mut state = DurableState::default();
        for (lsn, record) in (1..).map(Lsn).zip(decode_records(file)) {
            let (record, bytes) = record.map_err(|why| InvalidSnapshot::Undecodable(lsn, why))?;
            let hash = FileId::of(bytes).hash;
            let verifier = match is_own || self.verified.contains(&hash) {
                true => &self.trusting,
                false => &self.checking,
            };
            let record = VerifiedRecord::new(verifier, record)
                .map_err(|invalid| InvalidSnapshot::Forged(lsn, invalid))?;
            self.verified.insert(hash);
            let replayed = state.replay(lsn, record, &mut ());
            replayed.map_err(|why| InvalidSnapshot::Contradicts(lsn, why))?;
        }
        Ok(Snapshot { replica, state })
    }
}

/// The verified snapshot of one replica.
#[derive(Debug)]
pub struct Snapshot {
    replica: ReplicaId,
    state: DurableState,
}

impl Snapshot {
    /// Returns the replica that signed the snapshot.
    pub fn replica(&self) -> ReplicaId {
        self.replica
    }

    pub(super) fn holds(&self, id: &VersionId, hash: &ContentHash) -> bool {
        self.state.holds(id, hash)
    }

    /// Returns whether the replica reports that the entry was removed, without a decision about this version.
    pub(super) fn reports_removed(&self, id: &VersionId) -> bool {
        self.state.tombstones().contains(id) && self.state.kept(id).is_none()
    }

    /// Returns the decisions that the replica kept.
    pub(super) fn decided(&self) -> impl Iterator<Item = &Arc<DecidedTake>> {
        self.state.kept_from(Lsn(0)).map(|(_, kept)| &kept.decided)
    }

    /// Returns the present contents of version 0. The decisions contain those of later versions.
    pub(super) fn written(&self) -> impl Iterator<Item = HeldContent> {
        let written = self.state.present_after(None);
        let written = written.filter(|(id, _)| id.version() == 0);
        let contents = written.flat_map(|(_, contents)| contents);
        contents.map(|held| held.content())
    }

    /// Returns the entries that the replica reports as removed, and whose decisions it has garbage-collected.
    pub(super) fn removed(&self) -> &RemovedRanges {
        self.state.tombstones()
    }

    /// Returns the instances in which the replica has voted or promised.
    pub(super) fn instances(&self) -> impl Iterator<Item = &VersionId> {
        self.state.instances()
    }

    /// Returns how the replica voted in an instance.
    pub(super) fn reported_votes(&self, id: &VersionId) -> ReportedVotes {
        ReportedVotes::of(self.state.acceptor(id))
    }

    /// Returns the number below which the take requests of a session are settled.
    pub(super) fn settled(&self, session: &ClientId) -> TakeNumber {
        self.state.settled(session)
    }

    /// Returns a take request for which the replica voted, or for which it holds a prepared certificate.
    pub(super) fn take(&self, id: &VersionId, hash: TakeHash) -> Option<&Verified<TakeRequest>> {
        self.state.acceptor_state(id)?.take(&hash)
    }
}
