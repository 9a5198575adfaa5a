//! Small containers that several components of the replica use.

pub(super) mod id_map;
pub(super) mod usage;

use std::collections::{BTreeMap, BTreeSet};

/// The number of items for which an empty buffer keeps its memory.
pub(super) const BUFFER_MIN: usize = 16;

/// Removes a value from the set of a key, and the key if its set is then empty.
pub(super) fn remove_from<K: Ord, V: Ord>(sets: &mut BTreeMap<K, BTreeSet<V>>, key: &K, value: &V) {
    if let Some(set) = sets.get_mut(key) {
        set.remove(value);
        if set.is_empty() {
            sets.remove(key);
        }
    }
}

/// Moves all items of a buffer to the end of `to`, and frees the memory that a burst has left in the buffer.
pub(super) fn drain<T>(buffer: &mut Vec<T>, to: &mut Vec<T>) {
    to.append(buffer);
    buffer.shrink_to(BUFFER_MIN);
}
