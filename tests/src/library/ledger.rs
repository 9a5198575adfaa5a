//! What has really happened to each input. The programs report here what they do and see, and the
//! ledger checks that against the guarantees of the library.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::plan::Plan;
use super::process::Process;

/// The number of attempts of most tasks.
pub(super) const ATTEMPTS: usize = 3;
/// The time between a claim and the start of its attempt, or between the end of an attempt and its
/// delivery, without faults.
const LATENCY_MAX: Duration = Duration::from_secs(5);

/// Records have whole milliseconds.
const ROUNDING: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(super) struct Ledger {
    pub(super) inputs: Vec<Input>,
    pub(super) violation: Option<String>,
    pub(super) violated: Arc<Notify>,
    pub(super) coverage: BTreeSet<&'static str>,
    /// When a program has last got further.
    pub(super) progress_at: Duration,
    /// When each call began that retries all failed tasks.
    pub(super) retries_at: Vec<Duration>,
    /// The processes and the numbers of the slots in which a function runs.
    pub(super) busy_slots: BTreeSet<(usize, usize)>,
    /// The number of tasks of an unknown version that were written.
    pub(super) later_tasks: usize,
    /// The times in which a process could not renew its claims. `None` stands for all processes.
    silences: Vec<(Option<usize>, Range<Duration>)>,
    has_one_worker: bool,
    names_workers: bool,
    began: Instant,
    prints: bool,
}

/// A value that a program submits, with what is to happen to it, and what has.
#[derive(Debug, Default)]
pub(super) struct Input {
    pub(super) submitter: &'static str,
    pub(super) behavior: Behavior,
    pub(super) duration: Duration,
    pub(super) input_bytes: usize,
    pub(super) output_bytes: usize,
    pub(super) not_before: Duration,
    pub(super) after: Vec<usize>,
    pub(super) keep: Option<Duration>,
    pub(super) submission: Submission,
    pub(super) cancellation: Cancellation,
    pub(super) is_removed: bool,
    /// Whether each attester runs it.
    pub(super) is_checked: bool,
    pub(super) attempts: Vec<Attempt>,
    /// How often its job was started. Each run repeats a failure.
    pub(super) job_runs: usize,
    /// The result that a program has read.
    pub(super) result: Option<String>,
    /// When a program has last seen that it has failed.
    pub(super) failed_at: Option<Duration>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Behavior {
    #[default]
    Succeeds,
    /// The first attempts fail.
    Fails(usize),
    /// The first attempt asks for a retry after this time.
    RetriesAfter(Duration),
    /// Each attempt asks not to be retried.
    GivesUp,
    /// Attempts fail until the faults have ended. The task has enough attempts.
    NeedsService,
    /// The workers of this client decline it.
    DeclinedBy(&'static str),
    /// Runs until the collection has ended, and only on the busy worker.
    Endless,
    /// Runs until all these other inputs have begun.
    Awaits(Range<usize>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Submission {
    /// The push may have taken effect.
    #[default]
    Uncertain,
    /// The error of the push has said that it has no effect.
    Void,
    /// The task has this id.
    Pushed(String),
    Mapped,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Cancellation {
    #[default]
    None,
    Possible,
    /// A call has returned that it has cancelled the task, at this time.
    Certain(Duration),
}

#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) process: usize,
    pub(super) client: &'static str,
    pub(super) began: Duration,
    /// `None` while it runs, and if its process has crashed.
    pub(super) end: Option<(AttemptOutcome, Duration)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AttemptOutcome {
    Succeeded,
    Failed,
    Declined,
    Stopped,
}

impl Input {
    pub(super) fn count(&self, end: AttemptOutcome) -> usize {
        let ends = self.attempts.iter().filter_map(|attempt| attempt.end);
        ends.filter(|(other, _)| *other == end).count()
    }
}

impl Ledger {
    pub(super) fn new(plan: &Plan, prints: bool) -> Self {
        Self {
            inputs: Vec::new(),
            violation: None,
            violated: Arc::default(),
            coverage: BTreeSet::new(),
            progress_at: Duration::ZERO,
            retries_at: Vec::new(),
            busy_slots: BTreeSet::new(),
            later_tasks: 0,
            silences: Vec::new(),
            has_one_worker: plan.slots.len() == 1 && !plan.has_busy_worker,
            names_workers: plan.names_workers,
            began: Instant::now(),
            prints,
        }
    }

    pub(super) fn now(&self) -> Duration {
        self.began.elapsed()
    }

    pub(super) fn trace(&self, text: impl FnOnce() -> String) {
        if self.prints {
            eprintln!("{:>13.6} {}", self.now().as_secs_f64(), text());
        }
    }

    /// Notes that the run has reached a situation.
    pub(super) fn mark(&mut self, situation: &'static str) {
        self.coverage.insert(situation);
    }

    /// Records a violation, which ends the run. The text begins with the guarantee that is broken.
    pub(super) fn violate(&mut self, what: impl Into<String>) {
        self.violation.get_or_insert(what.into());
        self.violated.notify_one();
    }

    pub(super) fn note_progress(&mut self) {
        self.progress_at = self.now();
    }

    /// Notes that a process, or with `None` each one, cannot renew its claims for this time.
    pub(super) fn note_silence(&mut self, process: Option<usize>, time: Duration) {
        let now = self.now();
        self.silences.push((process, now..now.saturating_add(time)));
    }

    /// Adds an input, and returns its number.
    pub(super) fn add(&mut self, input: Input) -> usize {
        self.trace(|| format!("input {}: {input:?}", self.inputs.len()));
        self.inputs.push(input);
        self.inputs.len() - 1
    }

    /// Returns the value that a program submits for an input.
    pub(super) fn value_of(&self, number: usize) -> String {
        format!("{number} {}", "i".repeat(self.inputs[number].input_bytes))
    }

    /// Returns the result of an attempt of an ordinary task.
    pub(super) fn result_of(&self, number: usize, attempt: usize) -> String {
        let padding = "o".repeat(self.inputs[number].output_bytes);
        format!("{number} {attempt} {padding}")
    }

    /// Returns the number of the input with this value, unless no program has submitted it.
    pub(super) fn number_of(&self, value: &str) -> Option<usize> {
        let number = value.split(' ').next()?.parse().ok()?;
        (number < self.inputs.len() && self.value_of(number) == value).then_some(number)
    }

    /// Checks that a process may run an input now, and returns the index of the new attempt.
    pub(super) fn begin(&mut self, number: usize, process: &Process) -> usize {
        self.trace(|| {
            format!(
                "p{} ({}) begins input {number}",
                process.number, process.name
            )
        });
        if let Err(why) = self.check_begin(number, process) {
            self.violate(format!("{why}: input {number}"));
        }
        let began = self.now();
        let attempts = &mut self.inputs[number].attempts;
        attempts.push(Attempt {
            process: process.number,
            client: process.name,
            began,
            end: None,
        });
        attempts.len() - 1
    }

    pub(super) fn end(&mut self, number: usize, attempt: usize, end: AttemptOutcome) {
        self.trace(|| format!("attempt {attempt} of input {number}: {end:?}"));
        self.inputs[number].attempts[attempt].end = Some((end, self.now()));
        if end != AttemptOutcome::Declined {
            self.note_progress();
        }
    }

    /// Checks a result that a program has read for an ordinary task.
    pub(super) fn on_result(&mut self, number: usize, result: &str) {
        self.trace(|| format!("input {number} has the result {result:.12}"));
        self.note_progress();
        let input = &self.inputs[number];
        let is_of = |(index, attempt): (usize, &Attempt)| {
            matches!(attempt.end, Some((AttemptOutcome::Succeeded, _)))
                && self.result_of(number, index) == result
        };
        let was_revived = |at| {
            self.retries_at
                .iter()
                .any(|retry_at| *retry_at + Duration::from_secs(200) >= at)
        };
        let broken = if !input.attempts.iter().enumerate().any(is_of) {
            Some("a result belongs to its input")
        } else if input
            .result
            .as_ref()
            .is_some_and(|earlier| earlier != result)
        {
            Some("a task has one result")
        } else if matches!(input.cancellation, Cancellation::Certain(_)) {
            Some("a cancelled task stays cancelled")
        } else if input.failed_at.is_some_and(|at| !was_revived(at)) {
            Some("a failed task stays failed")
        } else {
            None
        };
        if let Some(broken) = broken {
            self.violate(format!("{broken}: input {number}"));
        }
        self.inputs[number].result = Some(result.into());
    }

    /// Notes that a map has taken back an input.
    pub(super) fn on_withdrawn(&mut self, number: usize) {
        self.trace(|| format!("input {number} is withdrawn"));
        self.mark("input withdrawn");
        if self.inputs[number].result.is_some() {
            self.violate(format!("a cancelled task stays cancelled: input {number}"));
        }
        self.inputs[number].cancellation = Cancellation::Certain(self.now());
    }

    /// Checks that an ordinary task had a reason to fail.
    pub(super) fn on_failure(&mut self, number: usize, error: &str) {
        self.trace(|| format!("input {number} has failed: {error}"));
        self.note_progress();
        if !self.may_fail(number) {
            self.violate(format!(
                "a task fails only for a reason: input {number}: {error}"
            ));
        }
        if self.inputs[number].result.is_some() {
            self.violate(format!("a task has one outcome: input {number}: {error}"));
        }
        self.inputs[number].failed_at = Some(self.now());
    }

    /// Returns whether an attempt is running, apart from those that wait for other work.
    pub(super) fn is_working(&self) -> bool {
        let is_running = |input: &Input| {
            let ends_at = |attempt: &Attempt| attempt.began + input.duration;
            input
                .attempts
                .iter()
                .any(|attempt| attempt.end.is_none() && self.now() < ends_at(attempt))
        };
        self.inputs.iter().any(is_running)
    }

    /// Returns when the last silence ends, apart from those of crashed processes.
    pub(super) fn quiet_from(&self) -> Duration {
        let ends = self.silences.iter().map(|(_, time)| time.end);
        ends.filter(|end| *end < Duration::MAX)
            .max()
            .unwrap_or_default()
    }

    /// Returns whether a process may have been silent at some point since this time.
    pub(super) fn was_silent(&self, process: usize, since: Duration) -> bool {
        let since = since.saturating_sub(LATENCY_MAX);
        let mut silences = self.silences.iter();
        silences
            .any(|(whose, time)| whose.is_none_or(|silent| silent == process) && time.end >= since)
    }

    fn may_fail(&self, number: usize) -> bool {
        let input = &self.inputs[number];
        let has_no_attempts = input.count(AttemptOutcome::Failed) >= ATTEMPTS
            && input.behavior != Behavior::NeedsService;
        has_no_attempts
            || (input.behavior == Behavior::GivesUp && input.count(AttemptOutcome::Failed) > 0)
            || input.cancellation != Cancellation::None
            || input
                .after
                .iter()
                .any(|dependency| self.may_fail(*dependency))
            || self.may_be_declined_by_all(input)
    }

    /// A map with named workers does not wait for one that is away. An outage of the cluster is no
    /// such reason.
    fn may_be_declined_by_all(&self, input: &Input) -> bool {
        let Some((AttemptOutcome::Declined, at)) =
            input.attempts.last().and_then(|attempt| attempt.end)
        else {
            return false;
        };
        let was_away = |(whose, time): &(Option<usize>, Range<Duration>)| {
            whose.is_some() && time.start <= at && at <= time.end.saturating_add(LATENCY_MAX)
        };
        self.names_workers
            && input.submission == Submission::Mapped
            && self.silences.iter().any(was_away)
    }

    fn check_begin(&self, number: usize, process: &Process) -> Result<(), &'static str> {
        let input = &self.inputs[number];
        let has_succeeded = |number: &usize| {
            let dependency = &self.inputs[*number];
            dependency.count(AttemptOutcome::Succeeded) > 0
                && !matches!(dependency.cancellation, Cancellation::Certain(_))
        };
        if input.submission == Submission::Void {
            return Err("an error tells the truth about its effect");
        }
        if self.now() < input.not_before {
            return Err("no task runs before its time");
        }
        if !input.after.iter().all(has_succeeded) {
            return Err("no task runs before its dependencies");
        }
        if let Cancellation::Certain(at) = input.cancellation
            && self.now() > at + LATENCY_MAX
            && !self.was_silent(process.number, at)
        {
            return Err("a cancelled task stays cancelled");
        }
        let is_same_task = |attempt: &&Attempt| !input.is_checked || attempt.client == process.name;
        let earlier: Vec<_> = input.attempts.iter().filter(is_same_task).collect();
        // A process that has slept may begin a task whose claim it has lost meanwhile.
        let is_late = self.was_silent(process.number, self.now()) && !self.has_one_worker;
        if !is_late
            && !earlier
                .iter()
                .all(|attempt| self.may_repeat(input, attempt, process))
        {
            return Err("a task runs again only if its attempt failed or its claim was lost");
        }
        let is_counted = |attempt: &&&Attempt| {
            matches!(attempt.end, Some((AttemptOutcome::Failed, _)))
                && !self.was_silent(attempt.process, attempt.began)
        };
        let is_too_soon = |attempt: &&Attempt| match (&input.behavior, attempt.end) {
            (Behavior::RetriesAfter(time), Some((_, at))) => self.now() + ROUNDING < at + *time,
            _ => false,
        };
        if !is_late && earlier.iter().filter(is_counted).any(is_too_soon) {
            return Err("no task runs before its time");
        }
        let attempts = if input.behavior == Behavior::GivesUp {
            1
        } else {
            ATTEMPTS
        };
        let allowed = attempts * (input.job_runs.max(1) + self.retries_at.len());
        match earlier.iter().filter(is_counted).count() {
            failed if failed >= allowed && input.behavior != Behavior::NeedsService => {
                Err("a task has no more attempts than it was given")
            }
            _ => Ok(()),
        }
    }

    /// Returns whether a process may run an input of which there was this attempt.
    fn may_repeat(&self, input: &Input, earlier: &Attempt, process: &Process) -> bool {
        if matches!(
            earlier.end,
            Some((AttemptOutcome::Failed | AttemptOutcome::Declined, _))
        ) {
            return true;
        }
        // A claim that has expired is lost only if another worker takes the task.
        let has_rival =
            earlier.process != process.number || !(self.has_one_worker || input.is_checked);
        has_rival && self.was_silent(earlier.process, earlier.began)
    }
}
