//! A cache of answers that would cost round trips or much computing to get again.

use std::hash::Hash;
use std::num::NonZeroUsize;
use std::sync::Mutex;

use lru::LruCache;

use crate::mutex::lock;

/// A full cache drops the entry that was least recently used.
const ENTRIES_MAX: NonZeroUsize = NonZeroUsize::new(1 << 16).expect("not zero");

/// A bounded map that all clones of a client share. A forked process must not use it, because it
/// may be locked there.
#[derive(Debug)]
pub(crate) struct Memo<K: Eq + Hash, V>(Mutex<LruCache<K, V>>);

impl<K: Eq + Hash, V: Copy> Memo<K, V> {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(LruCache::sparse(ENTRIES_MAX)))
    }

    pub(crate) fn get(&self, key: &K) -> Option<V> {
        lock(&self.0).get(key).copied()
    }

    pub(crate) fn set(&self, key: K, value: V) {
        lock(&self.0).put(key, value);
    }

    /// Stores a value unless the key has one. Returns the value that it has now.
    pub(crate) fn get_or_set(&self, key: K, value: V) -> V {
        *lock(&self.0).get_or_insert(key, || value)
    }
}
