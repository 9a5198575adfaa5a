//! `bts tasks work`: runs a program for each task.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bts_client::Error;
use bts_client::tasks::{Attempt, Outcome, Runner, Worked};
use bts_client::{Client, Field, Space};
use bts_link::telemetry::diagnostics::{self, FLUSH_TIMEOUT};
use serde_json::json;

use super::args::WorkOptions;
use super::program::{NEEDS_WRAPPER, Program};
use super::terminal::{self, counted};
use crate::authors;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::output::printer;
use crate::process::signals::Signals;

/// Time after which the worker reports that it is waiting for the cluster.
const QUIET_TIME: Duration = Duration::from_secs(3);

/// A runner that wraps the program, and reports progress and failures to the user.
#[derive(Clone)]
struct Reporting {
    program: Program,
    output: Output,
    counts: Arc<Mutex<Counts>>,
}

#[derive(Default)]
struct Counts {
    running: usize,
    done: usize,
    failed: usize,
}

pub(super) async fn run(
    client: &Client,
    space: &Space,
    options: &WorkOptions,
    output: &Output,
) -> Result<Exit, Failure> {
    let mut signals = Signals::listen_as_worker();
    let queue = options.limits.apply(space.tasks(&options.queue));
    let queue = options.retention.apply(queue);
    let mut queue = super::with_command(queue, &options.label, &options.program);
    printer::set_bar(terminal::progress_bar(
        queue.name(),
        "{spinner} {prefix}: {wide_msg}",
    ));
    let program = Program::new(&options.program, &options.wrapping, client, space);
    let program = tokio::select! {
        program = program => program?,
        () = signals.next() => return Ok(Exit::Done),
    };
    let runner = Reporting {
        program,
        output: *output,
        counts: Arc::default(),
    };
    let say = |message: &str| output.message(message);
    printer::set_bar_message("connecting");
    let ready = async {
        wait_for_cluster(client, say).await?;
        if let Some(hint) = super::hint(&queue).await {
            say(&hint);
        }
        Ok::<_, Failure>(())
    };
    tokio::select! {
        ready = ready => ready?,
        () = signals.next() => return Ok(Exit::Done),
    }
    // Names are resolved only now, because the client has fetched the current cluster file.
    if !options.trust.is_empty() {
        let trusted = authors::resolve_all(client, &options.trust)?;
        let has_others = trusted.iter().any(|key| *key != client.public_key());
        if options.expect_files && has_others && !runner.program.may_run_foreign_files {
            return Err(Failure::new(Exit::Usage, NEEDS_WRAPPER));
        }
        queue = queue.trust(trusted);
    }
    printer::set_bar_message("waiting for tasks");
    let worker = options.working.apply(queue.worker());
    let grace = options
        .working
        .grace
        .map(Duration::from)
        .unwrap_or_default();
    let stopper = worker.stopper();
    let worked = tokio::select! {
        never = watch_cluster(client, say) => never,
        never = signals.stop_worker(stopper, grace, ("tasks", "queue"), output) => never,
        worked = worker.run_with(move |_| runner.clone()) => worked,
    };
    printer::clear_bar();
    print_summary(queue.name(), "task", worked?, output).await
}

/// Prints what a worker has done with its items, which `noun` names.
pub(crate) async fn print_summary(
    name: &str,
    noun: &str,
    worked: Worked,
    output: &Output,
) -> Result<Exit, Failure> {
    diagnostics::flush();
    // A worker must exit even if nobody reads its output.
    let summary = summary(name, noun, worked, output.json);
    let output = *output;
    let printing = tokio::task::spawn_blocking(move || output.line(&summary));
    if let Ok(Ok(printed)) = tokio::time::timeout(FLUSH_TIMEOUT, printing).await {
        printed?;
    }
    Ok(Exit::Done)
}

/// Waits until a quorum accepts the client. Fails only if the replicas refuse it.
async fn wait_for_cluster(client: &Client, say: impl Fn(&str)) -> Result<(), Error> {
    let mut has_waited = false;
    loop {
        match client.connected(QUIET_TIME).await {
            Err(Error::NoQuorum { .. }) if has_waited => {}
            Err(error @ Error::NoQuorum { .. }) => {
                say(&format!("waiting for the cluster: {error}"));
                has_waited = true;
            }
            Ok(()) if has_waited => {
                say("the cluster is up");
                break Ok(());
            }
            ended => break ended,
        }
    }
}

/// Reports when the cluster becomes unavailable, and when it recovers.
pub(crate) async fn watch_cluster(client: &Client, say: impl Fn(&str)) -> ! {
    loop {
        tokio::time::sleep(QUIET_TIME).await;
        if let Err(error) = wait_for_cluster(client, &say).await {
            say(&error.to_string());
            std::future::pending::<()>().await;
        }
    }
}

fn summary(name: &str, noun: &str, worked: Worked, as_json: bool) -> String {
    let Worked {
        finished,
        failed,
        lost,
        ..
    } = worked;
    if as_json {
        return json!({ "finished": finished, "failed": failed, "lost": lost }).to_string();
    }
    let (finished, failed) = (counted(finished, noun), counted(failed, "attempt"));
    let lost = match lost {
        0 => String::new(),
        lost => format!(", {lost} cancelled or given to other workers"),
    };
    format!("{name}: {finished} finished, {failed} failed{lost}")
}

impl Runner<Field, Field> for Reporting {
    async fn run(&mut self, input: Field, attempt: &Attempt) -> Outcome<Field> {
        let task = terminal::task(&input);
        self.count(|counts| counts.running += 1);
        let outcome = self.program.run(input, attempt).await;
        self.count(|counts| counts.running -= 1);
        let problem = match &outcome {
            _ if attempt.is_stopped() => Some("stopped".into()),
            Outcome::Done(_) => {
                self.count(|counts| counts.done += 1);
                None
            }
            other => other.error().map(|error| {
                self.count(|counts| counts.failed += 1);
                terminal::last_line(error)
            }),
        };
        if let Some(problem) = problem {
            let (id, number) = (attempt.id(), attempt.number());
            self.output
                .message(&format!("task {id} ({task}), attempt {number}: {problem}"));
        }
        outcome
    }
}

impl Reporting {
    fn count(&self, change: impl FnOnce(&mut Counts)) {
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut counts);
        let Counts {
            running,
            done,
            failed,
        } = *counts;
        let message = format!("{running} running, {done} done, {failed} failed");
        printer::set_bar_message(message);
    }
}
