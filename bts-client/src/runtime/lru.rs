//! An LRU cache for results that cost round trips or much computation.

use std::hash::Hash;
use std::num::NonZeroUsize;
use std::sync::Mutex;

use lru::LruCache;

use crate::runtime::mutex::lock;

/// The capacity. A full cache evicts the least recently used entry.
const ENTRIES_MAX: NonZeroUsize = NonZeroUsize::new(1 << 16).expect("not zero");

/// An LRU cache that all clones of a client share. A forked process must not use the cache, because
/// its mutex may be locked there.
#[derive(Debug)]
pub(crate) struct SharedLru<K: Eq + Hash, V>(Mutex<LruCache<K, V>>);

impl<K: Eq + Hash, V: Copy> SharedLru<K, V> {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(LruCache::sparse(ENTRIES_MAX)))
    }

    pub(crate) fn get(&self, key: &K) -> Option<V> {
        lock(&self.0).get(key).copied()
    }

    pub(crate) fn set(&self, key: K, value: V) {
        lock(&self.0).put(key, value);
    }

    /// Stores a value unless the key has a greater one.
    pub(crate) fn raise(&self, key: K, value: V)
    where
        V: Ord,
    {
        let mut all = lock(&self.0);
        let known = all.get_or_insert_mut(key, || value);
        *known = value.max(*known);
    }

    /// Stores a value unless the key already has a value. Returns the key's current value.
    pub(crate) fn get_or_set(&self, key: K, value: V) -> V {
        *lock(&self.0).get_or_insert(key, || value)
    }
}
