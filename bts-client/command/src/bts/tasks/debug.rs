//! `bts tasks debug`: runs a task on this machine.

use bts_client::{Client, Space};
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
    let task = queue.task(&options.id).fetch(".").await?;
    let id = &options.id;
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
