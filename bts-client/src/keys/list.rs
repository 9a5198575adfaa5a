//! Lists the keys and the held locks of a space.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Instant;

use bts_core::ids::{PublicKey, VersionId};
use bts_core::key;
use bts_core::message::JournalEvent;
use bts_core::template::{Pattern, Template};
use bts_core::tuple::Tuple;
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::calls;
use crate::entries::Entries;
use crate::error::Error;
use crate::watch::while_watching;

/// Number of changed keys that the client reads at the same time.
const READS_AT_ONCE: usize = 64;
/// The beginnings of the names under which replicas store locks.
const LOCKS: [(&str, LockKind); 4] = [
    ("lock/", LockKind::Exclusive),
    ("readers/", LockKind::Shared),
    ("semaphore/", LockKind::Semaphore),
    ("election/", LockKind::Election),
];

/// A key that has a value, returned by [`Space::keys`](crate::Space::keys).
#[allow(missing_docs)]
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyInfo {
    pub name: String,
    /// The number of changes so far.
    pub version: u64,
    /// The client that set the value. A restored value has none.
    pub author: Option<PublicKey>,
}

/// One holder of a lock, returned by [`Space::locks`](crate::Space::locks).
#[allow(missing_docs)]
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LockInfo {
    pub name: String,
    pub kind: LockKind,
    /// The client that has signed the lease.
    pub holder: PublicKey,
}

/// How a client holds a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LockKind {
    /// It holds a mutex or a write lock, or is next as soon as the readers have left.
    Exclusive,
    /// It holds a read lock.
    Shared,
    /// It holds one permit.
    Semaphore,
    /// It is the leader.
    Election,
}

impl LockKind {
    /// Returns the name of the variant in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Exclusive => "exclusive",
            Self::Shared => "shared",
            Self::Semaphore => "semaphore",
            Self::Election => "election",
        }
    }
}

pub(crate) async fn keys(entries: &Entries, prefix: &str) -> Result<Vec<KeyInfo>, Error> {
    list(entries, |id, stored, _, author| {
        let name = stored
            .strip_prefix("key/")
            .filter(|it| it.starts_with(prefix))?;
        // A malicious client can write other keys with the same name.
        (id.at(0) == key::id(id.space(), stored, 0)).then(|| KeyInfo {
            name: name.into(),
            version: id.version(),
            author,
        })
    })
    .await
}

pub(crate) async fn locks(entries: &Entries) -> Result<Vec<LockInfo>, Error> {
    list(entries, |id, stored, holder, _| {
        let (name, kind) = LOCKS
            .iter()
            .find_map(|(prefix, kind)| Some((stored.strip_prefix(prefix)?, *kind)))?;
        let index = match kind {
            LockKind::Exclusive | LockKind::Election => 0,
            LockKind::Shared | LockKind::Semaphore => id.seq().0,
        };
        let name = name.into();
        (id.at(0) == key::id(id.space(), stored, index)).then_some(LockInfo { name, kind, holder })
    })
    .await
}

/// Returns the sorted results of `describe` for the keys that have a value. It gets the id, the name, the signer and the author.
async fn list<T: Ord>(
    entries: &Entries,
    describe: impl Fn(&VersionId, &str, PublicKey, Option<PublicKey>) -> Option<T>,
) -> Result<Vec<T>, Error> {
    let describe = |id: &VersionId, tuple: &Tuple, signer, author| {
        let (name, _) = key::parse(tuple).filter(|(_, value)| value.is_some())?;
        describe(id, name, signer, author)
    };
    let (keys, began) = (entries.unrestricted(entries.name.keys()), Instant::now());
    let with_value = Template(vec![
        Pattern::Any,
        Pattern::Exact(true.into()),
        Pattern::Any,
    ]);
    let (mut listed, mut changed) = (BTreeMap::new(), BTreeSet::new());
    let listing = async {
        let mut all = pin!(keys.list(with_value.clone()));
        while let Some(it) = all.try_next().await? {
            let described = describe(&it.id, &it.tuple, it.signer, it.author());
            listed.extend(described.map(|described| (it.id.at(0), described)));
        }
        Ok::<_, Error>(())
    };
    let note = |it: JournalEvent| {
        changed.extend(describe(&it.id, &it.tuple, it.signer, None).map(|_| it.id.at(0)));
    };
    if !while_watching(&keys, with_value.clone(), note, listing).await? {
        let name = format!("the keys in {}", entries.name);
        return Err(Error::Contended {
            name,
            after: began.elapsed(),
        });
    }
    listed.retain(|id, _| !changed.contains(id));
    let mut all: Vec<_> = listed.into_values().collect();
    let mut versions = stream::iter(changed)
        .map(|id| keys.get(id))
        .buffered(READS_AT_ONCE);
    while let Some(it) = versions.try_next().await? {
        calls::note_progress();
        let written = it.content.as_ref().zip(it.signer);
        all.extend(
            written.and_then(|(new, signer)| describe(&it.id, &new.tuple, signer, it.author())),
        );
    }
    all.sort();
    Ok(all)
}
