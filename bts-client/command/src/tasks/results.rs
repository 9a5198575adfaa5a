//! `bts tasks wait` and `bts tasks results`: print results, which stay in the queue.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::path::Path;

use bts_client::tasks::{Ended, Failed, FailureReason, Files, Finished, Verdict};
use bts_client::text::escape_json;
use bts_client::text::json::field_value;
use bts_client::views::Outcome;
use bts_client::{Error, Field};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};

use super::args::WaitOptions;
use super::json::with;
use super::pending::PendingReporter;
use super::{Queue, print_hint, terminal};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::output::pipe;

/// Number of tasks for which `wait` waits at the same time.
const CONCURRENT: usize = 16;
/// Paths that refer to a process's open file descriptors.
const DESCRIPTORS: [&str; 4] = ["/dev/stdout", "/dev/stderr", "/dev/fd", "/proc/self/fd"];

pub(super) async fn wait(
    queue: &Queue,
    options: &WaitOptions,
    files: &Files,
    output: &Output,
) -> Result<Exit, Failure> {
    if options.names_files() {
        check_names(queue, &options.ids, files).await?;
    }
    let receipt = options.receipt.as_deref();
    print_results(queue, &options.ids, files, receipt, output).await
}

async fn print_results(
    queue: &Queue,
    ids: &[String],
    files: &Files,
    receipt: Option<&Path>,
    output: &Output,
) -> Result<Exit, Failure> {
    if receipt.is_some() && ids.len() > 1 {
        return Err(Failure::new(
            Exit::Usage,
            "a receipt is for one task, so give one id",
        ));
    }
    let wait = |id| async move { (id, queue.task(id).ended_unread().await) };
    let mut results = stream::iter(ids).map(wait).buffered(CONCURRENT);
    let mut exit = Exit::Done;
    for awaited in ids {
        let next = tokio::select! {
            biased;
            next = results.next() => next,
            never = explain(queue, awaited, output) => never,
            () = pipe::closed() => None,
        };
        let Some((id, ended)) = next else {
            return Ok(Exit::ClosedPipe);
        };
        let (
            Ended {
                result, verdict, ..
            },
            delivery,
        ) = ended?;
        let signed = verdict
            .as_ref()
            .and_then(|verdict| verdict.receipt.as_ref());
        if let Some((signed, path)) = signed.zip(receipt).filter(|_| result.is_ok()) {
            save_receipt(files, path, signed.to_json().as_ref())?;
        }
        print_outcome(id, &result, verdict.as_ref(), output);
        if result.is_err() {
            exit = Exit::NotFound;
        }
        if !output.write(&printed(
            output,
            ("id", &id.as_str().into()),
            &result,
            verdict.as_ref(),
        ))? {
            return Ok(Exit::ClosedPipe);
        }
        delivery.confirm();
    }
    Ok(exit)
}

/// Reports why a task is pending and, for a checked task, which attesters have answered so far.
async fn explain(queue: &Queue, id: &str, output: &Output) -> ! {
    let task = queue.task(id);
    let mut explainer = PendingReporter::new();
    tokio::time::sleep(explainer.pause()).await;
    if let Ok(info) = task.info().await
        && let Some(verdict) = info.verdict.filter(|_| !info.state.is_finished())
    {
        output.message(&format!("waiting for task {id}: {verdict}"));
    }
    loop {
        for message in explainer.new_messages(task.pending_reasons().await) {
            output.message(&message);
        }
        tokio::time::sleep(explainer.pause()).await;
    }
}

/// Fails if the outputs of these tasks overlap each other, or the receipt.
async fn check_names(queue: &Queue, ids: &[String], files: &Files) -> Result<(), Failure> {
    let mut overlaps = files.overlaps()?;
    let ids: BTreeSet<_> = ids.iter().collect();
    // The library checks a single task by itself.
    if ids.len() < 2 {
        return Ok(());
    }
    // An input that is too large to be listed cannot be part of a file name.
    let input = |id| async move {
        let info = queue.task(id).info().await?;
        Ok::<_, Error>(info.input.unwrap_or(info.id.into()))
    };
    let inputs = stream::iter(ids).map(input).buffered(CONCURRENT);
    let inputs: Vec<_> = inputs.try_collect().await?;
    Ok(inputs.iter().try_for_each(|input| overlaps.add(input))?)
}

fn save_receipt(files: &Files, path: &Path, json: &[u8]) -> Result<(), Failure> {
    let is_descriptor = DESCRIPTORS.iter().any(|prefix| path.starts_with(prefix));
    if !is_descriptor && !path.metadata().is_ok_and(|metadata| !metadata.is_file()) {
        return Ok(files.save(path, json)?);
    }
    // Appending to a pipe, a terminal or a file that the shell has opened destroys nothing.
    let opened = File::options().append(true).open(path);
    let written = opened.and_then(|mut file| file.write_all(json));
    written.map_err(|error| Failure::cannot("write", path, error))
}

/// Reports on stderr which attesters agree, or why a task has no result.
fn print_outcome(
    id: &str,
    result: &Result<Field, Failed>,
    verdict: Option<&Verdict>,
    output: &Output,
) {
    let message = match (result, verdict) {
        (Ok(_), None) => return,
        (Ok(_), Some(verdict)) => format!("task {id}: {verdict}"),
        (Err(_), Some(verdict)) if verdict.is_disputed => format!(
            "task {id} is disputed: {verdict}\n`bts tasks show` has the errors and names the files that differ, and `bts tasks answers` saves them. Honest attesters differ too if the task is not deterministic"
        ),
        (Err(failed), _) => {
            let error = terminal::failure(failed);
            match failed.reason {
                FailureReason::Cancelled => format!("task {id} was cancelled"),
                reason if reason.is_local() => format!("task {id}: {error}"),
                _ => format!("task {id} failed: {error}"),
            }
        }
    };
    output.message(&message);
}

/// Tells a user who waits without `--return` that the task has output files.
pub(super) async fn name_files(queue: &Queue, id: &str, output: &Output) {
    let returns = queue.task(id).info().await.map(|info| info.returns);
    if let Some(first) = returns.unwrap_or_default().first() {
        let first = first.display();
        output.message(&format!(
            "task {id} returns files, such as {first}, which only --results or --return save"
        ));
    }
}

pub(super) async fn list(queue: &Queue, follow: bool, output: &Output) -> Result<Exit, Failure> {
    let mut results = if follow {
        queue.follow().await?
    } else {
        queue.results()
    };
    match queue.info().await {
        Ok(info) if info.total() == 0 => print_hint(queue, output).await,
        Ok(_) => {}
        // With `--follow`, the command keeps waiting during outages.
        Err(_) if follow => {}
        Err(error) => return Err(error.into()),
    }
    let mut exit = Exit::Done;
    loop {
        let next = tokio::select! {
            biased;
            next = results.next() => next,
            () = pipe::closed() => None,
        };
        let Finished {
            id,
            task,
            result,
            verdict,
            ..
        } = match next {
            None => return Ok(exit),
            Some(Ok(finished)) => finished,
            // One unreadable result must not hide the other results.
            Some(Err(error @ (Error::BadValue { .. } | Error::Unreadable { .. }))) => {
                output.message(&error.to_string());
                exit = Exit::Failed;
                continue;
            }
            Some(Err(error)) => return Err(error.into()),
        };
        let line = json!({ "id": id, "task": field_value(&task) });
        if !output.write(&json_line(line, &result, verdict.as_ref()))? {
            return Ok(exit);
        }
    }
}

/// Returns what `wait` and `map` print for a task: its output, or with `--json` an object that
/// begins with `name`.
pub(super) fn printed(
    output: &Output,
    name: (&str, &Field),
    result: &Result<Field, Failed>,
    verdict: Option<&Verdict>,
) -> Vec<u8> {
    match result {
        _ if output.json => json_line(json!({ name.0: field_value(name.1) }), result, verdict),
        Ok(result) => output.contents(result),
        Err(failed) => match &failed.output {
            Some(result) if failed.reason.is_local() => output.contents(result),
            _ => Vec::new(),
        },
    }
}

fn json_line(first: Value, result: &Result<Field, Failed>, verdict: Option<&Verdict>) -> Vec<u8> {
    let line = with(first, Outcome::of(result, verdict)).to_string();
    (escape_json(&line) + "\n").into_bytes()
}
