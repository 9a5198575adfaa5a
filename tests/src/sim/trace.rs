//! The events of a run as text. Nothing is recorded by default, because a failed seed can be run
//! again.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

/// Maximum number of lines. New lines replace the oldest ones.
pub const LINES_KEPT: usize = 200;

/// A trace, empty unless switched on. Clones share the lines, so a clone still has them after a
/// panic.
#[derive(Clone, Debug, Default)]
pub struct Trace {
    on: bool,
    print: bool,
    lines: Arc<Mutex<VecDeque<String>>>,
}

impl Trace {
    /// Records lines from now on. With `print`, also prints them at once.
    pub fn switch_on(&mut self, print: bool) {
        self.on = true;
        self.print = print;
    }

    /// Adds a line if the trace is on.
    pub fn line(&self, now_us: u64, text: impl FnOnce() -> String) {
        if !self.on {
            return;
        }
        let line = format!(
            "{:>6}.{:06} {}",
            now_us / 1_000_000,
            now_us % 1_000_000,
            text()
        );
        if self.print {
            eprintln!("{line}");
        }
        let mut lines = self.lines.lock().expect("not poisoned");
        if lines.len() == LINES_KEPT {
            lines.pop_front();
        }
        lines.push_back(line);
    }

    pub fn last(&self) -> Vec<String> {
        let lines = self.lines.lock().expect("not poisoned");
        lines.iter().cloned().collect()
    }
}
