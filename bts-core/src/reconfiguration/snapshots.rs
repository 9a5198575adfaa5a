//! The snapshots that a stopped replica has fetched, and the successors that follow from them.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::agreement::Values;
use super::change::{Cause, Successor};
use super::effects::Outputs;
use super::files::{FileName, FileOp, encode_records};
use super::initial_state::InitialState;
use super::merge::merge;
use super::snapshot::{Snapshot, SnapshotReader};
use crate::configuration::{Configuration, Genesis};
use crate::crypto::sign::SignedBytes;
use crate::hash::FileId;
use crate::ids::{ReplicaId, TakeHash};
use crate::quorum::reached_by;
use crate::time::Span;
use crate::verified::Verifier;

/// The margin that the limit on snapshots adds to the announced length.
const MARGIN_BYTES: u64 = 1 << 20;

/// The assumed speed of a merge. The first ballot timeout suffices for a snapshot of the largest size at this speed.
const BYTES_PER_MICROSECOND: u64 = 20;

/// A snapshot, as its signed header names it.
type SnapshotId = (ReplicaId, FileId);

/// Tracks the snapshots that replicas announce, and verifies those that arrive.
#[derive(Debug)]
pub(super) struct Snapshots {
    me: ReplicaId,
    verifier: Verifier,
    reader: SnapshotReader,
    /// The first snapshot that each replica has announced, with its header.
    announced: BTreeMap<ReplicaId, (FileId, SignedBytes)>,
    /// The snapshots that have arrived. `None` stands for an invalid one.
    received: BTreeMap<SnapshotId, Option<Snapshot>>,
    /// Number of snapshots in the last merge that failed. The replica tries again only when it has more.
    failed_with: usize,
    /// The last value that has failed the check.
    invalid: Option<TakeHash>,
    /// The last valid value. The replica proposes it again, so replicas that have checked it need not merge again.
    valid: Option<Successor>,
}

/// Proposes and checks successors for the agreement, while the reconfigurer handles one input.
pub(super) struct Successors<'a> {
    pub(super) snapshots: &'a mut Snapshots,
    /// The cause that this replica proposes.
    pub(super) cause: &'a Cause,
    pub(super) out: &'a mut Outputs,
}

impl Snapshots {
    pub(super) fn new(ending: &Arc<Configuration>, me: ReplicaId) -> Self {
        Self {
            me,
            verifier: Verifier::new(Arc::clone(ending)),
            reader: SnapshotReader::new(ending),
            announced: BTreeMap::new(),
            received: BTreeMap::new(),
            failed_with: 0,
            invalid: None,
            valid: None,
        }
    }

    pub(super) fn on_announced(&mut self, header: SignedBytes) {
        if let Some((replica, file)) = self.named_by(&header) {
            self.announced.entry(replica).or_insert((file, header));
        }
    }

    /// Returns a file to fetch from a replica: its own snapshot, or one in the value that it has proposed.
    pub(super) fn file_to_fetch(
        &self,
        from: ReplicaId,
        proposed: Option<&Successor>,
        limit: u64,
    ) -> Option<FileId> {
        let own = self.announced.get(&from).map(|(file, _)| (from, *file));
        let mut named = own.into_iter().chain(self.named_in(proposed));
        let file_to_fetch =
            named.find(|it| !self.received.contains_key(it) && it.1.length <= limit);
        file_to_fetch.map(|(_, file)| file)
    }

    /// Verifies a fetched file. Stores it if it is a valid snapshot of another replica, because peers may need it to check a
    /// proposal.
    pub(super) fn on_file(
        &mut self,
        (file, bytes): (FileId, Vec<u8>),
        proposed: Option<&Successor>,
        out: &mut Outputs,
    ) {
        let announced = self.announced.iter().map(|(by, (file, _))| (*by, *file));
        let named: Vec<_> = announced.chain(self.named_in(proposed)).collect();
        let mut is_needed = false;
        for (replica, _) in named.into_iter().filter(|(_, named)| *named == file) {
            self.received.entry((replica, file)).or_insert_with(|| {
                let is_own = replica == self.me;
                let snapshot = self.reader.read(replica, &bytes, is_own).ok();
                is_needed |= snapshot.is_some() && !is_own;
                snapshot
            });
        }
        if is_needed {
            let name = FileName::Records(file.hash);
            out.files.push(FileOp::Write(name, bytes));
        }
    }

    /// Returns the length of the largest snapshot to fetch. It depends on the `(f+1)`-th largest announced length, so faulty
    /// replicas cannot raise it arbitrarily.
    pub(super) fn limit(&self, doublings: u32) -> u64 {
        let lengths = self.announced.values().map(|(file, _)| file.length);
        let weak_quorum = self.verifier.configuration().size().weak_quorum();
        let length = reached_by(weak_quorum, lengths).unwrap_or(0);
        length
            .saturating_add(MARGIN_BYTES)
            .saturating_mul(2 << doublings)
    }

    /// Merges valid snapshots that have arrived. Returns the genesis and the file of the initial state.
    fn merge(&self, named: &[SnapshotId], cause: &Cause) -> Option<(Genesis, FileOp)> {
        let ending = self.verifier.configuration();
        let snapshots = named.iter().map(|named| self.received.get(named)?.as_ref());
        let snapshots: Vec<_> = snapshots.collect::<Option<_>>()?;
        let mut merged = merge(ending, &snapshots).ok()?;
        let drops = cause.change().map(|change| change.drops.as_slice());
        let generation = merged.forget(&self.verifier, drops.unwrap_or_default());
        let state = InitialState::new(&merged, ending.signing_context());
        let bytes = encode_records(state.records);
        let genesis = Genesis {
            generation,
            decisions_root: state.decisions_root,
            state: FileId::of(&bytes),
        };
        let name = FileName::Records(genesis.state.hash);
        Some((genesis, FileOp::Write(name, bytes)))
    }

    /// Returns the snapshots that a value names, at most one of each replica.
    fn named_in(&self, successor: Option<&Successor>) -> impl Iterator<Item = SnapshotId> {
        let headers = successor.into_iter().flat_map(|it| &it.snapshots);
        let named = headers.filter_map(|header| self.named_by(header));
        named.collect::<BTreeMap<_, _>>().into_iter()
    }

    fn named_by(&self, header: &SignedBytes) -> Option<SnapshotId> {
        let (replica, file) = self.verifier.snapshot::<FileId>(header.clone()).ok()?;
        Some((replica, *file))
    }
}

impl Values for Successors<'_> {
    /// Merges all valid snapshots that their own replicas have announced.
    fn propose(&mut self) -> Option<Successor> {
        let snapshots = &mut *self.snapshots;
        if snapshots.valid.is_some() {
            return snapshots.valid.clone();
        }
        let announced = snapshots.announced.iter();
        let (named, headers): (Vec<_>, Vec<_>) = announced
            .map(|(replica, (file, header))| ((*replica, *file), header.clone()))
            .filter(|(named, _)| matches!(snapshots.received.get(named), Some(Some(_))))
            .unzip();
        if named.len() <= snapshots.failed_with {
            return None;
        }
        let Some((genesis, file)) = snapshots.merge(&named, self.cause) else {
            snapshots.failed_with = named.len();
            return None;
        };
        let successor = Successor {
            cause: self.cause.clone(),
            snapshots: headers,
            genesis,
        };
        self.out.files.push(file);
        snapshots.valid = Some(successor.clone());
        Some(successor)
    }

    fn merge_time(&self) -> Span {
        Span::from_micros(self.snapshots.limit(0) / BYTES_PER_MICROSECOND)
    }

    /// Repeats the merge once all snapshots have arrived, and stores its result.
    fn accept(&mut self, successor: &Successor) -> bool {
        let (snapshots, hash) = (&mut *self.snapshots, successor.hash());
        if snapshots.valid.as_ref() == Some(successor) || snapshots.invalid == Some(hash) {
            return snapshots.invalid != Some(hash);
        }
        let named: Vec<_> = snapshots.named_in(Some(successor)).collect();
        if !named.iter().all(|it| snapshots.received.contains_key(it)) {
            return false;
        }
        // Invalid headers could make the transition too large for clients.
        let is_approved = successor.cause.verify(&snapshots.verifier).is_ok();
        let is_well_formed = is_approved && named.len() == successor.snapshots.len();
        let merged = is_well_formed
            .then(|| snapshots.merge(&named, &successor.cause))
            .flatten();
        let merged = merged.filter(|(genesis, _)| *genesis == successor.genesis);
        let is_valid = merged.is_some();
        self.out.files.extend(merged.map(|(_, file)| file));
        match is_valid {
            true => snapshots.valid = Some(successor.clone()),
            false => snapshots.invalid = Some(hash),
        }
        is_valid
    }
}
