//! `map`: runs a task for each input of a stream, and returns the results in order.
//!
//! Short inputs travel in *batches*. A batch gets one attempt, and its worker may return before it has run all inputs. `map` pushes
//! the remaining inputs again, and makes a task of its own for each input that has failed. If a batch fails as a whole, for example
//! at its time limit, each of its inputs runs again as a task of its own.

mod requests;

use std::collections::{BTreeMap, VecDeque};
use std::marker::PhantomData;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bts_core::codec::encoded_len;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, FuturesUnordered};
use futures_util::{FutureExt, Stream, StreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::checked::{Check, Verdict};
use super::error::{Failed, TaskError};
use super::queue::CONCURRENT;
use super::task::{self, CANCELLED, INPUT_BYTES_MAX, Priority, Task, TaskState};
use super::{Tasks, batch};
use crate::calls::CallError;
use crate::error::Error;
use crate::mutex::lock;
use crate::tuple::Field;
use crate::value::{from_field, to_task_field};
use requests::{run_once, slots_of};

/// The time that a batch should take: several round trips between distant sites.
const BATCH_MS: u64 = 300;
/// Least and greatest number of tasks in the queue, and the number for each slot of a worker.
const WINDOW: (usize, usize) = (32, 4096);
const TASKS_PER_SLOT: usize = 4;
/// Tasks that are tried again may wait for a long time, so they have a window of their own.
const RETRIES_MAX: usize = 1024;
/// The tasks in the queue may use this part of a quota.
const QUOTA_DIVISOR: u64 = 4;
const TASK_BYTES: u64 = 4096;
/// `map` reads no further input while it holds this many bytes of inputs and results. Each counts with [`ITEM_BYTES`] more.
const HELD_BYTES_MAX: usize = 256 << 20;
const ITEM_BYTES: usize = 128;
/// Number of inputs that are read at once, and of results that wait for the program.
const CHUNK: usize = 1024;
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(5);

type Output = Result<Field, Failed>;

/// The results of [`Tasks::map`]. Dropping it removes its tasks in the background.
#[derive(Debug)]
#[must_use = "dropping a map cancels it"]
pub struct Map<R> {
    outputs: mpsc::Receiver<(Output, Option<Verdict>)>,
    verdict: Option<Verdict>,
    progress: Arc<Mutex<MapProgress>>,
    unexpected_worker: Arc<OnceLock<String>>,
    running: Option<JoinHandle<Result<(), TaskError>>>,
    /// Stops the map when dropped.
    stop: oneshot::Sender<()>,
    result: PhantomData<fn() -> R>,
}

/// How far a [`Map`] is. Inputs finish in any order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MapProgress {
    /// Inputs that have a result.
    pub done: u64,
    /// Inputs that have failed permanently.
    pub failed: u64,
    /// The slots of the queue's workers, or `None` before the first count.
    pub slots: Option<usize>,
}

impl<T: Serialize, R> Tasks<T, R> {
    /// Runs a task for each input, and returns the results in the order of the inputs. It reads inputs only as fast as the workers
    /// need them. Its tasks are [owned](Self::owned), and each is removed once `map` has its result.
    ///
    /// The call fails if the cluster does not answer. Later outages only delay the results.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// let squares = space.tasks::<u64, u64>("squares");
    /// tokio::spawn(squares.worker().run(|number| async move { number * number }));
    /// let (mut results, mut sum) = (squares.map(1..=1000).await?, 0);
    /// while let Some(square) = results.next().await? {
    ///     sum += square?;
    /// }
    /// assert_eq!(sum, 333_833_500);
    /// # Ok(()) }
    /// ```
    pub async fn map(
        &self,
        inputs: impl IntoIterator<Item = T, IntoIter: Send + 'static>,
    ) -> Result<Map<R>, TaskError> {
        self.map_stream(stream::iter(inputs)).await
    }

    /// Works like [`map`](Self::map), with inputs that arrive over time.
    pub async fn map_stream(
        &self,
        inputs: impl Stream<Item = T> + Send + 'static,
    ) -> Result<Map<R>, TaskError> {
        task::check_queue(self.name())?;
        let mut tasks = self.queue.space.tasks(self.name());
        (tasks.queue, tasks.limits, tasks.check) =
            (self.queue.clone(), self.limits, self.check.clone());
        tasks = tasks.owned().await?;
        tasks.queue = tasks.queue.without_timeout();
        let closing = tasks.queue.entries().shared.closing.subscribe();
        let is_checked = self.check.is_some();
        let inputs = inputs
            .map(move |input| to_task_field(&input, is_checked))
            .ready_chunks(CHUNK)
            .boxed();
        let ((sender, outputs), (stop, stopped)) = (mpsc::channel(CHUNK), oneshot::channel());
        let mut mapper = Mapper::new(tasks);
        let progress = Arc::clone(&mapper.progress);
        let unexpected_worker = Arc::clone(&mapper.unexpected_worker);
        let running = tokio::spawn(crate::host::inherit(async move {
            let mut closing = closing;
            let ended = tokio::select! {
                ended = mapper.run(inputs, sender) => ended,
                _ = stopped => Ok(()),
                _ = closing.wait_for(|it| *it) => Err(Error::Closed.into()),
            };
            let _ = tokio::time::timeout(CLEAN_UP_TIMEOUT, mapper.clean_up()).await;
            ended.map_err(CallError::after_write)
        }));
        Ok(Map {
            outputs,
            verdict: None,
            progress,
            unexpected_worker,
            running: Some(running),
            stop,
            result: PhantomData,
        })
    }
}

impl<R: DeserializeOwned> Map<R> {
    /// Waits for the result of the next input, or for its failure. Returns `None` after the last one. An input that cannot be
    /// stored, or whose result is no `R`, counts as failed. An error ends the map. Dropping the future loses no result.
    pub async fn next(&mut self) -> Result<Option<Result<R, Failed>>, TaskError> {
        if let Some(output) = self.outputs.recv().await {
            return Ok(Some(self.convert(output)));
        }
        if let Some(running) = &mut self.running {
            let ended = running.await;
            self.running = None;
            ended.unwrap_or_else(|it| std::panic::resume_unwind(it.into_panic()))?;
        }
        Ok(None)
    }

    /// Returns the result of the next input, if it has arrived.
    pub fn try_next(&mut self) -> Option<Result<R, Failed>> {
        let output = self.outputs.try_recv().ok()?;
        Some(self.convert(output))
    }

    /// Returns who agrees on the result that was returned last, if the tasks are [checked](Tasks::checked).
    pub fn verdict(&self) -> Option<&Verdict> {
        self.verdict.as_ref()
    }

    /// Returns how many inputs have finished.
    pub fn progress(&self) -> MapProgress {
        *lock(&self.progress)
    }

    /// Returns the name of the first worker that has finished an input with another [command](Tasks::command).
    pub fn unexpected_worker(&self) -> Option<&str> {
        self.unexpected_worker.get().map(String::as_str)
    }

    /// Stops the map, and waits a few seconds until its tasks are removed.
    pub async fn close(self) {
        drop(self.stop);
        if let Some(running) = self.running {
            let _ = running.await;
        }
    }

    fn convert(&mut self, (output, verdict): (Output, Option<Verdict>)) -> Result<R, Failed> {
        self.verdict = verdict;
        from_field(&output?).map_err(|why| Failed::new(format!("cannot read the result: {why}")))
    }
}

/// An input with its position.
type Input = (u64, Field);
/// The id of a task, and the task once it has finished, with its output downloaded. `None` means that it is gone.
type Ended = (String, Option<Task>, Option<Verdict>);

struct Mapper {
    tasks: Tasks<Field, Field>,
    progress: Arc<Mutex<MapProgress>>,
    unexpected_worker: Arc<OnceLock<String>>,
    /// The numbers of inputs that were read, and of results that were passed on.
    read: u64,
    passed: u64,
    held_bytes: usize,
    unsent: VecDeque<Input>,
    /// Inputs that need a task of their own, each with this task.
    singles: VecDeque<(u64, Task)>,
    /// The inputs of each task in the queue, and whether it came from `singles`.
    sent: BTreeMap<String, (Vec<Input>, bool)>,
    sent_singles: usize,
    /// The bytes of the inputs in `sent`, and their limit, which is 0 until the quota is known.
    sent_bytes: u64,
    sent_bytes_max: u64,
    running: FuturesUnordered<BoxFuture<'static, Result<Ended, Error>>>,
    outputs: BTreeMap<u64, Output>,
    verdicts: BTreeMap<u64, Verdict>,
    batch_size: usize,
}

impl Mapper {
    fn new(tasks: Tasks<Field, Field>) -> Self {
        Self {
            tasks,
            progress: Arc::default(),
            unexpected_worker: Arc::default(),
            read: 0,
            passed: 0,
            held_bytes: 0,
            unsent: VecDeque::new(),
            singles: VecDeque::new(),
            sent: BTreeMap::new(),
            sent_singles: 0,
            sent_bytes: 0,
            sent_bytes_max: 0,
            running: FuturesUnordered::new(),
            outputs: BTreeMap::new(),
            verdicts: BTreeMap::new(),
            batch_size: 1,
        }
    }

    async fn run(
        &mut self,
        inputs: BoxStream<'static, Vec<Result<Field, String>>>,
        sender: mpsc::Sender<(Output, Option<Verdict>)>,
    ) -> Result<(), TaskError> {
        let (mut inputs, mut slots) = (inputs.fuse(), slots_of(self.tasks.queue.clone()));
        while !inputs.is_done() || self.passed < self.read {
            self.send();
            let wants_inputs = self.unsent.len() < CHUNK && self.held_bytes < HELD_BYTES_MAX;
            let owner = self.tasks.owner.clone().expect("the tasks are owned");
            tokio::select! {
                biased;
                () = owner.lease.lost() => self.begin_again().await?,
                Ok(permit) = sender.reserve(), if self.outputs.contains_key(&self.passed) => {
                    let output = self.outputs.remove(&self.passed).expect("the branch has checked it");
                    self.held_bytes -= bytes_of(output.as_ref().ok());
                    permit.send((output, self.verdicts.remove(&self.passed)));
                    self.passed += 1;
                }
                chunk = inputs.next(), if wants_inputs && !inputs.is_done() => {
                    chunk.into_iter().flatten().for_each(|input| self.on_input(input));
                }
                Some(ended) = self.running.next() => match ended {
                    Err(Error::UploadStalled) => self.begin_again().await?,
                    ended => self.on_ended(ended?),
                },
                Some(counted) = slots.next() => {
                    let (slots, quota_bytes) = counted?;
                    lock(&self.progress).slots = Some(slots);
                    self.sent_bytes_max = (quota_bytes / QUOTA_DIVISOR / (1 + self.runs() as u64)).max(1);
                }
            }
        }
        Ok(())
    }

    fn on_input(&mut self, input: Result<Field, String>) {
        let position = self.read;
        self.read += 1;
        match input {
            Ok(field) => {
                self.held_bytes += bytes_of(Some(&field));
                self.unsent.push_back((position, field));
            }
            Err(why) => self.finish(
                position,
                None,
                Err(Failed::new(format!("invalid task: {why}"))),
            ),
        }
    }

    /// Returns the number of runs of each task: 0, unless tasks are checked.
    fn runs(&self) -> usize {
        self.tasks.check.as_ref().map_or(0, Check::owner_count)
    }

    /// Pushes tasks until the windows are full.
    fn send(&mut self) {
        while self.sent_singles < RETRIES_MAX
            && self.sent_bytes < self.sent_bytes_max
            && let Some((position, task)) = self.singles.pop_front()
        {
            self.sent_singles += 1;
            self.push(vec![(position, task.input.clone())], task, true);
        }
        let slots = lock(&self.progress).slots.unwrap_or(0);
        let window = (slots / self.runs().max(1))
            .saturating_mul(TASKS_PER_SLOT)
            .clamp(WINDOW.0, WINDOW.1);
        while self.sent.len() - self.sent_singles < window
            && self.sent_bytes < self.sent_bytes_max
            && !self.unsent.is_empty()
        {
            // Near the end, all slots should get a part.
            let size = self
                .batch_size
                .min(self.unsent.len().div_ceil(slots.max(1)));
            let mut bytes = 0;
            let fitting = self.unsent.iter().take(size).take_while(|(_, field)| {
                bytes += encoded_len(field) + 8;
                bytes < INPUT_BYTES_MAX
            });
            let inputs: Vec<_> = self.unsent.drain(..fitting.count().max(1)).collect();
            let mut task = self.tasks.new_task(inputs[0].1.clone(), Priority::Normal);
            if inputs.len() > 1 {
                task.input = batch::pack(inputs.iter().map(|(_, field)| Ok(field.clone())));
                task.spec.batch = Some(inputs.len() as u32);
            }
            self.push(inputs, task, false);
        }
    }

    fn push(&mut self, inputs: Vec<Input>, task: Task, is_single: bool) {
        let (queue, id) = (self.tasks.queue.clone(), task.id.clone());
        self.sent_bytes += stored_bytes(&inputs);
        self.sent.insert(id, (inputs, is_single));
        let unexpected = Arc::clone(&self.unexpected_worker);
        self.running.push(run_once(queue, task, unexpected).boxed());
    }

    fn on_ended(&mut self, (id, task, verdict): Ended) {
        let (inputs, is_single) = self.sent.remove(&id).expect("each task ends once");
        self.verdicts.extend(verdict.map(|it| (inputs[0].0, it)));
        self.sent_singles -= usize::from(is_single);
        self.sent_bytes -= stored_bytes(&inputs);
        let gone = || Failed::new("a client has removed the task".into());
        let failed = match task {
            None => gone(),
            Some(task) if task.state == TaskState::Done => return self.on_done(inputs, task),
            Some(task) if inputs.len() == 1 || task.failure().to_string() == CANCELLED => {
                task.failure()
            }
            Some(_) => {
                // Any input may be to blame.
                self.batch_size = 1;
                let single =
                    |(position, field)| (position, self.tasks.new_task(field, Priority::Normal));
                return self
                    .singles
                    .extend(inputs.into_iter().map(single).collect::<Vec<_>>());
            }
        };
        for (position, input) in inputs {
            self.finish(position, Some(&input), Err(failed.clone()));
        }
    }

    fn on_done(&mut self, inputs: Vec<Input>, task: Task) {
        let malformed = || vec![Err("the worker has delivered a malformed batch".into())];
        let items = match task.spec.batch {
            Some(_) => batch::unpack(&task.output).filter(|it| !it.is_empty()),
            None => Some(vec![Ok(task.output.clone())]),
        };
        let items = items.unwrap_or_else(malformed);
        let (ran, notes) = (items.len().min(inputs.len()), &task.notes);
        let took_ms = notes
            .ended
            .unwrap_or(0)
            .saturating_sub(notes.started.unwrap_or(0));
        let fitting = (ran as u64 * BATCH_MS / took_ms.max(1)) as usize;
        let grown = if ran < inputs.len() {
            ran
        } else {
            self.batch_size.max(4 * ran)
        };
        // Owners would end a batch at different inputs, and then differ.
        let size_max = if task.is_checked() {
            1
        } else {
            batch::ITEMS_MAX
        };
        self.batch_size = fitting.min(grown).clamp(1, size_max);
        let mut inputs = inputs.into_iter();
        for (item, (position, input)) in items.into_iter().zip(inputs.by_ref()) {
            let error = match item {
                Ok(output) => {
                    self.finish(position, Some(&input), Ok(output));
                    continue;
                }
                Err(error) => error,
            };
            let mut single = self.tasks.new_task(input, Priority::Normal);
            single.notes.worker = notes.worker.clone();
            single.notes.command = notes.command;
            let single = single.failed(&error, "", self.tasks.limits.on(notes.limits));
            match single.state {
                TaskState::Failed => {
                    self.finish(position, Some(&single.input), Err(single.failure()))
                }
                _ => self.singles.push_back((position, single)),
            }
        }
        inputs.rev().for_each(|input| self.unsent.push_front(input));
    }

    fn finish(&mut self, position: u64, input: Option<&Field>, output: Output) {
        self.held_bytes += bytes_of(output.as_ref().ok());
        self.held_bytes -= input.map_or(0, |input| bytes_of(Some(input)));
        let mut progress = lock(&self.progress);
        progress.done += u64::from(output.is_ok());
        progress.failed += u64::from(output.is_err());
        self.outputs.insert(position, output);
    }

    /// Pushes all unfinished inputs again under a new lease, because the tasks end with the old one.
    async fn begin_again(&mut self) -> Result<(), TaskError> {
        self.running.clear();
        (self.sent_singles, self.sent_bytes) = (0, 0);
        let sent = std::mem::take(&mut self.sent)
            .into_values()
            .flat_map(|it| it.0);
        let singles = self
            .singles
            .drain(..)
            .map(|(position, task)| (position, task.input));
        self.unsent.extend(sent.chain(singles));
        self.unsent
            .make_contiguous()
            .sort_by_key(|(position, _)| *position);
        self.tasks = loop {
            match self.tasks.owned().await {
                Err(TaskError::Space(error)) if matches!(error.reason(), Error::LeaseLost) => {}
                owned => break owned?,
            }
        };
        Ok(())
    }

    /// Removes the tasks. The replicas would do so too once the lease has ended, but a running task would continue until then.
    async fn clean_up(self) {
        drop(self.running);
        let queue = &self.tasks.queue;
        let remove = |id: String| async move { drop(queue.change(&id, |_| true, |_| None).await) };
        let removals = stream::iter(self.sent.into_keys()).map(remove);
        removals.buffer_unordered(CONCURRENT).count().await;
        if let Some(owner) = self.tasks.owner.and_then(Arc::into_inner) {
            let _ = owner.lease.release().await;
        }
    }
}

fn bytes_of(field: Option<&Field>) -> usize {
    ITEM_BYTES + field.map_or(0, encoded_len)
}

/// Returns about the bytes of a quota that a task with these inputs uses.
fn stored_bytes(inputs: &[Input]) -> u64 {
    let lengths = inputs.iter().map(|(_, field)| encoded_len(field) as u64);
    TASK_BYTES + lengths.sum::<u64>()
}
