//! Which task to push next.
//!
//! Short inputs travel in *batches*. A batch gets one attempt, and its worker may return before it has run all inputs, or
//! [cut](crate::tasks::record::Renewal::cut) it while one input takes long. The submitter pushes the remaining inputs again.

use bts_core::codec::encoded_len;

use super::{AT_ONCE, Effect, Lifetime, Placed, Sent, Submitter};
use crate::tasks::record::tuple::INPUT_BYTES_MAX;
use crate::tasks::record::{Form, Task, batch};

/// The time that a batch should take: several round trips between distant sites.
const BATCH_MS: u64 = 300;
/// Least and greatest number of owned tasks in the queue, and the number for each slot of a worker.
const WINDOW_MIN: usize = 32;
const WINDOW_MAX: usize = 4096;
const TASKS_PER_SLOT: usize = 4;
/// Tasks that are tried again may wait for a long time, so they have a window of their own.
const RETRIES_MAX: usize = 1024;
/// Owned tasks may use this part of a quota.
const QUOTA_DIVISOR: u64 = 4;
const TASK_BYTES: u64 = 4096;

impl Submitter {
    /// Pushes tasks until none is left. The error says why the others must wait.
    pub(super) fn push(&mut self) -> Result<(), &'static str> {
        while !self.singles.is_empty() || !self.unsent.is_empty() {
            match self.lifetime {
                Lifetime::Owned {
                    quota_bytes, runs, ..
                } => self.push_owned(quota_bytes, runs)?,
                // A task that has failed has the id of its repetition.
                Lifetime::Job if self.load.removing > 0 => return Err("older tasks must go first"),
                Lifetime::Job if self.load.pushing >= AT_ONCE => {
                    return Err("enough pushes are under way");
                }
                Lifetime::Job => self.push_unsent(1, "the job has none for today's recipe"),
            }
        }
        Ok(())
    }

    /// Takes back the inputs that a running batch has lost.
    pub(super) fn on_cut(&mut self, id: &str, kept: usize) {
        let has_id = |sent: &&mut Sent| sent.queued.as_ref().is_some_and(|task| task.id == id);
        let sent = self.sent.values_mut().find(has_id);
        if let Some(sent) = sent.filter(|sent| kept < sent.inputs.len()) {
            let rest = sent.inputs.split_off(kept);
            self.batch_size = 1;
            self.put_back(rest);
        }
    }

    /// Learns from a task that has run this many of its inputs.
    pub(super) fn adapt_batch_size(&mut self, task: &Task, ran: usize, inputs: usize) {
        let started = task.history.started.unwrap_or(0);
        let took_ms = task.history.ended.unwrap_or(0).saturating_sub(started);
        let fitting = (ran as u64 * BATCH_MS / took_ms.max(1)) as usize;
        let grown = if ran < inputs {
            ran
        } else {
            self.batch_size.max(4 * ran)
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
        task.terms.form = Form::Value;
        task.terms.recipe = input.recipe.clone();
        if let Lifetime::Owned { first_input, .. } = self.lifetime {
            task.terms.first_input = Some(first_input.plus(*position));
        }
        task
    }

    fn push_owned(&mut self, quota_bytes: u64, runs: usize) -> Result<(), &'static str> {
        if self.load.bytes >= (quota_bytes / QUOTA_DIVISOR / (1 + runs as u64)).max(1) {
            return Err("its tasks use their part of its quota");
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
        self.push_unsent(self.next_batch_size(), "the workers will soon need it");
        Ok(())
    }

    /// The inputs of a batch have consecutive positions, and fit into a tuple.
    fn next_batch_size(&self) -> usize {
        // Near the end, all slots should get a part.
        let share = self.unsent.len().div_ceil(self.slots.max(1));
        let candidates = self.unsent.iter().take(self.batch_size.min(share));
        let mut bytes = 0;
        let fits = |((position, input), expected): &(&Placed, u64)| {
            bytes += encoded_len(&input.value) + 8;
            position == expected && bytes < INPUT_BYTES_MAX
        };
        let fitting = candidates.zip(self.unsent[0].0..).take_while(fits);
        fitting.count().max(1)
    }

    fn push_unsent(&mut self, count: usize, reason: &'static str) {
        let inputs = Vec::from_iter(self.unsent.drain(..count));
        let mut task = self.task_for(&inputs[0]);
        if count > 1 {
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
        self.send(sent, task, "the input or its batch has failed");
    }

    fn send(&mut self, sent: Sent, task: Task, reason: &'static str) {
        let number = self.remember(sent);
        self.load.pushing += 1;
        self.emit(Effect::Push(number, Box::new(task)), reason);
    }
}

fn sent_with(inputs: Vec<Placed>) -> Sent {
    let lengths = inputs.iter().map(|(_, input)| encoded_len(&input.value));
    Sent {
        bytes: TASK_BYTES + lengths.sum::<usize>() as u64,
        inputs,
        ..Sent::default()
    }
}
