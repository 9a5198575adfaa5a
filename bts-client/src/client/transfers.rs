//! The state that a client and its handles keep for the transfers of large values.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bts_link::FileLink;
use tokio::sync::Semaphore;

use crate::runtime::calls::CallState;
use crate::runtime::mutex::lock;

/// Each upload renews a lease until its tuple is written. Thousands of renewals would starve the
/// uploads.
pub(crate) const UNATTACHED_MAX: usize = 512;

/// The state that the transfers of one client share.
#[derive(Debug)]
pub(crate) struct Transfers {
    /// The links to the replicas, and the number of their configuration.
    pub(crate) links: Mutex<Option<(u64, Vec<FileLink>)>>,
    /// The cached file quota, and the uptime at which the replicas reported it.
    pub(crate) quota: Mutex<Option<(u64, Duration)>>,
    /// The uptime until which an upload counts as waiting for quota.
    pub(crate) waits_until: Mutex<Duration>,
    /// An upload holds this lock while it retries after a full quota.
    pub(crate) retry_turn: tokio::sync::Mutex<()>,
    /// Has a permit for each further upload that may be without its tuple.
    pub(crate) unattached: Arc<Semaphore>,
    /// Counts the time in which uploads made progress, for the calls that wait for permits.
    pub(crate) uploading: CallState,
}

/// A progress callback, which gets the bytes transferred and the total size of the file.
#[derive(Clone)]
pub(crate) struct Progress(pub(crate) Arc<dyn Fn(u64, u64) + Send + Sync>);

impl fmt::Debug for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Progress")
    }
}

impl Default for Transfers {
    fn default() -> Self {
        Self {
            links: Mutex::default(),
            quota: Mutex::default(),
            waits_until: Mutex::default(),
            retry_turn: tokio::sync::Mutex::default(),
            unattached: Arc::new(Semaphore::new(UNATTACHED_MAX)),
            uploading: CallState::begin(),
        }
    }
}

impl Transfers {
    /// Closes the connections.
    pub(crate) fn close(&self) {
        lock(&self.links).take();
    }
}
