//! The IPC protocol between a worker and its child: a process or a thread that calls Python
//! functions. A child has a socket to the worker, and no BTS client.
//!
//! The child sends a zero byte when it is ready, or else the reason why it cannot start. Then the
//! worker sends a request with one input. The child sends any number of reports and log parts, and
//! then its outcome. Each of these messages has an 8-byte little-endian length prefix. While
//! an input runs, the child may also ask for one of the [`Loans`], and the worker answers with its
//! bytes, or with none if the loan has ended.
//!
//! Inputs are pipelined, because waking the other side takes longer than a short call: a request to
//! a process may have further inputs, which the process may start until a deadline. If the process
//! continues with the next input, it writes the previous outcome to a separate pipe. The worker
//! does not wait on this pipe, but reads it periodically and whenever the socket is readable. The
//! worker thus knows which input is running, even after a crash.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, PipeReader, Read};
use std::path::PathBuf;
use std::sync::Once;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bincode::config::standard;
use bincode::serde::{decode_from_slice, encode_into_std_write};
use bts_client::Field;
use bts_client::tasks::{Attempt, Outcome, Part};
use bts_command::Descendants;
use bts_command::diagnostics::Stream;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use rustix::io::Errno;
use rustix::process::{self, Pid, Signal};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::capture::Capture;
use crate::convert::Value;
use crate::feed::Loans;

/// The time between SIGTERM and SIGKILL. It is shorter than the time that a worker gives a stopped
/// attempt.
const KILL_GRACE: Duration = Duration::from_secs(3);
/// How often a child checks that its worker exists.
const GUARD_INTERVAL: Duration = Duration::from_millis(200);
/// If a child dies while it reads a longer message, the message may have exhausted its memory.
const HARMLESS_BYTES_MAX: usize = 1 << 20;
const LENGTH_BYTES: usize = 8;
/// How long a child may start the pipelined inputs of a request, and the longest interval at which
/// the worker polls for their outcomes.
const PIPELINE_TIME: Duration = Duration::from_millis(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Serialize, Deserialize, IntoPyObject)]
pub(crate) struct Request<V> {
    /// The submitter's public key.
    submitter: String,
    /// The number of the attempt.
    number: u32,
    slots: Vec<usize>,
    is_checked: bool,
    directory: Option<PathBuf>,
    /// The Unix time in seconds until which pipelined inputs may start.
    deadline: f64,
    /// The inputs with their ids.
    inputs: Vec<(String, V)>,
}

#[derive(Serialize, Deserialize)]
enum Reply {
    Report(String),
    Log(String),
    Borrow(String),
    Done(Field),
    Failed(String),
    RetryAfter(Duration, String),
    GiveUp(String),
    Declined(String),
    Outdated,
}

/// The result of sending an input to a child.
pub(crate) enum Answer {
    Outcome(Outcome<Field>),
    /// The child was already dead, or has loaded an outdated module.
    NeedsNewChild,
}

/// The handles of a child that Python has just started.
pub(crate) struct SpawnedChild {
    pub(crate) socket: std::os::unix::net::UnixStream,
    /// The child's standard output and standard error, unless it shares the worker's streams.
    pub(crate) pipes: Option<(PipeReader, PipeReader)>,
    /// The pipe for the outcomes after which the child continues with a pipelined input. `None` for
    /// a thread.
    pub(crate) outcomes: Option<PipeReader>,
    pub(crate) process: Option<Pid>,
}

/// The worker's end of a child.
pub(crate) struct Child {
    socket: BufReader<UnixStream>,
    captures: Vec<Capture>,
    outcomes: Option<PipeReader>,
    /// The replies that were read from the `outcomes` pipe.
    held: VecDeque<Reply>,
    /// Whether the latest request has pipelined inputs.
    is_pipelined: bool,
    /// Whether the latest outcome came through the pipe, which means that the next input has
    /// started.
    pub(crate) is_ahead: bool,
    /// The process, which leads a process group once it is ready. `None` for a thread.
    process: Option<Pid>,
    loans: Loans,
}

/// A watchdog thread that kills a child and its descendants when the worker dies. The thread does
/// not need the GIL, which a task may never release.
#[pyclass(frozen, module = "bts._native")]
#[derive(Clone, Copy)]
pub(crate) struct Guard {
    worker: Pid,
    /// The worker, or the fork server of `multiprocessing`.
    parent: Option<Pid>,
}

impl SpawnedChild {
    pub(crate) fn new(socket: std::os::unix::net::UnixStream) -> Self {
        Self {
            socket,
            pipes: None,
            outcomes: None,
            process: None,
        }
    }
}

impl Child {
    pub(crate) fn new(birth: SpawnedChild, loans: Loans) -> io::Result<Self> {
        birth.socket.set_nonblocking(true)?;
        let mut captures = Vec::new();
        if let Some((output, errors)) = birth.pipes {
            captures.push(Capture::start(output, Stream::Stdout)?);
            captures.push(Capture::start(errors, Stream::Stderr)?);
        }
        Ok(Self {
            socket: BufReader::new(UnixStream::from_std(birth.socket)?),
            captures,
            outcomes: birth.outcomes,
            held: VecDeque::new(),
            is_pipelined: false,
            is_ahead: false,
            process: birth.process,
            loans,
        })
    }

    /// Waits until the child is ready. The error is the child's message, which is empty if the
    /// child exited without one.
    pub(crate) async fn ready(&mut self) -> Result<(), String> {
        let mut message = Vec::new();
        let _ = self.socket.read_until(0, &mut message).await;
        match message.strip_suffix(&[0]).unwrap_or(&message) {
            [] if !message.is_empty() => Ok(()),
            text => Err(String::from_utf8_lossy(text).into()),
        }
    }

    /// Runs an input, unless the child has already started it, and pipelines the `later` inputs.
    /// Fails if the child dies meanwhile.
    pub(crate) async fn run(
        &mut self,
        input: &Field,
        attempt: &Attempt,
        later: &[(Field, Attempt)],
    ) -> io::Result<Answer> {
        let mut request = Vec::new();
        if !self.is_ahead {
            self.is_pipelined = !later.is_empty();
            // Compute the deadline before any wait, because the worker may hand back the later
            // inputs during a wait.
            request = request_for(input, attempt, later)?;
            self.log_to(Some(attempt));
        }
        let is_unread = |kind| matches!(kind, ErrorKind::BrokenPipe | ErrorKind::ConnectionReset);
        let answer = match self.exchange(&request, attempt).await {
            Err(error) if is_unread(error.kind()) && request.len() <= HARMLESS_BYTES_MAX => {
                Answer::NeedsNewChild
            }
            answer => answer?,
        };
        if !self.is_ahead {
            self.log_to(None);
        }
        Ok(answer)
    }

    async fn exchange(&mut self, request: &[u8], attempt: &Attempt) -> io::Result<Answer> {
        self.socket.write_all(request).await?;
        let outcome = loop {
            match self.next_reply().await? {
                Reply::Report(text) => attempt.report(text),
                Reply::Log(text) => attempt.log(text),
                Reply::Borrow(name) => {
                    let part = self.loans.get(&name);
                    let bytes = part.as_deref().map_or(&[][..], Part::bytes);
                    self.socket.write_u64_le(bytes.len() as u64).await?;
                    self.socket.write_all(bytes).await?;
                }
                Reply::Done(result) => break Outcome::Done(result),
                Reply::Failed(error) => break Outcome::Failed(error),
                Reply::RetryAfter(time, error) => break Outcome::RetryAfter(time, error),
                Reply::GiveUp(error) => break Outcome::GiveUp(error),
                Reply::Declined(reason) => break Outcome::Declined(reason),
                Reply::Outdated => return Ok(Answer::NeedsNewChild),
            }
        };
        Ok(Answer::Outcome(outcome))
    }

    async fn next_reply(&mut self) -> io::Result<Reply> {
        while self.is_pipelined && self.held.is_empty() {
            let news = timeout(POLL_INTERVAL, self.socket.fill_buf()).await;
            let has_news = news.ok().transpose()?.is_some();
            self.read_pipelined_outcomes()?;
            if has_news {
                break;
            }
        }
        self.is_ahead = !self.held.is_empty();
        if let Some(reply) = self.held.pop_front() {
            return Ok(reply);
        }
        let length = self.socket.read_u64_le().await?;
        let mut reply = Vec::new();
        let mut message = (&mut self.socket).take(length);
        message.read_to_end(&mut reply).await?;
        let (reply, _) = decode_from_slice(&reply, standard()).map_err(io::Error::other)?;
        Ok(reply)
    }

    /// Reads the outcomes in the pipe. Each outcome is short enough that its write was atomic.
    fn read_pipelined_outcomes(&mut self) -> io::Result<()> {
        let Some(pipe) = &mut self.outcomes else {
            return Ok(());
        };
        let mut bytes = vec![0; rustix::io::ioctl_fionread(&*pipe)? as usize];
        pipe.read_exact(&mut bytes)?;
        let mut rest = bytes.as_slice();
        while let Some(message) = rest.get(LENGTH_BYTES..) {
            let (reply, length) =
                decode_from_slice(message, standard()).map_err(io::Error::other)?;
            self.held.push_back(reply);
            rest = &message[length..];
        }
        Ok(())
    }

    fn log_to(&self, attempt: Option<&Attempt>) {
        for capture in &self.captures {
            capture.log_to(attempt);
        }
    }

    /// Terminates the child and its descendants, and returns the process id. A thread ends only
    /// when its function returns.
    pub(crate) async fn end(mut self) -> Option<Pid> {
        let Some(pid) = self.process else {
            // Forked processes may have copies of the socket.
            let _ = self.socket.shutdown().await;
            let _ = tokio::io::copy(&mut self.socket, &mut tokio::io::sink()).await;
            return None;
        };
        // A child that is not ready leads no group yet.
        if process::test_kill_process_group(pid).is_err() {
            let _ = process::kill_process(pid, Signal::TERM);
        }
        let descendants = Descendants::terminate(pid);
        let _ = timeout(
            KILL_GRACE,
            tokio::io::copy(&mut self.socket, &mut tokio::io::sink()),
        )
        .await;
        descendants.kill();
        // The final output of a process often says why it died.
        self.log_to(None);
        Some(pid)
    }
}

/// Decodes a request of the worker, without its length prefix.
#[pyfunction]
pub(crate) fn unpack_request(message: &[u8]) -> PyResult<Request<Value>> {
    let (request, _): (Request<Field>, _) = decode_from_slice(message, standard())
        .map_err(|error| PyValueError::new_err(error.to_string()))?;
    let inputs = request.inputs.into_iter();
    Ok(Request {
        submitter: request.submitter,
        number: request.number,
        slots: request.slots,
        is_checked: request.is_checked,
        directory: request.directory,
        deadline: request.deadline,
        inputs: inputs.map(|(id, input)| (id, Value(input))).collect(),
    })
}

#[pyfunction]
pub(crate) fn pack_report(text: String) -> PyResult<Vec<u8>> {
    Ok(framed(&Reply::Report(text))?)
}

#[pyfunction]
pub(crate) fn pack_log(text: String) -> PyResult<Vec<u8>> {
    Ok(framed(&Reply::Log(text))?)
}

#[pyfunction]
pub(crate) fn pack_borrow(name: String) -> PyResult<Vec<u8>> {
    Ok(framed(&Reply::Borrow(name))?)
}

/// Encodes a result. A result that is not a field becomes a failure.
#[pyfunction]
pub(crate) fn pack_result(result: Bound<'_, PyAny>) -> PyResult<Vec<u8>> {
    Ok(framed(&match result.extract::<Value>() {
        Ok(Value(field)) => Reply::Done(field),
        Err(error) => Reply::Failed(format!("the result cannot be stored: {error}")),
    })?)
}

/// `retry_after` is in seconds.
#[pyfunction]
pub(crate) fn pack_failure(
    error: String,
    gives_up: bool,
    retry_after: Option<f64>,
) -> PyResult<Vec<u8>> {
    let time = |seconds| Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
    Ok(framed(&match retry_after {
        _ if gives_up => Reply::GiveUp(error),
        Some(seconds) => Reply::RetryAfter(time(seconds), error),
        None => Reply::Failed(error),
    })?)
}

#[pyfunction]
pub(crate) fn pack_declined(reason: String) -> PyResult<Vec<u8>> {
    Ok(framed(&Reply::Declined(reason))?)
}

#[pyfunction]
pub(crate) fn pack_outdated() -> PyResult<Vec<u8>> {
    Ok(framed(&Reply::Outdated)?)
}

fn request_for(
    input: &Field,
    attempt: &Attempt,
    later: &[(Field, Attempt)],
) -> io::Result<Vec<u8>> {
    let later = later.iter().map(|(input, attempt)| (attempt.id(), input));
    let inputs = [(attempt.id(), input)].into_iter().chain(later);
    let deadline = (SystemTime::now() + PIPELINE_TIME).duration_since(UNIX_EPOCH);
    framed(&Request {
        submitter: attempt.submitter().to_string(),
        number: attempt.number(),
        slots: attempt.slots().into(),
        is_checked: attempt.is_checked(),
        directory: attempt.directory().map(Into::into),
        deadline: deadline.unwrap_or_default().as_secs_f64(),
        inputs: inputs.map(|(id, input)| (id.into(), input)).collect(),
    })
}

fn framed(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut message = vec![0; LENGTH_BYTES];
    let length =
        encode_into_std_write(value, &mut message, standard()).map_err(io::Error::other)? as u64;
    message[..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
    Ok(message)
}

#[pymethods]
impl Guard {
    /// Starts the thread. The process must lead its own group.
    #[new]
    fn new(worker: i32, is_parent: bool) -> PyResult<Self> {
        let worker = pid(worker)?;
        let parent = if is_parent {
            Some(worker)
        } else {
            process::getppid()
        };
        let guard = Self { worker, parent };
        std::thread::Builder::new()
            .name("bts-guard".into())
            .spawn(move || {
                loop {
                    guard.check();
                    std::thread::sleep(GUARD_INTERVAL);
                }
            })?;
        Ok(guard)
    }

    /// Terminates this process and its descendants if the worker has died. The child also calls
    /// this before it exits, because the thread ends with the process.
    fn check(&self) {
        if process::getppid() != self.parent
            || process::test_kill_process(self.worker) == Err(Errno::SRCH)
        {
            // A second caller would miss the descendants whose parents the first caller killed.
            static ENDING: Once = Once::new();
            ENDING.call_once(|| {
                let descendants = Descendants::terminate(process::getpid());
                std::thread::sleep(KILL_GRACE);
                descendants.kill();
            });
        }
    }
}

pub(crate) fn pid(number: i32) -> PyResult<Pid> {
    Pid::from_raw(number.max(0)).ok_or_else(|| PyValueError::new_err("a process id is positive"))
}
