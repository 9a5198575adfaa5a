//! The requests and replies on a connection for files.

use serde::{Deserialize, Serialize};

use super::{BLOCK_BYTES, Block, FileRef, Root, StorageSignature};
use crate::codec;
use crate::hash::Digest;
use crate::ids::{PublicKey, VersionId};

/// Maximum length of an encoded request or reply.
pub const FRAME_BYTES_MAX: usize = BLOCK_BYTES + 1024;
/// Maximum number of blocks that are under way on one connection.
pub const WINDOW_BLOCKS: usize = 32;
/// Maximum number of clients in a [`FileReport`].
pub const REPORTED_CLIENTS_MAX: usize = 256;
/// Maximum number of lost files in a [`FileReport`].
pub const REPORTED_LOST_MAX: usize = 1024;

/// A request on a connection for files. The replica answers the requests in their order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileRequest {
    /// Stores the block with this index, if it is the next one. Without a block, only asks how much
    /// the replica has.
    Put {
        anchor: VersionId,
        root: Root,
        block: Option<(u64, Block)>,
        /// The only replica whose `Forward` counts. It and the successor replace those of the
        /// previous request.
        predecessor: Option<PublicKey>,
        successor: Option<Successor>,
    },
    /// Requests the block with this index.
    Get(FileRef, u64),
    /// An operator asks the replica to keep the files that it has at the end of this generation,
    /// until `Unpin` or the end of the connection. The replica replies `Done`.
    Pin(u64),
    Unpin,
    Report,
    /// A replica passes a block of an upload to its successor, which replies `Has`, or `Done` if
    /// the file is whole.
    Forward {
        anchor: VersionId,
        root: Root,
        block: (u64, Block),
    },
}

/// The replica to which another one is to forward the blocks of an upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Successor {
    pub key: PublicKey,
    /// The number of blocks that it has already.
    pub blocks: u64,
}

/// The reply to a [`FileRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileReply {
    /// The replica has this many blocks, which may not be durable.
    Has(u64),
    /// The whole file and its anchor are durable.
    Stored(StorageSignature),
    Block(Block),
    Lacks(Lack),
    Done,
    Report(FileReport),
    Refused(FileRefusal),
}

/// Why a replica lacks a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lack {
    /// The replica has no stored anchor of the file, or none that lets the sender read it.
    Absent,
    /// The file is stored, and the replica is fetching it.
    Behind,
    /// The file is stored, but no replica that this one reaches has it.
    Lost,
}

/// Why a replica refuses a [`FileRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum FileRefusal {
    #[error("the replica is starting, or does not know the file's anchor yet")]
    NotYet,
    #[error("the client has no right to do this")]
    Forbidden,
    #[error("the bytes do not match the hash: the file has changed meanwhile")]
    WrongBlock,
    #[error(
        "the file exceeds the quota of {quota} bytes for the files of a client key: operators can raise `file_bytes_per_client`"
    )]
    TooLarge { quota: u64 },
    #[error(
        "the files of this client key fill its quota of {quota} bytes: remove some with their tuples or tasks"
    )]
    QuotaFull { quota: u64 },
    #[error("the replica's disk has no room for more files in this zone")]
    DiskFull,
    #[error("the replica's disk has failed")]
    DiskFailed,
}

/// A number of files, and their length together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileCount {
    pub files: u64,
    pub bytes: u64,
}

/// How many stored files a replica holds and lacks. Provisional anchors do not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileSummary {
    pub held: FileCount,
    /// The new files that the replica is fetching, with the bytes that are left. They do not keep
    /// it from being ready.
    pub arriving: FileCount,
    /// The other files that it lacks, with the bytes that are left.
    pub lacking: FileCount,
    /// The part of `lacking` that the replica has lacked since it started or since the last full
    /// change.
    pub inherited: FileCount,
    /// The part of `lacking` that no reachable replica has.
    pub lost: FileCount,
}

impl FileSummary {
    /// Returns whether the replica also asks the replicas of the previous configuration for files.
    pub fn needs_previous_replicas(self) -> bool {
        self.inherited.files > 0 || self.lost.files > 0
    }
}

/// What a replica says about its files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileReport {
    /// The bytes that the sender's files use in all zones. An operator learns those of the clients
    /// that use most.
    #[serde(deserialize_with = "codec::at_most::<REPORTED_CLIENTS_MAX, _, _>")]
    pub used_bytes: Vec<(PublicKey, u64)>,
    /// The bytes that each client may use in each zone.
    pub quota_bytes: u64,
    /// The generation in which the replica's write-ahead log began.
    pub initial_generation: u64,
    pub summary: FileSummary,
    /// The lowest [names](FileRef::name) of lost files. Only operators get them.
    #[serde(deserialize_with = "codec::at_most::<REPORTED_LOST_MAX, _, _>")]
    pub lost: Vec<Digest>,
}
