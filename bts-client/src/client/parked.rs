//! The futures of dropped calls, which the next call of the same kind continues.

use std::any::Any;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio_util::task::AbortOnDropHandle;

use super::Shared;
use crate::runtime::mutex::lock;

/// The hash of a kind, and the number of a call.
type Place = (u64, u64);
/// A kind with its call, and the timer that drops them.
type Entry = (Box<dyn Any + Send>, AbortOnDropHandle<()>);

#[derive(Debug, Default)]
pub(crate) struct Parked {
    calls: Mutex<BTreeMap<Place, Entry>>,
    hasher: RandomState,
    next: AtomicU64,
}

impl Parked {
    /// Returns the oldest call of this kind.
    pub(crate) fn take<K: Hash + Eq + 'static, C: 'static>(&self, kind: &K) -> Option<C> {
        let hash = self.hasher.hash_one(kind);
        let is_equal = |_: &Place, (entry, _): &mut Entry| {
            let entry = entry.downcast_ref::<(K, C)>();
            entry.is_some_and(|(parked, _)| parked == kind)
        };
        let places = (hash, 0)..=(hash, u64::MAX);
        let (_, (entry, _timer)) = lock(&self.calls).extract_if(places, is_equal).next()?;
        entry.downcast::<(K, C)>().ok().map(|entry| entry.1)
    }
}

impl Shared {
    /// Keeps a call for this time, or until the client closes.
    pub(crate) fn park<K, C>(self: &Arc<Self>, kind: &K, call: C, time: Duration)
    where
        K: Clone + Hash + Send + 'static,
        C: Send + 'static,
    {
        if self.check_process().is_err() {
            return;
        }
        let Parked {
            calls,
            hasher,
            next,
        } = &self.parked;
        let place = (hasher.hash_one(kind), next.fetch_add(1, Ordering::Relaxed));
        let (shared, shutdown) = (Arc::clone(self), self.shutdown.guard());
        // The lock keeps the timer from looking for the call before it is there.
        let mut calls = lock(calls);
        let timer = self.spawn(async move {
            let _ = tokio::time::timeout(time, shutdown.requested()).await;
            let expired = lock(&shared.parked.calls).remove(&place);
            drop(expired);
        });
        if let Ok(timer) = timer {
            let entry = Box::new((kind.clone(), call));
            calls.insert(place, (entry, AbortOnDropHandle::new(timer)));
        }
    }
}
