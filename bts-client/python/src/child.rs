//! A child of a worker: a process or a thread that calls Python functions. It has a socket to the worker, and no client.
//!
//! The child sends a zero byte when it is ready, or else why it cannot start. Then the worker sends a request with a list of inputs.
//! The child sends any number of reports and parts of its log, says when it begins each input after the first, and then sends the outcomes of the first inputs. Each of these messages begins with its length,
//! in 8 bytes in little-endian order.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Once;
use std::time::Duration;

use bincode::config::standard;
use bincode::serde::{decode_from_slice, encode_into_std_write};
use bts_client::Field;
use bts_client::tasks::{Job, Outcome};
use bts_command::Descendants;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use rustix::io::Errno;
use rustix::process::{self, Pid, Signal};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::convert::Value;

/// The time between SIGTERM and SIGKILL. It is shorter than the time that the worker loop gives a stopped job.
const CLEAN_UP: Duration = Duration::from_secs(3);
/// How often a child checks that its worker exists.
const GUARD_INTERVAL: Duration = Duration::from_millis(200);
/// A child that dies while it reads a longer message may have run out of memory because of this message.
const HARMLESS_BYTES_MAX: usize = 1 << 20;
const LENGTH_BYTES: usize = 8;

/// The id of a task, the number of its attempt, its slot, whether it is checked, its directory, and its inputs.
type Request<V> = (String, u32, usize, bool, Option<PathBuf>, Vec<V>);

#[derive(Serialize, Deserialize)]
enum Reply {
    Report(String),
    Log(String),
    NextInput,
    /// The result or error of each input that has run, and why the child has declined the next one.
    Outcomes(Vec<Result<Field, Raised>>, Option<String>),
}

/// An exception of a function.
#[derive(Serialize, Deserialize, FromPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct Raised {
    error: String,
    gives_up: bool,
    /// In seconds.
    retry_after: Option<f64>,
}

impl Raised {
    fn into_outcome(self) -> Outcome<Field> {
        let time = |seconds| Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
        match self.retry_after {
            _ if self.gives_up => Outcome::GiveUp(self.error),
            Some(seconds) => Outcome::RetryAfter(time(seconds), self.error),
            None => Outcome::Failed(self.error),
        }
    }
}

/// The worker's end of a child.
pub(crate) struct Child {
    socket: BufReader<UnixStream>,
    /// The process, which leads a process group once it is ready. A thread has none.
    process: Option<Pid>,
}

/// Ends a child with its descendants when its worker dies. Its thread does not need the GIL, which a task may never release.
#[pyclass(frozen, module = "bts._native")]
#[derive(Clone, Copy)]
pub(crate) struct Guard {
    worker: Pid,
    /// The worker, or the fork server of `multiprocessing`.
    parent: Option<Pid>,
}

impl Child {
    pub(crate) fn new(
        socket: std::os::unix::net::UnixStream,
        process: Option<Pid>,
    ) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let socket = BufReader::new(UnixStream::from_std(socket)?);
        Ok(Self { socket, process })
    }

    /// Waits until the child is ready. The error is the child's message, which is empty if it has just ended.
    pub(crate) async fn ready(&mut self) -> Result<(), String> {
        let mut message = Vec::new();
        let _ = self.socket.read_until(0, &mut message).await;
        match message.strip_suffix(&[0]).unwrap_or(&message) {
            [] if !message.is_empty() => Ok(()),
            text => Err(String::from_utf8_lossy(text).into()),
        }
    }

    /// Waits until an idle child has ended.
    pub(crate) async fn ended(&mut self) {
        let _ = self.socket.read_u8().await;
    }

    /// Runs inputs. Returns no outcome if the child had died before. Fails if it dies meanwhile.
    pub(crate) async fn run(
        &mut self,
        inputs: &[Field],
        job: &Job,
    ) -> io::Result<Vec<Outcome<Field>>> {
        let request = framed(&(
            job.id(),
            job.attempt(),
            job.slot(),
            job.is_checked(),
            job.directory(),
            inputs,
        ))?;
        job.begin_input();
        let replied = async {
            self.socket.write_all(&request).await?;
            self.socket.read_u64_le().await
        };
        let is_unread = |kind| matches!(kind, ErrorKind::BrokenPipe | ErrorKind::ConnectionReset);
        let mut length = match replied.await {
            Err(error) if is_unread(error.kind()) && request.len() <= HARMLESS_BYTES_MAX => {
                return Ok(Vec::new());
            }
            length => length?,
        };
        loop {
            let mut reply = Vec::new();
            (&mut self.socket)
                .take(length)
                .read_to_end(&mut reply)
                .await?;
            match decode_from_slice(&reply, standard())
                .map_err(io::Error::other)?
                .0
            {
                Reply::Report(text) => job.report(text),
                Reply::Log(text) => job.log(text),
                Reply::NextInput => job.begin_input(),
                Reply::Outcomes(results, declined) => {
                    let outcomes = results
                        .into_iter()
                        .map(|it| it.map_or_else(Raised::into_outcome, Outcome::Done));
                    return Ok(outcomes.chain(declined.map(Outcome::Declined)).collect());
                }
            }
            length = self.socket.read_u64_le().await?;
        }
    }

    /// Ends the child with its descendants, and returns the process. A thread ends only when its function returns, for which
    /// this waits until `gave_up`.
    pub(crate) async fn end(mut self, gave_up: impl Future<Output = ()>) -> Option<Pid> {
        let Some(pid) = self.process else {
            // Forked processes may have copies of the socket.
            let _ = self.socket.shutdown().await;
            let mut sink = tokio::io::sink();
            tokio::select! {
                _ = tokio::io::copy(&mut self.socket, &mut sink) => {}
                () = gave_up => {}
            }
            return None;
        };
        // A child that is not ready leads no group yet.
        if process::test_kill_process_group(pid).is_err() {
            let _ = process::kill_process(pid, Signal::TERM);
        }
        let descendants = Descendants::terminate(pid);
        let _ = timeout(
            CLEAN_UP,
            tokio::io::copy(&mut self.socket, &mut tokio::io::sink()),
        )
        .await;
        descendants.kill();
        Some(pid)
    }
}

/// Reads a message of the worker, without its length.
#[pyfunction]
pub(crate) fn unpack_request(message: &[u8]) -> PyResult<Request<Value>> {
    let ((id, attempt, slot, is_checked, directory, inputs), _): (Request<Field>, _) =
        decode_from_slice(message, standard())
            .map_err(|error| PyValueError::new_err(error.to_string()))?;
    Ok((
        id,
        attempt,
        slot,
        is_checked,
        directory,
        inputs.into_iter().map(Value).collect(),
    ))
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
pub(crate) fn pack_next_input() -> PyResult<Vec<u8>> {
    Ok(framed(&Reply::NextInput)?)
}

/// Returns the reply of a child. `errors` replaces the results at these positions. A result that is no field is an error too.
#[pyfunction]
pub(crate) fn pack_outcomes(
    results: Vec<Bound<'_, PyAny>>,
    mut errors: HashMap<usize, Raised>,
    declined: Option<String>,
) -> PyResult<Vec<u8>> {
    let outcome = |(position, result): (usize, Bound<'_, PyAny>)| match errors.remove(&position) {
        Some(error) => Err(error),
        None => (result.extract::<Value>().map(|it| it.0)).map_err(|error| Raised {
            error: format!("the result cannot be stored: {error}"),
            gives_up: false,
            retry_after: None,
        }),
    };
    let results = results.into_iter().enumerate().map(outcome).collect();
    Ok(framed(&Reply::Outcomes(results, declined))?)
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

    /// Ends the process with its descendants if the worker has died. The child calls this before it exits, because the thread ends with it.
    fn check(&self) {
        if process::getppid() != self.parent
            || process::test_kill_process(self.worker) == Err(Errno::SRCH)
        {
            // A second caller would not find the descendants whose parents the first one has ended.
            static ENDING: Once = Once::new();
            ENDING.call_once(|| {
                let descendants = Descendants::terminate(process::getpid());
                std::thread::sleep(CLEAN_UP);
                descendants.kill();
            });
        }
    }
}

pub(crate) fn pid(number: i32) -> PyResult<Pid> {
    Pid::from_raw(number.max(0)).ok_or_else(|| PyValueError::new_err("a process id is positive"))
}
