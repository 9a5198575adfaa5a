//! The files of a reconfiguration. Snapshots and initial states are lists of records. They are named by their hash, so a replica
//! can fetch them from anybody.

use std::fmt;

use crate::codec::{self, DecodeError};
use crate::hash::{Digest, FileId};
use crate::replica::Record;

/// Length of each part in which a file is fetched, except the last one.
pub const PART_BYTES: u64 = 1 << 20;

/// A file that a replica stores. Its text form is a legal file name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FileName {
    /// The [`Transition`](super::Transition) to the generation with this number.
    Transition(u64),
    /// The replica's own [`StoppedStatus`](super::StoppedStatus).
    Status,
    /// A snapshot or an initial state with this hash.
    Records(Digest),
}

/// An operation on the stored files. It must be atomic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileOp {
    Write(FileName, Vec<u8>),
    Delete(FileName),
    /// Deletes all snapshots and initial states except the one with this hash.
    KeepOnly(Digest),
}

/// Returns the file that contains these records, each prefixed with its length.
pub fn encode_records(records: impl IntoIterator<Item = Record>) -> Vec<u8> {
    let mut file = Vec::new();
    for record in records {
        let length = u32::try_from(codec::encoded_len(&record));
        file.extend(length.expect("a record fits into a frame").to_be_bytes());
        codec::encode_into(&record, &mut file);
    }
    file
}

/// Returns the records in a file, each with its encoding.
pub fn decode_records(
    mut file: &[u8],
) -> impl Iterator<Item = Result<(Record, &[u8]), DecodeError>> {
    std::iter::from_fn(move || {
        if file.is_empty() {
            return None;
        }
        let split = std::mem::take(&mut file).split_first_chunk();
        let split = split
            .and_then(|(length, rest)| rest.split_at_checked(u32::from_be_bytes(*length) as usize));
        let Some((bytes, rest)) = split else {
            return Some(Err(DecodeError::Malformed(
                "the last record is truncated".into(),
            )));
        };
        file = rest;
        Some(codec::decode_peer(bytes).map(|record| (record, bytes)))
    })
}

/// A file that is being fetched from one replica.
#[derive(Debug)]
pub(super) struct Download {
    pub(super) file: FileId,
    bytes: Vec<u8>,
}

/// The state of a download after a part has arrived.
pub(super) enum DownloadProgress {
    Incomplete(Download),
    /// The bytes have the expected hash.
    Complete(Vec<u8>),
    /// The sender is faulty, or its copy is damaged.
    Failed,
}

impl Download {
    pub(super) fn new(file: FileId) -> Self {
        let bytes = Vec::new();
        Self { file, bytes }
    }

    /// Returns the offset of the next part.
    pub(super) fn offset(&self) -> u64 {
        self.bytes.len() as u64
    }

    pub(super) fn add(mut self, part: &[u8]) -> DownloadProgress {
        if part.len() as u64 != PART_BYTES.min(self.file.length - self.offset()) {
            return DownloadProgress::Failed;
        }
        self.bytes.extend_from_slice(part);
        match self.offset() < self.file.length {
            true => DownloadProgress::Incomplete(self),
            false if FileId::of(&self.bytes) == self.file => DownloadProgress::Complete(self.bytes),
            false => DownloadProgress::Failed,
        }
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Transition(number) => write!(f, "transition-{number}"),
            Self::Status => f.write_str("status"),
            Self::Records(hash) => {
                f.write_str("records-")?;
                hash.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
            }
        }
    }
}
