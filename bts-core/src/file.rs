//! Files: large values that replicas keep on their disks, outside the state machine.
//!
//! A file is a chain of blocks. Each block carries the hash of the rest of the chain, so a receiver that knows the first hash can
//! verify each block when it arrives (Gennaro and Rohatgi, "How to sign digital streams", 1997). A file exists for as long as an
//! [`Anchor`] names it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::codec;
use crate::configuration::Configuration;
use crate::content::{Attributes, HeldContent};
use crate::hash::{Digest, Domain, Hasher};
use crate::ids::{PublicKey, SpaceName, VersionId};
use crate::tuple::{Field, Tuple};

/// The length of all blocks of a file but the last.
pub const BLOCK_BYTES: usize = 64 << 10;
/// The length of the hash before each stored block.
pub const LINK_BYTES: usize = 32;
/// Maximum length of a file.
pub const FILE_BYTES_MAX: u64 = 1 << 40;
/// Maximum length of an encoded request or reply.
pub const FRAME_BYTES_MAX: usize = BLOCK_BYTES + 1024;
/// Number of other clients in a [`FileReport`].
pub const REPORTED_MAX: usize = 256;
/// The least charge for a file, which also needs an inode and memory.
const CHARGE_MIN: u64 = 16 << 10;
/// The hash of an empty chain.
const END: Digest = Digest([0; 32]);
/// The first field of an anchor.
const ANCHOR: &str = "file";

/// Identifies the bytes of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Root {
    /// The hash of the whole chain.
    pub hash: Digest,
    /// In bytes.
    pub length: u64,
}

/// Identifies a stored file. Equal bytes of two authors, or in two spaces, are two files. So a file reveals nothing about the data of
/// other clients.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FileRef {
    /// The space of its anchors.
    pub space: SpaceName,
    pub author: PublicKey,
    pub root: Root,
}

/// A version that keeps a file stored, and says who may read it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anchor {
    pub file: FileRef,
    /// `None` means all clients that may read in the space.
    pub readers: Option<Vec<PublicKey>>,
}

/// A block that nobody has verified.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Block {
    /// The hash of the chain after this block.
    pub next: Digest,
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
}

/// A block that belongs to its file. Only a [`Chain`] can create one.
#[derive(Debug)]
pub struct VerifiedBlock {
    index: u64,
    block: Block,
}

/// Verifies the blocks of a file in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chain {
    root: Root,
    index: u64,
    expected: Digest,
}

/// Computes the hashes of a file from its blocks.
#[derive(Debug, Default)]
pub struct ChainBuilder {
    hashes: Vec<Digest>,
    length: u64,
}

/// The hash of the chain from each block of a file.
#[derive(Debug)]
pub struct Links {
    hashes: Vec<Digest>,
    length: u64,
}

/// A request on a connection for files. The replica answers the requests in their order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileRequest {
    /// Stores the block with this index, if it is the next one. Without a block, only asks how much the replica has.
    Put {
        anchor: VersionId,
        root: Root,
        block: Option<(u64, Block)>,
    },
    /// Requests the block with this index.
    Get(FileRef, u64),
    /// An operator asks the replica to delete no file for a minute.
    Pin,
    Report,
}

/// The reply to a [`FileRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileReply {
    /// The replica has this many blocks, which may not be durable.
    Has(u64),
    /// The whole file is durable.
    Stored,
    Block(Block),
    Lacks(Lack),
    /// The number changes whenever the replica may have deleted a file.
    Pinned(u64),
    Report(FileReport),
    Refused(FileRefusal),
}

/// What a replica knows about a file whose requested block it lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lack {
    /// The replica has inherited or lost the file, and does not know yet whether others have it.
    Unsettled,
    /// The replica has no anchor that lets the sender read the file, has never held it, or knows that [no quorum has stored it](is_absent).
    Absent,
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
    #[error("the replica's disk has no room for more files")]
    DiskFull,
    #[error("the replica's disk has failed")]
    DiskFailed,
}

/// What a replica says about its files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileReport {
    /// The bytes that the sender's files use. An operator also learns those of the [`REPORTED_MAX`] clients that use most.
    pub used_bytes: Vec<(PublicKey, u64)>,
    /// The bytes that each client may use.
    pub quota_bytes: u64,
    /// Whether any client has a file.
    pub has_files: bool,
    /// The bytes that the replica has yet to copy, since the replicas have changed or its disk was replaced.
    pub uncopied_bytes: u64,
}

/// The replicas that have said that they lack a file.
pub type Lacking = BTreeMap<PublicKey, Lack>;

/// Where the files may be that a replica has inherited with its initial state.
#[derive(Clone, Copy, Debug)]
pub enum Inheritance<'a> {
    /// The replica has copied them all.
    Copied,
    /// At the replicas of this configuration, which was the last one with other replicas.
    From(&'a Configuration),
    /// At any one of the current replicas, as after a restore.
    Unknown,
}

/// Returns whether these answers prove that no quorum had stored a file when the replica began to ask. They include the
/// replica's own.
pub fn is_absent(lacking: &Lacking, current: &Configuration, inherited: Inheritance<'_>) -> bool {
    let lacked_in =
        |it: &Configuration| it.keys().iter().filter_map(|key| lacking.get(key)).count();
    let size = current.size();
    let is_not_inherited = match inherited {
        Inheritance::Copied => true,
        Inheritance::From(previous) => lacked_in(previous) >= previous.size().quorum(),
        Inheritance::Unknown => lacked_in(current) == size.replicas(),
    };
    let is_confirmed = absent_at(lacking, current) >= size.weak_quorum();
    lacked_in(current) >= size.quorum() && (is_not_inherited || is_confirmed)
}

/// Returns the number of the configuration's replicas that call a file absent.
pub fn absent_at(lacking: &Lacking, configuration: &Configuration) -> usize {
    let says_so = |key: &&PublicKey| lacking.get(key) == Some(&Lack::Absent);
    configuration.keys().iter().filter(says_so).count()
}

impl Root {
    pub fn blocks(self) -> u64 {
        self.length.div_ceil(BLOCK_BYTES as u64)
    }

    /// Returns the length of a block, or 0 after the last one.
    pub fn block_bytes(self, index: u64) -> usize {
        let before = index.saturating_mul(BLOCK_BYTES as u64);
        self.length.saturating_sub(before).min(BLOCK_BYTES as u64) as usize
    }

    /// Returns the length of the stored file, in which each block follows its link.
    pub fn stored_bytes(self) -> u64 {
        self.length
            .saturating_add(self.blocks() * LINK_BYTES as u64)
    }

    /// Returns what the file uses of a quota.
    pub fn charged_bytes(self) -> u64 {
        self.stored_bytes().max(CHARGE_MIN)
    }

    /// Returns the tuple of an anchor.
    pub fn anchor_tuple(self) -> Tuple {
        let hash = Field::Bytes(self.hash.0.into());
        Tuple(vec![ANCHOR.into(), hash, self.length.into()])
    }
}

impl FileRef {
    /// Returns the name under which replicas and backups store the file.
    pub fn name(&self) -> Digest {
        let hasher = Hasher::new(Domain::Block).part(b"name");
        hasher.part(&codec::encode(self)).finish()
    }
}

impl Anchor {
    /// The number of fields in an anchor.
    pub const FIELDS: usize = 3;

    /// Returns the anchor that a content is, if it is one.
    pub fn of(content: &HeldContent) -> Option<Self> {
        let attributes = content.attributes.as_ref();
        Self::in_version(&content.id, content.author(), &content.tuple, attributes)
    }

    /// Only the creator of an entry can write an anchor into it. So no other client can keep a file, or change its readers.
    pub(crate) fn in_version(
        id: &VersionId,
        author: PublicKey,
        tuple: &Tuple,
        attributes: Option<&Attributes>,
    ) -> Option<Self> {
        let [Field::Text(kind), Field::Bytes(hash), Field::Int(length)] = tuple.fields() else {
            return None;
        };
        let root = Root {
            hash: Digest(hash.as_slice().try_into().ok()?),
            length: u64::try_from(*length).ok()?,
        };
        let is_anchor = kind == ANCHOR
            && id.space().holds_files()
            && id.creator() == Some(&author)
            && (1..=FILE_BYTES_MAX).contains(&root.length);
        let space = id.space().clone();
        is_anchor.then(|| Self {
            file: FileRef {
                space,
                author,
                root,
            },
            readers: attributes.and_then(|it| it.read.clone()),
        })
    }
}

impl Chain {
    pub fn new(root: Root) -> Self {
        Self::at(root, 0, root.hash)
    }

    /// Continues at a block. The chain is only as trustworthy as `link`, the hash that the previous block carries.
    pub fn at(root: Root, index: u64, link: Digest) -> Self {
        Self {
            root,
            index,
            expected: link,
        }
    }

    /// Returns the index of the next block.
    pub fn index(&self) -> u64 {
        self.index
    }

    pub fn is_complete(&self) -> bool {
        self.index >= self.root.blocks()
    }

    /// Moves on if this is the next block.
    pub fn accept(&mut self, block: Block) -> Option<VerifiedBlock> {
        let is_last = self.index.saturating_add(1) == self.root.blocks();
        let is_next = !self.is_complete()
            && block.bytes.len() == self.root.block_bytes(self.index)
            && is_last == (block.next == END)
            && link(hash_of(&block.bytes), block.next) == self.expected;
        if !is_next {
            return None;
        }
        let index = self.index;
        self.index += 1;
        self.expected = block.next;
        Some(VerifiedBlock { index, block })
    }
}

impl VerifiedBlock {
    /// Returns where the block begins in the stored file.
    pub fn stored_offset(&self) -> u64 {
        stored_offset(self.index)
    }

    pub fn into_block(self) -> Block {
        self.block
    }
}

/// Returns where a block begins in a stored file.
pub fn stored_offset(index: u64) -> u64 {
    index.saturating_mul((LINK_BYTES + BLOCK_BYTES) as u64)
}

impl ChainBuilder {
    /// Adds a block. Only the last one may be shorter than [`BLOCK_BYTES`].
    pub fn push(&mut self, bytes: &[u8]) {
        self.hashes.push(hash_of(bytes));
        self.length += bytes.len() as u64;
    }

    pub fn finish(self) -> Links {
        let Self { mut hashes, length } = self;
        let mut next = END;
        for hash in hashes.iter_mut().rev() {
            next = link(*hash, next);
            *hash = next;
        }
        Links { hashes, length }
    }
}

impl Links {
    pub fn root(&self) -> Root {
        Root {
            hash: self.chain_from(0),
            length: self.length,
        }
    }

    /// Returns the block with this index, given its bytes.
    pub fn block(&self, index: u64, bytes: Vec<u8>) -> Block {
        let next = self.chain_from(index + 1);
        Block { next, bytes }
    }

    fn chain_from(&self, index: u64) -> Digest {
        self.hashes.get(index as usize).copied().unwrap_or(END)
    }
}

fn hash_of(bytes: &[u8]) -> Digest {
    Hasher::new(Domain::Block)
        .part(b"bytes")
        .part(bytes)
        .finish()
}

fn link(bytes: Digest, next: Digest) -> Digest {
    let hasher = Hasher::new(Domain::Block).part(b"link");
    hasher.part(&bytes.0).part(&next.0).finish()
}
