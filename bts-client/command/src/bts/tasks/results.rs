//! `bts tasks wait` and `bts tasks results`: print results, which stay in the queue.

use std::pin::pin;
use std::time::Duration;

use bts_client::tasks::{Failed, Finished, QueueInfo, TaskError, TaskState};
use bts_client::text::escape_json;
use bts_client::{Error, Field};
use futures_util::{FutureExt, StreamExt, stream};

use super::{Queue, no_worker_note, print_hint, terminal};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::pipe;
use crate::value::{json, json_object};

/// Number of tasks for which `wait` waits at the same time.
const CONCURRENT: usize = 16;
/// How long `wait` waits before it checks that the queue has a worker.
const QUIET_TIME: Duration = Duration::from_secs(2);

pub(super) async fn wait(queue: &Queue, ids: &[String], output: &Output) -> Result<Exit, Failure> {
    let wait = |id| async move { (id, queue.task(id).wait().await) };
    let mut results = stream::iter(ids).map(wait).buffered(CONCURRENT);
    let note = async {
        tokio::time::sleep(QUIET_TIME).await;
        let finished = |it: &QueueInfo| it.count(TaskState::Done) + it.count(TaskState::Failed);
        let is_stuck = |it: QueueInfo| it.workers == 0 && finished(&it) < it.total();
        if queue.info().await.is_ok_and(is_stuck) {
            output.message(&no_worker_note(queue).await);
        }
    };
    let (mut note, mut exit) = (pin!(note.fuse()), Exit::Done);
    loop {
        let next = tokio::select! {
            biased;
            next = results.next() => next,
            () = &mut note => continue,
            () = pipe::closed() => None,
        };
        let Some((id, result)) = next else {
            return Ok(exit);
        };
        let result = match result {
            Ok(result) => Ok(result),
            Err(TaskError::Failed { failed, .. }) => {
                let error = terminal::indented(&failed.to_string(), 4);
                output.message(&format!("task {id} has failed: {error}"));
                exit = Exit::NotFound;
                Err(failed)
            }
            Err(error) => return Err(error.into()),
        };
        if !output.write(&printed(output, ("id", &id.as_str().into()), &result))? {
            return Ok(exit);
        }
    }
}

pub(super) async fn list(queue: &Queue, follow: bool, output: &Output) -> Result<Exit, Failure> {
    let mut results = match follow {
        true => queue.follow().await?,
        false => queue.results(),
    };
    if queue.info().await?.total() == 0 {
        print_hint(queue, output).await;
    }
    let mut exit = Exit::Done;
    loop {
        let next = tokio::select! {
            biased;
            next = results.next() => next,
            () = pipe::closed() => None,
        };
        let Finished { id, task, result } = match next {
            None => return Ok(exit),
            Some(Ok(finished)) => finished,
            // One result must not hide the others.
            Some(Err(error @ (Error::BadValue { .. } | Error::Unreadable { .. }))) => {
                output.message(&error.to_string());
                exit = Exit::Failed;
                continue;
            }
            Some(Err(error)) => return Err(error.into()),
        };
        if !output.write(&json_line(&[("id", &id.into()), ("task", &task)], &result))? {
            return Ok(exit);
        }
    }
}

/// Returns what `wait` and `map` print for a task: its output, or with `--json` an object that begins with `name`.
pub(super) fn printed(
    output: &Output,
    name: (&str, &Field),
    result: &Result<Field, Failed>,
) -> Vec<u8> {
    match result {
        _ if output.json => json_line(&[name], result),
        Ok(result) => output.contents(result),
        Err(_) => Vec::new(),
    }
}

fn json_line(first: &[(&str, &Field)], result: &Result<Field, Failed>) -> Vec<u8> {
    let mut fields: Vec<_> = first.iter().map(|(name, it)| (*name, json(it))).collect();
    fields.push(match result {
        Ok(result) => ("result", json(result)),
        Err(failed) => ("error", json(&failed.to_string().into())),
    });
    (escape_json(&json_object(&fields)) + "\n").into_bytes()
}
