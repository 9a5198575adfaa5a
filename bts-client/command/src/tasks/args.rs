//! The command line of `bts tasks`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use bts_client::tasks::{Files, Resume, TaskState};
use clap::{Args, Subcommand};

use super::wrapper::SandboxOptions;
use crate::cluster::migrate::MigrateTasks;
use crate::options::{Limits, Needs, Retention, Schedule, Signers, Working, one_of};
use crate::value::seconds;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a task for each line of stdin, and print the outputs in input order
    ///
    /// The workers of the queue run the tasks. With a PROGRAM, this command also acts as a worker
    /// for its own inputs, but not for other tasks of the queue. Other workers then help only if
    /// they have the same command line, and the same bytes in the files that it names: a program
    /// with a path, and each argument that is a file and is not uploaded. --command replaces this
    /// comparison.
    ///
    /// Empty lines are skipped. Outputs are written to a file or pipe byte for byte.
    ///
    /// Failed inputs are reported on stderr, and the exit code is then 1. The exit code is 141 if
    /// the reader closes the pipe early. With --json, each line is {"task", "result"} or {"task",
    /// "error", "reason"}.
    ///
    /// With --job, the tasks and their results outlive this command, and --resume continues the
    /// job. Without --job, the tasks are removed when the command exits, even if it is interrupted.
    /// The command may be suspended for an hour without losing its tasks.
    ///
    /// With --file and --return, workers need no shared file system. Each downloaded file or
    /// directory is replaced as a whole, and must not overlap another output, an input or the
    /// program. Alternatively, --results gives each input its own directory, in which outputs may
    /// have any names.
    ///
    /// The placeholders are those of GNU parallel. For the input scans/a.tiff, {} is scans/a.tiff,
    /// {.} is scans/a, {/} is a.tiff, {//} is scans, and {/.} is a.
    Map(MapOptions),
    /// Start a worker, which runs a program for each task of a queue, on any number of hosts
    ///
    /// The task replaces each {} in the arguments; `map --help` lists the other placeholders. No
    /// shell is involved, but the program may mistake a task that begins with - for an option. A
    /// placeholder inside the script of `sh -c` is refused: write `sh -c '... "$1"' sh {}`.
    /// Without a placeholder, the program reads the task from stdin: with a line feed if the task
    /// was pushed as a line, and otherwise byte for byte. The program's stdout is the result, byte
    /// for byte.
    ///
    /// An attempt fails if the program's exit code is not 0, if its output exceeds --size-limit, or
    /// if its children outlive it by more than 3 seconds. The worker forwards the program's stderr,
    /// and stores it for `bts tasks logs`. Three exit codes from sysexits.h are special. 65 fails
    /// the task without a retry. 69 means that this worker cannot run the task, and leaves the task
    /// to other workers without using an attempt. 75 retries the task after the number of seconds
    /// in the last line of stdout.
    ///
    /// Execution is at least once: a task can run again, for example if its worker dies. The
    /// program gets the task id in BTS_TASK_ID, the submitter's key in BTS_TASK_SUBMITTER, and the
    /// attempt number in BTS_TASK_ATTEMPT. Each input of `map` has its own id. Different
    /// submitters can choose the same id, so an idempotency key needs both the submitter and the
    /// id. BTS_TASK_SLOT is a number from 0 to --slots minus 1 that is unique among this worker's
    /// running programs, for example to choose a GPU. BTS_TASK_SLOTS lists all slot numbers of a
    /// task with --cores, separated by commas. BTS_TASK_CHECKED is 1 for a checked task (see
    /// --attesters of `push`), and otherwise 0. Without a wrapper, BTS_CONFIG and BTS_SPACE name the
    /// worker's settings and space.
    ///
    /// A task with files (--file or --return of `map` and `push`) runs in a fresh directory below
    /// $TMPDIR that contains only the task's files, so use absolute paths for your own scripts and
    /// data. The worker declines a task with files unless the worker's own client or a client in
    /// --trust pushed it, because the submitter controls all files in the directory, which may
    /// include a Makefile or a Python module. Another client's files also require --sandbox or
    /// --wrap, which hide the worker's key from the program, or else --expose-key.
    ///
    /// The first Ctrl-C or SIGTERM starts a graceful shutdown: running tasks may finish within
    /// --grace. After that time or a second signal, the tasks return to the queue. From the first
    /// signal on, neither a failure nor the worker's death counts against a task, but an exceeded
    /// time limit does. If the signal also reaches the worker's children, as under Slurm, their
    /// tasks return whatever the exit codes. To stop a program, the worker sends SIGTERM to the program and its
    /// children, and SIGKILL 3 seconds later. If the worker dies, even by SIGKILL, its programs and
    /// their children are killed too, which requires /bin/sh.
    ///
    /// A task's own settings override --attempts, --backoff and --keep-results. If both the task
    /// and the worker have a time limit, the shorter limit applies.
    Work(WorkOptions),
    /// Submit a task for each line of stdin, and print the task ids
    ///
    /// A task consists of all bytes of its line, without the line feed. A program that reads the
    /// task from stdin also gets the line feed. Empty lines are skipped.
    ///
    /// With --attesters, the task is checked by redundant execution: each attester runs the task,
    /// and the task succeeds when enough attesters deliver identical bytes.
    Push(PushOptions),
    /// Wait until tasks have finished, and print their outputs
    ///
    /// The exit code is 1 if a task failed or its files were not saved, 2 if the queue has no such
    /// task, and 3 after --timeout. The results stay in the queue. With --json, each line is {"id",
    /// "result"} or {"id", "error", "reason"}.
    ///
    /// For a checked task, stderr and "verdict" name the attesters that agreed, differed, failed or
    /// did not respond. A disputed task counts as failed. Only the submitter of a checked task can
    /// wait for it.
    Wait(WaitOptions),
    /// Run a task locally, as a worker would, to find out why it fails
    ///
    /// A task with files gets a new subdirectory of the current directory, which is kept
    /// afterwards. The queue is not modified. The exit code is 1 if the attempt would fail on a
    /// worker.
    Debug(DebugOptions),
    /// Print the stderr of a task's program, even while it runs
    ///
    /// The first 32 KiB and the last 96 KiB of the latest attempt are kept as long as the task
    /// exists. A line in brackets marks each gap. A checked task has one log for each attester,
    /// which only the submitter can read. `bts tasks ls QUEUE` shows the ids of running tasks. With
    /// --json, each line is {"worker", "attempt", "omitted", "text"}.
    Logs {
        /// The name of the queue
        queue: String,
        /// The id of the task, or CLIENT/ID for a task of another client
        id: String,
        /// Continue until the task has finished
        #[arg(long, short)]
        follow: bool,
    },
    /// Print a JSON object for each finished task of this client
    ///
    /// Each line is {"id", "task", "result"} or {"id", "task", "error", "reason"}. The results stay
    /// in the queue. A task or result that is not UTF-8 is printed as {"bytes": "00ff"}. Failed
    /// tasks do not affect the exit code.
    Results {
        /// The name of the queue
        queue: String,
        /// Also print the tasks that finish later
        #[arg(long, short)]
        follow: bool,
        /// Print only this client's checked tasks, whose results cannot be forged
        #[arg(long)]
        checked: bool,
        /// Also print the tasks that these clients submitted
        #[arg(
            long,
            value_name = "CLIENTS",
            value_delimiter = ',',
            conflicts_with = "checked"
        )]
        trust: Vec<String>,
    },
    /// List the queues and jobs with their task counts, or show one queue
    ///
    /// For one queue, the command shows the workers, and the first running and failed tasks.
    Ls {
        /// The queue to show [default: list all queues]
        queue: Option<String>,
        /// List all tasks in this state instead
        #[arg(long, requires = "queue", value_parser = one_of::<TaskState>(TaskState::ALL.map(TaskState::name)))]
        state: Option<TaskState>,
    },
    /// Show a task's state, attempts, worker, duration, errors and attesters' answers
    Show {
        /// The name of the queue
        queue: String,
        /// The id of the task, or CLIENT/ID for a task of another client
        id: String,
    },
    /// Download each attester's output, log and files for a checked task, to compare them
    ///
    /// Each attester gets a directory with stdout, stderr and files/. The exit code is 1 if a
    /// signed answer cannot be read. With --json, each line is {"attester", "stance", "directory",
    /// "error"}.
    Answers {
        /// The name of the queue
        queue: String,
        /// The id of the checked task
        id: String,
        /// A new or empty directory
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
    /// Cancel tasks, and stop their programs
    Cancel {
        /// The name of the queue
        queue: String,
        /// The ids of the tasks
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
    },
    /// Requeue failed tasks, and reset their attempts
    Retry {
        /// The name of the queue
        queue: String,
        /// Ids of failed or cancelled tasks [default: all failed tasks, but no cancelled tasks]
        #[arg(value_name = "ID")]
        ids: Vec<String>,
    },
    /// Remove finished tasks and their results, or a whole job. The ids can then be reused
    Rm {
        /// The name of the queue
        queue: String,
        /// The ids of the tasks
        #[arg(required_unless_present = "job", value_name = "ID")]
        ids: Vec<String>,
        /// Remove all tasks of this job instead, and stop the running ones. CLIENT/NAME names the
        /// job of another client
        #[arg(long, value_name = "NAME", conflicts_with = "ids")]
        job: Option<String>,
    },
    /// Remove this client's tasks and results from a queue, and stop the running tasks
    Clear {
        /// The name of the queue
        queue: String,
        /// Also remove the tasks and the unread results of other clients
        #[arg(long)]
        all: bool,
    },
    /// Sign this client's tasks anew after `bts cluster migrate`, in all spaces that it may read
    ///
    /// Until then, no client runs or reads these tasks. The exit code is 1 if a task is left, and
    /// stderr says why. You can repeat the command.
    Migrate(MigrateTasks),
}

#[derive(Debug, Args)]
pub(crate) struct MapOptions {
    /// The name of the queue
    pub(super) queue: String,
    /// Run as a persistent job with this name, which must be new. `wait --job` collects the results
    /// on any host. The cluster deletes output files after this client has downloaded them
    #[arg(long, value_name = "NAME")]
    pub(super) job: Option<String>,
    /// If the job exists, keep its successful results, and run the other inputs. Fails if the
    /// command, a file that it names, or a --file has changed since an input succeeded
    #[arg(long, requires = "job")]
    pub(super) resume: bool,
    /// Keep successful results even if the command, the program or the files have changed
    #[arg(long, requires = "resume")]
    keep_done: bool,
    /// Retention time of the job's results [default: until a week after they are read]
    #[arg(long, value_name = "SECONDS", requires = "job", value_parser = seconds)]
    pub(super) keep_results: Option<Duration>,
    /// Number of programs to run concurrently on this host. With 0, only other workers run the
    /// tasks [default: the number of processors]
    #[arg(long, short = 'j', value_name = "NUMBER", requires = "program")]
    pub(super) slots: Option<usize>,
    /// Inputs end with a NUL byte instead of a line feed, as `find -print0` writes them
    #[arg(long, short = '0')]
    pub(super) null: bool,
    #[command(flatten)]
    pub(super) files: FileOptions,
    #[command(flatten)]
    pub(super) saving: DownloadOptions,
    #[command(flatten)]
    pub(super) needs: Needs,
    #[command(flatten)]
    pub(super) limits: Limits,
    #[command(flatten)]
    pub(super) signers: Signers,
    #[command(flatten)]
    pub(super) label: Label,
    /// The program and its arguments, after `--`. The input replaces each {}
    #[arg(last = true, value_name = "PROGRAM")]
    pub(super) program: Vec<OsString>,
    #[command(flatten)]
    pub(super) wrapping: SandboxOptions,
}

#[derive(Debug, Args)]
pub(crate) struct WaitOptions {
    /// The name of the queue
    pub(super) queue: String,
    /// The ids of the tasks
    #[arg(required_unless_present = "job", value_name = "ID")]
    pub(super) ids: Vec<String>,
    /// Print the outputs of this job instead, and download its files, as its `map` does.
    /// CLIENT/NAME names another client's job, whose files are downloaded only with --results or
    /// --return
    #[arg(long, value_name = "NAME", conflicts_with_all = ["ids", "receipt"])]
    pub(super) job: Option<String>,
    /// Save the attesters' signatures of a checked task in this file, for `bts receipt verify`.
    /// Implies --checked
    #[arg(long, value_name = "FILE")]
    pub(super) receipt: Option<PathBuf>,
    /// Reject ordinary tasks, whose results a single client can forge
    #[arg(long)]
    pub(super) checked: bool,
    /// Download this file or directory, which `push` must have requested. The input replaces each
    /// {}. Can be repeated
    #[arg(long = "return", value_name = "PATH", conflicts_with = "results")]
    returned: Vec<String>,
    /// Like --return, but if the task did not create the path, delete the previously downloaded
    /// copy
    #[arg(long, value_name = "PATH", conflicts_with = "results")]
    return_optional: Vec<String>,
    #[command(flatten)]
    pub(super) saving: DownloadOptions,
}

#[derive(Debug, Args)]
pub(crate) struct DebugOptions {
    /// The name of the queue
    pub(super) queue: String,
    /// The id of your task, or the input of a failed task
    pub(super) id: String,
    /// Allow CLIENT/ID to name tasks of these clients. Their inputs and files can often execute
    /// code on this host
    #[arg(long, value_name = "CLIENTS", value_delimiter = ',')]
    pub(super) trust: Vec<String>,
    /// The program and its arguments, after `--`, as for `work`. Without a program, the command
    /// only creates the task's directory
    #[arg(last = true, value_name = "PROGRAM")]
    pub(super) program: Vec<OsString>,
    #[command(flatten)]
    pub(super) wrapping: SandboxOptions,
}

#[derive(Debug, Args)]
pub(crate) struct WorkOptions {
    /// The name of the queue
    pub(super) queue: String,
    /// Run only tasks that these clients or this client submitted. Their files also need
    /// --sandbox, --wrap or --expose-key. Each client is a name, a public key or a certificate file
    #[arg(long, value_name = "CLIENTS", value_delimiter = ',')]
    pub(super) trust: Vec<String>,
    /// All tasks have files, so fail at once if those of --trust would be declined
    #[arg(long, hide = true)]
    pub(super) expect_files: bool,
    #[command(flatten)]
    pub(super) working: Working,
    #[command(flatten)]
    pub(super) limits: Limits,
    #[command(flatten)]
    pub(super) retention: Retention,
    #[command(flatten)]
    pub(super) label: Label,
    /// The program and its arguments, after `--`. The task replaces each {}
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    pub(super) program: Vec<OsString>,
    #[command(flatten)]
    pub(super) wrapping: SandboxOptions,
}

#[derive(Debug, Args)]
pub(crate) struct PushOptions {
    /// The name of the queue
    pub(super) queue: String,
    #[command(flatten)]
    pub(super) schedule: Schedule,
    /// Like --after, for all ids in a file, one per line, as `push` prints them
    #[arg(long, value_name = "FILE")]
    pub(super) after_file: Option<PathBuf>,
    /// Tasks end with a NUL byte instead of a line feed, as `find -print0` writes them
    #[arg(long, short = '0')]
    pub(super) null: bool,
    #[command(flatten)]
    pub(super) files: FileOptions,
    /// Submit the tasks for `wait --results DIR`. Outputs may then have any names, including
    /// wildcards
    #[arg(long, value_name = "DIR")]
    pub(super) results: Option<PathBuf>,
    #[command(flatten)]
    pub(super) needs: Needs,
    #[command(flatten)]
    pub(super) limits: Limits,
    #[command(flatten)]
    pub(super) retention: Retention,
    #[command(flatten)]
    pub(super) signers: Signers,
}

#[derive(Debug, Args)]
pub(crate) struct Label {
    /// Identify the program by this label, instead of by its command line and files. Only workers
    /// with the same label help a `map`. Use it for builds for different processors, or if the
    /// command line names a file that changes
    #[arg(long, value_name = "LABEL")]
    pub(super) command: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct FileOptions {
    /// A file or directory to upload into the task's directory on the worker: a relative path, in
    /// which the input replaces each {}. Can be repeated
    #[arg(long = "file", value_name = "PATH")]
    sent: Vec<String>,
    /// A file or directory that the task must create, and that is downloaded under the same name.
    /// The syntax is that of --file, but with --results the path may contain the wildcards *, ? and
    /// [...]: quote them
    #[arg(long = "return", value_name = "PATH")]
    returned: Vec<String>,
    /// Like --return, but the task need not create the path. The previously downloaded copy is then
    /// deleted
    #[arg(long, value_name = "PATH")]
    return_optional: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct DownloadOptions {
    /// Give each task a directory in DIR, with stdout, stderr, status.json, and the downloaded
    /// files in files/. Failed tasks are saved in DIR/failed
    #[arg(long, value_name = "DIR")]
    pub(super) results: Option<PathBuf>,
    /// Also overwrite outputs that were modified after BTS saved them, and files (but not
    /// directories) that BTS did not save. Without this option, these paths are kept, and their
    /// task counts as failed
    #[arg(long)]
    pub(super) overwrite: bool,
}

impl Command {
    /// Returns whether the command handles Ctrl-C and SIGTERM itself.
    pub(crate) fn handles_interruption(&self) -> bool {
        matches!(self, Self::Work(_) | Self::Map(_))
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
    /// Returns whether the command has side effects besides printing.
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

impl DownloadOptions {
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
