//! What a replica knows about files, without I/O: which ones anchors name, how much of each it holds, and who pays for them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bts_core::file::{Anchor, Chain, FileRef, FileRefusal, Lack, REPORTED_MAX, Root};
use bts_core::hash::Digest;
use bts_core::ids::{PublicKey, VersionId};
use bts_core::quorum::ClusterSize;

/// The replica fetches a file from its peers only after the writer has been silent for this long.
const WRITER_TIME: Duration = Duration::from_secs(3);
/// The pauses between the attempts to fetch a file double within these limits.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct Index {
    anchors: BTreeMap<VersionId, Vec<Anchor>>,
    files: BTreeMap<Digest, Entry>,
    /// The files to fetch, by the time of the next attempt.
    due: BTreeSet<(Instant, Digest)>,
    /// The files that the replica must hold, or know to be absent, before it wishes for the removal of a replica.
    inherited: BTreeSet<Digest>,
    /// The files without an anchor that may still be on the disk. They stay charged, or a client could exceed its quota without limit.
    orphans: BTreeMap<Digest, FileRef>,
    charged: BTreeMap<PublicKey, u64>,
    charged_total: u64,
    pub(super) limits: Limits,
}

/// In bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Limits {
    pub(super) total: u64,
    pub(super) per_client: u64,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) file: FileRef,
    pub(super) held: Held,
    /// Only a file that the replica has inherited or lost is unsettled. So no client can keep readers waiting.
    pub(super) lack: Lack,
    anchors: usize,
    /// The number of anchors that let each client read the file. `None` stands for all clients.
    readers: BTreeMap<Option<PublicKey>, usize>,
    is_charged: bool,
    due: Option<Instant>,
    pause: Duration,
}

/// How much of a file is on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Held {
    /// The replica has not looked.
    Unknown,
    /// The blocks before the next one of this chain.
    Part(Chain),
    Whole,
}

/// How an attempt to fetch a file has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fetched {
    SomeBlocks,
    Nothing,
    /// No quorum has stored the file.
    Absent,
}

/// Who sends the blocks of a file.
#[derive(Clone, Copy, Debug)]
pub(super) enum Supplier {
    Writer,
    /// Another replica of a cluster with this size.
    Peer(ClusterSize),
}

impl Index {
    /// Replaces the anchors of an entry.
    pub(super) fn set(&mut self, anchors: Vec<Anchor>, entry: VersionId, now: Instant) {
        for anchor in &anchors {
            self.add(anchor, now);
        }
        let earlier = match anchors.is_empty() {
            true => self.anchors.remove(&entry),
            false => self.anchors.insert(entry, anchors),
        };
        for anchor in earlier.unwrap_or_default() {
            self.remove(&anchor);
        }
    }

    /// Replaces all anchors. With `inherits`, the replica must find all their files.
    pub(super) fn set_all(
        &mut self,
        all: impl Iterator<Item = (Vec<Anchor>, VersionId)>,
        inherits: bool,
        now: Instant,
    ) {
        let mut gone = BTreeSet::from_iter(self.anchors.keys().cloned());
        for (anchors, entry) in all {
            gone.remove(&entry);
            self.set(anchors, entry, now);
        }
        for entry in gone {
            self.set(Vec::new(), entry, now);
        }
        let lacking = self.files.iter().filter(|it| it.1.held != Held::Whole);
        let lacking = Vec::from_iter(lacking.map(|it| *it.0));
        for name in &lacking {
            self.unsettle(name, now);
        }
        self.inherited = lacking.into_iter().filter(|_| inherits).collect();
    }

    pub(super) fn get(&self, name: &Digest) -> Option<&Entry> {
        self.files.get(name)
    }

    /// Returns the file with this root that an anchor in this entry names.
    pub(super) fn anchored(&self, entry: &VersionId, root: Root) -> Option<FileRef> {
        let mut files = self.anchors.get(entry)?.iter().map(|it| &it.file);
        files.find(|it| it.root == root).cloned()
    }

    /// Returns the files from this name on, in the order of their names.
    pub(super) fn after(&self, name: Option<Digest>) -> impl Iterator<Item = (&Digest, &Entry)> {
        use std::ops::Bound::{Excluded, Unbounded};
        self.files
            .range((name.map_or(Unbounded, Excluded), Unbounded))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    pub(super) fn charged_to(&self, client: &PublicKey) -> u64 {
        self.charged.get(client).copied().unwrap_or(0)
    }

    pub(super) fn largest_charges(&self) -> impl Iterator<Item = (PublicKey, u64)> {
        let mut all = Vec::from_iter(self.charged.clone());
        all.sort_by_key(|(_, bytes)| Reverse(*bytes));
        all.into_iter().take(REPORTED_MAX)
    }

    pub(super) fn has_uncopied(&self) -> bool {
        !self.inherited.is_empty()
    }

    /// Returns the bytes that the replica lacks of its inherited files.
    pub(super) fn uncopied_bytes(&self) -> u64 {
        let lacking = |entry: &Entry| match entry.held {
            Held::Part(chain) => bts_core::file::stored_offset(chain.index()),
            Held::Unknown | Held::Whole => 0,
        };
        let entries = self.inherited.iter().filter_map(|it| self.files.get(it));
        let bytes = entries.map(|it| it.file.root.stored_bytes().saturating_sub(lacking(it)));
        bytes.fold(0, u64::saturating_add)
    }

    /// Charges the whole file to its author, unless it is charged already.
    ///
    /// Each acknowledged file is within the quotas of `q` replicas. So `n/q` quotas suffice for all files of a correct client.
    pub(super) fn charge(&mut self, name: &Digest, from: Supplier) -> Result<(), FileRefusal> {
        let entry = self.files.get(name).ok_or(FileRefusal::NotYet)?;
        if entry.is_charged {
            return Ok(());
        }
        let quota = self.limits.per_client;
        let allowed = match from {
            Supplier::Writer => quota,
            // An author could otherwise keep the replica from ever finishing its copies.
            Supplier::Peer(_) if self.inherited.contains(name) => u64::MAX,
            Supplier::Peer(size) => quota / size.quorum() as u64 * size.replicas() as u64,
        };
        let bytes = entry.file.root.charged_bytes();
        if bytes > allowed {
            return Err(FileRefusal::TooLarge { quota });
        }
        if self.charged_to(&entry.file.author) + bytes > allowed {
            return Err(FileRefusal::QuotaFull { quota });
        }
        if self.charged_total + bytes > self.limits.total {
            return Err(FileRefusal::DiskFull);
        }
        self.force_charge(name);
        Ok(())
    }

    /// Notes what is on the disk.
    pub(super) fn set_held(&mut self, name: &Digest, held: Held, now: Instant) {
        let Some(entry) = self.files.get_mut(name) else {
            return;
        };
        let before = std::mem::replace(&mut entry.held, held);
        if held == Held::Whole {
            self.force_charge(name);
            self.inherited.remove(name);
            self.fetch_at(name, None);
        } else if before == Held::Whole {
            // The repair comes before all files that may not even exist.
            let first = self.next_due().map_or(now, |it| it.min(now));
            self.unsettle(name, first.checked_sub(PAUSE_MIN).unwrap_or(first));
        }
    }

    pub(super) fn orphans(&self) -> impl Iterator<Item = &Digest> {
        self.orphans.keys()
    }

    /// Notes that a file without an anchor has left the disk.
    pub(super) fn on_deleted(&mut self, name: &Digest) {
        if let Some(file) = self.orphans.remove(name) {
            release(&mut self.charged, file.author, file.root.charged_bytes());
            self.charged_total -= file.root.charged_bytes();
        }
    }

    /// Notes that the writer is sending the file.
    pub(super) fn on_writer(&mut self, name: &Digest, now: Instant) {
        if self.files.get(name).is_some_and(|it| it.due.is_some()) {
            self.fetch_at(name, Some(now + WRITER_TIME));
        }
    }

    /// Notes that a reader waits for the file, or for the verdict that it is absent.
    pub(super) fn on_reader(&mut self, name: &Digest, now: Instant) {
        let is_unsettled =
            |it: &Entry| it.lack == Lack::Unsettled && it.due > Some(now + PAUSE_MIN);
        if self.files.get(name).is_some_and(is_unsettled) {
            self.fetch_at(name, Some(now));
        }
    }

    /// Returns when the next attempt to fetch a file is due.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.due.first().map(|it| it.0)
    }

    /// Returns a file to fetch now. The caller must call [`end_fetch`](Self::end_fetch).
    pub(super) fn begin_fetch(&mut self, now: Instant) -> Option<FileRef> {
        let (_, name) = *self.due.first().filter(|it| it.0 <= now)?;
        self.fetch_at(&name, None);
        Some(self.files.get(&name)?.file.clone())
    }

    /// Plans the next attempt, unless the replica holds the file.
    pub(super) fn end_fetch(&mut self, name: &Digest, fetched: Fetched, now: Instant) {
        if let Some(entry) = self
            .files
            .get_mut(name)
            .filter(|_| fetched == Fetched::Absent)
        {
            entry.lack = Lack::Absent;
            self.inherited.remove(name);
        }
        let is_open = |it: &&mut Entry| it.held != Held::Whole && it.due.is_none();
        let Some(entry) = self.files.get_mut(name).filter(is_open) else {
            return;
        };
        let pause = match fetched {
            Fetched::SomeBlocks => PAUSE_MIN,
            Fetched::Nothing => entry.pause.min(WRITER_TIME),
            Fetched::Absent => entry.pause,
        };
        entry.pause = (2 * pause).min(PAUSE_MAX);
        self.fetch_at(name, Some(now + pause));
    }

    /// A new version of an anchor may follow an upload, so the replica looks for the file again.
    fn add(&mut self, anchor: &Anchor, now: Instant) {
        let name = anchor.file.name();
        let entry = self.files.entry(name).or_insert_with(|| Entry {
            file: anchor.file.clone(),
            held: Held::Unknown,
            lack: Lack::Absent,
            anchors: 0,
            readers: BTreeMap::new(),
            is_charged: self.orphans.remove(&name).is_some(),
            due: None,
            pause: PAUSE_MIN,
        });
        entry.anchors += 1;
        for reader in readers_of(anchor) {
            *entry.readers.entry(reader).or_default() += 1;
        }
        if entry.held != Held::Whole {
            entry.pause = PAUSE_MIN;
            let later = now + WRITER_TIME;
            let due = entry.due.unwrap_or(later).min(later);
            self.fetch_at(&name, Some(due));
        }
    }

    fn remove(&mut self, anchor: &Anchor) {
        let name = anchor.file.name();
        let Some(entry) = self.files.get_mut(&name) else {
            return;
        };
        entry.anchors -= 1;
        for reader in readers_of(anchor) {
            release(&mut entry.readers, reader, 1);
        }
        if entry.anchors > 0 {
            return;
        }
        if entry.is_charged {
            self.orphans.insert(name, anchor.file.clone());
        }
        self.fetch_at(&name, None);
        self.inherited.remove(&name);
        self.files.remove(&name);
    }

    /// Lets the replica find out at this time whether a file exists.
    fn unsettle(&mut self, name: &Digest, at: Instant) {
        if let Some(entry) = self.files.get_mut(name) {
            entry.lack = Lack::Unsettled;
            entry.pause = PAUSE_MIN;
        }
        self.fetch_at(name, Some(at));
    }

    /// Charges a file of which some bytes are on the disk, whatever the quota.
    pub(super) fn force_charge(&mut self, name: &Digest) {
        if let Some(entry) = self.files.get_mut(name).filter(|it| !it.is_charged) {
            entry.is_charged = true;
            *self.charged.entry(entry.file.author).or_default() += entry.file.root.charged_bytes();
            self.charged_total += entry.file.root.charged_bytes();
        }
    }

    fn fetch_at(&mut self, name: &Digest, at: Option<Instant>) {
        let Some(entry) = self.files.get_mut(name) else {
            return;
        };
        if let Some(earlier) = std::mem::replace(&mut entry.due, at) {
            self.due.remove(&(earlier, *name));
        }
        self.due.extend(at.map(|at| (at, *name)));
    }
}

impl Entry {
    /// Returns whether the access list of some anchor includes the client.
    pub(super) fn lets_read(&self, client: PublicKey) -> bool {
        self.readers.contains_key(&None) || self.readers.contains_key(&Some(client))
    }
}

fn readers_of(anchor: &Anchor) -> Vec<Option<PublicKey>> {
    match &anchor.readers {
        None => vec![None],
        Some(readers) => readers.iter().copied().map(Some).collect(),
    }
}

/// Subtracts from a sum, and removes it at zero.
fn release<K: Ord, V>(sums: &mut BTreeMap<K, V>, key: K, amount: V)
where
    V: std::ops::SubAssign + Default + PartialEq,
{
    if let Some(sum) = sums.get_mut(&key) {
        *sum -= amount;
        if *sum == V::default() {
            sums.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use bts_core::ids::{Seq, Session, SpaceName};

    use super::*;

    const ALICE: PublicKey = PublicKey([1; 32]);
    const BOB: PublicKey = PublicKey([2; 32]);

    fn anchor(seq: u64, hash: u8, readers: Option<Vec<PublicKey>>) -> (Vec<Anchor>, VersionId) {
        let space = SpaceName::new("s#files").expect("a name");
        let entry = VersionId::written(space.clone(), ALICE, Session(1), Seq(seq));
        let root = Root {
            hash: Digest([hash; 32]),
            length: 30_000,
        };
        let author = ALICE;
        let file = FileRef {
            space,
            author,
            root,
        };
        (vec![Anchor { file, readers }], entry)
    }

    fn name(hash: u8) -> Digest {
        anchor(0, hash, None).0[0].file.name()
    }

    fn index(anchors: &[(Vec<Anchor>, VersionId)]) -> Index {
        let mut index = Index::default();
        index.limits.total = 1 << 20;
        index.limits.per_client = 50_000;
        index.set_all(anchors.iter().cloned(), false, Instant::now());
        index
    }

    #[test]
    fn file_is_charged_once_and_goes_with_its_last_anchor() {
        let anchors = [
            anchor(0, 7, Some(vec![BOB])),
            anchor(1, 7, Some(vec![ALICE])),
        ];
        let mut index = index(&anchors);
        for _ in 0..2 {
            assert_eq!(index.charge(&name(7), Supplier::Writer), Ok(()));
        }
        assert_eq!(index.charged_to(&ALICE), 30_032);
        index.set(Vec::new(), anchors[0].1.clone(), Instant::now());
        let entry = index.get(&name(7)).expect("one anchor is left");
        assert!(entry.lets_read(ALICE) && !entry.lets_read(BOB));
        index.set_all(std::iter::empty(), true, Instant::now());
        index.on_deleted(&name(7));
        assert!(index.is_empty() && index.charged.is_empty() && index.next_due().is_none());
        assert_eq!(index.charged_total, 0);
    }

    #[test]
    fn file_stays_charged_until_it_is_deleted() {
        let [first, second] = [anchor(0, 0, None), anchor(1, 1, None)];
        let mut index = index(&[first.clone(), second]);
        assert_eq!(index.charge(&name(0), Supplier::Writer), Ok(()));
        for anchors in [Vec::new(), first.0, Vec::new()] {
            index.set(anchors, first.1.clone(), Instant::now());
            assert!(index.charge(&name(1), Supplier::Writer).is_err());
        }
        index.on_deleted(&name(0));
        assert_eq!(index.charge(&name(1), Supplier::Writer), Ok(()));
    }

    #[test]
    fn new_anchors_delay_neither_readers_nor_repairs() {
        let mut index = index(&[anchor(0, 0, None), anchor(1, 1, None)]);
        index.set_held(&name(1), Held::Whole, Instant::now());
        index.end_fetch(&name(0), Fetched::Absent, Instant::now());
        for (anchors, entry) in [anchor(2, 0, None), anchor(3, 3, None)] {
            let name = anchors[0].file.name();
            index.set(anchors, entry, Instant::now());
            assert_eq!(index.get(&name).map(|it| it.lack), Some(Lack::Absent));
        }
        let later = Instant::now() + PAUSE_MAX;
        index.set_held(&name(1), Held::Unknown, later);
        assert_eq!(index.begin_fetch(later).map(|it| it.name()), Some(name(1)));
    }

    #[test]
    fn copies_may_exceed_the_quota_of_a_writer() {
        let mut index = index(&[0, 1, 2].map(|it| anchor(it.into(), it, None)));
        let peer = Supplier::Peer(ClusterSize::new(4, 1).expect("a size"));
        let full = Err(FileRefusal::QuotaFull { quota: 50_000 });
        assert_eq!(index.charge(&name(0), Supplier::Writer), Ok(()));
        assert_eq!(index.charge(&name(1), Supplier::Writer), full);
        assert_eq!(index.charge(&name(1), peer), Ok(()));
        assert_eq!(index.charge(&name(2), peer), full);
    }

    #[test]
    fn inherited_files_count_until_they_are_held_or_absent() {
        let mut index = index(&[]);
        let inherited = [anchor(0, 0, None), anchor(1, 1, None)];
        index.set_all(inherited.into_iter(), true, Instant::now());
        index.limits.per_client = 1;
        assert!(index.charge(&name(0), Supplier::Writer).is_err());
        let peer = Supplier::Peer(ClusterSize::new(4, 1).expect("a size"));
        assert_eq!(index.charge(&name(0), peer), Ok(()));
        let (anchors, entry) = anchor(2, 2, None);
        index.set(anchors, entry, Instant::now());
        index.set_held(&name(0), Held::Whole, Instant::now());
        assert_eq!(index.uncopied_bytes(), 30_032);
        index.end_fetch(&name(1), Fetched::Absent, Instant::now());
        assert!(!index.has_uncopied());
    }
}
