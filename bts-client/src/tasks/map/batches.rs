//! Decides which tasks a map pushes, and keeps its results until it is their turn, without I/O.
//!
//! Short inputs travel in *batches*. A batch gets one attempt, and its worker may return before it has run all inputs, or
//! [cut](crate::tasks::record::Renewal::cut) it while one input takes long. The map pushes the remaining inputs again, and makes a task of its
//! own for each input that has failed. If a batch fails as a whole, for example because it kills its workers, each of its inputs runs again as a
//! task of its own.

use std::collections::{BTreeMap, VecDeque};

use bts_core::codec::encoded_len;

use crate::failed::Failed;
use crate::tasks::found::{Ended, failure};
use crate::tasks::record::tuple::INPUT_BYTES_MAX;
use crate::tasks::record::{
    Claimant, Event, Failure, FailureKind, FailureReason, Form, InputId, Step, Task, batch, step,
};
use crate::tuple::Field;

/// The time that a batch should take: several round trips between distant sites.
const BATCH_MS: u64 = 300;
/// Least and greatest number of tasks in the queue, and the number for each slot of a worker.
const WINDOW_MIN: usize = 32;
const WINDOW_MAX: usize = 4096;
const TASKS_PER_SLOT: usize = 4;
/// Tasks that are tried again may wait for a long time, so they have a window of their own.
const RETRIES_MAX: usize = 1024;
/// The tasks in the queue may use this part of a quota.
const QUOTA_DIVISOR: u64 = 4;
const TASK_BYTES: u64 = 4096;
/// A map reads no further input while it holds this many bytes of inputs and results. Each counts with [`ITEM_BYTES`] more.
const HELD_BYTES_MAX: usize = 256 << 20;
const ITEM_BYTES: usize = 128;
/// Number of inputs that are read at once.
pub(super) const CHUNK: usize = 1024;

/// An input with its position.
type Input = (u64, Field);

/// How a task has ended.
#[derive(Debug)]
pub(super) enum Report {
    /// All its inputs have this outcome, unless it is a batch that has failed by itself.
    Whole(Ended<Field>),
    /// It is an ordinary task that is done, with its output downloaded.
    Done(Box<Task>),
}

/// What the steps of a map get from outside.
pub(super) trait Maker {
    /// Returns a new task of the map.
    fn new_task(&self, input: Field) -> Task;
    /// Returns the time in Unix milliseconds, and a random number.
    fn now_and_random(&self) -> (u64, u64);
}

#[derive(Debug)]
pub(super) struct Batches {
    /// The id of the first input.
    first_input: InputId,
    /// The number of runs of each task: 0, unless tasks are checked.
    runs: usize,
    /// The numbers of inputs that were read, and of results that were passed on.
    read: u64,
    passed: u64,
    pub(super) done: u64,
    pub(super) failed: u64,
    held_bytes: usize,
    unsent: VecDeque<Input>,
    /// Inputs that need a task of their own, each with this task.
    singles: VecDeque<(u64, Task)>,
    /// The tasks in the queue, by their ids.
    sent: BTreeMap<String, Sent>,
    sent_singles: usize,
    sent_bytes: u64,
    sent_bytes_max: u64,
    outputs: BTreeMap<u64, Ended<Field>>,
    batch_size: usize,
}

#[derive(Debug)]
struct Sent {
    inputs: Vec<Input>,
    /// About the bytes of a quota that it uses.
    bytes: u64,
    is_single: bool,
}

impl Batches {
    pub(super) fn new(first_input: InputId, runs: usize, quota_bytes: u64) -> Self {
        Self {
            first_input,
            runs,
            read: 0,
            passed: 0,
            done: 0,
            failed: 0,
            held_bytes: 0,
            unsent: VecDeque::new(),
            singles: VecDeque::new(),
            sent: BTreeMap::new(),
            sent_singles: 0,
            sent_bytes: 0,
            sent_bytes_max: (quota_bytes / QUOTA_DIVISOR / (1 + runs as u64)).max(1),
            outputs: BTreeMap::new(),
            batch_size: 1,
        }
    }

    pub(super) fn wants_inputs(&self) -> bool {
        self.unsent.len() < CHUNK && self.held_bytes < HELD_BYTES_MAX
    }

    pub(super) fn has_passed_all(&self) -> bool {
        self.passed == self.read
    }

    pub(super) fn has_tasks(&self) -> bool {
        !self.sent.is_empty()
    }

    pub(super) fn has_next_output(&self) -> bool {
        self.outputs.contains_key(&self.passed)
    }

    pub(super) fn next_output(&mut self) -> Option<Ended<Field>> {
        let output = self.outputs.remove(&self.passed)?;
        self.held_bytes -= bytes_of(output.result.as_ref().ok());
        self.passed += 1;
        Some(output)
    }

    /// The error says why the input cannot be stored.
    pub(super) fn on_input(&mut self, input: Result<Field, String>) {
        let position = self.read;
        self.read += 1;
        match input {
            Ok(field) => {
                self.held_bytes += bytes_of(Some(&field));
                self.unsent.push_back((position, field));
            }
            Err(why) => {
                let failed = Failed::new(FailureReason::Invalid, format!("invalid task: {why}"));
                self.add_output(position, failure(failed));
            }
        }
    }

    /// Returns the next task to push, unless the windows for this many slots are full.
    pub(super) fn next_task(&mut self, maker: &impl Maker, slots: usize) -> Option<Task> {
        if self.sent_bytes >= self.sent_bytes_max {
            return None;
        }
        if self.sent_singles < RETRIES_MAX
            && let Some((position, task)) = self.singles.pop_front()
        {
            self.note_sent(&task, vec![(position, task.input.clone())], true);
            return Some(task);
        }
        let window = (slots / self.runs.max(1)).saturating_mul(TASKS_PER_SLOT);
        if self.sent.len() - self.sent_singles >= window.clamp(WINDOW_MIN, WINDOW_MAX) {
            return None;
        }
        let (first, input) = self.unsent.front()?.clone();
        let mut task = self.new_task(maker, (first, input));
        // Near the end, all slots should get a part.
        let size = self
            .batch_size
            .min(self.unsent.len().div_ceil(slots.max(1)));
        let mut bytes = 0;
        let fitting =
            self.unsent
                .iter()
                .zip(first..)
                .take(size)
                .take_while(|((position, field), next)| {
                    bytes += encoded_len(field) + 8;
                    position == next && bytes < INPUT_BYTES_MAX
                });
        let inputs: Vec<_> = self.unsent.drain(..fitting.count().max(1)).collect();
        if inputs.len() > 1 {
            task.input = batch::pack(inputs.iter().map(|(_, field)| Ok(field.clone())));
            task.terms.form = Form::Batch(inputs.len() as u32);
        }
        self.note_sent(&task, inputs, false);
        Some(task)
    }

    /// Takes back the inputs that a running batch has lost.
    pub(super) fn on_cut(&mut self, task: &Task) {
        let kept = task.inputs() as usize;
        if let Some(sent) = self
            .sent
            .get_mut(&task.id)
            .filter(|it| kept < it.inputs.len())
        {
            let rest = sent.inputs.split_off(kept);
            self.batch_size = 1;
            self.put_back(rest);
        }
    }

    pub(super) fn on_ended(&mut self, maker: &impl Maker, id: &str, report: Report) {
        let sent = self.sent.remove(id).expect("each task ends once");
        self.sent_singles -= usize::from(sent.is_single);
        self.sent_bytes -= sent.bytes;
        match report {
            Report::Done(task) => self.on_done(maker, sent.inputs, *task),
            Report::Whole(ended) => self.on_whole(maker, sent.inputs, &ended),
        }
    }

    /// Forgets all tasks, because they have ended with their owner.
    pub(super) fn on_owner_lost(&mut self) {
        self.sent_singles = 0;
        self.sent_bytes = 0;
        let sent = std::mem::take(&mut self.sent).into_values();
        self.unsent.extend(sent.flat_map(|it| it.inputs));
        let singles = self.singles.drain(..);
        self.unsent
            .extend(singles.map(|(position, task)| (position, task.input)));
        self.unsent.make_contiguous().sort_by_key(|it| it.0);
    }

    fn on_whole(&mut self, maker: &impl Maker, inputs: Vec<Input>, ended: &Ended<Field>) {
        let is_by_user =
            |it: &Failed| matches!(it.reason, FailureReason::Cancelled | FailureReason::Removed);
        let is_final = inputs.len() == 1 || ended.result.as_ref().is_err_and(is_by_user);
        for (position, input) in inputs {
            if is_final {
                self.finish((position, input), ended.clone());
            } else {
                // Any input may be to blame.
                self.batch_size = 1;
                let single = self.new_task(maker, (position, input));
                self.singles.push_back((position, single));
            }
        }
    }

    fn on_done(&mut self, maker: &impl Maker, inputs: Vec<Input>, mut task: Task) {
        let output = std::mem::replace(&mut task.output, false.into());
        let malformed = Failure::new(
            FailureKind::Error,
            "the worker has delivered a malformed batch",
        );
        let items = match task.is_batch() {
            true => batch::unpack(&output).filter(|it| !it.is_empty()),
            false => Some(vec![Ok(output)]),
        };
        let items = items.unwrap_or(vec![Err(malformed)]);
        self.adapt_size(&task, items.len().min(inputs.len()), inputs.len());
        let mut inputs = inputs.into_iter();
        for (item, input) in items.into_iter().zip(inputs.by_ref()) {
            match item {
                Ok(output) => {
                    let result = Ok(output);
                    self.finish(
                        input,
                        Ended {
                            result,
                            verdict: None,
                        },
                    );
                }
                Err(failed) => self.on_failed_input(maker, input, &task, failed),
            }
        }
        self.put_back(inputs.collect());
    }

    /// Gives an input of a batch a task that has failed once, as if it had been alone.
    fn on_failed_input(&mut self, maker: &impl Maker, input: Input, batch: &Task, failed: Failure) {
        let claim = Event::Claim(Claimant {
            worker: batch.history.worker.clone(),
            command: batch.history.command,
            token: 0,
            ttl_ms: 0,
            is_ahead: false,
        });
        let fail = Event::Fail(failed, String::new(), batch.history.limits);
        let (now, random) = maker.now_and_random();
        let mut single = self.new_task(maker, input.clone());
        for event in [claim, fail] {
            if let Step::Next(next) = step(&single, &event, now, random) {
                single = *next;
            }
        }
        match single.failure_reason() {
            Some(reason) => {
                let errors = single.history.errors;
                self.finish(input, failure(Failed::with_errors(reason, errors)));
            }
            None => self.singles.push_back((input.0, single)),
        }
    }

    /// Learns from a task that has run this many of its inputs.
    fn adapt_size(&mut self, task: &Task, ran: usize, inputs: usize) {
        let history = &task.history;
        let took_ms = history
            .ended
            .unwrap_or(0)
            .saturating_sub(history.started.unwrap_or(0));
        let fitting = (ran as u64 * BATCH_MS / took_ms.max(1)) as usize;
        let grown = match ran < inputs {
            true => ran,
            false => self.batch_size.max(4 * ran),
        };
        self.batch_size = fitting.min(grown).clamp(1, batch::ITEMS_MAX);
    }

    fn new_task(&self, maker: &impl Maker, (position, input): Input) -> Task {
        let mut task = maker.new_task(input);
        task.terms.first_input = Some(self.first_input.plus(position));
        task
    }

    fn note_sent(&mut self, task: &Task, inputs: Vec<Input>, is_single: bool) {
        let lengths = inputs.iter().map(|(_, field)| encoded_len(field) as u64);
        let bytes = TASK_BYTES + lengths.sum::<u64>();
        self.sent_bytes += bytes;
        self.sent_singles += usize::from(is_single);
        let sent = Sent {
            inputs,
            bytes,
            is_single,
        };
        self.sent.insert(task.id.clone(), sent);
    }

    fn put_back(&mut self, inputs: Vec<Input>) {
        for input in inputs.into_iter().rev() {
            self.unsent.push_front(input);
        }
    }

    fn finish(&mut self, (position, input): Input, output: Ended<Field>) {
        self.held_bytes -= bytes_of(Some(&input));
        self.add_output(position, output);
    }

    fn add_output(&mut self, position: u64, output: Ended<Field>) {
        self.held_bytes += bytes_of(output.result.as_ref().ok());
        self.done += u64::from(output.result.is_ok());
        self.failed += u64::from(output.result.is_err());
        self.outputs.insert(position, output);
    }
}

fn bytes_of(field: Option<&Field>) -> usize {
    ITEM_BYTES + field.map_or(0, encoded_len)
}
