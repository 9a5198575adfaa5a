//! `bts tasks work`: runs a program for each task.

use std::env;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bts_client::Field;
use bts_client::text::escape;
use indicatif::ProgressBar;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{ChildStdin, Command};
use tokio::sync::watch;

use super::push::field;
use super::spinner::spinner;
use super::{Queue, WorkOptions};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::process_tree::ProcessTree;

/// If a program fails, the error contains up to this many bytes from the end of its standard error.
const ERROR_BYTES: usize = 400;
/// How long to keep reading after the program has exited. Daemons that it started may keep its output open forever.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn run(
    queue: Queue,
    work: &WorkOptions,
    size_limit: u64,
    output: &Output,
) -> Result<Exit, Failure> {
    let program: Arc<[String]> = work.program.clone().into();
    check(&program)?;
    let jobs = work.jobs.map_or_else(processors, usize::from);
    let queue = queue
        .heartbeat_timeout(work.heartbeat_timeout)
        .attempts(work.attempts)
        .order(work.order.into());
    let tally = Arc::new(Mutex::new(AttemptCounts::new(queue.name())));
    let (shared, name) = (Arc::clone(&tally), queue.name());
    let worked = queue.work_with(jobs, move |task, progress| {
        let (program, tally) = (Arc::clone(&program), Arc::clone(&shared));
        async move {
            lock(&tally).on_started();
            let result = execute(&program, progress.task_id(), task, size_limit).await;
            lock(&tally).on_ended(result.is_ok());
            result
        }
    });
    let worked = worked.await;
    lock(&tally).spinner.finish_and_clear();
    let worked = worked?;
    output.line(&match output.json {
        true => format!(
            r#"{{"finished":{},"failed":{},"lost":{}}}"#,
            worked.finished, worked.failed, worked.lost
        ),
        false => format!(
            "{name}: {} tasks finished, {} attempts failed{}",
            worked.finished,
            worked.failed,
            match worked.lost {
                0 => String::new(),
                lost => format!(", {lost} cancelled or given to other workers"),
            }
        ),
    })?;
    Ok(if worked.is_interrupted {
        Exit::Interrupted
    } else {
        Exit::Done
    })
}

fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Fails if there is no such program, so that a typo does not make every task fail.
fn check(program: &[String]) -> Result<(), Failure> {
    let name = Path::new(&program[0]);
    let path = env::var_os("PATH").unwrap_or_default();
    let is_found = match name.components().count() {
        1 => env::split_paths(&path).any(|directory| directory.join(name).is_file()),
        _ => name.is_file(),
    };
    // Windows adds an extension to the name.
    match is_found || cfg!(windows) {
        true => Ok(()),
        false => {
            let message = format!("there is no program {:?}", program[0]);
            Err(Failure::new(Exit::Usage, message))
        }
    }
}

/// Runs the program for one task. The error contains the program's exit status, and the end of its standard error.
async fn execute(
    program: &[String],
    id: &str,
    task: Field,
    size_limit: u64,
) -> Result<Field, String> {
    let mut command = Command::new(&program[0]);
    command
        .args(&program[1..])
        .env("BTS_TASK_ID", id)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    // Ctrl-C must reach only the worker, which returns the task to the queue.
    let mut tree = ProcessTree::start_isolated(&mut command)
        .map_err(|error| format!("cannot start {}: {error}", program[0]))?;
    let child = tree.child();
    let (input, output, errors) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let has_exited = watch::Sender::new(false);
    let ended = tokio::try_join!(
        write(input, task),
        read(output, &has_exited, |bytes| bytes.len() as u64
            <= size_limit),
        read(errors, &has_exited, |bytes| {
            let excess = bytes.len().saturating_sub(ERROR_BYTES);
            bytes.drain(..excess);
            true
        }),
        async {
            let status = tree.child().wait().await;
            // Background processes of the program could keep its output open.
            drop(tree);
            has_exited.send_replace(true);
            status
        },
    );
    let ((), output, errors, status) = ended.map_err(|error| error.to_string())?;
    // Checked before the status: the program usually fails too, because nobody reads the rest of its output.
    if output.len() as u64 > size_limit {
        return Err(format!(
            "the result is larger than {size_limit} bytes: raise --size-limit"
        ));
    }
    match status.success() {
        true => Ok(field(output)),
        false => Err(describe(status, &errors)),
    }
}

fn describe(status: ExitStatus, errors: &[u8]) -> String {
    match String::from_utf8_lossy(errors).trim() {
        "" => status.to_string(),
        words => format!("{status}: {words}"),
    }
}

async fn write(input: Option<ChildStdin>, task: Field) -> io::Result<()> {
    let Some(mut input) = input else {
        return Ok(());
    };
    let bytes = match task {
        Field::Text(text) => text.into_bytes(),
        Field::Bytes(bytes) => bytes,
        other => crate::value::json(&other).into_bytes(),
    };
    match input.write_all(&bytes).await {
        // The program need not read its task.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

/// Reads the output of a program to its end. Stops early if `wants_more` returns false, or [`DRAIN_TIMEOUT`] after the program
/// has exited.
async fn read(
    output: Option<impl AsyncRead + Unpin>,
    has_exited: &watch::Sender<bool>,
    mut wants_more: impl FnMut(&mut Vec<u8>) -> bool,
) -> io::Result<Vec<u8>> {
    let (mut bytes, mut has_exited) = (Vec::new(), has_exited.subscribe());
    let reading = async {
        let Some(mut output) = output else {
            return Ok(());
        };
        while output.read_buf(&mut bytes).await? > 0 && wants_more(&mut bytes) {}
        Ok(())
    };
    let late = async {
        // The sender exists until all output is read, so this cannot fail.
        let _ = has_exited.wait_for(|has_exited| *has_exited).await;
        tokio::time::sleep(DRAIN_TIMEOUT).await;
    };
    let read = tokio::select! {
        // Output that has arrived counts, even if this process was stalled until the timeout.
        biased;
        read = reading => read,
        () = late => Ok(()),
    };
    read.map(|()| bytes)
}

/// The numbers of running and ended attempts, which a spinner shows on the terminal.
struct AttemptCounts {
    queue: String,
    spinner: ProgressBar,
    running: u64,
    done: u64,
    failed: u64,
}

impl AttemptCounts {
    fn new(queue: &str) -> Self {
        let queue = escape(queue);
        Self {
            spinner: spinner().with_message(format!("{queue}: waiting for tasks")),
            queue,
            running: 0,
            done: 0,
            failed: 0,
        }
    }

    fn on_started(&mut self) {
        self.running += 1;
        self.show();
    }

    fn on_ended(&mut self, has_succeeded: bool) {
        self.running -= 1;
        match has_succeeded {
            true => self.done += 1,
            false => self.failed += 1,
        }
        self.show();
    }

    fn show(&self) {
        self.spinner.set_message(format!(
            "{}: {} running, {} done, {} failed",
            self.queue, self.running, self.done, self.failed
        ));
    }
}

fn lock(tally: &Mutex<AttemptCounts>) -> MutexGuard<'_, AttemptCounts> {
    tally.lock().unwrap_or_else(PoisonError::into_inner)
}
