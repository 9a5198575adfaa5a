//! A bounded map of version ids, with FIFO eviction.

use std::collections::{BTreeMap, VecDeque};

use crate::ids::VersionId;

/// What the client knows about the `MAX` versions that it added last.
#[derive(Debug)]
pub(super) struct Recent<V, const MAX: usize> {
    values: BTreeMap<VersionId, V>,
    /// The ids in `values`, the oldest first.
    order: VecDeque<VersionId>,
}

impl<V, const MAX: usize> Default for Recent<V, MAX> {
    fn default() -> Self {
        Self {
            values: BTreeMap::new(),
            order: VecDeque::new(),
        }
    }
}

impl<V, const MAX: usize> Recent<V, MAX> {
    pub(super) fn get(&self, id: &VersionId) -> Option<&V> {
        self.values.get(id)
    }

    pub(super) fn insert(&mut self, id: &VersionId, value: V) {
        if self.values.insert(id.clone(), value).is_none() {
            self.order.push_back(id.clone());
        }
        if self.order.len() > MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.values.remove(&oldest);
        }
    }
}
