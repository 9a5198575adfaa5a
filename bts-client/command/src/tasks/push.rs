//! `bts tasks push`: adds a task for each non-empty line, and prints the task's id.

use bts_client::Error;
use bts_client::tasks::{Cause, Files, Handle, Overlaps, Push};
use bts_client::{Client, Effect, Field, Space};
use futures_util::{StreamExt, stream};
use serde_json::json;

use super::args::PushOptions;
use super::{Queue, lines, print_hint};
use crate::authors;
use crate::exit::{Exit, Failure};
use crate::output::Output;

/// Maximum number of lines that are pushed before their ids are printed.
const LINES: usize = 1000;

pub(super) async fn run(
    client: &Client,
    space: &Space,
    options: &PushOptions,
    output: &Output,
) -> Result<Exit, Failure> {
    let queue = options.limits.apply(space.tasks(&options.queue));
    let queue = options.needs.apply(options.retention.apply(queue));
    let queue = if options.null { queue } else { queue.lines() };
    let files = options
        .results
        .iter()
        .fold(options.files.files(), Files::results);
    let overlaps = files.overlaps()?;
    let queue = queue.with_files(files);
    let keys_of = |names: &[String]| authors::resolve_all(client, names);
    let (queue, push) = (options.signers.apply(queue, keys_of)?, push_of(options)?);
    let pushing = push_lines(&queue, push, overlaps, options, space.size_limit(), output);
    let ((), pushed) = tokio::join!(biased; print_hint(&queue, output), pushing);
    pushed
}

async fn push_lines(
    queue: &Queue,
    push: Push,
    mut overlaps: Overlaps,
    options: &PushOptions,
    size_limit: u64,
    output: &Output,
) -> Result<Exit, Failure> {
    let (mut lines, reading) = lines::read(options.null, size_limit, 1, output);
    if options.schedule.id.is_some() {
        let first: Vec<_> = lines.take(2).collect().await;
        reading.check()?;
        if first.len() != 1 {
            let message = "--id names one task, so the input must be one line; with --null, it may contain line feeds";
            return Err(Failure::new(Exit::Usage, message));
        }
        lines = stream::iter(first).boxed();
    }
    let (mut chunks, mut pushed) = (lines.ready_chunks(LINES), 0);
    while let Some(tasks) = chunks.next().await {
        if options.files.returns_any() {
            let checked = tasks.iter().try_for_each(|task| overlaps.add(task));
            checked.map_err(|error| with_count(error, pushed))?;
        }
        let handles = queue.push_all_with(tasks, push.clone()).await;
        let handles = handles.map_err(|error| with_count(error, pushed))?;
        if pushed == 0 && options.needs.are_stated() {
            warn_if_too_large(&handles[0], output).await;
        }
        pushed += handles.len();
        for old in handles.iter().filter(|handle| !handle.is_new()) {
            let id = old.id();
            output.message(&format!("task {id} exists already, so nothing was added"));
        }
        let ids = handles.iter().map(|handle| {
            if output.json {
                json!({ "id": handle.id(), "new": handle.is_new() }).to_string()
            } else {
                handle.id().into()
            }
        });
        output.many_lines(ids).await?;
    }
    reading.check().map(|()| Exit::Done)
}

async fn warn_if_too_large(task: &Handle<Field>, output: &Output) {
    for pending_reason in task.pending_reasons().await.unwrap_or_default() {
        if let Cause::TooLarge { .. } = pending_reason.cause {
            output.message(&pending_reason.to_string());
        }
    }
}

fn push_of(options: &PushOptions) -> Result<Push, Failure> {
    let mut push = options.schedule.push();
    if let Some(path) = &options.after_file {
        push = push.after(crate::input::read_text(path)?.split_whitespace());
    }
    Ok(push)
}

/// Adds the number of tasks that were already pushed to an error.
fn with_count(error: Error, pushed: usize) -> Failure {
    let more = match error.effect() {
        Effect::Possible => ", and perhaps some more",
        Effect::None if pushed == 0 => return error.into(),
        Effect::None => "",
    };
    let Failure { exit, message } = error.into();
    let message = format!("{message}\n{pushed} tasks were added before that{more}");
    Failure { exit, message }
}
