//! Describes which records a write-ahead log (WAL) has, for rollback detection.
//!
//! An old copy of a WAL grows again, so its length proves nothing. A record is therefore named by
//! its number and by the run that wrote it, as an entry in Raft is by its index and its term.

use serde::{Deserialize, Serialize};

use crate::codec;
use crate::ids::{Incarnation, Lsn, RunId};
use crate::limits::WAL_RUNS_MAX;

/// The last known state of a peer's WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownWal {
    /// The random id of the WAL.
    pub incarnation: Incarnation,
    /// The last record that is known to have been durable.
    pub position: Lsn,
    /// The run that wrote this record, or `None` if the WAL was empty.
    pub run: Option<RunId>,
}

/// Which records a WAL has, without their contents.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalHistory {
    /// The random id of the WAL.
    pub incarnation: Incarnation,
    /// The last durable record.
    pub position: Lsn,
    /// The latest runs that have written records, oldest first.
    #[serde(deserialize_with = "codec::at_most::<WAL_RUNS_MAX, _, _>")]
    pub runs: Vec<WalRun>,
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

    /// Notes that this run has written the records up to `last`.
    pub fn extend(&mut self, id: RunId, last: Lsn) {
        if last <= self.position {
            return;
        }
        let after = std::mem::replace(&mut self.position, last);
        if self.runs.last().is_none_or(|run| run.id != id) {
            self.runs.push(WalRun { id, after });
            self.runs
                .drain(..self.runs.len().saturating_sub(WAL_RUNS_MAX));
        }
    }

    /// Returns what a peer remembers of this WAL.
    pub fn end(&self) -> KnownWal {
        KnownWal {
            incarnation: self.incarnation,
            position: self.position,
            run: self.writer_of(self.position),
        }
    }

    /// Returns whether this WAL is the one that is `known`, or continues it.
    pub(crate) fn contains(&self, known: KnownWal) -> bool {
        self.incarnation == known.incarnation
            && self.position >= known.position
            && self.writer_of(known.position) == known.run
    }

    fn writer_of(&self, record: Lsn) -> Option<RunId> {
        let run = self.runs.iter().rfind(|run| run.after < record)?;
        Some(run.id)
    }
}
