//! Runs a program on one input, for `bts work`, `bts claim` and `bts tasks`: passes the input,
//! collects the output, forwards stderr, stops the program, and interprets its exit code.

use std::io::{self, ErrorKind, IsTerminal};
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use bts_client::Outcome;
use bts_link::os::budget::Reservation;
use tokio::process::{ChildStderr, ChildStdout, Command};

use super::pipes::{OUTLIVED, Pipes, Reader, take_lines, with_line_feeds, write};
use super::sentinel::Sentinel;
use super::tree::{Placement, ProcessTree, shell_code};
use crate::output::{for_terminal, printer};

/// The exit codes that sysexits.h calls `EX_DATAERR`, `EX_UNAVAILABLE` and `EX_TEMPFAIL`.
const GIVE_UP: i32 = 65;
const DECLINE: i32 = 69;
const RETRY_AFTER: i32 = 75;
/// An error has up to this many bytes from the end of its program's standard error.
const TAIL_BYTES: usize = 4000;
/// How long a program may clean up between SIGTERM and SIGKILL.
const STOP_TIME: Duration = Duration::from_secs(3);

static SENTINEL: Sentinel = Sentinel::new();

/// The attempt for which a program runs. Only tasks store what a running program prints.
pub(crate) trait Observer: Sync {
    /// The line that replaces the beginning of a long stderr.
    const OMITTED: &str = "[... earlier lines omitted ...]";

    /// Waits until the program must stop.
    fn stopped(&self) -> impl Future<Output = ()> + Send;

    /// Returns the directory in which the program writes its outputs.
    fn directory(&self) -> Option<&Path> {
        None
    }

    /// Returns whether the error of a failed program must not contain its stderr.
    fn hides_stderr(&self) -> bool {
        false
    }

    fn on_stdout(&self, _bytes: &[u8]) {}

    fn on_stderr(&self, _bytes: &[u8]) {}

    /// Receives the last lines of stderr, until they become part of an error.
    fn on_tail(&self, _lines: String) {}
}

/// How a program has ended.
pub(crate) struct Ran {
    /// A success has the output.
    pub(crate) outcome: Outcome<Vec<u8>>,
    /// The exit code as a shell shows it, if the program has ended by itself.
    pub(crate) code: Option<u8>,
}

/// Runs a command, whose stdin is a pipe if it reads `input`. A program that was stopped, or was
/// signalled with its worker, has failed, whatever its exit code, because its output may be incomplete.
pub(crate) async fn run(
    mut command: Command,
    input: &[u8],
    size_limit: u64,
    observer: &impl Observer,
) -> io::Result<Ran> {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let witness = SENTINEL.witness();
    // Ctrl-C must reach only the worker, which lets the program finish.
    let mut tree = ProcessTree::start(&mut command, Placement::Isolated)?;
    observer.on_tail(String::new());
    let pipes = Pipes::default();
    let stdin = tree.child().stdin.take();
    let stdout = tree.child().stdout.take().expect("it is a pipe");
    let stderr = tree.child().stderr.take().expect("it is a pipe");
    let exit = async {
        let mut status = tokio::select! {
            status = tree.child().wait() => status,
            () = observer.stopped() => {
                tree.terminate(STOP_TIME).await;
                Err(ErrorKind::Interrupted.into())
            }
        };
        if status.as_ref().is_ok_and(ExitStatus::success)
            && !pipes.drain(&mut tree, observer.directory()).await
        {
            status = Err(io::Error::other(OUTLIVED));
        }
        if status.is_ok() && witness.saw_signal().await {
            status = Err(io::Error::other(Sentinel::SIGNALLED));
        }
        drop(tree);
        pipes.exited.cancel();
        // The last lines of a stopped program must be forwarded too.
        Ok(status)
    };
    let ended = tokio::try_join!(
        write(stdin, input, &pipes),
        read_output(Reader::new(stdout, &pipes), size_limit, observer),
        forward_stderr(Reader::new(stderr, &pipes), observer),
        exit,
    );
    let (output, errors, status) = match ended {
        Ok(((), output, errors, Ok(status))) => (output, errors, status),
        Ok((.., Err(error))) | Err(error) => {
            let outcome = Outcome::Failed(error.to_string());
            return Ok(Ran {
                outcome,
                code: None,
            });
        }
    };
    let outcome = if status.success() {
        Outcome::Done(output)
    } else {
        observer.on_tail(String::new());
        let errors = if observer.hides_stderr() { "" } else { &errors };
        outcome_of(status, &output, errors)
    };
    let code = Some(shell_code(status));
    Ok(Ran { outcome, code })
}

pub(crate) fn check_size(output_bytes: u64, limit: u64) -> Result<(), String> {
    if output_bytes > limit {
        return Err(format!(
            "the result is larger than {limit} bytes: raise --size-limit"
        ));
    }
    Ok(())
}

async fn read_output(
    mut pipe: Reader<ChildStdout>,
    size_limit: u64,
    observer: &impl Observer,
) -> io::Result<Vec<u8>> {
    let mut output = Vec::new();
    let mut reservation = Reservation::default();
    let mut part = Vec::new();
    while pipe.read(&mut part).await? {
        observer.on_stdout(&part);
        let bytes = (output.len() + part.len()) as u64;
        check_size(bytes, size_limit).map_err(io::Error::other)?;
        reservation.extend(&mut output, part.len())?;
        output.append(&mut part);
    }
    Ok(output)
}

/// Copies whole lines to the worker's standard error, so that the lines of two programs do not mix.
/// Never waits for the reader. Returns the last lines.
async fn forward_stderr<O: Observer>(
    mut pipe: Reader<ChildStderr>,
    observer: &O,
) -> io::Result<String> {
    let (mut unprinted, mut tail) = (Vec::new(), Vec::new());
    loop {
        let known = unprinted.len();
        let has_more = pipe.read(&mut unprinted).await?;
        if has_more {
            observer.on_stderr(&unprinted[known..]);
            tail.extend_from_slice(&unprinted[known..]);
            tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
            observer.on_tail(whole_lines(&tail, O::OMITTED));
        } else if known > 0 {
            unprinted.push(b'\n');
        }
        let lines = take_lines(&mut unprinted, has_more);
        if !lines.is_empty() {
            print_errors(lines);
        }
        if !has_more {
            return Ok(whole_lines(&tail, O::OMITTED));
        }
    }
}

fn print_errors(mut lines: Vec<u8>) {
    if io::stderr().is_terminal() {
        lines = for_terminal(&with_line_feeds(&lines)).into_bytes();
    }
    printer::print(lines);
}

/// Returns the tail of stderr as text. A marker replaces a first line that may be truncated.
fn whole_lines(tail: &[u8], marker: &str) -> String {
    let text = with_line_feeds(tail);
    let text = text.trim_end();
    if tail.len() < TAIL_BYTES {
        return text.into();
    }
    let rest = text.split_once('\n').map_or(text, |(_, rest)| rest);
    format!("{marker}\n{rest}")
}

/// Maps an unsuccessful exit status to the outcome of the attempt.
fn outcome_of(status: ExitStatus, output: &[u8], errors: &str) -> Outcome<Vec<u8>> {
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

pub(crate) fn describe(status: ExitStatus, errors: &str) -> String {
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
