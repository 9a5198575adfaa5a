//! `bts tasks map`: runs a task for each line, and prints the outputs in the order of the lines.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{IsTerminal, stdout};
use std::path::Path;
use std::pin::pin;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bts_client::tasks::{Failed, JobPlan, Map, MapProgress, Stance, Vote};
use bts_client::{Client, Error, Field, Space};
use bts_link::telemetry::diagnostics;
use futures_util::StreamExt;
use futures_util::future::OptionFuture;
use futures_util::stream::BoxStream;

use super::args::{MapOptions, WaitOptions};
use super::lines::{self, InputProgress};
use super::pending::PendingReporter;
use super::program::Program;
use super::terminal::{self, counted};
use super::{Queue, Suggester, results};
use crate::authors;
use crate::exit::{Exit, Failure};
use crate::output::pipe;
use crate::output::printer::{above_bar, clear_bar, set_bar, set_bar_message, update_bar};
use crate::output::{Output, interruptible};
use crate::process::signals::Signals;
use crate::value;

const TEMPLATE: &str = "{prefix} {bar:24} {wide_msg}";
const CLOSED_PIPE: &str = "the reader closed the pipe before all results had arrived";
const UPDATE_EVERY: Duration = Duration::from_millis(200);
/// Delay before the first estimate of the remaining time. An earlier estimate would be far too
/// high, because the first batches are small.
const ESTIMATE_AFTER: Duration = Duration::from_secs(3);
/// Outputs that have arrived are written together, up to about this size.
const WRITE_BYTES: usize = 64 << 10;
/// Messages show this much of an input.
const SHOWN_MAX: usize = 4096;
/// How often an input is copied until its line of JSON is printed.
const JSON_COPIES: usize = 5;

struct Printer {
    map: Map<Field>,
    /// The inputs whose outputs are not printed yet.
    inputs: mpsc::Receiver<Field>,
    reading: Arc<InputProgress>,
    output: Output,
    failed: u64,
    /// The id of the first task of a job whose program has failed.
    first_failed: Option<String>,
    /// Number of outcomes that were written to stdout.
    printed: u64,
    /// The tasks that had finished at the last update.
    finished: u64,
    /// For each attester, the number of results that were agreed before it had answered.
    silent: BTreeMap<String, u64>,
    explainer: PendingReporter,
    updated: Instant,
}

pub(super) async fn run(
    client: &Client,
    space: &Space,
    options: &MapOptions,
    suggester: &Suggester,
    output: &Output,
) -> Result<Exit, Failure> {
    let mut signals = Signals::listen();
    let is_submitted = Cell::new(false);
    let interrupted = || interruption(options, suggester, is_submitted.get());
    let copies = if output.json { JSON_COPIES } else { 1 };
    let (lines, reading) = lines::read(options.null, space.size_limit(), copies, output);
    set_bar(terminal::progress_bar(&options.queue, TEMPLATE));
    let program = (!options.program.is_empty())
        .then(|| Program::new(&options.program, &options.wrapping, client, space));
    let program = tokio::select! {
        program = OptionFuture::from(program) => program.transpose()?,
        () = signals.next() => return Err(interrupted()),
    };
    let queue = queue_of(client, space, options, program.as_ref())?;
    let (sender, inputs) = mpsc::channel();
    let is_json = output.json;
    let lines = lines.inspect(move |line| drop(sender.send(to_print(line, is_json))));
    let map = tokio::select! {
        map = start(&queue, options, lines.boxed(), &reading, suggester, output) => map?,
        () = signals.next() => return Err(interrupted()),
    };
    is_submitted.set(true);
    if let Some(message) = submission(options, suggester, client, &map) {
        output.message(&message);
    }
    let mut worker = queue.worker_for(&map);
    if let Some(slots) = options.slots {
        worker = worker.slots(slots);
    }
    let stopper = worker.stopper();
    let program = program.filter(|_| options.slots != Some(0));
    let has_own_worker = program.is_some();
    if has_own_worker {
        diagnostics::start();
    }
    let serve = |program: Program| worker.run_with(move |_| program.clone());
    let mut serving = pin!(OptionFuture::from(program.map(serve)));
    let mut printer = Printer::new(map, inputs, reading, output);
    let mut is_serving = has_own_worker;
    let ended = tokio::select! {
        ended = printer.run() => ended,
        Some(Err(error)) = &mut serving, if is_serving => {
            is_serving = false;
            Err(error.into())
        }
        never = note_absent_attesters(client, space, options, |note| output.message(note)) => never,
        () = signals.next() => Err(interrupted()),
    };
    // The running tasks get no grace period, because nobody waits for their results.
    stopper.stop();
    stopper.stop();
    let summary = printer.summary(&options.queue, options.saving.results.as_deref(), suggester);
    let exit = printer.exit();
    tokio::join!(
        printer.map.close(),
        OptionFuture::from(is_serving.then_some(serving))
    );
    clear_bar();
    ended?;
    summary.iter().for_each(|line| output.message(line));
    if exit == Exit::ClosedPipe && options.has_effects() {
        output.message(CLOSED_PIPE);
    }
    Ok(exit)
}

/// Returns as much of an input as the printer needs.
fn to_print(input: &Field, is_json: bool) -> Field {
    match input {
        Field::Text(text) if !is_json => value::without_middle(text, SHOWN_MAX).into(),
        Field::Bytes(bytes) if !is_json => bytes[..bytes.len().min(SHOWN_MAX)].into(),
        whole => whole.clone(),
    }
}

/// `bts tasks wait --job`: prints the results of all tasks of a job.
pub(super) async fn collect(
    client: &Client,
    queue: &Queue,
    name: &str,
    options: &WaitOptions,
    suggester: &Suggester,
    output: &Output,
) -> Result<Exit, Failure> {
    let (values, map) = queue.collect_job(name).await?;
    let count = values.len();
    output.message(&summary_of(name, count, map.plan().unwrap_or_default()));
    let (sender, inputs) = mpsc::channel();
    for input in values {
        let _ = sender.send(input);
    }
    let reading = Arc::new(InputProgress::ended_after(count as u64));
    set_bar(terminal::progress_bar(queue.name(), TEMPLATE));
    let mut printer = Printer::new(map, inputs, reading, output);
    let ended = printer.run().await;
    clear_bar();
    ended?;
    let directory = options.saving.results.as_deref();
    if let Some(id) = printer.map.task_id()
        && name
            .split_once('/')
            .is_some_and(|(submitter, _)| submitter != own_name(client))
        && !options.names_files()
        && directory.is_none()
    {
        results::name_files(queue, id, output).await;
    }
    for line in printer.summary(&options.queue, directory, suggester) {
        output.message(&line);
    }
    if printer.exit() == Exit::ClosedPipe {
        output.message(CLOSED_PIPE);
    }
    Ok(printer.exit())
}

/// Starts the map. For a job, reads all inputs first.
async fn start(
    queue: &Queue,
    options: &MapOptions,
    lines: BoxStream<'static, Field>,
    reading: &InputProgress,
    suggester: &Suggester,
    output: &Output,
) -> Result<Map<Field>, Failure> {
    let Some(name) = &options.job else {
        return Ok(queue.map_stream(lines).await?);
    };
    let inputs: Vec<_> = lines.collect().await;
    reading.check()?;
    if inputs.is_empty() {
        let message =
            "a job needs its inputs, but the standard input has none; `wait --job` only collects";
        return Err(Failure::new(Exit::Usage, message));
    }
    let count = inputs.len();
    set_bar_message(format!("submitting {}", counted(count as u64, "input")));
    let map = match queue.map_job(name, inputs, options.resume()).await {
        Err(Error::JobConflict(conflict)) => {
            let remove = suggester.tasks(&["rm", &options.queue, "--job", name]);
            let message = conflict.explain("--resume", "--resume --keep-done", &remove);
            return Err(Failure::new(Exit::Usage, message));
        }
        started => started?,
    };
    let plan = map.plan().unwrap_or_default();
    output.message(&summary_of(name, count, plan));
    Ok(map)
}

fn summary_of(name: &str, inputs: usize, plan: JobPlan) -> String {
    format!("job {name} has {}: {plan}", counted(inputs as u64, "input"))
}

/// Returns the `CLIENT` part of `CLIENT/NAME` for this client.
fn own_name(client: &Client) -> String {
    let key = client.public_key();
    client.name_of(key).unwrap_or_else(|| key.to_string())
}

/// Returns a message on how to collect the results, if the job has unfinished tasks.
fn submission(
    options: &MapOptions,
    suggester: &Suggester,
    client: &Client,
    map: &Map<Field>,
) -> Option<String> {
    map.plan()
        .filter(|plan| plan.new + plan.repeated + plan.unfinished > 0)?;
    let mut job = options.job.clone()?;
    if !job.contains('/') {
        job = format!("{}/{job}", own_name(client));
    }
    let mut arguments = vec!["wait", &options.queue, "--job", &job];
    let results = options.saving.results.as_deref().map(Path::to_string_lossy);
    if let Some(directory) = &results {
        arguments.extend(["--results", directory]);
    }
    arguments.extend(options.saving.overwrite.then_some("--overwrite"));
    let collect = suggester.tasks(&arguments);
    Some(format!(
        "submitted; you may stop this command, and later repeat it with --resume, or collect with {collect}"
    ))
}

fn interruption(options: &MapOptions, suggester: &Suggester, is_submitted: bool) -> Failure {
    let Some(job) = &options.job else {
        return Failure::new(Exit::Interrupted, "interrupted");
    };
    let remove = suggester.tasks(&["rm", &options.queue, "--job", job]);
    let message = if is_submitted {
        format!(
            "interrupted; the same command with --resume continues the job, and {remove} removes it"
        )
    } else {
        format!(
            "interrupted before all inputs were submitted; repeat the command with --resume, or remove the job with {remove}"
        )
    };
    Failure::new(Exit::Interrupted, message)
}

/// Reports the attesters that have no worker, after a short delay in which workers can start.
async fn note_absent_attesters(
    client: &Client,
    space: &Space,
    options: &MapOptions,
    say: impl Fn(&str),
) -> ! {
    tokio::time::sleep(ESTIMATE_AFTER).await;
    if let Some(attesters) = &options.signers.attesters
        && let Ok(workers) = space.workers().await
    {
        let keys = authors::resolve_all(client, attesters).unwrap_or_default();
        let has_worker = |key: &_| {
            workers
                .iter()
                .any(|worker| worker.queue == options.queue && worker.client == Some(*key))
        };
        for key in keys.into_iter().filter(|key| !has_worker(key)) {
            let absent = authors::short_name(client, key);
            say(&format!(
                "{absent} has no worker for this queue: each attester must run `bts tasks work` with its own --config"
            ));
        }
    }
    std::future::pending().await
}

fn queue_of(
    client: &Client,
    space: &Space,
    options: &MapOptions,
    program: Option<&Program>,
) -> Result<Queue, Failure> {
    let queue = options.limits.apply(space.tasks(&options.queue));
    let queue = options
        .keep_results
        .into_iter()
        .fold(queue, Queue::keep_results);
    let queue = options.needs.apply(queue);
    let queue = if options.null { queue } else { queue.lines() };
    let queue = super::with_command(queue, &options.label, &options.program);
    let mut files = options.saving.apply(options.files.files());
    // A program on the PATH is not part of the command's fingerprint, but outputs must not
    // overwrite it either.
    if let Some(program) = program.filter(|program| program.path.is_absolute()) {
        files = files.protecting(&program.path);
    }
    let keys_of = |names: &[String]| authors::resolve_all(client, names);
    options.signers.apply(queue.with_files(files), keys_of)
}

impl Printer {
    fn new(
        map: Map<Field>,
        inputs: mpsc::Receiver<Field>,
        reading: Arc<InputProgress>,
        output: &Output,
    ) -> Self {
        let mut explainer = PendingReporter::new();
        explainer.is_job = map.plan().is_some();
        Self {
            map,
            inputs,
            reading,
            output: *output,
            failed: 0,
            first_failed: None,
            printed: 0,
            finished: 0,
            silent: BTreeMap::new(),
            explainer,
            updated: Instant::now(),
        }
    }

    /// Returns the last messages of the command.
    fn summary(&self, queue: &str, results: Option<&Path>, suggester: &Suggester) -> Vec<String> {
        let all = counted(self.reading.count().0, "input");
        let describe = |(attester, count)| {
            format!("{attester} had not answered for {count} of {all} when the others agreed")
        };
        let mut lines: Vec<_> = self.silent.iter().map(describe).collect();
        if let Some(id) = &self.first_failed {
            let place = results.map_or(
                "--results DIR saves the partial output of failed tasks".into(),
                |results| {
                    format!(
                        "{} has the partial output of failed tasks",
                        results.join("failed").display()
                    )
                },
            );
            let mut arguments = vec!["debug", queue, id];
            if let Some((submitter, _)) = id.split_once('/') {
                arguments.extend(["--trust", submitter]);
            }
            arguments.extend(["--", "PROGRAM"]);
            let debug = suggester.tasks(&arguments);
            lines.push(format!("{place}, and {debug} runs the first one here"));
        }
        if self.failed > 0 {
            lines.push(format!("{} of {all} failed", self.failed));
        }
        lines
    }

    /// Returns the exit code. A pipe that closes after the last outcome is not an error.
    fn exit(&self) -> Exit {
        if self.has_printed_all() {
            Exit::found(self.failed == 0)
        } else {
            Exit::ClosedPipe
        }
    }

    fn has_printed_all(&self) -> bool {
        self.reading.count() == (self.printed, true)
    }

    /// Prints all outputs. Ends early if the reader closes the pipe.
    async fn run(&mut self) -> Result<(), Failure> {
        loop {
            if self.updated.elapsed() >= UPDATE_EVERY {
                self.update().await;
            }
            let is_unfinished = !self.has_printed_all();
            let next = tokio::select! {
                biased;
                next = self.map.next_outcome() => next,
                () = pipe::closed(), if is_unfinished => return Ok(()),
                () = tokio::time::sleep(UPDATE_EVERY) => continue,
            };
            let Some(first) = next? else {
                return self.reading.check();
            };
            let (mut bytes, mut next) = (Vec::new(), Some(first));
            let mut outcomes = 0;
            while let Some(result) = next {
                outcomes += 1;
                bytes.extend(self.format(&result));
                next = (bytes.len() < WRITE_BYTES)
                    .then(|| self.map.arrived_outcome())
                    .flatten();
            }
            let output = self.output;
            let write = move || {
                if stdout().is_terminal() {
                    above_bar(|| output.write(&bytes))
                } else {
                    output.write(&bytes)
                }
            };
            if !interruptible(write).await? {
                return Ok(());
            }
            self.printed += outcomes;
        }
    }

    /// Returns the bytes for stdout. Reports a failure on stderr.
    fn format(&mut self, result: &Result<Field, Failed>) -> Vec<u8> {
        let input = self.inputs.try_recv().expect("each result has an input");
        let id = self.map.task_id().map(|id| format!(" (task {id})"));
        if let Err(failed) = result {
            self.failed += 1;
            if failed.reason.is_of_attempt() && self.first_failed.is_none() {
                self.first_failed = self.map.task_id().map(String::from);
            }
            let (input, error) = (value::show(&input), terminal::failure(failed));
            let id = id.unwrap_or_default();
            self.output.message(&format!("{input}{id} failed: {error}"));
        }
        let verdict = self.map.verdict();
        let votes = verdict
            .iter()
            .filter(|_| result.is_ok())
            .flat_map(|verdict| &verdict.votes);
        for vote in votes.filter(|vote| matches!(vote.stance, Stance::Working | Stance::Silent)) {
            *self.silent.entry(vote.name.clone()).or_default() += 1;
        }
        let dissents = |vote: &Vote| matches!(vote.stance, Stance::Differed | Stance::Failed);
        if let Some(verdict) =
            verdict.filter(|verdict| result.is_ok() && verdict.votes.iter().any(dissents))
        {
            let message = format!("{}: {verdict}", value::show(&input));
            self.output.message(&message);
        }
        results::printed(&self.output, ("task", &input), result, verdict)
    }

    async fn update(&mut self) {
        let (progress, (total, is_all)) = (self.map.progress(), self.reading.count());
        let finished = progress.done + progress.failed;
        if finished > self.finished || finished == total {
            self.explainer.note_progress();
        }
        self.finished = finished;
        update_bar(move |bar| {
            bar.set_length(total.max(1));
            bar.set_position(finished);
            bar.set_message(describe(progress, total, is_all, bar.elapsed()));
        });
        if self.explainer.pause().is_zero() {
            let pending_reasons = self.map.pending_reasons().await;
            for message in self.explainer.new_messages(pending_reasons) {
                self.output.message(&message);
            }
        }
        self.updated = Instant::now();
    }
}

/// Describes the progress. `is_all` says whether the input has ended.
fn describe(progress: MapProgress, total: u64, is_all: bool, elapsed: Duration) -> String {
    let finished = progress.done + progress.failed;
    let mut text = format!("{finished}/{total}{}", if is_all { "" } else { "+" });
    if progress.failed > 0 {
        text += &format!(", {} failed", progress.failed);
    }
    if is_all && (1..total).contains(&finished) && elapsed >= ESTIMATE_AFTER {
        let left = elapsed.as_secs_f64() * (total - finished) as f64 / finished as f64;
        text += &if left < 100.0 {
            format!(", about {} s left", left.ceil())
        } else {
            format!(", about {:.0} min left", left / 60.0)
        };
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn map_progress_has_an_estimate_once_the_total_is_known() {
        let progress = |done, failed| {
            let mut progress = MapProgress::default();
            progress.done = done;
            progress.failed = failed;
            progress
        };
        let minute = Duration::from_secs(60);
        assert_eq!(describe(progress(0, 0), 50, true, minute), "0/50");
        assert_eq!(describe(progress(10, 0), 50, false, minute), "10/50+");
        let expected = "10/50, 1 failed, about 4 min left";
        assert_eq!(describe(progress(9, 1), 50, true, minute), expected);
    }
}
