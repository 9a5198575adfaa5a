//! Counts how much of a limited resource each client or peer uses.

use std::collections::BTreeMap;

/// The usage of each client or peer. A usage of 0 is not stored.
#[derive(Debug)]
pub(in crate::replica) struct Usage<K>(BTreeMap<K, usize>);

impl<K> Default for Usage<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord> Usage<K> {
    pub(in crate::replica) fn of(&self, user: &K) -> usize {
        self.0.get(user).copied().unwrap_or(0)
    }

    pub(in crate::replica) fn add(&mut self, user: K, many: usize) {
        if many > 0 {
            *self.0.entry(user).or_default() += many;
        }
    }

    /// Subtracts an amount that was added before.
    pub(in crate::replica) fn release(&mut self, user: &K, many: usize) {
        if let Some(used) = self.0.get_mut(user) {
            *used -= many;
            if *used == 0 {
                self.0.remove(user);
            }
        }
    }
}
