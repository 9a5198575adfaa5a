//! What a rescue reads from a data directory, and whether it can take the directory's log as whole.

use std::collections::BTreeSet;
use std::fmt;

use crate::configuration::Configuration;
use crate::crypto::sign::SigningContext;
use crate::file::{Block, FileRef};
use crate::hash::FileId;
use crate::ids::{PublicKey, ReplicaId};
use crate::peer_wals::{KnownWal, Peers};
use crate::reconfiguration::change::Transition;
use crate::replica::Record;

/// The data directory of a stopped replica, which may have been faulty. The methods return what can still be read, unverified.
pub trait DataDirectory {
    fn transitions(&self) -> Vec<Transition>;

    /// Describes the write-ahead log, if there is one.
    fn log(&self) -> Option<LogSummary>;

    /// Returns the records of the log, in the order of their numbers.
    fn records(&self) -> Box<dyn Iterator<Item = Record> + '_>;

    /// Returns a manifest or a chunk.
    fn archived(&self, file: FileId) -> Option<Vec<u8>>;

    /// Returns a block of a large value.
    fn block(&self, file: &FileRef, index: u64) -> Option<Block>;
}

/// A write-ahead log, without its records.
#[derive(Clone, Debug)]
pub struct LogSummary {
    /// The generation in which the log began.
    pub generation: u64,
    /// `None` if this part of the log is damaged.
    pub writer: Option<LogWriter>,
    /// Whether all checksums are right, so that a replica would start with this log.
    pub is_intact: bool,
}

/// What a log says about its replica.
#[derive(Clone, Debug)]
pub struct LogWriter {
    pub key: PublicKey,
    /// What the replica's votes have signed.
    pub context: SigningContext,
    /// The id of the log, and its last record.
    pub wal: KnownWal,
    /// Whether the peers have accepted the log.
    pub is_accepted: bool,
    /// What the replica knew about the logs of its peers.
    pub peers: Peers,
}

/// What a rescue has found in a directory. The files of large values are taken from all directories, whatever their logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The log has all records that its replica has stored.
    Whole,
    Damaged,
    /// This many records have wrong signatures, or contradict earlier ones.
    Invalid(u64),
    /// `f+1` other directories know of records that this one lacks.
    OlderCopy,
    /// An earlier directory is whole, and belongs to the same replica.
    Repeated,
    /// The replica has never served with this log, for example after it had lost its disk.
    Unaccepted,
    /// The log is from before the last full change or checkpoint.
    Behind,
    /// No transition leads from the given configuration to that of the log.
    Unproven,
    /// The log has no valid record.
    Unreadable,
    NoLog,
}

impl Finding {
    /// Returns whether the log is of the right generation, and has records that count.
    pub fn is_used(self) -> bool {
        !matches!(
            self,
            Self::Behind | Self::Unproven | Self::Unreadable | Self::NoLog
        )
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Whole => "whole",
            Self::Damaged => "damaged: the rest of its log is used",
            Self::Invalid(records) => {
                return write!(f, "faulty: {records} of its records are invalid, and the others are used");
            }
            Self::OlderCopy => "an older copy: it is used, but lacks the last records",
            Self::Repeated => "a second copy of the same replica",
            Self::Unaccepted => "new: the replica has never served with it",
            Self::Behind => "from before the last change or checkpoint: only its files are used",
            Self::Unproven => {
                "not used: it is of another cluster, or the cluster file was edited or is from before a restore"
            }
            Self::Unreadable => "not used: its log has no valid record",
            Self::NoLog => "without a log: only its files are used",
        })
    }
}

/// Returns the replica of a log that seems whole. Otherwise returns what is wrong with the log. `all` are the logs of all directories.
pub(super) fn judge(
    log: Option<&LogSummary>,
    all: &[Option<LogSummary>],
    configuration: &Configuration,
) -> Result<ReplicaId, Finding> {
    let log = log.ok_or(Finding::NoLog)?;
    if log.generation < configuration.initial_generation() {
        return Err(Finding::Behind);
    }
    if log.generation > configuration.initial_generation() {
        return Err(Finding::Unproven);
    }
    let writer = log.writer.as_ref().ok_or(Finding::Damaged)?;
    let context = configuration.signing_context();
    let replica = configuration.replica_of(&writer.key);
    let replica = replica.filter(|_| writer.context == *context);
    let replica = replica.ok_or(Finding::Unproven)?;
    let knows_more = |peer: &&LogWriter| {
        let known = peer
            .peers
            .get(&replica)
            .filter(|_| peer.context == *context);
        known.is_some_and(|known| {
            known.incarnation != writer.wal.incarnation || known.position > writer.wal.position
        })
    };
    let peers = all.iter().flatten().flat_map(|log| &log.writer);
    let accusers = BTreeSet::from_iter(peers.filter(knows_more).map(|peer| peer.key));
    if !log.is_intact {
        Err(Finding::Damaged)
    } else if !writer.is_accepted {
        Err(Finding::Unaccepted)
    } else if accusers.len() >= configuration.size().weak_quorum() {
        Err(Finding::OlderCopy)
    } else {
        Ok(replica)
    }
}
