//! A cache of answers that would cost round trips or much computing to get again.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Mutex, MutexGuard};

use crate::mutex::lock;

/// A full cache starts again.
const ENTRIES_MAX: usize = 1 << 16;

/// A bounded map that all clones of a client share. A forked process must not use it, because it may be locked there.
#[derive(Debug)]
pub(crate) struct Memo<K, V>(Mutex<HashMap<K, V>>);

impl<K: Eq + Hash, V: Copy> Memo<K, V> {
    pub(crate) fn new() -> Self {
        Self(Mutex::default())
    }

    pub(crate) fn get(&self, key: &K) -> Option<V> {
        lock(&self.0).get(key).copied()
    }

    pub(crate) fn set(&self, key: K, value: V) {
        self.with_room().insert(key, value);
    }

    /// Stores a value unless the key has one. Returns the value that it has now.
    pub(crate) fn get_or_set(&self, key: K, value: V) -> V {
        *self.with_room().entry(key).or_insert(value)
    }

    fn with_room(&self) -> MutexGuard<'_, HashMap<K, V>> {
        let mut entries = lock(&self.0);
        if entries.len() >= ENTRIES_MAX {
            entries.clear();
        }
        entries
    }
}
