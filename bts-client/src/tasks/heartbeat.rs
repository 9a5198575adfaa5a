//! Heartbeats for claimed tasks, and the reaper, which requeues tasks whose holders stopped responding.
//!
//! Each heartbeat of a holder increases the revision of its task. If another process sees the same revision for a whole heartbeat
//! timeout, it requeues the task, or fails a task that has lost too many claims. Each process measures this time with its own
//! clock, so the clocks need not agree.
//!
//! A [`Lease`](crate::Lease) works differently: the replicas delete its entry when the TTL expires. A task must outlive its holder,
//! so claims do not use a TTL.

use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::error::TaskError;
use super::find;
use super::queue::{Queue, now_ms};
use super::task_tuple::{Notes, State, TaskTuple};
use crate::error::Error;
use crate::large::Attached;
use crate::tuple::Field;

/// Number of heartbeats within one heartbeat timeout. Progress reports cause more.
const HEARTBEATS_PER_TIMEOUT: u32 = 4;
/// Delay between a progress report and the heartbeat that writes it, unless a regular heartbeat comes first.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Number of consecutive scans before a reaper pauses. These scans span at least one heartbeat timeout of this process, so that the
/// reaper can see a claim expire.
const SCANS_IN_A_ROW: u32 = 3;
/// About this many reapers scan at the same time. Each scan reads all tasks that are held or blocked, so the workers of a large
/// queue would otherwise keep the replicas busy.
const CONCURRENT_SCANNERS: u32 = 8;
/// Maximum pause of a reaper, as a multiple of the scan interval. If most workers crash at once, their tasks may stay claimed
/// this much longer.
const PAUSE_SCANS_MAX: u32 = 20;

/// A task that this process holds. Dropping this value ends the heartbeats.
#[derive(Debug)]
pub(crate) struct HeldTask {
    queue: Queue,
    tuple: Arc<Mutex<TaskTuple>>,
    channels: TaskChannels,
    _heartbeats: JoinSet<()>,
}

/// The channels between the function that executes a task and the heartbeats of the task.
#[derive(Clone, Debug)]
pub(crate) struct TaskChannels {
    pub(crate) progress: watch::Sender<String>,
    pub(crate) is_lost: watch::Sender<bool>,
}

impl HeldTask {
    /// Starts the heartbeats of a task that was just claimed.
    pub(crate) fn new(queue: &Queue, tuple: TaskTuple) -> Self {
        let channels = TaskChannels {
            progress: watch::Sender::new(String::new()),
            is_lost: watch::Sender::new(false),
        };
        let heartbeat_timeout = tuple.heartbeat_timeout();
        let tuple = Arc::new(Mutex::new(tuple));
        let mut heartbeats = JoinSet::new();
        heartbeats.spawn(send_heartbeats(
            queue.clone(),
            Arc::clone(&tuple),
            channels.clone(),
            heartbeat_timeout,
        ));
        Self {
            queue: queue.clone(),
            tuple,
            channels,
            _heartbeats: heartbeats,
        }
    }

    pub(crate) fn channels(&self) -> TaskChannels {
        self.channels.clone()
    }

    /// Moves a large result into pieces. The heartbeats continue meanwhile.
    pub(crate) async fn store_result(&self, result: &mut Field) -> Result<Option<Attached>, Error> {
        let task = self.tuple.lock().await.clone();
        self.queue.store_result(&task, result).await
    }

    /// Replaces the task by the revision that `step` returns, or removes the task if `step` returns `None`. Ends the claim. Fails
    /// if the claim is already lost.
    pub(crate) async fn end(
        self,
        step: impl FnOnce(TaskTuple) -> Option<TaskTuple>,
    ) -> Result<(), TaskError> {
        // No heartbeat is under way while the tuple is locked.
        let tuple = self.tuple.lock().await;
        let next = step(tuple.clone());
        if !self.queue.replace(&tuple, next.as_ref()).await? {
            let id = tuple.id.clone();
            return Err(TaskError::ClaimLost { id });
        }
        if let Some(Notes {
            failures, errors, ..
        }) = next.as_ref().map(|next| &next.notes)
            && *failures > tuple.notes.failures
        {
            let error = errors.last().map(String::as_str);
            tracing::warn!(task = tuple.id, attempt = failures, error, "attempt failed");
        }
        let ended = next.unwrap_or_else(|| tuple.clone().ended());
        if tuple.state == State::Running
            && let Err(error) = self.queue.unblock_dependents(&ended).await
        {
            // A reaper unblocks these tasks later.
            tracing::warn!(task = tuple.id, %error, "tasks that wait for this one stay blocked");
        }
        Ok(())
    }
}

impl Drop for HeldTask {
    /// Cancels the function that executes the task, because nobody will get its result.
    fn drop(&mut self) {
        self.channels.is_lost.send_replace(true);
    }
}

async fn send_heartbeats(
    queue: Queue,
    tuple: Arc<Mutex<TaskTuple>>,
    channels: TaskChannels,
    heartbeat_timeout: Duration,
) {
    let mut progress = channels.progress.subscribe();
    loop {
        let reported = async {
            // This cannot fail, because `channels` holds the sender.
            let _ = progress.changed().await;
            tokio::time::sleep(PROGRESS_INTERVAL).await;
        };
        tokio::select! {
            () = reported => {}
            () = tokio::time::sleep(heartbeat_timeout / HEARTBEATS_PER_TIMEOUT) => {}
        }
        let mut tuple = tuple.lock().await;
        let text = progress.borrow_and_update().clone();
        let next = tuple.clone().renewed(&text, now_ms());
        match queue.replace(&tuple, Some(&next)).await {
            Ok(true) => *tuple = next,
            Ok(false) => {
                channels.is_lost.send_replace(true);
                return;
            }
            Err(error) => tracing::warn!(task = tuple.id, %error, "cannot send a heartbeat"),
        }
    }
}

/// A reaper in the background, for a program that claims tasks one by one. It starts with the first claim, and ends
/// when the last clone of its `Tasks` handle is dropped.
#[derive(Clone, Debug, Default)]
pub(crate) struct LazyReaper(Arc<OnceLock<JoinSet<()>>>);

impl LazyReaper {
    /// Starts the reaper, unless it is already running.
    pub(crate) fn begin(&self, queue: &Queue, pause: Duration) {
        self.0.get_or_init(|| {
            let (reaper, mut running) = (Reaper::new(queue), JoinSet::new());
            running.spawn(async move { match reaper.run(pause).await {} });
            running
        });
    }
}

/// A periodic scan that requeues tasks whose holders stopped responding.
#[derive(Debug)]
pub(crate) struct Reaper {
    queue: Queue,
    /// The revision of each held task, and when this process first saw it.
    seen: HashMap<String, (u64, Instant)>,
    /// Number of holders that claimed a task or sent a heartbeat between the last two scans.
    alive: usize,
}

impl Reaper {
    pub(crate) fn new(queue: &Queue) -> Self {
        Self {
            queue: queue.clone(),
            seen: HashMap::new(),
            alive: 0,
        }
    }

    /// Scans for expired claims until it is cancelled, with this pause between two scans. Every holder scans, so the reaper skips
    /// scans if many holders are alive.
    pub(crate) async fn run(mut self, pause: Duration) -> Infallible {
        tokio::time::sleep(pause.mul_f64(rand::random())).await;
        loop {
            for _ in 0..SCANS_IN_A_ROW {
                if let Err(error) = self.scan().await {
                    tracing::warn!(queue = &*self.queue.name, %error, "cannot scan for tasks without heartbeats");
                }
                tokio::time::sleep(pause.mul_f64(rand::random_range(1.0..1.2))).await;
            }
            let groups = u32::try_from(self.alive).unwrap_or(u32::MAX) / CONCURRENT_SCANNERS;
            let skipped = SCANS_IN_A_ROW
                .saturating_mul(groups.saturating_sub(1))
                .min(PAUSE_SCANS_MAX);
            tokio::time::sleep(pause.saturating_mul(skipped)).await;
        }
    }

    async fn scan(&mut self) -> Result<(), Error> {
        let mut held = Vec::new();
        for state in [State::Running, State::Reading] {
            let template = find::in_state(state, &self.queue.name);
            held.extend(self.queue.list(template).await?);
        }
        for timed_out in self.timed_out(held, Instant::now()) {
            let id = timed_out.id.clone();
            let (state, holder) = (timed_out.state.name(), timed_out.holder.clone());
            match self.queue.expire(timed_out).await {
                Ok(true) => {
                    tracing::warn!(
                        task = id,
                        state,
                        holder,
                        "no heartbeat: the claim has expired"
                    );
                }
                Ok(false) => {}
                // Continues with the other tasks if this one cannot be stored.
                Err(error) => {
                    tracing::warn!(task = id, %error, "cannot return a task without heartbeats to the queue")
                }
            }
        }
        // Also unblocks tasks, because the worker that finished their dependency may have crashed before it unblocked them.
        let blocked = find::in_state(State::Blocked, &self.queue.name);
        let blocked = self.queue.list(blocked).await?;
        let mut by_blocker: HashMap<String, Vec<TaskTuple>> = HashMap::new();
        for tuple in blocked {
            let others = by_blocker.entry(tuple.holder.clone()).or_default();
            others.push(tuple);
        }
        for (blocker, blocked) in by_blocker {
            if self.queue.is_unfinished(&blocker).await? {
                continue;
            }
            for tuple in blocked {
                self.queue.unblock(tuple).await?;
            }
        }
        Ok(())
    }

    /// Returns the tasks whose revision has not changed for a whole heartbeat timeout.
    fn timed_out(&mut self, held: Vec<TaskTuple>, now: Instant) -> Vec<TaskTuple> {
        let mut seen = HashMap::new();
        let (mut timed_out, mut alive) = (Vec::new(), HashSet::new());
        for tuple in held {
            let since = match self.seen.get(&tuple.id) {
                Some((revision, since)) if *revision == tuple.revision => *since,
                _ => {
                    alive.insert(tuple.holder.clone());
                    now
                }
            };
            seen.insert(tuple.id.clone(), (tuple.revision, since));
            if now.duration_since(since) >= tuple.heartbeat_timeout() {
                timed_out.push(tuple);
            }
        }
        self.seen = seen;
        self.alive = alive.len();
        timed_out
    }
}
