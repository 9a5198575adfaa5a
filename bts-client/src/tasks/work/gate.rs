//! Decides when a worker may claim its next tasks.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::RwLock;
use tokio::sync::{OwnedMutexGuard, OwnedRwLockReadGuard, OwnedRwLockWriteGuard};
use tokio::time::{Instant, sleep};

use crate::error::Error;
use crate::mutex::lock;
use crate::tasks::record::doubled;
use crate::tasks::store::{Queue, presence};

/// How long a worker pauses when only declined tasks are left.
const DECLINED_PAUSE: Duration = Duration::from_secs(1);
/// After this many failed attempts in a row, a worker may be broken. Its tasks fail fast, so it would use up the attempts of all.
const FAILURES_OF_BROKEN: u32 = 3;
/// Such a worker pauses before each claim, if another one is not failing. The pause doubles up to a limit, which is higher once the
/// others have finished tasks meanwhile.
const BROKEN_PAUSE_MS: u64 = 250;
const BROKEN_PAUSE_MAX_MS: u64 = 5_000;
const PROVEN_PAUSE_MAX_MS: u64 = 60_000;
/// How often a worker that pauses checks that the reason remains.
const BROKEN_CHECK: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Gate {
    /// No task is claimed before this time.
    paused_until: Mutex<Instant>,
    streak: Mutex<Streak>,
    /// Locked for reading by running tasks, and for writing by one that runs alone.
    running: Arc<RwLock<()>>,
    /// Locked by the task that runs alone, or is the next to do so.
    suspect: Arc<tokio::sync::Mutex<()>>,
}

/// The attempts that have failed since the last success.
#[derive(Debug, Default)]
struct Streak {
    failures: u32,
    /// How many inputs the other workers had finished when this one first looked.
    finished_by_others: Option<u64>,
}

/// The right to run.
#[derive(Debug)]
#[expect(dead_code, reason = "the guards only have to exist")]
pub(super) enum Turn {
    Shared(OwnedRwLockReadGuard<()>),
    Alone(OwnedRwLockWriteGuard<()>, OwnedMutexGuard<()>),
}

impl Gate {
    pub(super) fn new() -> Self {
        Self {
            paused_until: Mutex::new(Instant::now()),
            streak: Mutex::default(),
            running: Arc::default(),
            suspect: Arc::default(),
        }
    }

    /// Waits until the worker with this name may look for tasks.
    pub(super) async fn pass(&self, queue: &Queue, name: &str) -> Result<(), Error> {
        drop(self.running.read().await);
        let paused_until = *lock(&self.paused_until);
        if paused_until > Instant::now() {
            tokio::time::sleep_until(paused_until).await;
        }
        if self.is_failing() {
            Box::pin(self.let_others_go_first(queue, name)).await?;
        }
        Ok(())
    }

    /// Waits until a task may run. Returns `None` if it would have to wait for one that runs alone.
    pub(super) async fn turn(&self, is_suspect: bool) -> Option<Turn> {
        let running = Arc::clone(&self.running);
        if !is_suspect {
            return running.try_read_owned().ok().map(Turn::Shared);
        }
        let next = Arc::clone(&self.suspect).try_lock_owned().ok()?;
        Some(Turn::Alone(running.write_owned().await, next))
    }

    /// Notes that the worker declines a task that was behind all others.
    pub(super) fn note_repeated_decline(&self) {
        *lock(&self.paused_until) = Instant::now() + DECLINED_PAUSE;
    }

    pub(super) fn note_attempt(&self, has_succeeded: bool) {
        let mut streak = lock(&self.streak);
        match has_succeeded {
            true => *streak = Streak::default(),
            false => streak.failures = streak.failures.saturating_add(1),
        }
    }

    pub(super) fn is_failing(&self) -> bool {
        lock(&self.streak).failures >= FAILURES_OF_BROKEN
    }

    async fn let_others_go_first(&self, queue: &Queue, name: &str) -> Result<(), Error> {
        let began = Instant::now();
        while self.is_failing() {
            let mut others = presence::list(&queue.space, Some(&queue.name)).await?;
            others.retain(|it| it.name != name && !it.is_failing);
            if others.is_empty() {
                break;
            }
            let finished = others
                .iter()
                .map(|it| it.finished)
                .fold(0, u64::saturating_add);
            let left = lock(&self.streak)
                .pause(finished)
                .saturating_sub(began.elapsed());
            sleep(left.min(BROKEN_CHECK)).await;
            if left <= BROKEN_CHECK {
                break;
            }
        }
        Ok(())
    }
}

impl Streak {
    fn pause(&mut self, finished_by_others: u64) -> Duration {
        let at_first = *self.finished_by_others.get_or_insert(finished_by_others);
        let max_ms = match finished_by_others > at_first {
            true => PROVEN_PAUSE_MAX_MS,
            false => BROKEN_PAUSE_MAX_MS,
        };
        let doublings = self.failures.saturating_sub(FAILURES_OF_BROKEN);
        Duration::from_millis(doubled(BROKEN_PAUSE_MS, doublings, max_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_worker_pauses_long_only_if_others_succeed() {
        let mut streak = Streak {
            failures: 99,
            finished_by_others: None,
        };
        let pauses = [7, 7, 8].map(|it| streak.pause(it).as_secs());
        assert_eq!(pauses, [5, 5, 60]);
    }
}
