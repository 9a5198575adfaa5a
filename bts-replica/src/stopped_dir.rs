//! The data directory of a stopped replica, as a rescue reads it.

use std::fs::{self, File};
use std::path::Path;
use std::time::SystemTime;

use bts_core::file::{Block, FileRef};
use bts_core::hash::FileId;
use bts_core::reconfiguration::{DataDirectory, LogSummary, Transition};
use bts_core::replica::Record;

use crate::files::stored_block;
use crate::reconfiguration::DataDir;
use crate::store::{LockedDir, StoppedLog, StoreError, check_version, has_lost_version, io_error};

/// A data directory that is only read. No replica can start with it while this value exists.
#[derive(Debug)]
pub struct StoppedDir {
    dir: DataDir,
    _lock: Option<File>,
    transitions: Vec<Transition>,
    log: Option<(StoppedLog, LogSummary)>,
    damage: Vec<StoreError>,
}

impl StoppedDir {
    /// Opens a directory, which may be damaged or on a read-only file system, and checks its write-ahead log.
    ///
    /// Fails if a replica uses the directory, if it cannot be listed, or if it is not a data directory of this release.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        fs::read_dir(path).map_err(io_error(path, "read"))?;
        let mut damage = Vec::new();
        match check_version(path) {
            Err(_) if has_lost_version(path) => damage.push(StoreError::Damaged {
                path: path.to_owned(),
                what: "its file `version` cannot be read".into(),
            }),
            checked => drop(checked?),
        }
        let _lock = LockedDir::for_reading(path)?;
        let dir = DataDir(path.to_owned());
        let mut transitions = Vec::new();
        for read in dir.transitions()? {
            match read {
                Ok(transition) => transitions.push(transition),
                Err(error) => damage.push(error),
            }
        }
        let generation = dir.newest_store()?;
        let log = StoppedLog::find(&dir.store(generation)).map(|log| {
            let (writer, first_damage) = log.check();
            let summary = LogSummary {
                generation,
                writer,
                is_intact: first_damage.is_none(),
            };
            damage.extend(first_damage);
            (log, summary)
        });
        Ok(Self {
            dir,
            _lock,
            transitions,
            log,
            damage,
        })
    }

    /// Describes the damaged transitions, and the first damage in the write-ahead log.
    pub fn damage(&self) -> impl Iterator<Item = String> {
        self.damage.iter().map(StoreError::without_advice)
    }

    /// Returns when the replica last wrote its log. A copy of the directory has this time only if it has kept the times of files.
    pub fn modified(&self) -> Option<SystemTime> {
        self.log.as_ref()?.0.modified()
    }
}

impl DataDirectory for StoppedDir {
    fn transitions(&self) -> Vec<Transition> {
        self.transitions.clone()
    }

    fn log(&self) -> Option<LogSummary> {
        self.log.as_ref().map(|(_, summary)| summary.clone())
    }

    fn records(&self) -> Box<dyn Iterator<Item = Record> + '_> {
        Box::new(self.log.iter().flat_map(|(log, _)| log.records()))
    }

    fn archived(&self, file: FileId) -> Option<Vec<u8>> {
        Some(self.dir.part(file.hash, 0, file.length))
    }

    fn block(&self, file: &FileRef, index: u64) -> Option<Block> {
        stored_block(&self.dir.0, file, index)
    }
}
