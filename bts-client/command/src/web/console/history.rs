//! Time series of the numbers of tasks in each queue, since the console has started.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use bts_client::Client;
use bts_client::tasks::{QueueInfo, TaskState};
use serde::Serialize;
use tokio::sync::watch;

use super::spaces::Spaces;
use super::{TIMEOUT, unix_seconds};

/// The pause between two rounds of samples. After a slow round, it is a multiple of the duration.
const PAUSE: Duration = Duration::from_secs(2);
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The console samples this many spaces, and keeps the series of this many queues in each.
const SPACES_MAX: usize = 20;
const QUEUES_MAX: usize = 100;
/// A longer series drops every second sample.
const SAMPLES_MAX: usize = 400;
/// The estimate of the end extrapolates from this many samples.
const RECENT_SAMPLES: usize = 30;
const SAMPLE_SECONDS_MIN: f64 = 1.0;

/// The series of each queue, by the names of the space and the queue.
pub(super) type History = BTreeMap<String, BTreeMap<String, Series>>;

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Sample {
    /// Unix time in seconds.
    at: f64,
    /// Includes blocked and scheduled tasks.
    waiting: u64,
    running: u64,
    /// Includes failed and cancelled tasks.
    finished: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Series {
    /// Samples at roughly equal distances, which double whenever the list is full.
    thinned: Vec<Sample>,
    distance: f64,
    recent: VecDeque<Sample>,
}

/// Samples the queues of the largest spaces, again and again.
pub(super) async fn keep_current(
    client: &Client,
    spaces: watch::Receiver<Spaces>,
    history: &Mutex<History>,
) -> ! {
    loop {
        let began = Instant::now();
        let listed = spaces.borrow().clone();
        let sampled = &listed[..listed.len().min(SPACES_MAX)];
        for space in sampled.iter().filter(|space| space.tuples > 0) {
            // The overview tells the user if there is no quorum.
            let Ok(handle) = client.space(&space.name) else {
                continue;
            };
            if let Ok(queues) = handle.with_timeout(TIMEOUT).queues().await {
                add_all(&mut lock(history), &space.name, &queues);
            }
        }
        let is_sampled = |name: &String| sampled.iter().any(|space| space.name == *name);
        if lock(history).len() > SPACES_MAX {
            lock(history).retain(|name, _| is_sampled(name));
        }
        tokio::time::sleep((began.elapsed() * PAUSE_FACTOR).clamp(PAUSE, PAUSE_MAX)).await;
    }
}

/// Adds a sample that a request of the page has read anyway. Returns the series of the queue.
pub(super) fn record(history: &Mutex<History>, space: &str, queue: &QueueInfo) -> Series {
    let mut history = lock(history);
    let of_space = history.entry(space.into()).or_default();
    let series = of_space.entry(queue.name.clone()).or_default();
    series.add(Sample::of(queue));
    series.clone()
}

fn add_all(history: &mut History, space: &str, queues: &[QueueInfo]) {
    let series = history.entry(space.into()).or_default();
    let queues = &queues[..queues.len().min(QUEUES_MAX)];
    series.retain(|name, _| queues.iter().any(|queue| queue.name == *name));
    for queue in queues {
        let sample = Sample::of(queue);
        series.entry(queue.name.clone()).or_default().add(sample);
    }
}

fn lock(history: &Mutex<History>) -> MutexGuard<'_, History> {
    history.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Sample {
    fn of(queue: &QueueInfo) -> Self {
        let running = queue.count(TaskState::Running);
        let unfinished = queue.tasks.unfinished();
        Self {
            at: unix_seconds(SystemTime::now()),
            waiting: unfinished - running,
            running,
            finished: queue.total() - unfinished,
        }
    }

    fn unfinished(self) -> f64 {
        (self.waiting + self.running) as f64
    }
}

impl Series {
    fn add(&mut self, sample: Sample) {
        let latest = self.recent.back();
        if latest.is_some_and(|latest| sample.at - latest.at < SAMPLE_SECONDS_MIN) {
            return;
        }
        self.recent.push_back(sample);
        if self.recent.len() > RECENT_SAMPLES {
            self.recent.pop_front();
        }
        let last = self.thinned.last();
        if last.is_none_or(|last| sample.at - last.at >= self.distance) {
            self.thinned.push(sample);
        }
        if self.thinned.len() > SAMPLES_MAX {
            self.thinned = self.thinned.iter().step_by(2).copied().collect();
            self.distance = (sample.at - self.thinned[0].at) / self.thinned.len() as f64;
        }
    }

    /// Returns the samples, followed by one of the current numbers.
    pub(super) fn until(&self, current: &QueueInfo) -> Vec<Sample> {
        let samples = self.thinned.iter().copied();
        samples.chain([Sample::of(current)]).collect()
    }

    /// Estimates the seconds until this many tasks have finished, at the recent rate. Returns `None`
    /// if no task has finished recently.
    pub(super) fn seconds_for(&self, tasks: u64) -> Option<f64> {
        // Submitters remove results, and push further tasks. So either number can hide progress.
        let progress = |(before, after): (&Sample, &Sample)| {
            let finished = after.finished as f64 - before.finished as f64;
            finished.max(before.unfinished() - after.unfinished())
        };
        let steps = self.recent.iter().zip(self.recent.iter().skip(1));
        let mut steps = steps.skip_while(|step| progress(*step) <= 0.0).peekable();
        let seconds = self.recent.back()?.at - steps.peek()?.0.at;
        let finished: f64 = steps.map(|step| progress(step).max(0.0)).sum();
        (tasks > 0).then(|| tasks as f64 * seconds / finished)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each item has the waiting and the finished tasks of one second.
    fn series(counts: impl IntoIterator<Item = (u64, u64)>) -> Series {
        let mut series = Series::default();
        for (at, (waiting, finished)) in (0_u32..).zip(counts) {
            series.add(Sample {
                at: at.into(),
                waiting,
                running: 0,
                finished,
            });
        }
        series
    }

    #[test]
    fn estimate_ignores_idle_time_pushes_and_removed_results() {
        let kept = series([(100, 0), (100, 0), (90, 10), (80, 20)]);
        let removed = series([(100, 0), (90, 0), (80, 0)]);
        let pushed = series([(100, 0), (190, 10), (180, 20)]);
        for series in [kept, removed, pushed] {
            assert_eq!(series.seconds_for(80), Some(8.0));
        }
        assert_eq!(series([(100, 0), (100, 0)]).seconds_for(100), None);
    }

    #[test]
    fn long_series_keeps_its_start() {
        let long = series((0..10_000).map(|number| (number, 0)));
        assert!((SAMPLES_MAX / 2..=SAMPLES_MAX).contains(&long.thinned.len()));
        assert_eq!(long.thinned[0].at, 0.0);
    }
}
