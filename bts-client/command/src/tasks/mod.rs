//! `bts tasks`: task queues from the shell.

mod answers;
pub(crate) mod args;
mod debug;
pub(crate) mod json;
mod lines;
mod list;
mod logs;
mod manage;
mod map;
mod pending;
mod program;
mod push;
mod results;
mod seccomp;
pub(crate) mod show;
mod suggester;
pub(crate) mod terminal;
pub(crate) mod verify;
pub(crate) mod work;
mod wrapper;

use std::ffi::{OsStr, OsString};
use std::path::Path;

use bts_client::tasks::{QueueInfo, Tasks, TextTemplate};
use bts_client::{Client, Field, Space};

pub(crate) use args::Command;
use args::Label;
pub(crate) use suggester::Suggester;

use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::process::command_line::code_in_scripts;
use manage::Intervention;

/// A queue of `bts tasks`. The command writes tasks and results as text, or as bytes if they are
/// not UTF-8.
type Queue = Tasks<Field, Field>;

pub(crate) async fn run(
    client: &Client,
    space: &Space,
    command: &Command,
    suggester: &Suggester,
    output: &Output,
) -> Result<Exit, Failure> {
    let named = |name: &str| -> Queue { space.tasks(name) };
    let reading = |name: &str, is_only_checked| {
        if is_only_checked {
            named(name).only_checked()
        } else {
            named(name)
        }
    };
    match command {
        Command::Map(options) => map::run(client, space, options, suggester, output).await,
        Command::Work(options) => work::run(client, space, options, output).await,
        Command::Push(options) => push::run(client, space, options, &output.for_ids()).await,
        Command::Wait(options) => {
            let files = options.files();
            let queue = reading(&options.queue, options.checked || options.receipt.is_some());
            let queue = queue.with_files(files.clone());
            match &options.job {
                Some(job) => map::collect(client, &queue, job, options, suggester, output).await,
                None => results::wait(&queue, options, &files, output).await,
            }
        }
        Command::Debug(options) => debug::run(client, space, options, output).await,
        Command::Logs { queue, id, follow } => {
            logs::run(client, &named(queue).task(id), *follow, output).await
        }
        Command::Results {
            queue,
            follow,
            checked,
            trust,
        } => {
            let queue = reading(queue, *checked).trust(crate::authors::resolve_all(client, trust)?);
            results::list(&queue, *follow, output).await
        }
        Command::Show { queue, id } => show::run(client, &named(queue), id, output).await,
        Command::Answers {
            queue,
            id,
            directory,
        } => answers::run(&named(queue).task(id), directory, output).await,
        Command::Ls { queue, state } => match (queue, state) {
            (None, _) => list::queues(space, output).await,
            (Some(queue), None) => list::queue(client, space, &named(queue), output).await,
            (Some(queue), Some(state)) => list::tasks(client, &named(queue), *state, output).await,
        },
        Command::Cancel { queue, ids } => {
            Intervention::Cancel.apply(&named(queue), ids, output).await
        }
        Command::Retry { queue, ids } if ids.is_empty() => {
            manage::retry_all(&named(queue), output).await
        }
        Command::Retry { queue, ids } => {
            Intervention::Retry.apply(&named(queue), ids, output).await
        }
        Command::Rm {
            queue,
            job: Some(job),
            ..
        } => manage::remove_job(&named(queue), job, output).await,
        Command::Rm { queue, ids, .. } => {
            Intervention::Remove.apply(&named(queue), ids, output).await
        }
        Command::Migrate(options) => crate::cluster::migrate::tasks(client, options, output).await,
        Command::Clear { queue, all } => manage::clear(&named(queue), *all, output).await,
    }
}

/// Returns a message if the user has probably mistyped the name of the queue.
async fn hint(queue: &Queue) -> Option<String> {
    let (name, hint) = (queue.name(), queue.hint().await?);
    Some(format!("queue {name:?} has no tasks or no workers; {hint}"))
}

async fn print_hint(queue: &Queue, output: &Output) {
    if let Some(hint) = hint(queue).await {
        output.message(&hint);
    }
}

fn print_dissents(queue: &QueueInfo, output: &Output) {
    if queue.differed > 0 {
        output.message(&format!(
            "queue {:?}: an attester differed in {}; `bts tasks results` names them",
            queue.name,
            terminal::counted(queue.differed, "task"),
        ));
    }
}

/// Attaches a label to the queue, or else a program's command line and the files that it names. A
/// program from `PATH` is not hashed, because `gzip` differs between distributions.
fn with_command(mut queue: Queue, label: &Label, words: &[OsString]) -> Queue {
    if let Some(label) = &label.command {
        return queue.command(label);
    }
    let Some((program, arguments)) = words.split_first() else {
        return queue;
    };
    if Path::new(program).components().count() > 1 {
        queue = queue.program(program);
    }
    let in_scripts: Vec<_> = code_in_scripts(words).collect();
    let files = (arguments.iter().chain(&in_scripts)).filter_map(|argument| file_in(argument));
    let queue = files.fold(queue, Queue::argument_file);
    queue.command(words.join("\0".as_ref()).into_encoded_bytes())
}

/// Returns the file that a fixed argument names, as a whole or as in `--model=FILE`.
fn file_in(argument: &OsStr) -> Option<&Path> {
    let value = argument.to_str().and_then(|text| text.split_once('='));
    let paths = [
        Some(argument.as_ref()),
        value.map(|(_, value)| Path::new(value)),
    ];
    // Such a name means another file in each process.
    let is_own = |path: &Path| {
        let prefixes = [
            "/dev/fd",
            "/dev/stdin",
            "/dev/stdout",
            "/dev/stderr",
            "/proc",
        ];
        prefixes.iter().any(|prefix| path.starts_with(prefix))
    };
    let is_fixed = TextTemplate::parse(argument.as_encoded_bytes()).is_fixed();
    (paths.into_iter().flatten()).find(|path| is_fixed && path.is_file() && !is_own(path))
}

/// Converts a line or a program's output to a field, without changing any byte.
fn field(bytes: Vec<u8>) -> Field {
    match String::from_utf8(bytes) {
        Ok(text) => Field::Text(text),
        Err(error) => Field::Bytes(error.into_bytes()),
    }
}
