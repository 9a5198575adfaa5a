//! The command line of `bts tasks`.

use std::ffi::OsString;
use std::num::{NonZeroU32, NonZeroUsize};
use std::path::PathBuf;
use std::time::Duration;

use bts_client::tasks::{Check, Files, Priority, Resume, TaskState, Tasks};
use bts_client::{Client, Field, Lease, Space};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand, value_parser};
use serde::de::DeserializeOwned;

use super::wrapper::Wrapping;
use crate::authors;
use crate::exit::Failure;
use crate::value::{seconds, seconds_or_zero, size};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a task for each line of the standard input, and print the outputs in the same order
    ///
    /// Example: find . -type f | bts tasks map hashes -- sha256sum {} > sums
    ///
    /// The workers of the queue run the tasks. With a PROGRAM, this command also runs its own
    /// inputs as `work` does, but no other tasks of the queue. It warns if a worker with another
    /// command delivers a result, so give each program a queue of its own.
    ///
    /// Empty lines are skipped. Outputs reach a file or pipe byte for byte.
    ///
    /// Inputs that fail are reported on stderr, and the exit code is then 1. It is 141 if the
    /// reader closes the pipe early. With --json, each line is {"task", "result"} or {"task",
    /// "error", "reason"}.
    ///
    /// With --job, the tasks and their results stay without this command, and --resume continues
    /// the job. Without, the tasks leave the queue when the command ends, even if it is
    /// interrupted. It may sleep for an hour.
    ///
    /// With --file and --return, workers need no shared file system. Each returned file or
    /// directory is replaced whole, and must not overlap another one, an input or the program.
    /// --results gives each input a directory instead, into which any names may return.
    /// Example: ls scans/*.tiff | bts tasks map ocr --job night --file {} --file model --return 'out/*' --results results -- ./ocr {}
    ///
    /// The placeholders are those of GNU parallel. For the input scans/a.tiff, {} is scans/a.tiff,
    /// {.} is scans/a, {/} is a.tiff, {//} is scans, and {/.} is a.
    Map(MapOptions),
    /// Run a program for each task of a queue. Start this command on any number of hosts
    ///
    /// Example: bts tasks work hashes -- sha256sum {}
    ///
    /// The task replaces each {} in the arguments; `map --help` has the other placeholders. No
    /// shell sees it, but the program may take a task that begins with - for an option. Without a
    /// placeholder, the program reads the task from its standard input: with a line feed if the
    /// task was pushed as a line, and otherwise byte for byte. Its standard output is the result,
    /// byte for byte.
    ///
    /// An attempt fails if the program's exit code is not 0, if its output exceeds --size-limit, or
    /// if its children outlive it by more than 3 seconds. The worker passes the program's standard
    /// error on, and stores it for `bts tasks logs`. Three exit codes of sysexits.h mean more: with
    /// 65, the task fails without a further attempt. With 69, this worker lacks something, and
    /// leaves the task to others without using an attempt. With 75, the next attempt is due after
    /// the seconds in the last line of the standard output.
    ///
    /// A task can run more than once, for example if its worker dies. The program gets the id of
    /// the task in BTS_TASK_ID, the key of its submitter in BTS_TASK_SUBMITTER, and the number of
    /// the attempt in BTS_TASK_ATTEMPT. Each input of `map` has an id of its own. BTS_TASK_SLOT is
    /// a number from 0 to --slots minus 1 that no other running program of this worker has, for
    /// example to choose a GPU. BTS_TASK_SLOTS has all such numbers of a task with --cores,
    /// separated by commas. BTS_TASK_CHECKED is 1 for a checked task, and otherwise 0.
    ///
    /// A task with files (--file or --return of `map` and `push`) runs in a fresh directory below
    /// $TMPDIR, which has only these files. So name your own scripts and data by absolute paths.
    /// The submitter chooses all files there, which may include a Makefile or a Python module. So
    /// the worker declines such a task unless its own client or one of --trust has pushed it. A
    /// checked task with files also needs --sandbox or --wrap, which keep the worker's key from the
    /// program.
    ///
    /// After the first Ctrl-C or SIGTERM, running tasks may finish within --grace. After that time
    /// or a second signal, they return to the queue. From the first signal on, no failure counts
    /// against them, nor does the death of the worker. To stop a program, the worker sends SIGTERM
    /// to it and its children, and SIGKILL 3 seconds later. If the worker dies, even by SIGKILL,
    /// its programs and their children are killed too. This needs /bin/sh.
    ///
    /// The settings of a task take precedence over --attempts, --backoff and --keep-results. Of two
    /// time limits, the shorter one applies.
    Work(WorkOptions),
    /// Add a task for each line of the standard input, and print the ids of the tasks
    ///
    /// A task has all bytes of its line, except for the line feed. A program that reads the task
    /// from its standard input gets the line feed too. Empty lines are skipped.
    ///
    /// With --attesters, the task is checked: each of these attesters runs it, and it succeeds when
    /// enough of them deliver equal bytes.
    /// Example: echo hello.tar.gz | bts tasks push builds --id hello --attesters paris,oslo,lima,kyoto --agree 3
    Push(PushOptions),
    /// Wait until tasks have finished, and print their outputs
    ///
    /// The exit code is 1 if a task has failed or its files were not saved, 2 if the queue has no
    /// such task, and 3 after --timeout. The results stay in the queue. With --json, each line is
    /// {"id", "result"} or {"id", "error", "reason"}.
    ///
    /// For a checked task, stderr and "verdict" name the attesters that agree, differ, have failed
    /// or not answered. A disputed task counts as failed. Only the client that has pushed a checked
    /// task can wait for it.
    Wait(WaitOptions),
    /// Run a program for a task on this machine, as a worker would, to find out why it fails
    ///
    /// Example: bts tasks debug ocr scans/a.tiff -- ./ocr {}
    ///
    /// A task with files gets a new directory below the current one, which stays. Nothing in the
    /// queue changes. The exit code is 1 if a worker would let the attempt fail.
    Debug(DebugOptions),
    /// Print the standard error of a task's program, also while it runs
    ///
    /// The first 32 KiB and the last 96 KiB of the latest attempt stay as long as the task does. A
    /// line in brackets marks each cut. A checked task has a log for each attester, which only its
    /// submitter can read. `bts tasks ls QUEUE` shows the ids of running tasks. With --json, each
    /// line is {"worker", "attempt", "omitted", "text"}.
    Logs {
        /// The name of the queue.
        queue: String,
        id: String,
        /// Continue until the task has finished
        #[arg(long, short)]
        follow: bool,
    },
    /// Print a JSON object for each finished task of this client: {"id", "task", "result"} or
    /// {"id", "task", "error", "reason"}
    ///
    /// The results stay in the queue. A task or result that is not UTF-8 is printed as {"bytes":
    /// "00ff"}. Failed tasks do not change the exit code.
    Results {
        /// The name of the queue.
        queue: String,
        /// Also print the tasks that finish later
        #[arg(long, short)]
        follow: bool,
        /// Print only the checked tasks of this client, whose results nobody can forge
        #[arg(long)]
        checked: bool,
        /// Also print the tasks that these clients have pushed
        #[arg(
            long,
            value_name = "CLIENTS",
            value_delimiter = ',',
            conflicts_with = "checked"
        )]
        trust: Vec<String>,
    },
    /// List the queues and their jobs with their counts, or show one queue with its workers, and
    /// its first running and failed tasks
    Ls {
        queue: Option<String>,
        /// List all tasks in this state instead
        #[arg(long, requires = "queue", value_parser = one_of::<TaskState>(TaskState::ALL.map(TaskState::name)))]
        state: Option<TaskState>,
    },
    /// Show the state, attempts, worker, duration and errors of a task, and the answers to a
    /// checked one
    Show { queue: String, id: String },
    /// Save the output, the log and the files of each attester of a checked task, to compare them
    ///
    /// Example: bts tasks answers builds hello answers && diff -r answers/paris answers/kyoto
    ///
    /// Each attester gets a directory with stdout, stderr and files/. The exit code is 1 if a
    /// signed answer cannot be read. With --json, each line is {"attester", "stance", "directory",
    /// "error"}.
    Answers {
        /// The name of the queue.
        queue: String,
        id: String,
        /// A new or empty directory
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
    /// Cancel tasks, and stop their programs
    Cancel {
        /// The name of the queue.
        queue: String,
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
    },
    /// Return failed tasks to the queue, with all their attempts
    Retry {
        /// The name of the queue.
        queue: String,
        /// Ids of failed or cancelled tasks [default: all that have failed, and no cancelled one]
        #[arg(value_name = "ID")]
        ids: Vec<String>,
    },
    /// Remove finished tasks with their results, or a whole job. Their ids are then free again
    Rm {
        /// The name of the queue.
        queue: String,
        #[arg(required_unless_present = "job", value_name = "ID")]
        ids: Vec<String>,
        /// Remove all tasks of this job instead, and stop the running ones. CLIENT/NAME names the
        /// job of another client
        #[arg(long, value_name = "NAME", conflicts_with = "ids")]
        job: Option<String>,
    },
    /// Remove all tasks and results of a queue, and stop the running tasks
    Clear { queue: String },
}

#[derive(Debug, Args)]
pub(crate) struct MapOptions {
    /// The name of the queue.
    pub(super) queue: String,
    /// Keep the tasks and their results under this name, which must be new. `wait --job` collects
    /// the results on any host. The cluster deletes returned files once this client has saved them
    #[arg(long, value_name = "NAME")]
    pub(super) job: Option<String>,
    /// If the job exists, keep its successes, and run the other inputs. Fails if the command, the
    /// program or a file of --file has changed since a success
    #[arg(long, requires = "job")]
    pub(super) resume: bool,
    /// Also keep the successes of another command, another program or other files
    #[arg(long, requires = "resume")]
    keep_done: bool,
    /// How long the results of the job stay [default: 604800, a week]
    #[arg(long, value_name = "SECONDS", requires = "job", value_parser = seconds)]
    pub(super) keep_results: Option<Duration>,
    /// Number of programs to run here at the same time. With 0, only other workers run them
    /// [default: the number of processors]
    #[arg(long, short = 'j', value_name = "NUMBER", requires = "program")]
    pub(super) slots: Option<usize>,
    /// Inputs end with a NUL byte instead of a line feed, as `find -print0` writes them
    #[arg(long, short = '0')]
    pub(super) null: bool,
    #[command(flatten)]
    pub(super) files: FileOptions,
    #[command(flatten)]
    pub(super) saving: Saving,
    #[command(flatten)]
    pub(super) needs: Needs,
    #[command(flatten)]
    pub(super) limits: Limits,
    #[command(flatten)]
    pub(super) checking: Checking,
    /// The program and its arguments, after `--`. The input replaces each {}
    #[arg(last = true, value_name = "PROGRAM")]
    pub(super) program: Vec<OsString>,
    #[command(flatten)]
    pub(super) wrapping: Wrapping,
}

#[derive(Debug, Args)]
pub(crate) struct WaitOptions {
    /// The name of the queue.
    pub(super) queue: String,
    #[arg(required_unless_present = "job", value_name = "ID")]
    pub(super) ids: Vec<String>,
    /// Print the outputs of this job instead, and save its files, as its `map`
    /// does. CLIENT/NAME names the job of another client, whose files only --results or --return
    /// save
    #[arg(long, value_name = "NAME", conflicts_with_all = ["ids", "receipt"])]
    pub(super) job: Option<String>,
    /// Save the attesters' signatures of a checked task in this file, for `bts verify`. Implies
    /// --checked
    #[arg(long, value_name = "FILE")]
    pub(super) receipt: Option<PathBuf>,
    /// Refuse ordinary tasks, whose results one client can forge
    #[arg(long)]
    pub(super) checked: bool,
    /// Save this file or directory, which the push has asked for. The input replaces each {}.
    /// Repeat the option for several
    #[arg(long = "return", value_name = "PATH", conflicts_with = "results")]
    returned: Vec<String>,
    /// Like --return, but if the task has not created it, remove the one that was saved earlier
    #[arg(long, value_name = "PATH", conflicts_with = "results")]
    return_optional: Vec<String>,
    #[command(flatten)]
    pub(super) saving: Saving,
}

#[derive(Debug, Args)]
pub(crate) struct DebugOptions {
    /// The name of the queue.
    pub(super) queue: String,
    /// The id of your task, or the input of one that has failed
    pub(super) id: String,
    /// Let CLIENT/ID name the tasks of these clients. Their inputs and files can often run code
    /// here
    #[arg(long, value_name = "CLIENTS", value_delimiter = ',')]
    pub(super) trust: Vec<String>,
    /// The program and its arguments, after `--`, as for `work`. Without it, the command only makes
    /// the directory
    #[arg(last = true, value_name = "PROGRAM")]
    pub(super) program: Vec<OsString>,
    #[command(flatten)]
    pub(super) wrapping: Wrapping,
}

#[derive(Debug, Args)]
pub(crate) struct WorkOptions {
    /// The name of the queue.
    pub(super) queue: String,
    /// Number of tasks to run at the same time. A task with --cores counts as several [default: the
    /// number of processors]
    #[arg(long, short = 'j', value_name = "NUMBER")]
    pub(super) slots: Option<NonZeroUsize>,
    /// The memory that the tasks may need together, such as 64G [default: what the host, its
    /// container and Slurm allow]
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub(super) memory: Option<u64>,
    /// Run only the tasks that these clients, or this one, have pushed, and accept their files.
    /// Each is a name, a public key or a certificate file
    #[arg(long, value_name = "CLIENTS", value_delimiter = ',')]
    pub(super) trust: Vec<String>,
    /// Run the tasks with files of all clients. Each of them can then often run code of its own
    /// here
    #[arg(long, conflicts_with = "trust")]
    pub(super) files_from_anybody: bool,
    /// Exit when all tasks of the queue have finished, except for the runs of other attesters
    #[arg(long)]
    pub(super) until_empty: bool,
    /// Exit when this worker has run no task for this time and none is waiting, even if other
    /// workers are still busy
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    pub(super) idle_timeout: Option<Duration>,
    /// How long running tasks may continue after Ctrl-C or SIGTERM
    #[arg(long, value_name = "SECONDS", default_value = "25", value_parser = seconds_or_zero)]
    pub(super) grace: Duration,
    #[command(flatten)]
    pub(super) limits: Limits,
    #[command(flatten)]
    pub(super) keep: Keep,
    /// About how many finished tasks without --keep-results this client keeps. The oldest ones are
    /// dropped first [default: 100000]
    #[arg(long, value_name = "NUMBER")]
    pub(super) results_max: Option<u64>,
    /// Time after which other workers get the tasks if this one stops responding, in whole seconds.
    /// Tasks may run longer
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = Lease::TTL_DEFAULT.as_secs(),
        value_parser = value_parser!(u64).range(Lease::TTL_MIN.as_secs()..=Lease::TTL_MAX.as_secs())
    )]
    pub(super) claim_ttl: u64,
    /// The program and its arguments, after `--`. The task replaces each {}
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    pub(super) program: Vec<OsString>,
    #[command(flatten)]
    pub(super) wrapping: Wrapping,
}

#[derive(Debug, Args)]
pub(crate) struct PushOptions {
    /// The name of the queue.
    pub(super) queue: String,
    /// The id of the task; the input must be one line. While this client has a task with this id,
    /// even a finished one, the push adds nothing
    #[arg(long)]
    pub(super) id: Option<String>,
    /// Let the tasks start only after this time
    #[arg(long, value_name = "SECONDS", value_parser = seconds_or_zero)]
    pub(super) delay: Option<Duration>,
    /// Workers take tasks by priority, and then roughly the oldest first
    #[arg(long, default_value = "normal", value_parser = one_of::<Priority>(["low", "normal", "high"]))]
    pub(super) priority: Priority,
    /// Let the tasks wait until this task of the same queue is done, and fail if it fails. Repeat
    /// the option for several tasks
    #[arg(long, value_name = "ID")]
    pub(super) after: Vec<String>,
    /// Like --after, for all ids in a file that has one on each line, as `push` prints them
    #[arg(long, value_name = "FILE")]
    pub(super) after_file: Option<PathBuf>,
    /// Tasks end with a NUL byte instead of a line feed, as `find -print0` writes them
    #[arg(long, short = '0')]
    pub(super) null: bool,
    #[command(flatten)]
    pub(super) files: FileOptions,
    /// Push the tasks for `wait --results DIR`. They may then return any names, also by wildcards
    #[arg(long, value_name = "DIR")]
    pub(super) results: Option<PathBuf>,
    #[command(flatten)]
    pub(super) needs: Needs,
    #[command(flatten)]
    pub(super) limits: Limits,
    #[command(flatten)]
    pub(super) keep: Keep,
    #[command(flatten)]
    pub(super) checking: Checking,
}

#[derive(Debug, Args)]
pub(crate) struct FileOptions {
    /// A file or directory that the task brings into its directory on the worker: a relative path,
    /// in which the input replaces each {}. Repeat the option for several
    #[arg(long = "file", value_name = "PATH")]
    sent: Vec<String>,
    /// A file or directory that the task must create, and that comes back under the same name. Like
    /// --file, but with --results it may have the wildcards *, ? and [...]: quote them
    #[arg(long = "return", value_name = "PATH")]
    returned: Vec<String>,
    /// Like --return, but the task need not create it. The one that was saved earlier is then
    /// removed
    #[arg(long, value_name = "PATH")]
    return_optional: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Saving {
    /// Give each task a directory in DIR, with stdout, stderr, status.json, and its returned files
    /// in files/. Those of failed tasks are in DIR/failed
    #[arg(long, value_name = "DIR")]
    pub(super) results: Option<PathBuf>,
    /// Also replace outputs that have changed since BTS has saved them, and files that it has not
    /// saved, but no such directory. Otherwise these stay, and their task counts as failed
    #[arg(long)]
    pub(super) overwrite: bool,
}

#[derive(Debug, Args)]
pub(super) struct Checking {
    /// Let only these clients, and this one, run, cancel or remove the tasks. Every reader checks
    /// their signatures. Each is a name, a public key or a certificate file [default: all clients]
    #[arg(
        long,
        value_name = "CLIENTS",
        value_delimiter = ',',
        conflicts_with = "attesters"
    )]
    workers: Vec<String>,
    /// Let each of these clients run each task, and compare their results. Each is a name, a public
    /// key or a certificate file
    #[arg(long, value_name = "ATTESTERS", value_delimiter = ',')]
    pub(super) attesters: Vec<String>,
    /// How many of the --attesters must deliver equal bytes [default and minimum: a majority]
    #[arg(long, value_name = "NUMBER", requires = "attesters")]
    agree: Option<usize>,
    /// Time after which a task without agreement is disputed [default: 604800, a week]
    #[arg(long, value_name = "SECONDS", requires = "attesters", value_parser = seconds)]
    deadline: Option<Duration>,
}

#[derive(Debug, Args)]
pub(super) struct Needs {
    /// Number of slots of its worker that each task occupies
    #[arg(long, value_name = "NUMBER", default_value = "1")]
    cores: NonZeroUsize,
    /// The memory that each task needs, such as 8G. Workers count it, but do not enforce it
    #[arg(long, value_name = "SIZE", default_value = "0", hide_default_value = true, value_parser = size)]
    memory: u64,
}

#[derive(Debug, Args)]
pub(crate) struct Limits {
    /// Attempts per task, including the first [default: 3]
    #[arg(long, value_name = "NUMBER")]
    pub(crate) attempts: Option<NonZeroU32>,
    /// Delay after the first failed attempt. It doubles with each further one [default: 3]
    #[arg(long, value_name = "SECONDS", value_parser = seconds_or_zero)]
    pub(crate) backoff: Option<Duration>,
    /// Time after which an attempt is stopped, and counts as failed [default: none]
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    pub(crate) time_limit: Option<Duration>,
}

#[derive(Debug, Args)]
pub(super) struct Keep {
    /// How long finished tasks stay, whatever room they need. With 0, only failed ones stay
    /// [default: a day, or until a worker needs their room]
    #[arg(long, value_name = "SECONDS", value_parser = seconds_or_zero)]
    pub(super) keep_results: Option<Duration>,
}

impl Command {
    /// Returns whether the command handles Ctrl-C and SIGTERM itself.
    pub(crate) fn handles_interruption(&self) -> bool {
        matches!(self, Self::Work(_) | Self::Map(_))
    }
}

impl Limits {
    /// Returns the queue with these settings.
    pub(crate) fn queue(
        &self,
        space: &Space,
        name: &str,
        keep_results: Option<Duration>,
    ) -> Tasks<Field, Field> {
        let mut queue = space.tasks(name);
        if let Some(attempts) = self.attempts {
            queue = queue.attempts(attempts.get());
        }
        if let Some(delay) = self.backoff {
            queue = queue.backoff(delay);
        }
        if let Some(limit) = self.time_limit {
            queue = queue.time_limit(limit);
        }
        if let Some(time) = keep_results {
            queue = queue.keep_results(time);
        }
        queue
    }
}

impl Needs {
    pub(super) fn apply(&self, queue: Tasks<Field, Field>) -> Tasks<Field, Field> {
        queue.cores(self.cores.get()).memory(self.memory)
    }

    pub(super) fn are_stated(&self) -> bool {
        self.cores.get() > 1 || self.memory > 0
    }
}

impl FileOptions {
    pub(super) fn returns_any(&self) -> bool {
        !self.returned.is_empty() || !self.return_optional.is_empty()
    }

    pub(crate) fn files(&self) -> Files {
        let files = outputs(&self.returned, &self.return_optional);
        self.sent
            .iter()
            .fold(files, |files, path| files.sending(path))
    }
}

impl WaitOptions {
    pub(super) fn files(&self) -> Files {
        let files = outputs(&self.returned, &self.return_optional);
        let files = self.receipt.iter().fold(files, Files::protecting);
        self.saving.apply(files)
    }

    pub(super) fn names_files(&self) -> bool {
        !self.returned.is_empty() || !self.return_optional.is_empty()
    }
}

impl MapOptions {
    /// Returns whether the command does more than to print.
    pub(super) fn has_effects(&self) -> bool {
        self.job.is_some() || self.files.returns_any() || self.saving.results.is_some()
    }

    pub(super) fn resume(&self) -> Resume {
        match (self.resume, self.keep_done) {
            (false, _) => Resume::No,
            (true, false) => Resume::Yes,
            (true, true) => Resume::KeepDone,
        }
    }
}

impl Saving {
    pub(super) fn apply(&self, mut files: Files) -> Files {
        if let Some(directory) = &self.results {
            files = files.results(directory);
        }
        if self.overwrite {
            files = files.overwriting();
        }
        files
    }
}

fn outputs(required: &[String], optional: &[String]) -> Files {
    let required = required.iter().map(String::as_str);
    let files = required.fold(Files::default(), Files::returning);
    let optional = optional.iter().map(String::as_str);
    optional.fold(files, Files::returning_optional)
}

impl Checking {
    /// Returns the queue with the workers or the attesters that the user has named.
    pub(super) fn apply(
        &self,
        client: &Client,
        queue: Tasks<Field, Field>,
    ) -> Result<Tasks<Field, Field>, Failure> {
        if !self.workers.is_empty() {
            return Ok(queue.with_workers(authors::resolve_all(client, &self.workers)?));
        }
        if self.attesters.is_empty() {
            return Ok(queue);
        }
        let check = Check::by(authors::resolve_all(client, &self.attesters)?);
        Ok(queue.checked(check.agree(self.agree).deadline(self.deadline))?)
    }
}

/// Parses one of these names, as serde does for HTTP.
fn one_of<T: DeserializeOwned + Clone + Send + Sync + 'static>(
    names: impl Into<PossibleValuesParser>,
) -> impl TypedValueParser<Value = T> {
    let parse = |name: String| serde_json::from_value(name.into());
    names.into().try_map(parse)
}
