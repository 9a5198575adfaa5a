//! `bts tasks`: a task farm from the shell.

mod list;
mod push;
mod results;
mod spinner;
mod work;

use std::num::NonZeroUsize;
use std::time::Duration;

use bts_client::tasks::{Order, Priority, TaskError, Tasks};

use bts_client::{Field, Space};
use clap::{Args, Subcommand, ValueEnum};

use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::value::seconds;

/// A queue of `bts tasks`. The command writes tasks and results as text, or as bytes if they are not UTF-8.
type Queue = Tasks<Field, Field>;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Add a task for each non-empty line of the standard input, and print the ids of the tasks
    ///
    /// A task has all bytes of its line, except for the line feed.
    Push {
        queue: String,
        #[command(flatten)]
        options: PushOptions,
    },
    /// Run a program for each task, until the queue is closed and all tasks have ended, or until Ctrl-C
    ///
    /// The program reads the task from its standard input, and writes the result to its standard output. Both arrive byte for
    /// byte: no line feed is added or removed. If the program fails, the task is tried again, until it has used its --attempts.
    /// Run the same command on any number of hosts.
    ///
    /// If the program fails, the end of its standard error becomes the error of the task. Otherwise its standard error is
    /// discarded, so let the program write logs to a file.
    ///
    /// A task can run more than once, for example if its worker dies. The environment variable BTS_TASK_ID contains the id of the
    /// task, which is the same in every attempt. Use it to make side effects idempotent.
    ///
    /// If the worker dies, even by SIGKILL, the program and its process group are killed too. This needs /bin/sh.
    Work {
        queue: String,
        #[command(flatten)]
        options: WorkOptions,
    },
    /// Print a JSON object for each finished task: {"id", "task", "result"} or {"id", "task", "error"}
    ///
    /// A task or result that is not UTF-8 is printed as {"bytes": "00ff"}.
    ///
    /// Several readers share the results. After a crash, a result may be printed again, with the same id. The command ends when the
    /// queue is closed and all results are read. Failed tasks do not change the exit code.
    ///
    /// Printed results are removed from the queue, but failed tasks stay for `retry`. On Linux, `bts` removes a result only after
    /// the next program in the pipe has read it, so `| head` loses nothing. Use --count on other systems, and if another program
    /// is between `bts` and `head`.
    Results {
        queue: String,
        /// Exit after this number of results, including failures and results that earlier runs left
        #[arg(long, value_name = "NUMBER")]
        count: Option<u64>,
    },
    /// Count the tasks in each state, and list the running and the failed ones. Results that were read are not counted
    Ls { queue: String },
    /// Return failed tasks to the queue
    Retry {
        queue: String,
        /// Ids of tasks [default: all that have failed]
        #[arg(value_name = "ID")]
        ids: Vec<String>,
    },
    /// Cancel tasks, including running ones
    Cancel {
        queue: String,
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
    },
    /// Refuse new tasks; `work` and `results` then exit when nothing is left for them
    Close { queue: String },
    /// Delete all tasks and results, and reopen the queue. Stop all workers first
    Clear { queue: String },
}

#[derive(Debug, Args)]
pub(crate) struct PushOptions {
    /// Priority of the tasks. Only `work --order priority` respects it
    #[arg(long, value_enum, default_value_t)]
    priority: PriorityArg,
    /// Let the new tasks wait until this task of the same queue has finished. Repeat the option to wait for several tasks. Tasks
    /// that are no longer in the queue count as finished. If a dependency fails or is cancelled, the new tasks fail too
    #[arg(long, value_name = "ID")]
    after: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct WorkOptions {
    /// Number of tasks to run at the same time [default: the number of processors]
    #[arg(long, short, value_name = "NUMBER")]
    jobs: Option<NonZeroUsize>,
    /// Heartbeat timeout in seconds. If a worker stops responding, others usually get its tasks after one to two timeouts
    #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = seconds)]
    heartbeat_timeout: Duration,
    /// Attempts per task, including the first
    #[arg(long, value_name = "NUMBER", default_value_t = 3)]
    attempts: u32,
    /// Which task to start next
    #[arg(long, value_enum, default_value_t)]
    order: OrderArg,
    /// The program and its arguments
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    program: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
enum PriorityArg {
    Low,
    #[default]
    Normal,
    High,
}

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
enum OrderArg {
    /// Any task
    #[default]
    Any,
    /// Tasks with a higher priority first
    Priority,
    /// Roughly the oldest tasks first
    Oldest,
}

impl Command {
    /// Returns whether the command handles interrupts itself. It then returns its tasks to the queue, or confirms its results.
    pub(crate) fn handles_interruption(&self) -> bool {
        matches!(self, Self::Work { .. } | Self::Results { .. })
    }
}

pub(crate) async fn run(
    space: &Space,
    command: &Command,
    output: &Output,
) -> Result<Exit, Failure> {
    let queue = |name: &str| -> Queue { space.tasks(name) };
    match command {
        Command::Work {
            queue: name,
            options,
        } => work::run(queue(name), options, space.size_limit(), output).await,
        Command::Results { queue: name, count } => results::run(&queue(name), *count, output).await,
        Command::Push {
            queue: name,
            options,
        } => push::run(&queue(name), options, output).await,
        Command::Ls { queue: name } => list::run(&queue(name), output).await,
        Command::Retry { queue: name, ids } => {
            let retried = queue(name).retry(ids).await?;
            print_count(output, "retried", retried, "failed tasks are tried again")
        }
        Command::Cancel { queue: name, ids } => {
            let mut cancelled = 0;
            for id in ids {
                cancelled += usize::from(queue(name).cancel(id).await?);
            }
            print_count(output, "cancelled", cancelled, "tasks cancelled")?;
            Ok(if cancelled == ids.len() {
                Exit::Done
            } else {
                Exit::NotFound
            })
        }
        Command::Close { queue: name } => {
            queue(name).close().await?;
            Ok(Exit::Done)
        }
        Command::Clear { queue: name } => {
            let removed = queue(name).clear().await?;
            print_count(output, "removed", removed, "tasks removed")
        }
    }
}

fn print_count(output: &Output, name: &str, number: usize, text: &str) -> Result<Exit, Failure> {
    output.line(&match output.json {
        true => format!("{{\"{name}\":{number}}}"),
        false => format!("{number} {text}"),
    })?;
    Ok(Exit::Done)
}

impl From<PriorityArg> for Priority {
    fn from(priority: PriorityArg) -> Self {
        match priority {
            PriorityArg::Low => Self::Low,
            PriorityArg::Normal => Self::Normal,
            PriorityArg::High => Self::High,
        }
    }
}

impl From<OrderArg> for Order {
    fn from(order: OrderArg) -> Self {
        match order {
            OrderArg::Any => Self::Any,
            OrderArg::Priority => Self::Priority,
            OrderArg::Oldest => Self::Oldest,
        }
    }
}

impl From<TaskError> for Failure {
    fn from(error: TaskError) -> Self {
        match error {
            TaskError::Space(error) => error.into(),
            TaskError::Closed { .. } => Self::new(
                Exit::Refused,
                format!("{error}; `bts tasks clear` reopens it, but deletes its tasks and results"),
            ),
            TaskError::InvalidId { .. } | TaskError::Unstorable { .. } => {
                Self::new(Exit::Usage, error)
            }
            _ => Self::new(Exit::Failed, error),
        }
    }
}
