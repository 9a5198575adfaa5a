//! The registry of the calls that wait for entries. `entries/awaited.rs` wakes them.

use std::collections::BTreeMap;
use std::sync::Mutex;

use bts_core::ids::{SpaceName, VersionId};
use bts_core::template::Template;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};

use crate::error::Error;
use crate::runtime::mutex::lock;

/// Number of calls of a client that have waiters of their own, which save a round trip.
const DIRECT_MAX: usize = 256;

pub(crate) type GroupId = (SpaceName, Template);
type Notifier = oneshot::Sender<Result<Wakeup, Error>>;

/// The calls of a client that wait for entries.
#[derive(Debug)]
pub(crate) struct Awaited {
    direct: Semaphore,
    pub(crate) groups: Mutex<BTreeMap<GroupId, Group>>,
}

/// The calls that share one watch.
#[derive(Debug, Default)]
pub(crate) struct Group {
    pub(crate) calls: BTreeMap<VersionId, Vec<Notifier>>,
    pub(crate) is_watched: bool,
    /// Whether a poll has found a removed entry, which suggests that others are removed too.
    pub(crate) has_removal: bool,
}

/// Why a call should read its entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wakeup {
    MayMatch,
    Poll,
}

impl Default for Awaited {
    fn default() -> Self {
        Self {
            direct: Semaphore::new(DIRECT_MAX),
            groups: Mutex::default(),
        }
    }
}

impl Awaited {
    /// Returns the right to wait with a waiter of one's own, unless too many calls do so.
    pub(crate) fn direct(&self) -> Option<SemaphorePermit<'_>> {
        self.direct.try_acquire().ok()
    }

    pub(crate) fn with_group<R>(
        &self,
        id: &GroupId,
        act: impl FnOnce(&mut Group) -> R,
    ) -> Option<R> {
        lock(&self.groups).get_mut(id).map(act)
    }
}

impl Group {
    pub(crate) fn wake(&mut self, entry: &VersionId, wakeup: Wakeup) {
        for call in self.calls.remove(entry).into_iter().flatten() {
            let _ = call.send(Ok(wakeup));
        }
    }

    pub(crate) fn wake_all(&mut self, wakeup: Wakeup) {
        for call in std::mem::take(&mut self.calls).into_values().flatten() {
            let _ = call.send(Ok(wakeup));
        }
    }
}
