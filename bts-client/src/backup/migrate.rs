//! Converts a backup of format 23 into a new backup of the current format.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bts_core::format23;
use bts_core::ids::PublicKey;
use bts_core::reconfiguration::{self, RestoreError};

use super::error::BackupError;
use super::file::{Backup, IfLost, Saved, Writer};
use super::scratch::Scratch;
use crate::tasks::format23::{convert, is_held};

/// An unfinished backup. Neither an error nor a crash leaves a file under its name.
#[doc(hidden)]
pub struct Migration {
    file: Writer,
    scratch: Scratch,
}

#[doc(hidden)]
#[derive(Debug)]
pub struct Migrated {
    pub saved: Saved,
    /// The number of tasks that wait for a new signature, by the name of their submitter.
    pub held: BTreeMap<String, u64>,
}

#[expect(clippy::missing_errors_doc, reason = "it is not part of the API")]
impl Migration {
    pub fn begin(path: &Path) -> Result<Self, BackupError> {
        let scratch = Scratch::beside(path)?;
        let file = Writer::create(path, &scratch)?;
        Ok(Self { file, scratch })
    }

    /// Returns a private path for an old backup, which is deleted with this value.
    pub fn temporary(&self) -> PathBuf {
        self.scratch.directory().join("old.bts")
    }

    /// Writes the new form of the backup `old`, which it only reads. Performs blocking I/O.
    pub fn finish(mut self, old: &Path) -> Result<Migrated, BackupError> {
        let old = format23::within(|| Backup::open(old))?;
        let cluster = &old.cluster;
        let mut held = BTreeMap::<PublicKey, u64>::new();
        let genesis =
            reconfiguration::migrate(cluster.configuration(), &old, &self.scratch, |id, old| {
                let (author, new) = convert(cluster.id(), id, old)?;
                if is_held(&new.tuple) {
                    *held.entry(author).or_default() += 1;
                }
                Some((author, new))
            });
        self.scratch.check()?;
        let new = cluster.after_checkpoint(genesis.map_err(RestoreError::from)?);
        let values = self.file.begin(old.made_at_ms, &new, &self.scratch)?;
        if old.may_miss_writes() {
            self.file.mark_incomplete()?;
        }
        let mut lost = BTreeSet::new();
        for value in values {
            let start = self.file.begin_value(&value)?;
            if old.omits(&value) {
                self.file.omit_value(&value, start)?;
                lost.insert(value);
            } else {
                let stored = old.verify_value(&value).and_then(|()| old.stored(&value));
                self.file.add_stored(stored.map_err(RestoreError::from)?)?;
            }
        }
        let name_of = |key| cluster.name_of(&key).map_or(key.to_string(), String::from);
        let held = held.into_iter().map(|(key, tasks)| (name_of(key), tasks));
        Ok(Migrated {
            saved: self.file.finish(&new, &self.scratch, &lost, IfLost::Omit)?,
            held: held.collect(),
        })
    }
}

impl std::fmt::Debug for Migration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.scratch.directory().fmt(f)
    }
}
