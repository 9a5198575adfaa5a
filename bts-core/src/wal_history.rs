//! Describes which records a write-ahead log (WAL) has, for rollback detection.
//!
//! The length of a WAL is not sufficient to detect a rollback, because an old copy of the WAL grows
//! again. Two tests detect the copy:
//!
//! - A record is identified by its number and by the *run* (the period between opening and closing
//!   the WAL) that wrote it, like a Raft entry by its index and its term. A WAL lists only its
//!   latest runs, so this test cannot check records of older runs.
//! - A WAL has a vector clock: for each peer, the last record that the WAL had while this peer was
//!   connected. An old copy cannot advance the entry of a peer that is disconnected or rejects the
//!   copy, so this test works after any number of restarts.

use serde::{Deserialize, Deserializer, Serialize};

use crate::codec;
use crate::format23::absent::unless_absent;
use crate::ids::{Incarnation, Lsn, ReplicaId, RunId};
use crate::limits::{REPLICAS_MAX, WAL_RUNS_MAX};

/// The last known state of a peer's WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownWal {
    /// The random id of the WAL.
    pub incarnation: Incarnation,
    /// The last record that is known to have been durable.
    pub position: Lsn,
    /// The run that wrote this record, or `None` if the WAL was empty.
    pub run: Option<RunId>,
    /// The last record that the WAL had while the observer was connected.
    #[serde(with = "crate::format23::absent")]
    pub witnessed: Lsn,
}

/// A summary of which records a WAL has, without their contents.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalHistory {
    /// The random id of the WAL.
    pub incarnation: Incarnation,
    /// The last durable record.
    pub position: Lsn,
    /// The latest runs that have written records, oldest first.
    #[serde(deserialize_with = "codec::at_most::<WAL_RUNS_MAX, _, _>")]
    pub runs: Vec<WalRun>,
    /// The vector clock: for each replica by its index, the last record that the WAL had while that
    /// replica was connected. Missing entries are 0.
    #[serde(deserialize_with = "vector_clock")]
    pub witnessed: Vec<Lsn>,
}

/// A run of a replica, and the record after which it began to write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalRun {
    pub id: RunId,
    pub after: Lsn,
}

/// The state of a peer's WAL, as the peer reports it in the handshake.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedWal {
    pub history: WalHistory,
    /// The current run of the peer, which may have written nothing yet.
    pub run: RunId,
}

impl WalHistory {
    /// Returns the history of a WAL without records.
    pub fn new(incarnation: Incarnation) -> Self {
        Self {
            incarnation,
            ..Self::default()
        }
    }

    /// Notes that this run has written the records up to `last`, if any are new, and that these
    /// peers are connected.
    pub fn extend(&mut self, id: RunId, last: Lsn, witnesses: &[ReplicaId]) {
        let after = self.position;
        self.position = after.max(last);
        if last > after && self.runs.last().is_none_or(|run| run.id != id) {
            self.runs.push(WalRun { id, after });
            self.runs
                .drain(..self.runs.len().saturating_sub(WAL_RUNS_MAX));
        }
        for witness in witnesses {
            let index = usize::from(witness.0);
            let length = self.witnessed.len().max(index + 1);
            self.witnessed.resize(length, Lsn(0));
            self.witnessed[index] = self.position;
        }
    }

    /// Returns what `observer` remembers of this WAL.
    pub fn end(&self, observer: ReplicaId) -> KnownWal {
        KnownWal {
            incarnation: self.incarnation,
            position: self.position,
            run: self.writer_of(self.position),
            witnessed: self.witnessed_by(observer),
        }
    }

    /// Returns whether this WAL may be the WAL that `observer` knows, or a continuation of it.
    /// `false` proves that records were lost.
    pub(crate) fn contains(&self, known: KnownWal, observer: ReplicaId) -> bool {
        self.incarnation == known.incarnation
            && self.position >= known.position
            && self.witnessed_by(observer) >= known.witnessed
            && (self.has_forgotten(known) || self.writer_of(known.position) == known.run)
    }

    /// Returns whether the known record precedes all listed runs. The vector clock alone misses an
    /// old copy that was connected to an old copy of the observer.
    pub(crate) fn has_forgotten(&self, known: KnownWal) -> bool {
        known.run.is_some() && self.writer_of(known.position).is_none()
    }

    pub(crate) fn witnessed_by(&self, peer: ReplicaId) -> Lsn {
        let entry = self.witnessed.get(usize::from(peer.0));
        entry.copied().unwrap_or_default()
    }

    fn writer_of(&self, record: Lsn) -> Option<RunId> {
        let run = self.runs.iter().rfind(|run| run.after < record)?;
        Some(run.id)
    }
}

fn vector_clock<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Lsn>, D::Error> {
    unless_absent(|| codec::at_most::<REPLICAS_MAX, _, _>(from))
}
