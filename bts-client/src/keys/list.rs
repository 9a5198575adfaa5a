//! Lists the keys and the held locks of a space.

use std::future::ready;

use bts_core::ids::{PublicKey, VersionId};
use bts_core::key;
use bts_core::message::FoundVersion;
use bts_core::template::{Pattern, Template};
use futures_util::TryStreamExt;

use crate::entries::Entries;
use crate::error::Error;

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
#[non_exhaustive]
pub struct KeyInfo {
    pub name: String,
    /// The number of changes so far.
    pub version: u64,
    /// The client that set the value.
    pub author: Option<PublicKey>,
}

/// One holder of a lock, returned by [`Space::locks`](crate::Space::locks).
#[allow(missing_docs)]
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct LockInfo {
    pub name: String,
    pub kind: LockKind,
    /// The client that has signed the lease.
    pub holder: PublicKey,
}

/// How a client holds a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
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
            .filter(|name| name.starts_with(prefix))?;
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

/// Returns the sorted results of `describe` for the keys that have a value. It gets the id, the
/// name, the signer and the author.
async fn list<T: Ord>(
    entries: &Entries,
    describe: impl Fn(&VersionId, &str, PublicKey, Option<PublicKey>) -> Option<T>,
) -> Result<Vec<T>, Error> {
    let describe = |found: FoundVersion| {
        let name = key::parse(&found.tuple).map(|(name, _)| name);
        ready(Ok(name.and_then(|name| {
            describe(&found.id, name, found.signer, found.author())
        })))
    };
    let keys = entries.unrestricted(entries.name.keys());
    let with_value = Template::new(vec![
        Pattern::Any,
        Pattern::Exact(true.into()),
        Pattern::Any,
    ]);
    let listed = keys.list(with_value).try_filter_map(describe);
    let mut all: Vec<_> = listed.try_collect().await?;
    all.sort();
    Ok(all)
}
