//! Limits the work that one input may cause at a correct replica: the messages that it sends, and
//! its memory allocations. Unlike time, both are the same in each run of a seed. If one client can
//! make this work grow, all clients pay for it.

use std::collections::VecDeque;
use std::panic::{self, AssertUnwindSafe};

use bts_core::ids::Lsn;
use bts_core::replica::{Input, Outputs};

/// Messages that one input may cause. A `Synced` may cause as many again for each input that waited
/// for it, and a `Tick` for each peer, because each of its timers may repeat a request to all of
/// them.
const MESSAGES_MAX: u64 = 256;
/// Allocations that one input may cause. A take request that removes some hundreds of contents of
/// one entry needs the most.
const ALLOCATIONS_MAX: u64 = 40_000;

/// Measures the work of one replica.
#[derive(Debug, Default)]
pub(crate) struct WorkLimits {
    /// For each input whose messages may still wait for a sync: the record that they wait for.
    waiting: VecDeque<Lsn>,
}

impl WorkLimits {
    /// Returns the limits for a replica that has replayed its log with these outputs. The records
    /// of its earlier run do not count, because a new log repeats their numbers.
    pub(crate) fn after_replay(out: &Outputs) -> Self {
        let last = out.records.last().map(|(lsn, _)| *lsn);
        Self {
            waiting: last.into_iter().collect(),
        }
    }

    /// Passes an input to `handle`. If the input caused too much work, returns a description of
    /// that work.
    pub(crate) fn watch(
        &mut self,
        input: Input,
        peers: u64,
        out: &mut Outputs,
        handle: impl FnOnce(Input, &mut Outputs),
    ) -> Option<String> {
        // The messages belong to this input, and to earlier ones that waited for a sync.
        let inputs = 1 + self.released_by(&input);
        let copies = match input {
            Input::Tick => peers.max(1),
            _ => inputs,
        };
        let allocations = allocations(|| handle(input, out));
        let last = out.records.last().map(|(lsn, _)| *lsn);
        self.waiting.extend(last.or(self.waiting.back().copied()));
        let messages = out.send.len() as u64;
        let is_too_much =
            messages > MESSAGES_MAX * copies || allocations > ALLOCATIONS_MAX * inputs;
        is_too_much.then(|| {
            format!("{inputs} inputs cause {messages} messages and {allocations} allocations")
        })
    }

    fn released_by(&mut self, input: &Input) -> u64 {
        let Input::Synced(synced) = input else {
            return 0;
        };
        let released = self.waiting.partition_point(|lsn| lsn <= synced);
        self.waiting.drain(..released).count() as u64
    }
}

/// Returns how often a function allocates memory.
fn allocations(act: impl FnOnce()) -> u64 {
    let mut result = Ok(());
    // A panic must not pass through `measure`.
    let caught = AssertUnwindSafe(|| result = panic::catch_unwind(AssertUnwindSafe(act)));
    let info = allocation_counter::measure(|| (caught.0)());
    if let Err(panic) = result {
        panic::resume_unwind(panic);
    }
    info.count_total
}
