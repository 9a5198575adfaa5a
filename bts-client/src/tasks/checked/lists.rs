//! The lists of files that the statements of attesters name.
//!
//! A list can be too long for a tuple. So an answer has only its hash, and the attester stores the
//! list as a further encrypted file. The submitter reads each distinct list once, and needs no
//! output to check a signature.

use std::collections::BTreeMap;

use bts_core::file::Root;
use bts_core::ids::PublicKey;
use serde::{Deserialize, Serialize};

use super::entry::Entry;
use crate::error::{Error, if_usable};
use crate::host;
use crate::large::read_whole;
use crate::large::reference::Reference;
use crate::large::source::{Bytes, FileKey};
use crate::large::transfer::Unread;
use crate::tasks::record::parcel::{FileList, Inventory, hash_of_list, lines_of_list, parse_list};
use crate::tasks::record::{Fingerprint, Form};
use crate::tasks::store::Queue;
use crate::tasks::store::files::Scanned;

/// No list of a parcel is longer.
const LIST_BYTES_MAX: u64 = 2 << 20;

/// The file in which an attester has stored the list of its output.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct StoredList {
    root: Root,
    key: FileKey,
}

/// The lists of one task that its submitter has read.
#[derive(Clone, Debug, Default)]
pub(super) struct Lists {
    pub(super) input: Option<Inventory>,
    /// By their hashes.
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
    /// Returns the fingerprint of an output with its files, unless their list is unknown.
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

    /// Reads what this client's task brings and must return, unless that is known or lost.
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
        // An answer must not fail because of the options of the process that sees it first.
        let mut queue = queue.clone();
        queue.space = queue.space.with_size_limit(u64::MAX);
        let input = queue.input_of(&entry.version, task.terms.form, &task.input);
        self.input = if_usable(input.await)?.map(|parcel| parcel.inventory());
        Ok(())
    }

    /// Reads the list of an attester's output, unless it is known, missing, too long or malformed.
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
        let files = match read_whole(queue.entries(), reference).await {
            Ok(lines) => parse_list(&lines),
            Err(Unread::Absent) => None,
            Err(Unread::Failed(error)) => return Err(error),
        };
        self.outputs
            .extend(files.and_then(|files| Some((hash_of_list(&files)?, files))));
        Ok(())
    }
}
