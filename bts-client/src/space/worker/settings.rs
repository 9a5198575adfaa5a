//! The settings of a worker on tuples.

use std::time::Duration;

use crate::work::thread::{Serve, SlotThread};
use crate::work::{ATTEMPTS, GRACE, default_slots};

#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) slots: usize,
    pub(super) attempts: u32,
    /// `None` means the default.
    pub(super) backoff: Option<Duration>,
    pub(super) time_limit: Option<Duration>,
    pub(super) expand_for: Duration,
    pub(super) until_empty: bool,
    pub(super) grace: Duration,
    pub(super) serve: Serve,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            slots: default_slots(),
            attempts: ATTEMPTS,
            backoff: None,
            time_limit: None,
            expand_for: Duration::ZERO,
            until_empty: false,
            grace: GRACE,
            serve: SlotThread::SERVE,
        }
    }
}
