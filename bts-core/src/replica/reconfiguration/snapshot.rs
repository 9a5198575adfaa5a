//! Snapshots: the write-ahead log of a stopped replica, under one signature. A faulty replica can leave out records, and lie about
//! its votes and about removed entries and settled Takes. It cannot forge entries, Takes and decisions: their signatures are
//! verified here.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::codec::{self, DecodeError};
use crate::consensus::choose::ReportedVotes;
use crate::content::{DecidedTake, HeldContent, TakePayload};
use crate::crypto::sign::{Kind, SignedBytes, Signer};
use crate::hash::{Digest, Domain, Hasher};
use crate::ids::{ClientRef, EntryId, Lsn, ReplicaId, TakeHash, TakeNumber};
use crate::invalid::InvalidMessage;
use crate::replica::outputs::LoggedChange;
use crate::replica::ranges::RemovedRanges;
use crate::replica::record::{Change, Record};
use crate::replica::state::{Admitted, DurableState};
use crate::verified::{Verified, Verifier};

/// The signed payload of a snapshot: a replica has stopped for this reconfiguration, with these records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotPayload {
    /// The reconfiguration for which the replica stopped. The snapshot is valid for no other one.
    pub reconfiguration_id: Digest,
    /// Hash of the encoded records, in order.
    pub digest: Digest,
}

/// Signs the records of a replica that has stopped.
pub fn sign_snapshot<'a>(
    signer: &Signer,
    reconfiguration_id: Digest,
    records: impl IntoIterator<Item = &'a [u8]>,
) -> SignedBytes {
    let hasher = Hasher::new(Domain::Snapshot);
    let digest = records.into_iter().fold(hasher, Hasher::part).finish();
    let payload = SnapshotPayload {
        reconfiguration_id,
        digest,
    };
    signer.sign(Kind::Snapshot, codec::encode(&payload))
}

/// Why a snapshot is invalid: its replica is faulty, or the snapshot was changed on the way.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum InvalidSnapshot {
    /// The signature or the signer is invalid.
    #[error("its signature is invalid: {0}")]
    BadSignature(InvalidMessage),
    /// Another replica signed it.
    #[error("replica {} signed it", .0.0)]
    OtherSigner(ReplicaId),
    /// It was made for another reconfiguration.
    #[error("it was made for another reconfiguration")]
    OtherReconfiguration,
    /// Records were changed, added or cut off.
    #[error("the records are not those that were signed")]
    OtherRecords,
    /// A record cannot be decoded.
    #[error("record {0} cannot be read: {1}")]
    Undecodable(Lsn, DecodeError),
    /// The records do not say that the replica stopped for this reconfiguration.
    #[error("the replica did not stop for this reconfiguration")]
    NotStopped,
    /// A record contains something forged.
    #[error("record {0} is forged: {1}")]
    Forged(Lsn, InvalidMessage),
    /// A record contradicts the records before it.
    #[error("record {0} contradicts those before it: {1}")]
    Contradicts(Lsn, &'static str),
}

/// The verified snapshot of one replica.
#[derive(Debug)]
pub struct Snapshot {
    replica: ReplicaId,
    state: DurableState,
}

impl Snapshot {
    /// Verifies the snapshot of a replica. `verifier` belongs to the configuration that ends.
    pub fn verify(
        verifier: &Verifier,
        replica: ReplicaId,
        reconfiguration_id: Digest,
        header: SignedBytes,
        records: impl IntoIterator<Item = Vec<u8>>,
    ) -> Result<Self, InvalidSnapshot> {
        let (signer, payload) = verifier
            .snapshot::<SnapshotPayload>(header)
            .map_err(InvalidSnapshot::BadSignature)?;
        if signer != replica {
            return Err(InvalidSnapshot::OtherSigner(signer));
        }
        if payload.reconfiguration_id != reconfiguration_id {
            return Err(InvalidSnapshot::OtherReconfiguration);
        }
        let mut snapshot = Self {
            replica,
            state: DurableState::default(),
        };
        let mut hasher = Hasher::new(Domain::Snapshot);
        let mut first_fault = None;
        for (lsn, bytes) in (1..).map(Lsn).zip(records) {
            hasher = hasher.part(&bytes);
            if first_fault.is_none() {
                first_fault = snapshot.replay(verifier, lsn, &bytes).err();
            }
        }
        // Reported before faults in records, because the replica may be correct.
        if hasher.finish() != payload.digest {
            return Err(InvalidSnapshot::OtherRecords);
        }
        match first_fault {
            Some(fault) => Err(fault),
            None if snapshot.state.stopped() != Some(reconfiguration_id) => {
                Err(InvalidSnapshot::NotStopped)
            }
            None => Ok(snapshot),
        }
    }

    /// Returns the replica that signed the snapshot.
    pub fn replica(&self) -> ReplicaId {
        self.replica
    }

    fn replay(
        &mut self,
        verifier: &Verifier,
        lsn: Lsn,
        bytes: &[u8],
    ) -> Result<(), InvalidSnapshot> {
        let record: Record =
            codec::decode_peer(bytes).map_err(|error| InvalidSnapshot::Undecodable(lsn, error))?;
        let change = Change::from_record(verifier, record)
            .map_err(|invalid| InvalidSnapshot::Forged(lsn, invalid))?;
        let admitted = self.state.admits(&change);
        match admitted.map_err(|why| InvalidSnapshot::Contradicts(lsn, why))? {
            Admitted::Fits => self.state.apply(&LoggedChange::from_log(lsn, change)),
            Admitted::Leftover => {}
        }
        self.state.take_obsolete();

        Ok(())
    }

    /// Returns whether the replica claims that the entry was removed, without a decision about this version.
    pub(super) fn claims_removed(&self, id: &EntryId) -> bool {
        self.state.forgotten().contains(id) && self.state.kept(id).is_none()
    }

    /// Returns the decisions that the replica kept.
    pub(super) fn decided(&self) -> impl Iterator<Item = &Arc<DecidedTake>> {
        self.state.numbered(Lsn(0)).map(|(_, kept)| &kept.decided)
    }

    /// Returns the present contents of version 0. The decisions contain those of later versions.
    pub(super) fn written(&self) -> impl Iterator<Item = HeldContent> {
        let written = self.state.live_after(None);
        let written = written.filter(|(id, _)| id.version() == 0);
        let contents = written.flat_map(|(_, contents)| contents);
        contents.map(|held| held.content())
    }

    /// Returns the entries that were removed and whose decisions are deleted, as the replica claims.
    pub(super) fn removed(&self) -> &RemovedRanges {
        self.state.forgotten()
    }

    /// Returns the entries in whose instances the replica voted or promised something.
    pub(super) fn instances(&self) -> impl Iterator<Item = &EntryId> {
        self.state.instances()
    }

    /// Returns how the replica voted in the instance of an entry.
    pub(super) fn reported_votes(&self, id: &EntryId) -> ReportedVotes {
        ReportedVotes::of(self.state.acceptor(id))
    }

    /// Returns the number below which the Takes of a session are settled. All are settled if the session has ended.
    pub(super) fn settled(&self, session: &ClientRef) -> TakeNumber {
        if self.state.has_ended(session) {
            return TakeNumber(u64::MAX);
        }
        self.state.settled(session)
    }

    /// Returns a Take for which the replica voted, or for which it holds a prepared certificate.
    pub(super) fn take(&self, id: &EntryId, hash: TakeHash) -> Option<&Verified<TakePayload>> {
        self.state.acceptor_state(id)?.take(&hash)
    }
}
