//! A simulated directory of files.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use bts_core::file::{Block, Chain, FileRef, FileRefusal, LINK_BYTES, VerifiedBlock};
use bts_core::hash::Digest;
use bts_core::replicator::{Disk, Held, Listed, Listing};

use crate::kit::rng::Rng;

/// The files of one replica, by their names.
#[derive(Clone, Debug, Default)]
pub struct FileDisk {
    files: RefCell<BTreeMap<Digest, OnDisk>>,
    /// Whether the next access fails.
    fails: Cell<bool>,
}

#[derive(Clone, Debug, Default)]
struct OnDisk {
    blocks: Vec<Block>,
    /// The index of a block whose bytes are wrong.
    damaged: Option<usize>,
    /// Whether the file was completed and synced.
    is_whole: bool,
}

impl Disk for FileDisk {
    fn examine(&self, file: &FileRef) -> Result<Held, FileRefusal> {
        self.check()?;
        let mut files = self.files.borrow_mut();
        let on_disk = files.entry(file.name()).or_default();
        let intact = on_disk.damaged.take().unwrap_or(usize::MAX);
        on_disk.blocks.truncate(intact);
        let last = on_disk.blocks.last();
        let link = last.map_or(file.root.hash, |block| block.next);
        let chain = Chain::at(file.root, on_disk.blocks.len() as u64, link);
        Ok(on_disk.finish_if_complete(chain))
    }

    fn append(
        &self,
        name: &Digest,
        block: VerifiedBlock,
        chain: Chain,
    ) -> Result<Held, FileRefusal> {
        self.check()?;
        let mut files = self.files.borrow_mut();
        let on_disk = files.entry(*name).or_default();
        let index = chain.index() as usize - 1;
        if on_disk.blocks.len() < index {
            return Err(FileRefusal::DiskFailed);
        }
        on_disk.blocks.truncate(index);
        on_disk.blocks.push(block.into_block());
        Ok(on_disk.finish_if_complete(chain))
    }

    fn read(&self, file: &FileRef, index: u64) -> Result<Option<Block>, FileRefusal> {
        self.check()?;
        let files = self.files.borrow();
        let index = index as usize;
        let intact = files.get(&file.name());
        let intact = intact.filter(|on_disk| on_disk.damaged != Some(index));
        Ok(intact.and_then(|on_disk| on_disk.blocks.get(index).cloned()))
    }

    fn delete(&self, name: &Digest) -> Result<(), FileRefusal> {
        self.check()?;
        self.remove(name);
        Ok(())
    }
}

impl FileDisk {
    pub fn list(&self) -> Listing {
        let listed = |on_disk: &OnDisk| {
            let blocks = on_disk.blocks.iter();
            let bytes: usize = blocks.map(|block| LINK_BYTES + block.bytes.len()).sum();
            Listed {
                is_whole: on_disk.is_whole,
                bytes: bytes as u64,
            }
        };
        let files = self.files.borrow();
        let all = files.iter().map(|(name, on_disk)| (*name, listed(on_disk)));
        all.collect()
    }

    /// Returns whether the file is whole, synced and undamaged.
    pub fn holds(&self, name: &Digest) -> bool {
        let files = self.files.borrow();
        let on_disk = files.get(name);
        on_disk.is_some_and(|on_disk| on_disk.is_whole && on_disk.damaged.is_none())
    }

    pub(crate) fn has_bytes_of(&self, name: &Digest) -> bool {
        self.files.borrow().contains_key(name)
    }

    /// Returns the whole files that have a wrong block.
    pub(crate) fn damaged(&self) -> Vec<Digest> {
        let files = self.files.borrow();
        let all = files.iter();
        let damaged = all.filter(|(_, on_disk)| on_disk.is_whole && on_disk.damaged.is_some());
        damaged.map(|(name, _)| *name).collect()
    }

    /// Adds a whole file, as a restore does.
    pub(crate) fn insert(&self, name: Digest, blocks: Vec<Block>) {
        let on_disk = OnDisk {
            blocks,
            damaged: None,
            is_whole: true,
        };
        self.files.borrow_mut().insert(name, on_disk);
    }

    pub(crate) fn remove(&self, name: &Digest) {
        self.files.borrow_mut().remove(name);
    }

    /// Makes one block of a file wrong.
    pub(crate) fn damage(&self, name: &Digest, rng: &mut Rng) {
        if let Some(on_disk) = self.files.borrow_mut().get_mut(name) {
            on_disk.damaged = Some(rng.index(on_disk.blocks.len()));
        }
    }

    /// Loses some of the last blocks of each part.
    pub(crate) fn cut_power(&self, rng: &mut Rng) {
        let mut files = self.files.borrow_mut();
        for part in files.values_mut().filter(|on_disk| !on_disk.is_whole) {
            part.blocks.truncate(rng.index(part.blocks.len() + 1));
        }
    }

    /// Lets the next access fail.
    pub fn fail_once(&self) {
        self.fails.set(true);
    }

    fn check(&self) -> Result<(), FileRefusal> {
        if self.fails.take() {
            return Err(FileRefusal::DiskFailed);
        }
        Ok(())
    }
}

impl OnDisk {
    fn finish_if_complete(&mut self, chain: Chain) -> Held {
        self.is_whole = chain.is_complete();
        if self.is_whole {
            Held::Whole
        } else {
            Held::Part(chain)
        }
    }
}
