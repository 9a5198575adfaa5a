//! Reads all entries of one space through quorums, each entry once.
//!
//! A listing can miss an entry that is swapped meanwhile, such as a busy counter or a running task. So a watch records the keys
//! and tasks that change during the listing, and the client then reads each of them on its own.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::pin::pin;

use bts_core::client::KeyVersion;
use bts_core::codec;
use bts_core::content::NewTuple;
use bts_core::hash::Digest;
use bts_core::ids::{PublicKey, VersionId};
use bts_core::key;
use bts_core::limits::FIELDS_MAX;
use bts_core::message::{FoundVersion, JournalEvent};
use futures_util::{StreamExt, TryStreamExt, stream};
use sha2::{Digest as _, Sha256};

use super::entry::{Entry, EntryKind};
use super::outcome::BackupError;
use crate::entries::Entries;
use crate::error::Error;
use crate::large;
use crate::large::reference::{Reference, is_reference};
use crate::tasks::backup as tasks;
use crate::template::{Pattern, Template};
use crate::watch::while_watching;

/// Number of keys or tasks that the client reads at the same time.
const CONCURRENT_READS: usize = 64;
/// Maximum number of changed tasks that the client records. A malicious client can change any number.
const CHANGED_TASKS_MAX: usize = 100_000;
const TOO_BUSY: &str = "tasks or keys changed faster than the client could follow, so some may be missing: try again with less load";
/// Number of fields in the tuple of a key.
const KEY_FIELDS: usize = 3;

/// An entry, or the reason why it cannot be read.
pub(super) type Scanned = Result<Entry, String>;

/// Passes each entry to `sink`. Returns the number of entries, including deleted keys.
pub(super) async fn scan(
    space: &Entries,
    size_limit: u64,
    mut sink: impl FnMut(Scanned) -> Result<(), BackupError>,
) -> Result<u64, BackupError> {
    if space.name.holds_keys() {
        return scan_keys(space, sink).await;
    }
    let mut visitor = Visitor {
        space,
        size_limit,
        seen: HashSet::new(),
        uploads: HashSet::new(),
    };
    let listing = async {
        // A template matches tuples of one length only.
        for length in 0..=FIELDS_MAX {
            let mut all = pin!(space.list(any(length)));
            while let Some(found) = all.try_next().await? {
                visitor.visit(found).await?.map_or(Ok(()), &mut sink)?;
            }
        }
        Ok::<_, BackupError>(())
    };
    let mut changed = BTreeMap::new();
    let note = |change: JournalEvent| {
        let has_room = changed.len() < CHANGED_TASKS_MAX;
        if change.id.version() > 0 && has_room && tasks::is_task(&change.tuple) {
            changed.extend(tasks::template_of(&change.tuple).map(|it| (change.id.at(0), it)));
        }
    };
    let has_seen_all = while_watching(space, any(tasks::FIELDS), note, listing).await?;
    if !has_seen_all || changed.len() == CHANGED_TASKS_MAX {
        sink(Err(TOO_BUSY.into()))?;
    }
    changed.retain(|id, _| !visitor.seen.contains(&short_hash(id)));
    let missed = stream::iter(changed.into_values()).map(|task| space.find(task, false));
    let mut missed = missed.buffered(CONCURRENT_READS);
    while let Some(found) = missed.try_next().await? {
        if let Some(found) = found {
            visitor.visit(found).await?.map_or(Ok(()), &mut sink)?;
        }
    }
    Ok(visitor.seen.len() as u64)
}

/// Returns the entry in a version of a key, unless the version has no value.
pub(super) fn entry_of(version: &KeyVersion) -> Option<Entry> {
    version.value()?;
    let content = version.content.clone()?;
    Some(Entry::new(&version.id, version.signer?, content))
}

/// Reads the keys in the order of their ids, which puts the values of each log in order.
async fn scan_keys(
    space: &Entries,
    mut sink: impl FnMut(Scanned) -> Result<(), BackupError>,
) -> Result<u64, BackupError> {
    let (mut ids, mut changed) = (BTreeSet::new(), BTreeSet::new());
    let listing = async {
        let mut all = pin!(space.list(any(KEY_FIELDS)));
        while let Some(found) = all.try_next().await? {
            ids.insert(found.id.at(0));
        }
        Ok::<_, BackupError>(())
    };
    let note = |change: JournalEvent| changed.extend([change.id.at(0)]);
    if !while_watching(space, any(KEY_FIELDS), note, listing).await? {
        sink(Err(TOO_BUSY.into()))?;
    }
    ids.append(&mut changed);
    let after_drops = after_drops(space, &ids).await?;
    let ids = without_gaps(ids, &after_drops);
    let count = ids.len() as u64;
    let versions = stream::iter(ids).map(|id| space.get(id));
    let mut versions = versions.buffered(CONCURRENT_READS);
    // A restore cannot leave gaps, so the values that follow dropped ones move up.
    let mut lengths = BTreeMap::new();
    while let Some(version) = versions.try_next().await? {
        let Some(mut entry) = entry_of(&version) else {
            continue;
        };
        if let EntryKind::Log(index) = &mut entry.kind {
            let length = lengths.entry(*version.id.origin()).or_insert(0);
            (*index, *length) = (*length, *length + 1);
        }
        sink(Ok(entry))?;
    }
    Ok(count)
}

/// Returns the values of logs whose predecessors operators have dropped.
async fn after_drops(
    space: &Entries,
    ids: &BTreeSet<VersionId>,
) -> Result<BTreeSet<VersionId>, Error> {
    let mut found = BTreeSet::new();
    for id in ids {
        let EntryKind::Log(index @ 1..) = EntryKind::of(id) else {
            continue;
        };
        let previous = key::log_id_by_hash(id.space(), Digest(id.origin().0), index - 1);
        if !ids.contains(&previous) {
            match space.get(previous).await {
                Err(Error::Dropped { .. }) => _ = found.insert(id.clone()),
                other => _ = other?,
            }
        }
    }
    Ok(found)
}

/// Removes the values of each log that follow a missing one. They were appended during the listing.
fn without_gaps(ids: BTreeSet<VersionId>, after_drops: &BTreeSet<VersionId>) -> Vec<VersionId> {
    let mut kept: Vec<VersionId> = Vec::new();
    for id in ids {
        let follows = |last: &VersionId, index: u64| {
            last.origin() == id.origin() && EntryKind::of(last) == EntryKind::Log(index - 1)
        };
        match EntryKind::of(&id) {
            _ if after_drops.contains(&id) => kept.push(id),
            EntryKind::Log(index @ 1..) if !kept.last().is_some_and(|it| follows(it, index)) => {}
            _ => kept.push(id),
        }
    }
    kept
}

/// Turns the tuples that replicas store into entries.
struct Visitor<'a> {
    space: &'a Entries,
    size_limit: u64,
    /// The entries that were visited. A listing may return two versions of one entry.
    seen: HashSet<[u8; 16]>,
    /// The large values that were read. Each is identified by the creator and the signer of its tuple, and by the author and the
    /// name of its pieces. Without the creator and the signer of the tuple, a malicious client could copy a reference, and the
    /// original would then count as a repetition.
    uploads: HashSet<([PublicKey; 3], [u8; 16])>,
}

impl Visitor<'_> {
    /// Returns `None` if the entry was visited before, or if it was taken meanwhile.
    async fn visit(&mut self, found: FoundVersion) -> Result<Option<Scanned>, Error> {
        if !self.seen.insert(short_hash(&found.id.at(0))) {
            return Ok(None);
        }
        let (stored, signer) = (found.tuple, found.signer);
        let content = NewTuple {
            tuple: stored.clone(),
            attributes: found.attributes,
        };
        let mut entry = Entry::new(&found.id, signer, content);
        if entry.is_held {
            return Ok(Some(Ok(entry)));
        }
        let Err(reason) = self.download(*found.id.origin(), &mut entry).await? else {
            return Ok(Some(Ok(entry)));
        };
        let any_state = tasks::template_of(&stored).filter(|_| entry.is_task);
        let template = any_state.unwrap_or_else(|| stored.into());
        let is_present = self.space.find(template, false).await?.is_some();
        let problem = format!("cannot read a tuple of the client {signer}: {reason}");
        Ok(is_present.then_some(Err(problem)))
    }

    async fn download(
        &mut self,
        creator: PublicKey,
        entry: &mut Entry,
    ) -> Result<Result<(), String>, Error> {
        let fields = &mut entry.tuple.0;
        entry.large = (0..fields.len())
            .filter(|position| is_reference(&fields[*position]))
            .collect();
        // Saves each large value only once. Otherwise a malicious client could fill the disk with short tuples that all refer to
        // one large value.
        for it in fields.iter().filter_map(Reference::parse) {
            if !self
                .uploads
                .insert(([creator, entry.signer, it.author], it.upload))
            {
                return Ok(Err("it repeats a reference to a large value".into()));
            }
        }
        large::download(self.space, fields, self.size_limit).await
    }
}

fn any(length: usize) -> Template {
    Template(vec![Pattern::Any; length])
}

fn short_hash(id: &VersionId) -> [u8; 16] {
    let hash: [u8; 32] = Sha256::digest(codec::encode(id)).into();
    *hash.first_chunk().expect("a hash is longer")
}

#[cfg(test)]
mod tests {
    use bts_core::ids::SpaceName;

    use super::*;

    #[test]
    fn scan_ends_each_log_before_its_first_gap() {
        let space = SpaceName::new("s").expect("a name");
        let log = |name, index| key::log_id(&space, name, index);
        let kept = BTreeSet::from([log("a", 0), log("a", 1), key::id(&space, "b", 0)]);
        let mut all = kept.clone();
        all.extend([log("a", 3), log("a", 4), log("b", 1)]);
        assert_eq!(without_gaps(all, &BTreeSet::new()), Vec::from_iter(kept));
    }
}
