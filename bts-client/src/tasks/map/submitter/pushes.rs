//! Flow control and adaptive batching: decides which task to push next.
//!
//! Short inputs are pushed in *batches*. A batch gets one attempt. Its worker may return before
//! running all inputs, or [cut](crate::tasks::record::Renewal::cut) the batch short while one input
//! is slow. The submitter pushes the remaining inputs again.

use bts_core::codec::encoded_len;

use super::{AT_ONCE, Batching, Effect, Input, Lifetime, Placed, Sent, Submitter};
use crate::tasks::ordinary::parts::Part;
use crate::tasks::record::parts::{Layout, PARTS_MAX};
use crate::tasks::record::tuple::INPUT_BYTES_MAX;
use crate::tasks::record::{Form, Task, batch};

/// The target duration of a batch: several round trips between distant sites.
const BATCH_MS: u64 = 300;
/// The window of ephemeral tasks in the queue: its minimum, its maximum, and its size per worker
/// slot.
const WINDOW_MIN: usize = 32;
const WINDOW_MAX: usize = 4096;
const TASKS_PER_SLOT: usize = 4;
/// The minimum window for batches. It can be small, because batches need no margin for tasks that
/// linger, and because a queued batch can no longer grow.
const BATCHES_MIN: usize = 4;
/// Near the end, a batch shrinks to no less than `1 / SHRINK_DIVISOR` of its size, which runs for
/// about as long as the steps of a task take.
const SHRINK_DIVISOR: usize = 8;
/// Retried tasks have a separate window, because they may wait for a long time.
const RETRIES_MAX: usize = 1024;
/// Ephemeral tasks may use `1 / QUOTA_DIVISOR` of the quota.
const QUOTA_DIVISOR: u64 = 4;
const TASK_BYTES: u64 = 4096;
/// The overhead of a part in a task, besides its bytes and its index.
const PART_BYTES: usize = 3;
/// The approximate length of the reference that replaces a large part.
const REFERENCE_BYTES: usize = 256;

impl Submitter {
    /// Pushes tasks until none is left. The error says why the remaining tasks must wait.
    pub(super) fn push(&mut self) -> Result<(), &'static str> {
        while !self.singles.is_empty() || !self.unsent.is_empty() {
            match self.lifetime {
                Lifetime::Ephemeral {
                    quota_bytes, runs, ..
                } => self.push_ephemeral(quota_bytes, runs)?,
                // A failed task must be removed first, because its replacement has the same id.
                Lifetime::Job if self.load.removing > 0 => {
                    return Err("old tasks must be removed first");
                }
                Lifetime::Job if self.load.pushing >= AT_ONCE => {
                    return Err("enough pushes are under way");
                }
                Lifetime::Job => self.push_unsent(1, "the job has no task for this input"),
            }
        }
        Ok(())
    }

    /// Takes back the inputs that a worker has cut from a running batch.
    pub(super) fn on_cut(&mut self, id: &str, kept: usize) {
        let has_id = |sent: &&mut Sent| sent.queued.as_ref().is_some_and(|task| task.id == id);
        let sent = self.sent.values_mut().find(has_id);
        if let Some(sent) = sent.filter(|sent| kept < sent.inputs.len()) {
            let rest = sent.inputs.split_off(kept);
            self.batch_size = 1;
            self.put_back(rest);
        }
    }

    /// Adapts the batch size to a task that ran this many of its inputs.
    pub(super) fn adapt_batch_size(&mut self, task: &Task, ran: usize, inputs: &[Placed]) {
        if inputs[0].1.batching != Batching::Series(self.series) {
            return;
        }
        let started = task.history.started.unwrap_or(0);
        let took_ms = task.history.ended.unwrap_or(0).saturating_sub(started);
        let fitting = (ran as u64 * BATCH_MS / took_ms.max(1)) as usize;
        let grown = if ran < inputs.len() {
            ran
        } else {
            // As in TCP slow start, each short input increases the batch size.
            self.batch_size + 3 * ran
        };
        self.batch_size = fitting.min(grown).clamp(1, batch::ITEMS_MAX);
    }

    pub(super) fn put_back(&mut self, inputs: Vec<Placed>) {
        for input in inputs.into_iter().rev() {
            self.unsent.push_front(input);
        }
    }

    /// Returns a task that has only this input. Its files are packed later.
    pub(super) fn task_for(&self, (position, input): &Placed) -> Task {
        let mut task = self.template.clone();
        task.input = input.value.clone();
        task.terms.form = match input.parts {
            Some(_) => Form::Parts(1),
            None => Form::Value,
        };
        task.terms.recipe = input.recipe.clone().or(task.terms.recipe);
        if let Lifetime::Ephemeral { first_input, .. } = self.lifetime {
            task.terms.first_input = Some(first_input.plus(*position));
        }
        task
    }

    fn push_ephemeral(&mut self, quota_bytes: u64, runs: usize) -> Result<(), &'static str> {
        if self.load.bytes >= (quota_bytes / QUOTA_DIVISOR / (1 + runs as u64)).max(1) {
            return Err("its tasks fill their share of the quota");
        }
        if self.load.singles < RETRIES_MAX
            && let Some((input, task)) = self.singles.pop_front()
        {
            self.push_single(input, task);
            return Ok(());
        }
        let window = (self.slots / runs.max(1)).saturating_mul(TASKS_PER_SLOT);
        let is_full = self.sent.len() - self.load.singles >= window.clamp(WINDOW_MIN, WINDOW_MAX);
        if is_full || self.unsent.is_empty() {
            return Err("the queue has enough tasks for all slots");
        }
        if let Batching::Series(series) = self.unsent[0].1.batching
            && series != self.series
        {
            self.series = series;
            self.batch_size = 1;
        }
        let count = self.next_batch_size();
        if count > 1 && self.load.batches >= window.max(BATCHES_MIN) {
            return Err("the queue has enough batches for all slots");
        }
        self.push_unsent(count, "the workers will soon need it");
        Ok(())
    }

    /// The inputs of a batch have consecutive positions, belong to one series, and fit into a
    /// tuple.
    fn next_batch_size(&self) -> usize {
        let (first_position, first) = &self.unsent[0];
        if first.batching == Batching::Alone {
            return 1;
        }
        // Near the end, spread the inputs over all slots.
        let share = self.unsent.len().div_ceil(self.slots.max(1));
        let size = share.clamp(self.batch_size / SHRINK_DIVISOR, self.batch_size);
        let candidates = self.unsent.iter().take(size);
        let mut bytes = stored_bytes(first);
        let mut parts = first.parts.iter().flatten().count();
        let fits = |((position, input), expected): &(&Placed, u64)| {
            bytes += added_bytes(first, input);
            parts += new_parts(first, input).count();
            let is_alike =
                input.batching == first.batching && input.parts.is_some() == first.parts.is_some();
            position == expected && is_alike && bytes < INPUT_BYTES_MAX && parts <= PARTS_MAX
        };
        let later = candidates.zip(*first_position..).skip(1);
        1 + later.take_while(fits).count()
    }

    fn push_unsent(&mut self, count: usize, reason: &'static str) {
        let inputs: Vec<_> = self.unsent.drain(..count).collect();
        let mut task = self.task_for(&inputs[0]);
        if let Form::Parts(size) = &mut task.terms.form {
            *size = count as u32;
        } else if count > 1 {
            task.input = batch::pack(inputs.iter().map(|(_, input)| Ok(input.value.clone())));
            task.terms.form = Form::Batch(count as u32);
        }
        self.send(sent_with(inputs), task, reason);
    }

    fn push_single(&mut self, input: Placed, task: Task) {
        let sent = Sent {
            is_single: true,
            ..sent_with(vec![input])
        };
        self.send(sent, task, "the input or its batch failed");
    }

    fn send(&mut self, sent: Sent, task: Task, reason: &'static str) {
        let parts = sent.inputs.iter().map(|(_, input)| input.parts.as_deref());
        let layout = parts.collect::<Option<Vec<_>>>().map(Layout::of);
        let number = self.remember(sent);
        self.load.pushing += 1;
        self.emit(Effect::Push(number, Box::new(task), layout), reason);
    }
}

fn sent_with(inputs: Vec<Placed>) -> Sent {
    let (_, first) = &inputs[0];
    let later = inputs[1..]
        .iter()
        .map(|(_, input)| added_bytes(first, input));
    Sent {
        bytes: TASK_BYTES + (stored_bytes(first) + later.sum::<usize>()) as u64,
        is_batch: inputs.len() > 1,
        inputs,
        ..Sent::default()
    }
}

/// Returns an upper bound of the bytes that a task stores for its first input.
fn stored_bytes(input: &Input) -> usize {
    let length_of = |part: &Part| {
        part.digest()
            .map_or(part.bytes().len(), |_| REFERENCE_BYTES)
    };
    let parts = input.parts.iter().flatten();
    item_bytes(input)
        + parts
            .map(|part| PART_BYTES + length_of(part))
            .sum::<usize>()
}

/// Returns an upper bound of the bytes that a later input adds to a batch. A new large part counts
/// in full, so that a worker need not download many large parts at once.
fn added_bytes(first: &Input, input: &Input) -> usize {
    let lengths = new_parts(first, input).map(|part| PART_BYTES + part.bytes().len());
    item_bytes(input) + lengths.sum::<usize>()
}

/// Returns the bytes of the value, or of the list of the parts.
fn item_bytes(input: &Input) -> usize {
    match &input.parts {
        Some(parts) => PART_BYTES + size_of::<u16>() * parts.len(),
        None => encoded_len(&input.value) + 8,
    }
}

fn new_parts<'a>(first: &'a Input, input: &'a Input) -> impl Iterator<Item = &'a Part> {
    let known = first.parts.as_deref().unwrap_or_default();
    let parts = input.parts.iter().flatten();
    parts.filter(|part| !known.contains(part))
}
