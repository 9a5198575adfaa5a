//! Runs the program of a worker for each input of a task.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Instant;

use bts_client::tasks::{Attempt, Fetched, Outcome, Runner, TaskDirectory};
use bts_client::{Client, Field, PublicKey, Space};
use tokio::process::Command;

use super::field;
use super::wrapper::{SandboxOptions, Wrapper};
use crate::exit::{Exit, Failure};
use crate::process::command_line::CommandLine;
use crate::process::executable::find;
use crate::process::pipes::{OUTLIVED, Pipes, Reader, copy, write};
use crate::process::run::{Observer, check_size, describe, run};
use crate::process::tree::{Placement, ProcessTree};

pub(super) const NEEDS_WRAPPER: &str = "another client's files could read this client's key, and change this user's files: start the command with --sandbox or --wrap, or accept that with --expose-key";

#[derive(Clone)]
pub(super) struct Program {
    line: CommandLine,
    /// The resolved path of the program. A task's files must not replace the program.
    pub(super) path: PathBuf,
    wrapper: Option<Arc<Wrapper>>,
    /// Whether the program may run the files of other clients.
    pub(super) may_run_foreign_files: bool,
    size_limit: u64,
    /// The worker's client key.
    me: PublicKey,
}

/// The environment variables that a program gets.
struct Variables<'a> {
    id: &'a str,
    submitter: PublicKey,
    is_checked: bool,
    attempt: u32,
    /// The slots that the task occupies. The first slot runs the program.
    slots: &'a [usize],
}

impl Runner<Field, Field> for Program {
    async fn run(&mut self, input: Field, attempt: &Attempt) -> Outcome<Field> {
        let output = self.output_for(&input, attempt).await;
        let output = output.unwrap_or_else(|outcome| outcome);
        output.and_then(|output| Outcome::Done(field(output)))
    }
}

impl Observer for Attempt {
    const OMITTED: &str = "[... earlier lines omitted: see `bts tasks logs` ...]";

    fn stopped(&self) -> impl Future<Output = ()> + Send {
        self.stopped()
    }

    fn directory(&self) -> Option<&Path> {
        self.directory()
    }

    /// All clients can read an error, but only the submitter may read the log of a checked task.
    fn hides_stderr(&self) -> bool {
        self.is_checked()
    }

    fn on_stdout(&self, bytes: &[u8]) {
        self.keep_output(bytes);
    }

    fn on_stderr(&self, bytes: &[u8]) {
        self.log(bytes);
    }

    fn on_tail(&self, lines: String) {
        self.report(lines);
    }
}

impl Program {
    /// Fails if the program is missing or not executable, or if its wrapper is unusable. `words`
    /// must not be empty.
    pub(super) async fn new(
        words: &[OsString],
        wrapping: &SandboxOptions,
        client: &Client,
        space: &Space,
    ) -> Result<Self, Failure> {
        let line = CommandLine::new(words, client, space.name())?;
        let name = &line.name;
        let wrapper = wrapping
            .wrapper(name.as_ref(), client.config().key_file())
            .await?;
        let path = match find(name.as_ref()) {
            Err(_) if wrapper.is_some() => name.clone().into(),
            Err(why) if Path::new(name).starts_with(".") && !Path::new(name).exists() => {
                let advice =
                    r#"to run a program that the tasks upload, use `sh -c './NAME "$1"' sh {}`"#;
                return Err(Failure::new(Exit::Usage, format!("{why} here: {advice}")));
            }
            found => found.map_err(|why| Failure::new(Exit::Usage, why))?,
        };
        Ok(Self {
            line,
            path,
            may_run_foreign_files: wrapper.is_some() || wrapping.expose_key,
            wrapper: wrapper.map(Arc::new),
            size_limit: space.size_limit(),
            me: client.public_key(),
        })
    }

    /// Runs the program for a task, with this process's stdout and stderr. Only a program without a
    /// wrapper gets the terminal. Returns why the attempt would fail on a worker, without checking
    /// the output files.
    pub(super) async fn run_here(&self, task: &Fetched) -> io::Result<Option<String>> {
        let bytes = self.bytes_for(&task.input, task.is_line, task.is_checked);
        let bytes = bytes.map_err(io::Error::other)?;
        let directory = task
            .directory
            .as_ref()
            .map(std::path::absolute)
            .transpose()?;
        if task.has_input_files() {
            self.check_wrapper(task.submitter)
                .map_err(io::Error::other)?;
        }
        let variables = Variables {
            id: &task.id,
            submitter: task.submitter,
            is_checked: task.is_checked,
            attempt: 1,
            slots: &[0],
        };
        let (mut command, _empty) = self.command(&bytes, directory.as_deref(), &variables)?;
        let mut placement = Placement::Foreground;
        if self.wrapper.is_some() {
            command.stdout(Stdio::piped()).stderr(Stdio::piped());
            placement = Placement::Isolated;
        } else if !io::stdout().is_terminal() {
            command.stdout(Stdio::piped());
        }
        let began = Instant::now();
        let mut tree = ProcessTree::start(&mut command, placement)?;
        let pipes = Pipes::default();
        let child = tree.child();
        let writing = write(child.stdin.take(), &bytes, &pipes);
        let output = child.stdout.take().map(|pipe| Reader::new(pipe, &pipes));
        let errors = child.stderr.take().map(|pipe| Reader::new(pipe, &pipes));
        let waiting = async {
            let status = tree.child().wait().await;
            let is_late = task.time_limit.is_some_and(|limit| began.elapsed() > limit);
            let has_ended = pipes.drain(&mut tree, directory.as_deref()).await;
            drop(tree);
            pipes.exited.cancel();
            Ok(match status? {
                status if !status.success() => Some(describe(status, "")),
                _ if is_late => Some("the program exceeded the time limit of the task".into()),
                _ if !has_ended => Some(OUTLIVED.into()),
                _ => None,
            })
        };
        let output = copy(output, tokio::io::stdout(), io::stdout());
        let errors = copy(errors, tokio::io::stderr(), io::stderr());
        let ((), bytes, _, problem) = tokio::try_join!(writing, output, errors, waiting)?;
        Ok(problem.or(check_size(bytes, self.size_limit).err()))
    }

    /// Returns the outcome of the program, or else the outcome that says why it has not run.
    async fn output_for(
        &self,
        input: &Field,
        attempt: &Attempt,
    ) -> Result<Outcome<Vec<u8>>, Outcome<Vec<u8>>> {
        self.check_files(attempt).map_err(Outcome::Declined)?;
        if !attempt.files().is_empty() {
            self.check_wrapper(attempt.submitter())
                .map_err(Outcome::Declined)?;
        }
        let task = self.bytes_for(input, attempt.is_line(), attempt.is_checked());
        let task = task.map_err(Outcome::Failed)?;
        let variables = Variables {
            id: attempt.id(),
            submitter: attempt.submitter(),
            is_checked: attempt.is_checked(),
            attempt: attempt.number(),
            slots: attempt.slots(),
        };
        let not_started = |error| self.line.not_started(&error);
        let command = self.command(&task, attempt.directory(), &variables);
        let (command, _empty) = command.map_err(not_started)?;
        let ran = run(command, &task, self.size_limit, attempt).await;
        Ok(ran.map_err(not_started)?.outcome)
    }

    /// Fails unless the program may run among this submitter's files. A program such as `make`
    /// executes them.
    fn check_wrapper(&self, submitter: PublicKey) -> Result<(), String> {
        let is_allowed = self.may_run_foreign_files || submitter == self.me;
        is_allowed.then_some(()).ok_or(NEEDS_WRAPPER.into())
    }

    /// Rejects another client's task if an uploaded file would shadow a local file that the command
    /// line names, such as a script.
    fn check_files(&self, attempt: &Attempt) -> Result<(), String> {
        let is_separator =
            |character: char| character.is_whitespace() || "=;&|<>()'\"`:,".contains(character);
        let arguments: Vec<_> = self
            .line
            .arguments
            .iter()
            .map(|argument| argument.to_string_lossy())
            .collect();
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
                "the task uploads a file {word:?} that would replace this worker's own: to allow that, start the worker in a directory without this file"
            )),
            None => Ok(()),
        }
    }

    /// Returns the bytes that the program receives for an input.
    fn bytes_for(&self, input: &Field, is_line: bool, is_checked: bool) -> Result<Vec<u8>, String> {
        (self.line).bytes_for(input, || needs_line_feed(input, is_line, is_checked))
    }

    /// Builds the program's command. Also returns the temporary directory for a wrapped task
    /// without files, which the caller must keep until the program has exited.
    fn command(
        &self,
        task: &[u8],
        directory: Option<&Path>,
        variables: &Variables<'_>,
    ) -> io::Result<(Command, Option<TaskDirectory>)> {
        let mut empty = None;
        // Checked tasks get no persistent directory, because an earlier task could have tampered
        // with the tools there to forge a receipt.
        let owner = (!variables.is_checked).then_some(variables.submitter);
        let mut command = match (&self.wrapper, directory) {
            (Some(wrapper), Some(directory)) => wrapper.command(directory, owner)?,
            (Some(wrapper), None) => {
                wrapper.command(empty.insert(wrapper.empty_directory()?).path(), owner)?
            }
            (None, Some(directory)) => {
                let mut command = Command::new(&self.path);
                command.current_dir(directory).env("PWD", directory);
                command
            }
            (None, None) => Command::new(&self.line.name),
        };
        if self.wrapper.is_none() {
            self.line.pass_settings(&mut command);
        }
        self.line.fill(&mut command, task)?;
        let slots: Vec<_> = variables.slots.iter().map(usize::to_string).collect();
        command
            .env("BTS_TASK_ID", variables.id)
            .env("BTS_TASK_SUBMITTER", variables.submitter.to_string())
            .env(
                "BTS_TASK_CHECKED",
                if variables.is_checked { "1" } else { "0" },
            )
            .env("BTS_TASK_ATTEMPT", variables.attempt.to_string())
            .env("BTS_TASK_SLOT", &slots[0])
            .env("BTS_TASK_SLOTS", slots.join(","));
        Ok((command, empty))
    }
}

/// Returns whether a task needs a line feed on the standard input.
fn needs_line_feed(task: &Field, is_line: bool, is_checked: bool) -> Result<bool, String> {
    if !is_checked {
        return Ok(is_line);
    }
    // A receipt covers only the input, so the line feed must depend only on the input. Otherwise
    // the submitter could get a receipt for a different output by pushing the same input in another
    // way.
    match task {
        Field::Text(text) if !text.contains('\n') => Ok(true),
        _ if is_line => Err("a checked line must be UTF-8: push other bytes with --null".into()),
        _ => Ok(false),
    }
}
