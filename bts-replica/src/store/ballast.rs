//! The ballast: a file that the store deletes when the disk is full, so that the replica can
//! continue. Other programs cannot use up this part of the headroom. The replica refuses new
//! entries at least until the store has restored the file.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// The size of the file.
const BALLAST_BYTES: usize = if cfg!(test) { 1 << 10 } else { 8 << 20 };

/// The ballast of one store.
#[derive(Debug)]
pub(super) struct Ballast {
    path: PathBuf,
    exists: bool,
}

impl Ballast {
    /// Returns the ballast of this directory, without writing the file.
    pub(super) fn new(dir: &Path) -> Self {
        Self {
            path: dir.join("ballast"),
            exists: false,
        }
    }

    /// Writes the file, unless it exists with its full length.
    pub(super) fn create(&mut self) -> io::Result<()> {
        let length = fs::metadata(&self.path).map(|data| data.len());
        if !length.is_ok_and(|length| length == BALLAST_BYTES as u64) {
            fill(&self.path).inspect_err(|_| self.delete())?;
        }
        self.exists = true;
        Ok(())
    }

    /// Writes the file again if twice its size is free on the disk.
    pub(super) fn recreate(&mut self) -> io::Result<()> {
        if self.exists {
            return Ok(());
        }
        let recreated = self.create().and_then(|()| self.probe());
        recreated.inspect_err(|_| self.delete())
    }

    /// Writes and deletes a test file of the same size. Fails if the file does not fit.
    pub(super) fn probe(&self) -> io::Result<()> {
        let test_file = self.path.with_extension("more");
        let filled = fill(&test_file);
        let removed = fs::remove_file(&test_file);
        filled.and(removed)
    }

    pub(super) fn exists(&self) -> bool {
        self.exists
    }

    pub(super) fn delete(&mut self) {
        self.exists = false;
        // The file may not exist.
        let _ = fs::remove_file(&self.path);
    }
}

/// Deletes the ballast of a store. The store writes it again when it opens.
pub(crate) fn release_ballast(dir: &Path) {
    Ballast::new(dir).delete();
}

/// Fills a file with random bytes. Some file systems compress zeros, or do not store them.
fn fill(path: &Path) -> io::Result<()> {
    let mut file = File::create(path)?;
    let mut block = vec![0_u8; BALLAST_BYTES.min(1 << 16)];
    rand::fill(&mut block[..]);
    for _ in 0..BALLAST_BYTES / block.len() {
        file.write_all(&block)?;
    }
    file.sync_all()
}
