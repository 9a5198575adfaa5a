//! What a worker runs, and what a job asks for: a text, and perhaps the bytes of a program.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::disk::{hash_of_file, modified_ns};
use super::queue::Queue;
use crate::error::Error;
use crate::mutex::lock;
use crate::tasks::record::hash_of;

/// A file that is younger than this may change again without getting a new time.
const TIME_RESOLUTION: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Command {
    pub(crate) text: Vec<u8>,
    program: Option<PathBuf>,
    latest: Mutex<Reading>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Reading {
    hash: u32,
    /// The length and the time of the program, if these will show its next change.
    stamp: Option<(u64, u64)>,
}

impl Command {
    /// Blocks if there is a program.
    pub(crate) fn new(text: Vec<u8>, program: Option<PathBuf>) -> Arc<Self> {
        let command = Self {
            text,
            program,
            latest: Mutex::default(),
        };
        command.read();
        Arc::new(command)
    }

    pub(crate) fn program(&self) -> Option<PathBuf> {
        self.program.clone()
    }

    /// Returns the hash, as of the latest look at the program.
    pub(crate) fn latest(&self) -> u32 {
        lock(&self.latest).hash
    }

    /// Returns the hash, with the program as it is now.
    pub(crate) async fn current(self: &Arc<Self>, queue: &Queue) -> Result<u32, Error> {
        if self.program.is_none() {
            return Ok(self.latest());
        }
        let command = Arc::clone(self);
        queue.on_disk(move |_| Ok(command.read())).await
    }

    /// A program that cannot be read counts as empty. That is reported when it is to start.
    fn read(&self) -> u32 {
        let metadata = self.program.as_ref().and_then(|path| path.metadata().ok());
        let stamp = metadata.and_then(|metadata| {
            let age = metadata.modified().ok()?.elapsed().ok()?;
            (age > TIME_RESOLUTION).then(|| (metadata.len(), modified_ns(&metadata)))
        });
        let latest = *lock(&self.latest);
        if stamp.is_some() && stamp == latest.stamp {
            return latest.hash;
        }
        let bytes = self.program.iter().flat_map(|path| hash_of_file(path));
        let hash = hash_of(Vec::from_iter(
            self.text.iter().copied().chain(bytes.flatten()),
        ));
        *lock(&self.latest) = Reading { hash, stamp };
        hash
    }
}
