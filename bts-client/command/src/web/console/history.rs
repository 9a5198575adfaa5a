//! Time series of the numbers of tasks and tuples, since the console has started.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime};

use bts_client::Client;
use bts_client::tasks::{StateCounts, TaskState};
use serde::Serialize;
use tokio::sync::watch;

use super::spaces::Spaces;
use super::{lock, readable_space, unix_seconds};

/// The pause between two rounds of samples. After a slow round, it is a multiple of the duration.
const PAUSE: Duration = Duration::from_secs(2);
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The console samples this many spaces, this many queues in each, and this many jobs in each queue.
const SPACES_MAX: usize = 20;
const QUEUES_MAX: usize = 100;
pub(super) const JOBS_MAX: usize = 100;
/// Beyond this number, the series that has waited longest for a sample is dropped.
const SERIES_MAX: usize = 2000;
/// A longer series drops every second sample.
const SAMPLES_MAX: usize = 400;
const SAMPLE_SECONDS_MIN: f64 = 1.0;
/// The estimate of the end extrapolates from this time, or from a longer one if few tasks finish.
const WINDOW_SECONDS: f64 = 30.0;
/// Tasks that start together finish together, so a rate needs this many such waves.
const WAVES_MIN: u64 = 3;

/// The series of each subject, by the name of its space.
pub(super) type History = BTreeMap<(String, Subject), Series>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Queue(String),
    /// The names of the queue and of the job.
    Job(String, String),
    Template(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Sample {
    /// When the console asked for the numbers, as Unix time in seconds.
    at: f64,
    /// Includes blocked and scheduled tasks. For a template, the free tuples.
    waiting: u64,
    /// For a template, the claimed tuples.
    running: u64,
    /// Includes failed and cancelled tasks. For a template, the dead letters.
    finished: u64,
    /// The tasks that have finished since the first sample.
    #[serde(skip)]
    progress: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Series {
    /// Samples at roughly equal distances, which double whenever the list is full, and the latest.
    pub(super) samples: Vec<Sample>,
    distance: f64,
}

/// Samples the queues and jobs of the largest spaces, again and again.
pub(super) async fn keep_current(
    client: &Client,
    spaces: watch::Receiver<Spaces>,
    history: &Mutex<History>,
) -> ! {
    loop {
        let began = Instant::now();
        let listed = spaces.borrow().clone();
        for space in listed
            .iter()
            .take(SPACES_MAX)
            .filter(|space| space.tuples > 0)
        {
            let Ok(handle) = readable_space(client, &space.name) else {
                continue;
            };
            let asked = SystemTime::now();
            // The overview tells the user if there is no quorum.
            for queue in handle.queues().await.iter().flatten().take(QUEUES_MAX) {
                let jobs = queue.jobs.iter().take(JOBS_MAX);
                let jobs =
                    jobs.map(|(job, tasks)| (Subject::Job(queue.name.clone(), job.clone()), tasks));
                for (subject, tasks) in
                    jobs.chain([(Subject::Queue(queue.name.clone()), &queue.tasks)])
                {
                    record(history, &space.name, subject, Sample::of(asked, tasks));
                }
            }
        }
        tokio::time::sleep((began.elapsed() * PAUSE_FACTOR).clamp(PAUSE, PAUSE_MAX)).await;
    }
}

/// Adds a sample, and returns its series.
pub(super) fn record(
    history: &Mutex<History>,
    space: &str,
    subject: Subject,
    sample: Sample,
) -> Series {
    let mut history = lock(history);
    if history.len() > SERIES_MAX {
        let latest = |series: &Series| series.samples.last().map_or(0, |last| last.at as u64);
        let stalest = history.iter().min_by_key(|(_, series)| latest(series));
        if let Some(key) = stalest.map(|(key, _)| key.clone()) {
            history.remove(&key);
        }
    }
    let series = history.entry((space.into(), subject)).or_default();
    series.add(sample);
    series.clone()
}

impl Sample {
    pub(super) fn new(asked: SystemTime, waiting: u64, running: u64, finished: u64) -> Self {
        Self {
            at: unix_seconds(asked),
            waiting,
            running,
            finished,
            progress: 0,
        }
    }

    pub(super) fn of(asked: SystemTime, tasks: &StateCounts) -> Self {
        let running = tasks.count(TaskState::Running);
        let unfinished = tasks.unfinished();
        Self::new(
            asked,
            unfinished - running,
            running,
            tasks.total() - unfinished,
        )
    }

    fn unfinished(self) -> u64 {
        self.waiting + self.running
    }
}

impl Series {
    fn add(&mut self, mut sample: Sample) {
        if let Some(latest) = self.samples.last() {
            // The late answer to an earlier request would look like progress.
            if sample.at < latest.at {
                return;
            }
            // Submitters remove results, and push further tasks. So either number can hide progress.
            let finished = sample.finished.saturating_sub(latest.finished);
            let left = latest.unfinished().saturating_sub(sample.unfinished());
            sample.progress = latest.progress + finished.max(left);
        }
        if let [.., kept, latest] = self.samples[..]
            && latest.at - kept.at < self.distance.max(SAMPLE_SECONDS_MIN)
        {
            self.samples.pop();
        }
        if self.samples.len() >= SAMPLES_MAX {
            self.samples = self.samples.iter().step_by(2).copied().collect();
            self.distance = (sample.at - self.samples[0].at) / self.samples.len() as f64;
        }
        self.samples.push(sample);
    }

    /// Estimates the seconds until all tasks have finished, at the recent rate. Returns `None` if
    /// the rate is uncertain, if the queue grows, or if the end depends on the durations of the last few tasks.
    pub(super) fn seconds_left(&self) -> Option<f64> {
        let (now, earlier) = self.samples.split_last()?;
        let busy = earlier
            .iter()
            .rev()
            .take_while(|sample| sample.unfinished() > 0);
        let (mut start, mut concurrent) = (None, now.running);
        for sample in busy {
            concurrent = concurrent.max(sample.running);
            let finished = now.progress - sample.progress;
            let is_enough = finished > WAVES_MIN * concurrent.max(1);
            if is_enough && start.is_none_or(|later: &Sample| sample.progress < later.progress) {
                start = Some(sample);
            }
            if is_enough && now.at - sample.at >= WINDOW_SECONDS {
                break;
            }
        }
        let start = start.filter(|start| {
            now.waiting >= concurrent.max(1) && now.unfinished() < start.unfinished()
        })?;
        let stalled = self
            .samples
            .iter()
            .find(|sample| sample.progress == now.progress)?;
        let seconds = now.at - start.at;
        let tasks = now.waiting as f64 + now.running as f64 / 2.0;
        (now.at - stalled.at < seconds / 2.0)
            .then(|| tasks * seconds / (now.progress - start.progress) as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each item has the waiting, running and finished tasks of one second.
    fn series(counts: impl IntoIterator<Item = (u64, u64, u64)>) -> Series {
        let mut series = Series::default();
        for (at, (waiting, running, finished)) in (0_u32..).zip(counts) {
            let mut sample = Sample::new(SystemTime::UNIX_EPOCH, waiting, running, finished);
            sample.at = at.into();
            series.add(sample);
        }
        series
    }

    #[test]
    fn estimate_ignores_idle_time_and_removed_results() {
        let kept = series([(100, 0, 0), (100, 0, 0), (90, 0, 10), (80, 0, 20)]);
        let removed = series([(100, 0, 0), (90, 0, 0), (80, 0, 0)]);
        let growing = series([(60, 0, 0), (70, 0, 10), (80, 0, 20)]);
        assert_eq!(growing.seconds_left(), None);
        for series in [kept, removed] {
            assert_eq!(series.seconds_left(), Some(8.0));
        }
        assert_eq!(series([(100, 0, 0), (100, 0, 0)]).seconds_left(), None);
    }

    #[test]
    fn estimate_of_tasks_in_waves_is_right_within_a_factor_of_two() {
        for (waves, watched_from) in [(4, 0), (4, 45), (12, 0), (12, 45)] {
            let at = |second: u64| (8 * (waves - 1 - second / 50), 8, 8 * (second / 50));
            let mut estimates = 0;
            for now in watched_from..50 * waves {
                if let Some(estimate) = series((watched_from..=now).map(at)).seconds_left() {
                    let ratio = estimate / (50 * waves - now) as f64;
                    assert!(
                        (0.5..=2.0).contains(&ratio),
                        "{estimate} at {now} of {waves} waves"
                    );
                    estimates += 1;
                }
            }
            assert_eq!(estimates > 0, waves > 4);
        }
    }

    #[test]
    fn long_series_keeps_its_start_and_its_end() {
        let long = series((0..10_000).map(|number| (number, 0, 0))).samples;
        assert!((SAMPLES_MAX / 2..=SAMPLES_MAX).contains(&long.len()));
        assert_eq!([long[0].at, long[long.len() - 1].at], [0.0, 9999.0]);
    }
}
