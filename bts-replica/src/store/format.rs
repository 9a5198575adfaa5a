//! The content of the write-ahead log: the identity of the store, its state, its files and its
//! records. `frame.rs` defines how batches are stored.

use std::fmt;

use bts_core::hash::Digest;
use bts_core::ids::{ClusterId, Incarnation, Lsn, PublicKey, ReplicaId};
use bts_core::peer_wals::{Peers, WalHistory, WalRun};
use serde::{Deserialize, Serialize};

/// The first bytes of each file. The data directory has the version (`locked_dir.rs`).
pub(super) const FORMAT: &str = "bts log";

/// Maximum length of a segment, unless its first batch is longer. A compaction also begins a new
/// file at this length.
pub(super) const SEGMENT_BYTES: u64 = if cfg!(test) { 32 << 10 } else { 8 << 20 };

/// The hash of a frame, truncated to 16 bytes. Each hash covers the hash of the previous frame,
/// which forms a hash chain (see `frame.rs`).
pub(super) type FrameHash = u128;

/// The replica to which a store belongs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoreIdentity {
    pub(crate) cluster: ClusterId,
    /// The hash of the configuration that votes sign.
    pub(crate) configuration: Digest,
    /// The number and the terms of the configuration when the store was created. Light changes lead
    /// to higher numbers.
    pub(crate) terms: (u64, Digest),
    pub(crate) replica: ReplicaId,
    pub(crate) key: PublicKey,
}

/// The kind of a file in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) enum Kind {
    /// A segment (`log-*`), to which batches are appended.
    Segment,
    /// The result of a compaction (`kept-*`): the live records of several old files.
    Compacted,
}

/// The id of a log file. A file gets a new random number each time it is reused, so that its old
/// content cannot be mistaken for batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct SegmentId {
    pub(super) kind: Kind,
    pub(super) number: u64,
}

/// A file, and where its last batch ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Tail {
    pub(super) file: SegmentId,
    pub(super) end: u64,
}

/// A sealed file, to which nothing is appended any more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CompleteFile {
    pub(super) file: SegmentId,
    /// Where the file ends, and the hash of its last frame. This hash covers all earlier frames of
    /// the file.
    pub(super) end: u64,
    pub(super) hash: FrameHash,
    /// The bytes that compression has saved in the file.
    pub(super) saved: u64,
    pub(super) records: u64,
    pub(super) first: Lsn,
    pub(super) last: Lsn,
}

/// The state of the store after its last batch.
#[derive(Clone, Debug)]
pub(super) struct State {
    pub(super) identity: StoreIdentity,
    pub(super) incarnation: Incarnation,
    /// The number of batches, and the hash of the last batch. This hash covers all earlier batches.
    pub(super) batches: u64,
    pub(super) hash: FrameHash,
    /// The number of the last record.
    pub(super) last: Lsn,
    /// The latest runs that have written records.
    pub(super) runs: Vec<WalRun>,
    /// See [`WalHistory::witnessed`].
    pub(super) witnessed: Vec<Lsn>,
    /// When the last batch was written, in milliseconds since 1970.
    pub(super) written_at_ms: u64,
    /// Whether enough peers have accepted this store.
    pub(super) accepted: bool,
    pub(super) peers: Peers,
    /// The complete files, in the order of their records.
    pub(super) complete_files: Vec<CompleteFile>,
    /// The file to which batches are appended.
    pub(super) tail: Tail,
    /// The bytes that compression has saved in this file.
    pub(super) tail_saved: u64,
}

impl CompleteFile {
    /// Returns the length that the file would have without compression.
    pub(super) fn plain_bytes(&self) -> u64 {
        self.end + self.saved
    }
}

impl State {
    pub(super) fn history(&self) -> WalHistory {
        WalHistory {
            incarnation: self.incarnation,
            position: self.last,
            runs: self.runs.clone(),
            witnessed: self.witnessed.clone(),
        }
    }

    /// Advances to the state after a batch with this hash, which ends at `end` in the same file.
    pub(super) fn add_batch(&mut self, hash: FrameHash, end: u64, changes: MetadataUpdate) {
        (self.batches, self.hash, self.tail.end) = (self.batches + 1, hash, end);
        (self.last, self.accepted) = (changes.last, changes.accepted);
        self.tail_saved = changes.saved;
        self.written_at_ms = changes.written_at_ms;
        if let Some(runs) = changes.runs {
            self.runs = runs;
        }
        if let Some(witnessed) = changes.witnessed {
            self.witnessed = witnessed;
        }
        if let Some(peers) = changes.peers {
            self.peers = peers;
        }
        if let Some(complete_files) = changes.complete_files {
            self.complete_files = complete_files;
        }
    }

    /// Returns the length of the log without compression: the sum of its files, each up to the end
    /// of its last frame.
    pub(super) fn bytes(&self) -> u64 {
        let complete: u64 = self
            .complete_files
            .iter()
            .map(CompleteFile::plain_bytes)
            .sum();
        complete + self.tail.end + self.tail_saved
    }
}

/// The metadata of a batch: everything besides its records. `None` means that nothing changed. The
/// first batch in a segment contains the whole [`State`], so that the store can read the state from
/// that segment alone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MetadataUpdate {
    pub(super) last: Lsn,
    pub(super) accepted: bool,
    pub(super) written_at_ms: u64,
    /// The bytes that compression has saved in the file, up to and including this batch.
    pub(super) saved: u64,
    pub(super) identity: Option<(StoreIdentity, Incarnation)>,
    pub(super) complete_files: Option<Vec<CompleteFile>>,
    pub(super) peers: Option<Peers>,
    pub(super) runs: Option<Vec<WalRun>>,
    #[serde(with = "bts_core::format23::absent")]
    pub(super) witnessed: Option<Vec<Lsn>>,
    /// The file of the next batch, if this is the last batch in its file.
    pub(super) next_file: Option<SegmentId>,
}

impl SegmentId {
    pub(super) fn random(kind: Kind) -> Self {
        let number = bts_link::random();
        Self { kind, number }
    }

    /// Parses the name of a file. Returns `None` if the file does not belong to the log.
    pub(super) fn of_name(name: &str) -> Option<Self> {
        let (kind, number) = match name.strip_prefix("log-") {
            Some(number) => (Kind::Segment, number),
            None => (Kind::Compacted, name.strip_prefix("kept-")?),
        };
        let number = u64::from_str_radix(number, 16).ok()?;
        let file = Self { kind, number };
        (file.to_string() == name).then_some(file)
    }
}

impl fmt::Display for SegmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            Kind::Segment => "log",
            Kind::Compacted => "kept",
        };
        write!(f, "{kind}-{:016x}", self.number)
    }
}

impl fmt::Display for StoreIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            cluster,
            configuration,
            terms: (_, terms),
            replica,
            key,
        } = self;
        write!(
            f,
            "the replica with the key {key} and the index {} in cluster {cluster}, configuration {configuration} with the terms {terms}",
            replica.0
        )
    }
}

/// Adds a record to the body of a frame.
pub(super) fn push_record(body: &mut Vec<u8>, lsn: u64, record: &[u8]) {
    let length = u32::try_from(record.len()).expect("a record is shorter than 4 GiB");
    body.extend(lsn.to_le_bytes());
    body.extend(length.to_le_bytes());
    body.extend(record);
}

/// Splits off the first record of a frame. Returns its number, its bytes and the remaining records,
/// or `None` if the record is incomplete.
pub(super) fn split_record(rest: &[u8]) -> Option<(u64, &[u8], &[u8])> {
    let (lsn, rest) = rest.split_first_chunk::<8>()?;
    let (length, rest) = rest.split_first_chunk::<4>()?;
    let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
    let (record, rest) = rest.split_at_checked(length)?;
    Some((u64::from_le_bytes(*lsn), record, rest))
}
