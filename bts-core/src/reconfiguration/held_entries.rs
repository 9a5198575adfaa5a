//! Reads the entries of several snapshots side by side, as in a merge sort. It holds one chunk of each snapshot in memory, and
//! decodes a chunk only once if snapshots share it.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use super::archive::{List, items_in};
use super::files::{Files, Unreadable};
use super::snapshot::Snapshot;
use crate::content::EntryPayload;
use crate::hash::{Digest, FileId};
use crate::ids::VersionId;
use crate::verified::{Verified, Verifier};

/// A valid content of version 0, and the number of snapshots that contain it.
pub(super) struct HeldEntry {
    pub(super) entry: Verified<EntryPayload>,
    pub(super) holders: usize,
}

/// Yields each content of the snapshots once, in the order of ids and hashes.
pub(super) struct HeldEntries<'a> {
    checking: &'a Verifier,
    trusting: Verifier,
    files: &'a dyn Files,
    cursors: Vec<Cursor>,
    /// The last content that was read. Only a faulty replica lists an earlier one after it.
    last: Option<Verified<EntryPayload>>,
}

/// A position in the entries of one snapshot.
#[derive(Default)]
struct Cursor {
    chunk: Option<FileId>,
    /// The well-formed entries of the chunk. Their signatures are not checked yet.
    entries: Rc<Vec<Verified<EntryPayload>>>,
    next: usize,
    later: VecDeque<FileId>,
}

impl Cursor {
    fn head(&self) -> Option<&Verified<EntryPayload>> {
        self.entries.get(self.next)
    }
}

impl<'a> HeldEntries<'a> {
    pub(super) fn new(ending: &'a Verifier, snapshots: &[&Snapshot], files: &'a dyn Files) -> Self {
        let cursor = |snapshot: &&Snapshot| Cursor {
            later: snapshot.manifest.chunks(List::Entries).collect(),
            ..Cursor::default()
        };
        Self {
            checking: ending,
            trusting: Verifier::assume_verified_signatures(Arc::clone(ending.configuration())),
            files,
            cursors: snapshots.iter().map(cursor).collect(),
            last: None,
        }
    }

    pub(super) fn next(&mut self) -> Result<Option<HeldEntry>, Unreadable> {
        loop {
            for cursor in 0..self.cursors.len() {
                self.fill(cursor)?;
            }
            let heads = self.cursors.iter().filter_map(Cursor::head);
            let Some(least) = heads.min_by_key(|it| place_of(it)).cloned() else {
                return Ok(None);
            };
            let mut copies = Vec::with_capacity(self.cursors.len());
            for cursor in &mut self.cursors {
                if let Some(copy) = cursor.head().filter(|it| **it == least) {
                    copies.push(copy.clone());
                    cursor.next += 1;
                }
            }
            if self.last.as_ref().map(place_of) >= Some(place_of(&least)) {
                continue;
            }
            self.last = Some(least);
            if let Some(entry) = self.valid_copy(&copies) {
                let holders = copies.len();
                return Ok(Some(HeldEntry { entry, holders }));
            }
        }
    }

    /// Returns a copy of a content whose signature is valid. The copies can differ only in their signatures.
    fn valid_copy(&self, copies: &[Verified<EntryPayload>]) -> Option<Verified<EntryPayload>> {
        let weak_quorum = self.checking.configuration().size().weak_quorum();
        let is_confirmed = |copy: &&Verified<EntryPayload>| {
            let equal = copies.iter().filter(|it| it.signed() == copy.signed());
            equal.take(weak_quorum).count() == weak_quorum
        };
        let verified =
            |copy: &Verified<EntryPayload>| self.checking.entry(copy.signed().clone()).ok();
        let confirmed = copies.iter().find(is_confirmed).cloned();
        confirmed.or_else(|| copies.iter().find_map(verified))
    }

    /// Moves a cursor that has reached the end of a chunk to the next entry, if there is one.
    fn fill(&mut self, cursor: usize) -> Result<(), Unreadable> {
        while self.cursors[cursor].head().is_none()
            && let Some(chunk) = self.cursors[cursor].later.pop_front()
        {
            let entries = match self.cursors.iter().find(|it| it.chunk == Some(chunk)) {
                Some(other) => Rc::clone(&other.entries),
                None => {
                    let bytes = self.files.read(chunk)?;
                    let entries = items_in(&bytes).filter_map(|it| self.trusting.entry(it).ok());
                    Rc::new(entries.collect())
                }
            };
            let cursor = &mut self.cursors[cursor];
            (cursor.chunk, cursor.entries, cursor.next) = (Some(chunk), entries, 0);
        }
        Ok(())
    }
}

fn place_of(entry: &Verified<EntryPayload>) -> (&VersionId, Digest) {
    (&entry.id, entry.leaf())
}
