//! What a worker runs, and what a job asks for: a text, and perhaps the bytes of a program.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use sha2::{Digest, Sha256};

use super::queue::Queue;
use super::watched::{Digests, Watched};
use crate::error::Error;

#[derive(Debug)]
pub(crate) struct Command {
    pub(crate) text: Vec<u8>,
    program: Option<Watched>,
    latest: AtomicU64,
}

/// A command at one instant.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Revision {
    /// The hash of the text, and of the program's bytes.
    pub(crate) hash: u64,
    program: Digests,
}

impl Revision {
    /// Returns whether nobody has touched the program between an earlier instant and this one.
    pub(crate) fn is_untouched_since(&self, earlier: &Self) -> bool {
        self.program.is_untouched_since(&earlier.program)
    }
}

impl Command {
    /// Blocks if there is a program.
    pub(crate) fn new(text: Vec<u8>, program: Option<PathBuf>) -> Arc<Self> {
        let command = Self {
            text,
            program: program.map(|path| Watched::new(path, Arc::default())),
            latest: AtomicU64::default(),
        };
        command.read();
        Arc::new(command)
    }

    pub(crate) fn program(&self) -> Option<PathBuf> {
        self.program.as_ref().map(|program| program.path.clone())
    }

    /// Returns the hash, as of the latest look at the program.
    pub(crate) fn latest(&self) -> u64 {
        self.latest.load(Ordering::Relaxed)
    }

    /// Looks at the program as it is now.
    pub(crate) async fn current(self: &Arc<Self>, queue: &Queue) -> Result<Revision, Error> {
        if self.program.is_none() {
            return Ok(self.read());
        }
        let command = Arc::clone(self);
        queue.on_disk(move |_| Ok(command.read())).await
    }

    /// A program that cannot be read counts as empty. That is reported when it is to start.
    fn read(&self) -> Revision {
        let program = self.program.as_ref();
        let digests = program.and_then(|program| program.digests(Instant::now()).ok());
        let mut bytes = self.text.clone();
        bytes.extend(digests.iter().flat_map(|digests| digests.contents));
        let digest = Sha256::digest(bytes);
        let hash = u64::from_be_bytes(std::array::from_fn(|index| digest[index]));
        self.latest.store(hash, Ordering::Relaxed);
        let program = digests.unwrap_or_default();
        Revision { hash, program }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_differ_although_32_bits_of_their_hashes_are_equal() {
        let hash = |text: &str| Command::new(text.into(), None).latest();
        assert_ne!(hash("train --seed 68402"), hash("train --seed 118422"));
    }
}
