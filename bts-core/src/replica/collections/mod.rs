//! Small containers that several components of the replica use.

pub(super) mod id_map;
pub(super) mod round_robin;
pub(super) mod usage;

use std::collections::{BTreeMap, BTreeSet};

/// Removes a value from the set of a key, and the key if its set is then empty.
pub(super) fn remove_from<K: Ord, V: Ord>(sets: &mut BTreeMap<K, BTreeSet<V>>, key: &K, value: &V) {
    if let Some(set) = sets.get_mut(key) {
        set.remove(value);
        if set.is_empty() {
            sets.remove(key);
        }
    }
}
