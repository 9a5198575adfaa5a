//! The operations that the replicator gives to its driver, and the disk on which the driver runs
//! them.

use std::collections::BTreeMap;

use super::Connection;
use crate::file::{Block, Chain, FileRef, FileRefusal, VerifiedBlock};
use crate::hash::Digest;
use crate::ids::PublicKey;
use crate::time::Time;

/// The files of one replica, by their [names](FileRef::name). A file is a *part* until it is whole
/// and synced. The only errors are [`FileRefusal::DiskFull`] and [`FileRefusal::DiskFailed`].
pub trait Disk {
    /// Verifies a file from its beginning. It counts up to its first wrong or missing block.
    fn examine(&self, file: &FileRef) -> Result<Held, FileRefusal>;

    /// Writes a block that `chain` has just accepted.
    fn append(
        &self,
        name: &Digest,
        block: VerifiedBlock,
        chain: Chain,
    ) -> Result<Held, FileRefusal>;

    /// Reads a block of a whole file or of a part. Returns `None` if the block is missing or wrong.
    fn read(&self, file: &FileRef, index: u64) -> Result<Option<Block>, FileRefusal>;

    fn delete(&self, name: &Digest) -> Result<(), FileRefusal>;
}

/// How much of a file is on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Held {
    /// The blocks before the next one of this chain.
    Part(Chain),
    /// All blocks, durably.
    Whole,
}

/// The files on a disk, by their names.
pub type Listing = BTreeMap<Digest, Listed>;

/// What a listing shows of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listed {
    pub is_whole: bool,
    pub bytes: u64,
}

/// An access to the disk. Disk operations may run at the same time, because the replicator starts
/// only one that changes each file.
#[derive(Clone, Debug)]
pub struct DiskOp(pub(super) Access);

#[derive(Clone, Debug)]
pub(super) enum Access {
    Examine(FileRef),
    Append(Digest, Chain, Block),
    Delete(Digest),
    Read(Reading),
    /// Reads a block for a successor.
    Forward(FileRef, Forwarding),
}

/// Names a block on its way to a successor.
#[derive(Clone, Copy, Debug)]
pub struct Forwarding {
    /// The key of the successor.
    pub to: PublicKey,
    pub(super) name: Digest,
    pub(super) route: u64,
    pub(super) index: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Reading {
    pub(super) connection: Connection,
    pub(super) file: FileRef,
    pub(super) index: u64,
    pub(super) began: Time,
}

/// The result of a [`DiskOp`]. Only [`DiskOp::run`] creates one, so the replicator believes only
/// blocks that were verified.
#[derive(Clone, Debug)]
pub struct Done(pub(super) Outcome);

#[derive(Clone, Debug)]
pub(super) enum Outcome {
    /// After `Examine` and `Append`.
    Holds(Digest, Result<Held, FileRefusal>),
    Deleted(Digest, Result<(), FileRefusal>),
    Read(Reading, Result<Option<Block>, FileRefusal>),
    Forward(Forwarding, Option<Block>),
}

impl DiskOp {
    /// Runs the disk operation. It takes as long as the disk, and hashes the blocks.
    pub fn run(self, disk: &impl Disk) -> Done {
        Done(match self.0 {
            Access::Examine(file) => Outcome::Holds(file.name(), disk.examine(&file)),
            Access::Append(name, mut chain, block) => {
                let verified = chain.accept(block).ok_or(FileRefusal::WrongBlock);
                let held = verified.and_then(|block| disk.append(&name, block, chain));
                Outcome::Holds(name, held)
            }
            Access::Delete(name) => Outcome::Deleted(name, disk.delete(&name)),
            Access::Read(reading) => {
                let block = disk.read(&reading.file, reading.index);
                Outcome::Read(reading, block)
            }
            Access::Forward(file, forwarding) => {
                let block = disk.read(&file, forwarding.index);
                Outcome::Forward(forwarding, block.ok().flatten())
            }
        })
    }
}
