//! Snapshots and initial states in memory, for tests of changes.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};
use std::rc::Rc;
use std::sync::Arc;

use bts_core::codec;
use bts_core::configuration::{Configuration, Genesis};
use bts_core::content::EntryPayload;
use bts_core::crypto::sign::{Kind, SignedBytes};
use bts_core::file::{Block, FileRef};
use bts_core::generation::Generation;
use bts_core::hash::{Digest, FileId};
use bts_core::ids::{Lsn, VersionId};
use bts_core::reconfiguration::{
    ChangeReply, DataDirectory, Files, List, LogSummary, Manifest, MergeError, MergedState,
    Selection, Snapshot, Transition, Unreadable, merge, read_initial_state, write_snapshot,
};
use bts_core::replica::{Options, Outputs, Record, Replica};
use bts_core::time::Time;
use bts_core::verified::Verifier;

/// Manifests and chunks by their hashes, and the capacity of their disk. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct MemoryFiles(
    pub Rc<RefCell<BTreeMap<Digest, Vec<u8>>>>,
    Rc<Cell<Option<u64>>>,
);

impl Files for MemoryFiles {
    fn has(&self, file: FileId) -> bool {
        let files = self.0.borrow();
        files.get(&file.hash).map(|bytes| bytes.len() as u64) == Some(file.length)
    }

    fn read(&self, file: FileId) -> Result<Vec<u8>, Unreadable> {
        let bytes = self.0.borrow().get(&file.hash).cloned();
        bytes.filter(|_| self.has(file)).ok_or(Unreadable(file))
    }

    fn write(&self, file: FileId, bytes: &[u8]) {
        if self
            .1
            .get()
            .is_none_or(|capacity| self.bytes() + file.length <= capacity)
        {
            self.0.borrow_mut().insert(file.hash, bytes.to_vec());
        }
    }

    fn delete(&self, file: FileId) {
        self.0.borrow_mut().remove(&file.hash);
    }
}

impl MemoryFiles {
    /// Limits the length of all files together, or ends the limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.1.set(bytes);
    }

    /// Returns the length of all files together.
    pub fn bytes(&self) -> u64 {
        self.0
            .borrow()
            .values()
            .map(|bytes| bytes.len() as u64)
            .sum()
    }

    /// Returns whether all files of an archive are here.
    pub fn has_archive(&self, archive: FileId) -> bool {
        Manifest::read(archive, self)
            .is_ok_and(|manifest| manifest.all().all(|chunk| self.has(chunk)))
    }

    /// Executes [`Action::ReplyPart`](bts_core::reconfiguration::Action::ReplyPart).
    pub fn part(&self, file: Digest, offset: u64, length: u64) -> ChangeReply {
        let files = self.0.borrow();
        let rest = files
            .get(&file)
            .and_then(|bytes| bytes.get(offset as usize..))
            .unwrap_or_default();
        let bytes = rest[..rest.len().min(length as usize)].to_vec();
        ChangeReply::Part {
            file,
            offset,
            bytes,
        }
    }

    /// Stores the snapshot of a replica with this log. If no replica can have such a log, the
    /// records are stored as they are.
    pub fn snapshot_of_log(&self, options: Options, log: &[Record]) -> FileId {
        let configuration = Arc::clone(&options.configuration);
        let numbered = (1..).map(Lsn).zip(log.iter().cloned());
        match Replica::restore(options, Time::ZERO, numbered, &mut Outputs::default()) {
            Ok(replica) => write_snapshot(replica.live_records(), self),
            Err(_) => self.snapshot_of_records(&configuration, log.to_vec()),
        }
    }

    /// Stores a snapshot with exactly these records. Only the entries are put in order, each once.
    pub fn snapshot_of_records(&self, ending: &Configuration, mut records: Vec<Record>) -> FileId {
        let key = |record: &Record| {
            let Record::Entry(entry, _) = record else {
                return None;
            };
            let context = ending.signing_context();
            let leaf = context.leaf(Kind::Entry, &entry.signer, &entry.payload);
            Some((id_of(entry)?, leaf))
        };
        records.sort_by_cached_key(key);
        records.dedup_by(|one, other| key(one).is_some_and(|first| Some(first) == key(other)));
        write_snapshot(records, self)
    }

    /// Returns the first records of a configuration, whose initial state must be here.
    pub fn initial_records(&self, of: &Arc<Configuration>) -> Vec<Record> {
        let mut records = Vec::new();
        let read = read_initial_state::<Unreadable>(of, self, |record| {
            records.push(codec::decode_peer(record).expect("a record"));
            Ok(())
        });
        read.expect("the initial state is stored");
        records
    }
}

/// The data directory of a stopped replica, without large values.
#[derive(Clone, Debug, Default)]
pub struct MemoryDirectory {
    pub transitions: Vec<Transition>,
    pub log: Option<LogSummary>,
    pub is_damaged: bool,
    pub dissents: bool,
    pub records: Vec<Record>,
    pub archives: MemoryFiles,
}

impl DataDirectory for MemoryDirectory {
    fn transitions(&self) -> Vec<Transition> {
        self.transitions.clone()
    }

    fn log(&self) -> Option<LogSummary> {
        self.log.clone()
    }

    fn is_intact(&self) -> bool {
        !self.is_damaged
    }

    fn dissents(&self) -> bool {
        self.dissents
    }

    fn records(&self) -> Box<dyn Iterator<Item = Record> + '_> {
        Box::new(self.records.iter().cloned())
    }

    fn archived(&self, file: FileId) -> Option<Vec<u8>> {
        self.archives.read(file).ok()
    }

    fn block(&self, _: &FileRef, _: u64) -> Option<Block> {
        None
    }
}

/// A merged state with its files.
#[derive(Clone, Debug, Default)]
pub struct Merged {
    state: MergedState,
    pub files: MemoryFiles,
    /// The id of each present content of version 0.
    pub written: Vec<VersionId>,
}

/// The start of a generation.
#[derive(Clone, Debug, PartialEq)]
pub struct InitialState {
    /// What the next configuration says about the state.
    pub genesis: Genesis,
    /// The first records of each log.
    pub records: Vec<Record>,
}

impl Merged {
    /// Merges snapshots whose files are in `files`.
    pub fn of(
        ending: &Verifier,
        snapshots: &[&Snapshot],
        drops: &[Selection],
        files: &MemoryFiles,
    ) -> Result<Self, MergeError> {
        let state = merge(ending, snapshots, drops, files)?;
        let entries = state.written.items(List::Entries, files);
        let written = entries.map(|entry| id_of(&entry.expect("it is stored")).expect("an entry"));
        Ok(Self {
            written: written.collect(),
            files: files.clone(),
            state,
        })
    }

    /// Returns whether this version of an entry is present.
    pub fn is_present(&self, id: &VersionId) -> bool {
        self.swapped.contains(id) || self.written.contains(id)
    }

    /// Returns the present versions.
    pub fn present(&self) -> BTreeSet<VersionId> {
        self.written.iter().chain(&self.swapped).cloned().collect()
    }

    /// Returns the initial state of a generation that follows `ending`.
    pub fn initial_state(&self, ending: &Configuration, generation: Generation) -> InitialState {
        let genesis = (self.state.clone()).store(generation, ending.signing_context(), &self.files);
        let next = Arc::new(ending.after_checkpoint(Some(genesis)));
        let records = self.files.initial_records(&next);
        InitialState { genesis, records }
    }

    /// Returns the initial state of the next generation, if it forgot nothing.
    pub fn unforgotten(&self, ending: &Configuration) -> InitialState {
        let mut next = ending.generation();
        next.number += 1;
        next.first_recent = ending.initial_generation();
        self.initial_state(ending, next)
    }
}

impl Deref for Merged {
    type Target = MergedState;

    fn deref(&self) -> &MergedState {
        &self.state
    }
}

impl DerefMut for Merged {
    fn deref_mut(&mut self) -> &mut MergedState {
        &mut self.state
    }
}

fn id_of(entry: &SignedBytes) -> Option<VersionId> {
    let payload = codec::decode_payload::<EntryPayload>(&entry.payload);
    payload.ok().map(|payload| payload.id)
}
