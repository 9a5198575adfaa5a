//! What a job gives up when its results leave a worker no room for further ones.
//!
//! First it releases the files that it has saved, which costs this host nothing. Only if no worker
//! can go on even then, it gives up whole results: those that are out of date, and then those that
//! it has collected, as a `map` does. It gives up half of them at a time.

use std::collections::{BTreeSet, VecDeque};

use super::events::{Effect, Input, Past, Shortage};
use crate::tasks::store::charges::Stock;

/// Number of looks that must find all workers full without any progress, before a result goes.
/// Workers need some seconds to notice new room.
const PATIENCE: u32 = 5;

#[derive(Debug, Default)]
pub(super) struct Room {
    /// The positions of the results that exist already, and are not collected yet.
    pub(super) uncollected: BTreeSet<u64>,
    /// The ids of the results that wait for their replacement, of those whose outputs are saved,
    /// and of all that this run has collected.
    outdated: BTreeSet<String>,
    saved: BTreeSet<String>,
    collected: VecDeque<String>,
    /// The looks since the latest progress.
    stalled: u32,
    is_releasing: bool,
}

impl Room {
    pub(super) fn is_stalled(&self) -> bool {
        self.stalled > 0
    }

    pub(super) fn add_input(&mut self, position: u64, input: &Input) {
        let ids = input.replaces.iter().map(|task| task.id.clone());
        self.outdated.extend(ids);
        if input.past == Past::UpToDate {
            self.uncollected.insert(position);
        }
    }

    /// Notes that a result no longer waits for its replacement.
    pub(super) fn forget_outdated(&mut self, id: &str) {
        self.outdated.remove(id);
    }

    pub(super) fn add_success(&mut self, id: &str) {
        self.saved.insert(id.into());
        self.add_failure(id);
    }

    pub(super) fn add_failure(&mut self, id: &str) {
        self.collected.push_back(id.into());
        self.stalled = self.stalled.min(1);
    }

    pub(super) fn on_look(&mut self, shortage: Option<Shortage>) -> Option<(Effect, &'static str)> {
        if self.is_releasing {
            return None;
        }
        let is_total = shortage.as_ref().is_some_and(|shortage| shortage.is_total);
        self.stalled = if is_total {
            self.stalled.saturating_add(1)
        } else {
            0
        };
        let (stock, ids, reason) = if self.stalled <= PATIENCE {
            (Stock::Outputs, self.saved.clone(), "a worker lacks room")
        } else {
            (Stock::Result, self.take_half(), "no worker has room")
        };
        let workers = shortage.filter(|_| !ids.is_empty())?.workers;
        self.is_releasing = true;
        Some((Effect::Release(workers, stock, ids), reason))
    }

    pub(super) fn on_released(&mut self, results: u64) {
        self.is_releasing = false;
        if results > 0 {
            self.stalled = 0;
        }
    }

    fn take_half(&mut self) -> BTreeSet<String> {
        if self.outdated.is_empty() {
            let half = self.collected.len().div_ceil(2);
            return self.collected.drain(..half).collect();
        }
        let half = self.outdated.len().div_ceil(2);
        (0..half)
            .filter_map(|_| self.outdated.pop_first())
            .collect()
    }
}
