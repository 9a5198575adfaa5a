//! Lists the keys and the held locks of a space.

use std::future::ready;

use bts_core::ids::{PublicKey, VersionId};
use bts_core::key;
use bts_core::limits::PREFIX_BYTES_MAX;
use bts_core::message::FoundVersion;
use bts_core::template::{Pattern, Template};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt};

use crate::entries::fields::Fields;
use crate::entries::page::{Cursor, Order, Page};
use crate::entries::removal::{self, Removal};
use crate::entries::{Entries, Partial};
use crate::error::Error;
use crate::tuple::Field;
use crate::value::untyped;

/// The namespace of keys and counters: the prefix of the names under which replicas store them.
pub(super) const KEY: &str = "key/";
/// The namespaces of locks.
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
    /// The client holds a mutex or a write lock, or gets the lock as soon as the readers have
    /// released it.
    Exclusive,
    /// The client holds a read lock.
    Shared,
    /// The client holds one permit.
    Semaphore,
    /// The client is the leader.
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
    let describe = |found: &FoundVersion, stored: &str| describe_key(found, stored, prefix);
    let mut all = list(entries, KEY, prefix, describe).await?;
    all.sort();
    Ok(all)
}

#[cfg(feature = "tasks")]
pub(crate) async fn count(entries: &Entries) -> Result<u64, Error> {
    let keys = entries.unrestricted(entries.name.keys());
    keys.total(with_value(KEY, "")).await
}

pub(crate) async fn delete(entries: &Entries, prefix: &str) -> Result<Removal, Error> {
    let keys = entries.unrestricted(entries.name.keys()).even_if_sealed();
    let is_meant = |found: &FoundVersion| {
        let stored = key::parse(&found.tuple).map(|(stored, _)| stored);
        ready(stored.is_some_and(|stored| key_name(&found.id, stored, prefix).is_some()))
    };
    let listed = keys.list_with(with_value(KEY, prefix), Partial::Confirm, Fields::Names);
    let meant = listed.try_filter(is_meant);
    removal::total(meant.map_ok(|found| keys.remove_if_unused(found)).boxed()).await
}

pub(crate) async fn page(
    entries: &Entries,
    prefix: &str,
    cursor: Option<Cursor>,
    limit: usize,
) -> Result<Page<(KeyInfo, Field)>, Error> {
    let keys = entries.unrestricted(entries.name.keys());
    let listed = keys.page_after(with_value(KEY, prefix), cursor).await?;
    let mut page = listed.take(Order::Ascending, limit, |found| {
        let (stored, value) = key::parse(&found.tuple)?;
        let value = untyped(value?).into_owned();
        Some((describe_key(&found, stored, prefix)?, value))
    });
    page.items.sort();
    Ok(page)
}

fn describe_key(found: &FoundVersion, stored: &str, prefix: &str) -> Option<KeyInfo> {
    Some(KeyInfo {
        name: key_name(&found.id, stored, prefix)?.into(),
        version: found.id.version(),
        author: found.author(),
    })
}

pub(crate) async fn locks(entries: &Entries) -> Result<Vec<LockInfo>, Error> {
    let of_kind = |(namespace, kind): (&'static str, LockKind)| {
        list(entries, namespace, "", move |found, stored| {
            let id = &found.id;
            let index = match kind {
                LockKind::Exclusive | LockKind::Election => 0,
                LockKind::Shared | LockKind::Semaphore => id.seq().0,
            };
            let lock = LockInfo {
                name: stored.strip_prefix(namespace)?.into(),
                kind,
                holder: found.signer,
            };
            (id.at(0) == key::id(id.space(), stored, index)).then_some(lock)
        })
    };
    let mut all = try_join_all(LOCKS.map(of_kind)).await?.concat();
    all.sort();
    Ok(all)
}

/// Returns the name that the user gave to a key, if the name begins with the prefix. Checks the id,
/// because a malicious client can write other keys with the same stored name.
pub(super) fn key_name<'a>(id: &VersionId, stored: &'a str, prefix: &str) -> Option<&'a str> {
    let name = stored.strip_prefix(KEY)?;
    let is_genuine = id.at(0) == key::id(id.space(), stored, 0);
    (is_genuine && name.starts_with(prefix)).then_some(name)
}

/// Returns the template for the names in a namespace that begin with a prefix. A prefix that is too
/// long for a template is truncated, so the caller must check the names again.
pub(super) fn template(namespace: &str, prefix: &str, has_value: Pattern) -> Template {
    let mut stored = format!("{namespace}{prefix}");
    while stored.len() > PREFIX_BYTES_MAX {
        stored.pop();
    }
    Template::new(vec![Pattern::Prefix(stored), has_value, Pattern::Any])
}

fn with_value(namespace: &str, prefix: &str) -> Template {
    template(namespace, prefix, Pattern::Exact(true.into()))
}

/// Returns the results of `describe` for the keys that have a value. `describe` also gets the stored
/// name, but not the value.
async fn list<T>(
    entries: &Entries,
    namespace: &str,
    prefix: &str,
    describe: impl Fn(&FoundVersion, &str) -> Option<T>,
) -> Result<Vec<T>, Error> {
    let describe = |found: FoundVersion| {
        let stored = key::parse(&found.tuple).map(|(stored, _)| stored);
        ready(Ok(stored.and_then(|stored| describe(&found, stored))))
    };
    let keys = entries.unrestricted(entries.name.keys());
    let listed = keys.list_with(
        with_value(namespace, prefix),
        Partial::Confirm,
        Fields::Names,
    );
    listed.try_filter_map(describe).try_collect().await
}
