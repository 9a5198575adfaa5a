//! The snapshots that a stopped replica has fetched, and the successors that follow from them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::agreement::Values;
use super::archive::{Fetch, List, Manifest};
use super::change::{Cause, Successor};
use super::files::Files;
use super::merge::merge;
use super::merge_error::MergeError;
use super::snapshot::Snapshot;
use crate::configuration::{Configuration, Genesis};
use crate::crypto::sign::SignedBytes;
use crate::hash::FileId;
use crate::ids::{ReplicaId, TakeHash};
use crate::quorum::reached_by;
use crate::time::Span;
use crate::verified::Verifier;

/// The margin that the limits on snapshots add to the announced lengths.
const MARGIN_BYTES: u64 = 1 << 20;

/// The assumed speed of fetching and merging. The first ballot timeout suffices for the replica's own snapshot at this speed.
const BYTES_PER_MICROSECOND: u64 = 20;

/// The limits grow by this factor whenever the ballot timeout doubles. While a replica is down, a change needs the largest snapshot
/// of the others too.
const GROWTH: u64 = 16;

/// A manifest is shorter than its lists divided by this. It is held in memory as a whole.
const MANIFEST_FRACTION: u64 = 1000;

/// A snapshot, as its signed header names it.
type SnapshotId = (ReplicaId, FileId);

/// Tracks the snapshots that replicas announce, and fetches them.
#[derive(Debug)]
pub(super) struct Snapshots {
    own: FileId,
    verifier: Verifier,
    /// The first snapshot that each replica has announced, with its header.
    announced: BTreeMap<ReplicaId, (FileId, SignedBytes)>,
    /// The snapshots that were announced or proposed, by their manifests.
    fetches: BTreeMap<FileId, Fetch>,
    /// Those of them that are known to be within the limits, which never shrink.
    within_limits: BTreeSet<FileId>,
    /// How often the ballot timeout has doubled, and the limit of the replica's store.
    pub(super) doublings: u32,
    bytes_max: u64,
    /// The snapshots of the last merge that failed. The replica tries again only with others.
    failed_with: Vec<SnapshotId>,
    /// The value for which the last merge was, unless it was for an own proposal.
    checking: Option<TakeHash>,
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
    pub(super) files: &'a dyn Files,
}

impl Snapshots {
    /// Begins with the replica's own snapshot.
    pub(super) fn new(ending: &Arc<Configuration>, own: FileId, bytes_max: u64) -> Self {
        Self {
            own,
            verifier: Verifier::new(Arc::clone(ending)),
            announced: BTreeMap::new(),
            fetches: BTreeMap::from([(own, Fetch::new(own))]),
            within_limits: BTreeSet::from([own]),
            doublings: 0,
            bytes_max,
            failed_with: Vec::new(),
            checking: None,
            invalid: None,
            valid: None,
        }
    }

    pub(super) fn on_announced(&mut self, header: SignedBytes) {
        if let Some((replica, file)) = self.named_by(&header) {
            self.announced.entry(replica).or_insert((file, header));
        }
    }

    /// Notes the files that have arrived.
    pub(super) fn update(&mut self, files: &dyn Files) {
        for (file, _) in self.announced.values() {
            self.fetches.entry(*file).or_insert(Fetch::new(*file));
        }
        self.fetches.values_mut().for_each(|it| it.update(files));
    }

    /// Returns a file to fetch from a replica: one of its own snapshot, or of a snapshot in the value that it has proposed.
    pub(super) fn file_to_fetch(
        &mut self,
        (from, proposed): (ReplicaId, Option<&Successor>),
        files: &dyn Files,
        underway: &[FileId],
    ) -> Option<FileId> {
        let own = self.announced.get(&from).map(|(file, _)| *file);
        let proposed = self.named_in(proposed).into_iter().map(|(_, file)| file);
        own.into_iter().chain(proposed).find_map(|file| {
            let is_within_limits = self.update_one(file, files);
            let next = self.fetches.get_mut(&file)?.next(files, underway);
            next.filter(|_| is_within_limits)
        })
    }

    /// Returns whether a snapshot has arrived, and is not too large.
    fn is_usable(&mut self, file: FileId, files: &dyn Files) -> bool {
        self.update_one(file, files) && self.fetches.get(&file).is_some_and(Fetch::is_complete)
    }

    /// Notes the files of a snapshot that have arrived. Returns whether it is within the limits, as far as its lengths are known.
    fn update_one(&mut self, file: FileId, files: &dyn Files) -> bool {
        let is_known = self.within_limits.contains(&file);
        if !is_known && file.length > self.limit(|it| Some(it.archive.length), MANIFEST_FRACTION) {
            return false;
        }
        let fetch = self.fetches.entry(file).or_insert(Fetch::new(file));
        fetch.update(files);
        let Some(manifest) = self.manifest_of(file).filter(|_| !is_known) else {
            return true;
        };
        let is_within = |list| manifest.length(list) <= self.limit(|it| length_of(it, list), 1);
        let fits = List::ALL.into_iter().all(is_within) && self.has_room_for(manifest);
        self.within_limits.extend(fits.then_some(file));
        fits
    }

    /// Returns whether the store has room for the entries that only this snapshot may add: those in chunks that at most `f`
    /// replicas announce. Otherwise a faulty replica could enlarge the store with every change. Later the room grows without bound,
    /// because the snapshot may be a correct one that the change needs.
    fn has_room_for(&self, manifest: &Manifest) -> bool {
        let announced = self.announced.values();
        let announced = announced.filter_map(|(file, _)| self.manifest_of(*file));
        let chunks = |it: &Manifest| BTreeSet::from_iter(it.chunks(List::Entries));
        let held: Vec<_> = announced.map(chunks).collect();
        let faults = self.verifier.configuration().size().faults();
        let is_rare =
            |chunk: &FileId| held.iter().filter(|it| it.contains(chunk)).count() <= faults;
        let added = Manifest::length_of(manifest.chunks(List::Entries).filter(is_rare));
        let room = self.bytes_max.saturating_sub(self.own_length());
        added <= self.grown(room.max(2 * MARGIN_BYTES))
    }

    fn manifest_of(&self, file: FileId) -> Option<&Manifest> {
        self.fetches.get(&file)?.manifest.as_ref()
    }

    fn own_length(&self) -> u64 {
        Manifest::length_of(
            self.manifest_of(self.own)
                .into_iter()
                .flat_map(Manifest::all),
        )
    }

    fn grown(&self, limit: u64) -> u64 {
        limit.saturating_mul(GROWTH.saturating_pow(self.doublings))
    }

    /// Returns the limit on one length of a snapshot. It depends on the `(f+1)`-th largest such length of the announced snapshots,
    /// so faulty replicas cannot raise it arbitrarily. Later it grows, but only by this `fraction` as much as the limit of a list.
    fn limit(&self, length: impl Fn(&Fetch) -> Option<u64>, fraction: u64) -> u64 {
        let announced = self.announced.values();
        let lengths = announced.filter_map(|(file, _)| length(self.fetches.get(file)?));
        let weak_quorum = self.verifier.configuration().size().weak_quorum();
        let length = reached_by(weak_quorum, lengths).unwrap_or(0);
        let first = length.saturating_add(MARGIN_BYTES).saturating_mul(2);
        first.max(self.grown(first).min(self.bytes_max) / fraction)
    }

    /// Merges snapshots that have arrived, and stores the initial state.
    fn merge(
        &mut self,
        named: &[SnapshotId],
        cause: &Cause,
        files: &dyn Files,
    ) -> Result<Genesis, MergeError> {
        let ending = &self.verifier;
        if named.len() < ending.configuration().size().all_but_f() {
            return Err(MergeError::TooFew);
        }
        let drops = cause.change().map_or(&[][..], |change| &change.drops);
        let merged = Snapshot::read_all(ending, named, files)
            .and_then(|snapshots| merge(ending, &Vec::from_iter(&snapshots), drops, files));
        match &merged {
            // The replica fetches the lost file again.
            Err(MergeError::Unreadable(_)) => self.fetches.clear(),
            Err(MergeError::LacksCertificates(lacking)) => {
                for (replica, file) in named {
                    let wanted = self.fetches.get_mut(file).zip(lacking.get(replica));
                    wanted
                        .into_iter()
                        .for_each(|(fetch, chunks)| fetch.want(chunks));
                }
            }
            Ok(_) | Err(_) => {}
        }
        let mut merged = merged?;
        let generation = merged.forget(ending, drops);
        Ok(merged.store(generation, ending.configuration().signing_context(), files))
    }

    /// Returns the snapshots that a value names, at most one of each replica.
    fn named_in(&self, successor: Option<&Successor>) -> Vec<SnapshotId> {
        let headers = successor.into_iter().flat_map(|it| &it.snapshots);
        let named = headers.filter_map(|header| self.named_by(header));
        named.collect::<BTreeMap<_, _>>().into_iter().collect()
    }

    fn named_by(&self, header: &SignedBytes) -> Option<SnapshotId> {
        let (replica, file) = self.verifier.snapshot::<FileId>(header.clone()).ok()?;
        Some((replica, *file))
    }
}

/// Returns the length of a list in a snapshot, if its manifest has arrived.
fn length_of(fetch: &Fetch, list: List) -> Option<u64> {
    Some(fetch.manifest.as_ref()?.length(list))
}

impl Values for Successors<'_> {
    /// Merges all snapshots that their own replicas have announced, and that have arrived.
    fn propose(&mut self) -> Option<Successor> {
        let snapshots = &mut *self.snapshots;
        if snapshots.valid.is_some() {
            return snapshots.valid.clone();
        }
        let announced = snapshots.announced.clone().into_iter();
        let (named, headers): (Vec<_>, Vec<_>) = announced
            .map(|(replica, (file, header))| ((replica, file), header))
            .filter(|((_, file), _)| snapshots.is_usable(*file, self.files))
            .unzip();
        if named == snapshots.failed_with {
            return None;
        }
        snapshots.checking = None;
        match snapshots.merge(&named, self.cause, self.files) {
            Ok(genesis) => {
                snapshots.valid = Some(Successor {
                    cause: self.cause.clone(),
                    snapshots: headers,
                    genesis,
                })
            }
            Err(MergeError::Unreadable(_) | MergeError::LacksCertificates(_)) => {}
            Err(_) => snapshots.failed_with = named,
        }
        snapshots.valid.clone()
    }

    fn merge_time(&self) -> Span {
        Span::from_micros(self.snapshots.own_length() / BYTES_PER_MICROSECOND)
    }

    /// Repeats the merge once all snapshots have arrived, and stores its result.
    fn accept(&mut self, successor: &Successor) -> bool {
        let (snapshots, hash) = (&mut *self.snapshots, successor.hash());
        if snapshots.valid.as_ref() == Some(successor) || snapshots.invalid == Some(hash) {
            return snapshots.invalid != Some(hash);
        }
        let (named, files) = (snapshots.named_in(Some(successor)), self.files);
        if snapshots.checking.replace(hash) != Some(hash) {
            // Other merges may have wanted certificates that this one does not need, and that nobody supplies.
            for (file, fetch) in &mut snapshots.fetches {
                *fetch = Fetch::new(*file);
            }
            snapshots.update(files);
        }
        if !named.iter().all(|it| snapshots.is_usable(it.1, files)) {
            return false;
        }
        // Invalid headers could make the transition too large for clients.
        let is_approved = successor.cause.verify(&snapshots.verifier).is_ok();
        let is_well_formed = is_approved && named.len() == successor.snapshots.len();
        let merged = is_well_formed.then(|| snapshots.merge(&named, &successor.cause, files));
        match merged {
            Some(Ok(genesis)) if genesis == successor.genesis => {
                snapshots.valid = Some(successor.clone());
                return true;
            }
            Some(Err(MergeError::Unreadable(_) | MergeError::LacksCertificates(_))) => {}
            Some(_) | None => snapshots.invalid = Some(hash),
        }
        false
    }
}
