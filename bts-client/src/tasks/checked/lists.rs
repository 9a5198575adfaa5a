//! The file lists that the statements of attesters refer to.
//!
//! A list can be too long for a tuple, so an answer contains only the list's hash, and the attester
//! uploads the list as a separate encrypted file. The submitter downloads each distinct list once,
//! and can verify a signature without the output.

use std::collections::BTreeMap;

use bts_core::file::Root;
use bts_core::ids::PublicKey;
use serde::{Deserialize, Serialize};

use super::entry::Entry;
use crate::error::{Error, if_usable};
use crate::large::read_whole;
use crate::large::reference::Reference;
use crate::large::source::{Bytes, FileKey};
use crate::large::transfer::DownloadError;
use crate::runtime::host;
use crate::tasks::local::scan::Scanned;
use crate::tasks::record::bundle::{FileList, Inventory, hash_of_list, lines_of_list, parse_list};
use crate::tasks::record::{Fingerprint, Form};
use crate::tasks::store::Queue;

/// The maximum size of a bundle's file list.
const LIST_BYTES_MAX: u64 = 2 << 20;

/// The file in which an attester stored the file list of its output.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct StoredList {
    root: Root,
    key: FileKey,
}

/// The submitter's cache of the file lists of one task.
#[derive(Clone, Debug, Default)]
pub(super) struct Lists {
    pub(super) input: Option<Inventory>,
    /// Keyed by the hash of the list.
    outputs: BTreeMap<[u8; 32], FileList>,
}

impl StoredList {
    /// Returns the file that the attester must upload for a list.
    pub(super) fn of(files: &FileList) -> Option<(Self, Scanned)> {
        let key = host::random();
        let file = Scanned::of(Bytes::Memory(lines_of_list(files).into()), Some(key)).ok()?;
        let root = file.packed.root;
        Some((Self { root, key }, file))
    }
}

impl Lists {
    /// Returns the fingerprint of an output with its files, or `None` if the file list is unknown.
    pub(super) fn output(&self, fingerprint: Fingerprint) -> Option<Inventory> {
        let files = match fingerprint.files {
            Some(hash) => self.outputs.get(&hash)?.clone(),
            None => FileList::new(),
        };
        Some(Inventory {
            fingerprint,
            files,
            returns: Vec::new(),
        })
    }

    /// Reads the input files and the return patterns of this client's task, unless they are cached
    /// or lost.
    pub(super) async fn read_input(&mut self, queue: &Queue, entry: &Entry) -> Result<(), Error> {
        let task = &entry.task;
        if task.terms.form != Form::Files {
            self.input = Some(Inventory {
                fingerprint: task.roster.input,
                files: FileList::new(),
                returns: Vec::new(),
            });
        }
        if self.input.is_some() {
            return Ok(());
        }
        // An answer must not be rejected because of the options of the process that reads it first.
        let mut queue = queue.clone();
        queue.space = queue.space.with_size_limit(u64::MAX);
        let input = queue.input_of(&entry.version, task.terms.form, &task.input);
        self.input = if_usable(input.await)?.map(|bundle| bundle.inventory());
        Ok(())
    }

    /// Reads the file list of an attester's output, unless the list is cached, missing, too long or
    /// malformed.
    pub(super) async fn read_output(
        &mut self,
        queue: &Queue,
        attester: PublicKey,
        output: Fingerprint,
        stored: Option<StoredList>,
    ) -> Result<(), Error> {
        let is_needed = self.output(output).is_none();
        let Some(StoredList { root, key }) =
            stored.filter(|list| is_needed && list.root.length <= LIST_BYTES_MAX)
        else {
            return Ok(());
        };
        let reference = Reference {
            author: attester,
            root,
            key: Some(key),
        };
        let files = match read_whole(queue.entries(), reference, drop).await {
            Ok(lines) => parse_list(&lines),
            Err(DownloadError::Absent) => None,
            Err(DownloadError::Failed(error)) => return Err(error),
        };
        self.outputs
            .extend(files.and_then(|files| Some((hash_of_list(&files)?, files))));
        Ok(())
    }
}
