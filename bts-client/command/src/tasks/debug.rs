//! `bts tasks debug`: runs a task on this machine.

use bts_client::tasks::TaskState;
use bts_client::{Client, Error, Space};
use indicatif::ProgressBar;

use super::Queue;
use super::args::DebugOptions;
use super::program::{Program, describe};
use crate::authors;
use crate::exit::{Exit, Failure};
use crate::output::Output;

pub(super) async fn run(
    client: &Client,
    space: &Space,
    options: &DebugOptions,
    output: &Output,
) -> Result<Exit, Failure> {
    let program = (!options.program.is_empty())
        .then(|| Program::new(&options.program, client, space, ProgressBar::hidden()));
    let program = program.transpose()?;
    let queue: Queue = space.tasks(&options.queue);
    let queue = queue.trusting(authors::resolve_all(client, &options.from)?);
    let id = &id_of(&queue, &options.id).await?;
    let task = queue.task(id).fetch(".").await?;
    match &task.directory {
        Some(directory) => {
            let name = directory.file_name().unwrap_or_default().display();
            output.message(&format!(
                "the files of task {id} are in {name}, which stays"
            ));
        }
        None if program.is_none() => {
            let message = format!("task {id} has no files: name its program after `--`");
            return Err(Failure::new(Exit::Usage, message));
        }
        None => {}
    }
    let Some(program) = program else {
        return Ok(Exit::Done);
    };
    let status = program.run_here(&task, id).await;
    let status =
        status.map_err(|error| Failure::cannot("run", options.program[0].as_ref(), error))?;
    if !status.success() {
        output.message(&format!("the program has failed: {}", describe(status, "")));
    }
    Ok(Exit::found(status.success()))
}

/// Returns the id of the task that has this id, or else of the latest failed one that has this input.
async fn id_of(queue: &Queue, text: &str) -> Result<String, Error> {
    let mut id = text.to_owned();
    if let Err(Error::TaskGone { .. }) = queue.task(text).info().await {
        let mut failed = queue.list(TaskState::Failed);
        while let Some(task) = failed.next().await.transpose()? {
            if task.input == Some(text.into()) {
                id = task.id;
            }
        }
    }
    Ok(id)
}
