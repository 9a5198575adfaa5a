//! Runs the program of a worker for each input of a task.

use std::ffi::OsString;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use bts_client::tasks::{Attempt, Fetched, Outcome, Runner, TextTemplate};
use bts_client::{Client, Field, PublicKey, Space};
use futures_util::future::OptionFuture;
use indicatif::ProgressBar;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, Take};
use tokio::process::{ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::field;
use crate::exit::{Exit, Failure};
use crate::output::for_terminal;
use crate::output::pipe::{self, Readable};
use crate::output::printer::above;
use crate::process::tree::{Placement, ProcessTree};
use crate::value;

/// The exit codes that sysexits.h calls `EX_DATAERR`, `EX_UNAVAILABLE` and `EX_TEMPFAIL`.
const GIVE_UP: i32 = 65;
const DECLINE: i32 = 69;
const RETRY_AFTER: i32 = 75;
/// A task stores up to this many bytes from the end of its program's standard error.
const TAIL_BYTES: usize = 4000;
/// The bytes that are read from a pipe at once. Longer lines of a standard error are passed on in parts.
const CHUNK_BYTES: usize = 16 << 10;
/// How long the children of a program that has exited may continue to write.
const DRAIN_TIME: Duration = Duration::from_secs(3);
/// How long a program may clean up between SIGTERM and SIGKILL.
const STOP_TIME: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub(super) struct Program {
    name: OsString,
    /// Where the program was found. A task with files must not replace it.
    pub(super) path: PathBuf,
    arguments: Vec<OsString>,
    templates: Vec<TextTemplate>,
    /// Whether no argument has a placeholder.
    reads_task: bool,
    size_limit: u64,
    /// The worker's client key.
    me: PublicKey,
    pub(super) bar: ProgressBar,
}

impl Runner<Field, Field> for Program {
    async fn run(&mut self, input: Field, attempt: &Attempt) -> Outcome<Field> {
        match self.output_for(&input, attempt).await {
            Ok(output) => Outcome::Done(field(output)),
            Err(outcome) => outcome,
        }
    }
}

impl Program {
    /// Fails if the program is missing or not executable. `words` must not be empty.
    pub(super) fn new(
        words: &[OsString],
        client: &Client,
        space: &Space,
        bar: ProgressBar,
    ) -> Result<Self, Failure> {
        let (name, arguments) = (words[0].clone(), words[1..].to_vec());
        let path = find(Path::new(&name)).map_err(|why| Failure::new(Exit::Usage, why))?;
        let parse = |argument: &OsString| TextTemplate::parse(argument.as_encoded_bytes());
        let templates = Vec::from_iter(arguments.iter().map(parse));
        Ok(Self {
            reads_task: templates.iter().all(TextTemplate::is_fixed),
            templates,
            name,
            path,
            arguments,
            size_limit: space.size_limit(),
            me: client.public_key(),
            bar,
        })
    }

    /// Runs the program for a task with the output and the terminal of this process.
    pub(super) async fn run_here(&self, task: &Fetched, id: &str) -> io::Result<ExitStatus> {
        let bytes = self.bytes_for(&task.input, task.is_line, task.is_checked);
        let bytes = bytes.map_err(io::Error::other)?;
        let directory = task
            .directory
            .as_ref()
            .map(std::path::absolute)
            .transpose()?;
        let mut command = self.command(&bytes, directory.as_deref(), (id, 1, 0))?;
        let mut child = command.spawn()?;
        let pipes = Pipes::default();
        let writing = write(child.stdin.take(), &bytes, &pipes);
        let waiting = async {
            let status = child.wait().await;
            pipes.exited.cancel();
            status
        };
        Ok(tokio::try_join!(writing, waiting)?.1)
    }

    /// Returns the output of the program, or else the outcome that says why there is none.
    async fn output_for(
        &self,
        input: &Field,
        attempt: &Attempt,
    ) -> Result<Vec<u8>, Outcome<Field>> {
        self.check_files(attempt).map_err(Outcome::Declined)?;
        let task = self.bytes_for(input, attempt.is_line(), attempt.is_checked());
        let task = task.map_err(Outcome::Failed)?;
        let mut tree = self.start(&task, attempt).map_err(|error| {
            let message = format!("cannot start {}: {error}", self.name.display());
            match error.kind() {
                // No worker could pass this task as an argument.
                ErrorKind::InvalidInput | ErrorKind::ArgumentListTooLong => {
                    Outcome::Failed(message)
                }
                _ => Outcome::Declined(message),
            }
        })?;
        attempt.report("");
        let pipes = Pipes::default();
        let input = tree.child().stdin.take();
        let output = tree.child().stdout.take().expect("it is a pipe");
        let errors = tree.child().stderr.take().expect("it is a pipe");
        let exit = async {
            let status = tokio::select! {
                status = tree.child().wait() => status,
                () = attempt.stopped() => {
                    tree.terminate(STOP_TIME).await;
                    Err(ErrorKind::Interrupted.into())
                }
            };
            // A filter such as `tee` may outlive the program.
            pipes.open.close();
            let draining = tokio::time::timeout(DRAIN_TIME, pipes.open.wait());
            if status.as_ref().is_ok_and(ExitStatus::success) && draining.await.is_err() {
                let (id, bar) = (attempt.id(), self.bar.clone());
                let warning = format!(
                    "bts: task {id}: killing children that outlive the program; its output may be incomplete\n"
                );
                tokio::task::spawn_blocking(move || print_errors(warning.into(), &bar));
            }
            drop(tree);
            pipes.exited.cancel();
            // The last lines of a stopped program must be passed on too.
            Ok(status)
        };
        let ended = tokio::try_join!(
            write(input, &task, &pipes),
            self.read_output(Reader::new(output, &pipes), attempt),
            self.pass_errors_on(Reader::new(errors, &pipes), attempt),
            exit,
        );
        let failed = |error: io::Error| Outcome::Failed(error.to_string());
        let ((), output, errors, status) = ended.map_err(failed)?;
        let status = status.map_err(failed)?;
        if status.success() {
            return Ok(output);
        }
        // The error contains the same text.
        attempt.report("");
        // All clients can read an error, but only the submitter may read the log of a checked task.
        let errors = if attempt.is_checked() { "" } else { &errors };
        Err(outcome_of(status, &output, errors))
    }

    /// Refuses the task of another client if it brings a file in place of one that the command line names here, such as a script.
    fn check_files(&self, attempt: &Attempt) -> Result<(), String> {
        let is_separator =
            |character: char| character.is_whitespace() || "=;&|<>()'\"`:,".contains(character);
        let arguments = Vec::from_iter(
            self.arguments
                .iter()
                .map(|argument| argument.to_string_lossy()),
        );
        let words = arguments
            .iter()
            .flat_map(|argument| argument.split(is_separator).chain([&**argument]));
        let named = words.map(|word| Path::new(word.trim_start_matches("./")));
        let mut own = named.filter(|path| *path != Path::new(""));
        let is_replaced =
            |word: &&Path| attempt.files().iter().any(|file| file == word) && word.exists();
        match own
            .find(is_replaced)
            .filter(|_| attempt.submitter() != self.me)
        {
            Some(word) => Err(format!(
                "it brings a file {word:?} in place of this worker's own: to allow that, start the worker in a directory without this file"
            )),
            None => Ok(()),
        }
    }

    /// Returns what the program gets of an input.
    fn bytes_for(&self, input: &Field, is_line: bool, is_checked: bool) -> Result<Vec<u8>, String> {
        let mut bytes = bytes_of(input);
        if self.reads_task && needs_line_feed(input, is_line, is_checked)? {
            bytes.push(b'\n');
        }
        Ok(bytes)
    }

    fn command(
        &self,
        task: &[u8],
        directory: Option<&Path>,
        (id, attempt, slot): (&str, u32, usize),
    ) -> io::Result<Command> {
        let mut command = Command::new(&self.name);
        if let Some(directory) = directory {
            command = Command::new(&self.path);
            command.current_dir(directory).env("PWD", directory);
        }
        for template in &self.templates {
            command.arg(argument_of(template.fill(task))?);
        }
        command
            .env("BTS_TASK_ID", id)
            .env("BTS_TASK_ATTEMPT", attempt.to_string())
            .env("BTS_TASK_SLOT", slot.to_string())
            .stdin(if self.reads_task {
                Stdio::piped()
            } else {
                Stdio::null()
            });
        Ok(command)
    }

    fn start(&self, task: &[u8], attempt: &Attempt) -> io::Result<ProcessTree> {
        let variables = (attempt.id(), attempt.number(), attempt.slot());
        let mut command = self.command(task, attempt.directory(), variables)?;
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        // Ctrl-C must reach only the worker, which lets the program finish.
        ProcessTree::start(&mut command, Placement::Isolated)
    }

    async fn read_output(
        &self,
        mut pipe: Reader<ChildStdout>,
        attempt: &Attempt,
    ) -> io::Result<Vec<u8>> {
        // One growing buffer would need more than twice the limit for an endless output.
        let (mut parts, mut part) = (Vec::new(), Vec::new());
        let (mut bytes, limit) = (0, self.size_limit);
        let mut known = 0;
        while pipe.read(&mut part).await? {
            attempt.keep_output(&part[known..]);
            if bytes + part.len() as u64 > limit {
                let message =
                    format!("the result is larger than {limit} bytes: raise --size-limit");
                return Err(io::Error::other(message));
            }
            if part.len() >= CHUNK_BYTES {
                bytes += part.len() as u64;
                parts.push(part.clone());
                part.clear();
            }
            known = part.len();
        }
        parts.push(part);
        Ok(parts.concat())
    }

    /// Copies whole lines to the worker's standard error, so that the lines of two programs do not mix. Returns the last ones.
    async fn pass_errors_on(
        &self,
        mut pipe: Reader<ChildStderr>,
        attempt: &Attempt,
    ) -> io::Result<String> {
        let (mut unprinted, mut tail) = (Vec::new(), Vec::new());
        let mut printing = None;
        loop {
            let known = unprinted.len();
            let has_more = pipe.read(&mut unprinted).await?;
            if has_more {
                attempt.log(&unprinted[known..]);
                tail.extend_from_slice(&unprinted[known..]);
                tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
                attempt.report(whole_lines(&tail));
            } else if known > 0 {
                unprinted.push(b'\n');
            }
            let end = unprinted
                .iter()
                .rposition(|byte| matches!(byte, b'\n' | b'\r'));
            let all = (unprinted.len() >= CHUNK_BYTES).then_some(unprinted.len());
            if let Some(length) = end.map(|end| end + 1).or(all) {
                let lines = unprinted.drain(..length).collect();
                let print = print_after(printing.take(), lines, self.bar.clone());
                printing = Some(tokio::spawn(print));
            }
            // A slow reader delays a program that writes, but not its outcome.
            if let Some(print) = &mut printing {
                tokio::select! {
                    _ = print => printing = None,
                    () = pipe.exited() => {}
                }
            }
            if !has_more {
                let _ = tokio::time::timeout(DRAIN_TIME, OptionFuture::from(printing)).await;
                return Ok(whole_lines(&tail));
            }
        }
    }
}

/// What the pipes of a program share with the code that waits for it.
#[derive(Default)]
struct Pipes {
    exited: CancellationToken,
    /// Each pipe holds a token until it ends.
    open: TaskTracker,
}

/// Reads a pipe of a program. Once the program has exited, reads only the bytes that are in the pipe, because a daemon that the
/// program has started may keep the pipe open forever.
struct Reader<P> {
    pipe: Take<P>,
    exited: CancellationToken,
    /// `None` once this reader has noticed the exit.
    open: Option<TaskTrackerToken>,
}

impl<P: AsyncRead + Readable + Unpin> Reader<P> {
    fn new(pipe: P, pipes: &Pipes) -> Self {
        Self {
            pipe: pipe.take(u64::MAX),
            exited: pipes.exited.clone(),
            open: Some(pipes.open.token()),
        }
    }

    /// Waits until the program has exited.
    async fn exited(&self) {
        self.exited.cancelled().await;
    }

    /// Appends some bytes. Returns false at the end.
    async fn read(&mut self, bytes: &mut Vec<u8>) -> io::Result<bool> {
        bytes.reserve(CHUNK_BYTES);
        if self.open.is_some() {
            tokio::select! {
                biased;
                () = self.exited.cancelled() => {}
                read = self.pipe.read_buf(bytes) => return Ok(read? > 0),
            }
            self.pipe.set_limit(pipe::unread(self.pipe.get_ref())?);
            self.open = None;
        }
        Ok(self.pipe.read_buf(bytes).await? > 0)
    }
}

async fn write(input: Option<ChildStdin>, task: &[u8], pipes: &Pipes) -> io::Result<()> {
    let Some(mut input) = input else {
        return Ok(());
    };
    let _open = pipes.open.token();
    // The program need not read its task.
    tokio::select! {
        written = input.write_all(task) => match written {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
            written => written,
        },
        () = pipes.exited.cancelled() => Ok(()),
    }
}

async fn print_after(earlier: Option<JoinHandle<()>>, lines: Vec<u8>, bar: ProgressBar) {
    OptionFuture::from(earlier).await;
    let _ = tokio::task::spawn_blocking(move || print_errors(lines, &bar)).await;
}

fn print_errors(mut lines: Vec<u8>, bar: &ProgressBar) {
    if io::stderr().is_terminal() {
        lines = for_terminal(&with_line_feeds(&lines)).into_bytes();
    }
    // Nothing can be done if stderr is closed.
    let _ = above(bar, || io::stderr().write_all(&lines));
}

/// Returns the end of a standard error as text. A mark replaces a first line that may have lost its beginning.
fn whole_lines(tail: &[u8]) -> String {
    let text = with_line_feeds(tail);
    let text = text.trim_end();
    if tail.len() < TAIL_BYTES {
        return text.into();
    }
    let rest = text.split_once('\n').map_or(text, |(_, rest)| rest);
    format!("[... earlier lines omitted: see `bts tasks logs` ...]\n{rest}")
}

/// Programs show progress by beginning their line again. Each state becomes a line of its own.
pub(super) fn with_line_feeds(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Returns what a program means by a status other than success.
fn outcome_of(status: ExitStatus, output: &[u8], errors: &str) -> Outcome<Field> {
    let error = describe(status, errors);
    match status.code() {
        Some(GIVE_UP) => Outcome::GiveUp(error),
        Some(DECLINE) => Outcome::Declined(error),
        Some(RETRY_AFTER) => {
            let output = String::from_utf8_lossy(output);
            let last_line = output.trim_end().lines().next_back().unwrap_or_default();
            match last_line.trim().parse::<f64>() {
                Ok(seconds) if seconds >= 0.0 => {
                    let time = Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
                    Outcome::RetryAfter(time, error)
                }
                _ => Outcome::Failed(error),
            }
        }
        _ => Outcome::Failed(error),
    }
}

pub(super) fn describe(status: ExitStatus, errors: &str) -> String {
    let status = match status.code() {
        Some(code) => format!("exit code {code}"),
        None => status
            .to_string()
            .replacen("signal:", "killed by signal", 1),
    };
    match errors {
        "" => status,
        lines if lines.contains('\n') => format!("{status}:\n{lines}"),
        line => format!("{status}: {line}"),
    }
}

/// Returns a task as its program gets it. Programs in other languages can also push numbers and booleans.
fn bytes_of(task: &Field) -> Vec<u8> {
    match task {
        Field::Text(text) => text.as_str().into(),
        Field::Bytes(bytes) => bytes.clone(),
        other => value::json(other).into_bytes(),
    }
}

/// Returns whether a task needs a line feed on the standard input.
fn needs_line_feed(task: &Field, is_line: bool, is_checked: bool) -> Result<bool, String> {
    if !is_checked {
        return Ok(is_line);
    }
    // A receipt names only the input. The submitter must not get a receipt for another output by pushing it in another way.
    match task {
        Field::Text(text) if !text.contains('\n') => Ok(true),
        _ if is_line => Err("a checked line must be UTF-8: push other bytes with --null".into()),
        _ => Ok(false),
    }
}

fn argument_of(bytes: Vec<u8>) -> io::Result<OsString> {
    #[cfg(unix)]
    let argument = Some(std::os::unix::ffi::OsStringExt::from_vec(bytes));
    #[cfg(not(unix))]
    let argument = String::from_utf8(bytes).ok().map(OsString::from);
    let is_valid = |argument: &OsString| !argument.as_encoded_bytes().contains(&0);
    let why = "the task cannot be an argument, for example because it contains a NUL byte";
    (argument.filter(is_valid)).ok_or_else(|| io::Error::new(ErrorKind::InvalidInput, why))
}

/// Returns the absolute path of a program.
#[cfg(unix)]
fn find(name: &Path) -> Result<PathBuf, String> {
    use rustix::fs::{Access, access};

    let path = std::env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    let mut files: Vec<_> = if name.as_os_str().as_encoded_bytes().contains(&b'/') {
        vec![name.into()]
    } else {
        std::env::split_paths(&path)
            .map(|directory| directory.join(name))
            .collect()
    };
    files.retain(|file| file.is_file());
    if let Some(file) = files
        .iter()
        .find(|file| access(*file, Access::EXEC_OK).is_ok())
    {
        return std::path::absolute(file).map_err(|error| error.to_string());
    }
    Err(match files.first() {
        Some(file) => format!("{file:?} is not executable: `chmod +x` changes that"),
        None if name.to_string_lossy().contains(' ') => {
            format!("there is no program {name:?}: write its arguments as separate words")
        }
        None if name.starts_with(".") => {
            format!(
                "there is no program {name:?} here: to run one that the tasks bring, give `sh -c './NAME \"$1\"' sh {{}}`"
            )
        }
        None => format!("there is no program {name:?}"),
    })
}

/// Other systems have their own rules for finding a program.
#[cfg(not(unix))]
fn find(name: &Path) -> Result<PathBuf, String> {
    Ok(name.canonicalize().unwrap_or(name.into()))
}
