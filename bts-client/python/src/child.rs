//! A child of a worker: a process or a thread that calls Python functions. It has a socket to the worker, and no client.
//!
//! The child sends one byte when it is ready. Then the worker sends a list of inputs, and the child replies with the outcomes of the
//! first of them. Each message begins with its length, in 8 bytes in little-endian order.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::time::Duration;

use bincode::config::standard;
use bincode::serde::{decode_from_slice, encode_into_std_write};
use bts_client::Field;
use bts_client::tasks::Outcome;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use rustix::io::Errno;
use rustix::process::{self, Pid, Signal};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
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

/// The result or error of each input that has run, and why the child has declined the next one.
type Reply = (Vec<Result<Field, String>>, Option<String>);

/// The worker's end of a child.
pub(crate) struct Child {
    socket: BufReader<UnixStream>,
    /// The process, which leads a process group once it is ready. A thread has none.
    process: Option<Pid>,
}

/// Ends the process group of a child when its worker dies. Its thread does not need the GIL, which a task may never release.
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

    /// Waits for one byte. Returns false if the child has ended instead.
    pub(crate) async fn read_byte(&mut self) -> bool {
        self.socket.read_u8().await.is_ok()
    }

    /// Runs inputs. Returns no outcome if the child had died before. Fails if it dies meanwhile.
    pub(crate) async fn run(&mut self, inputs: &[Field]) -> io::Result<Vec<Outcome<Field>>> {
        let request = framed(|bytes| encode_into_std_write(inputs, bytes, standard()))?;
        let replied = async {
            self.socket.write_all(&request).await?;
            self.socket.read_u64_le().await
        };
        let is_unread = |kind| matches!(kind, ErrorKind::BrokenPipe | ErrorKind::ConnectionReset);
        let length = match replied.await {
            Err(error) if is_unread(error.kind()) && request.len() <= HARMLESS_BYTES_MAX => {
                return Ok(Vec::new());
            }
            length => length?,
        };
        let mut reply = Vec::new();
        (&mut self.socket)
            .take(length)
            .read_to_end(&mut reply)
            .await?;
        let ((results, declined), _): (Reply, _) =
            decode_from_slice(&reply, standard()).map_err(io::Error::other)?;
        let outcomes = results
            .into_iter()
            .map(|it| it.map_or_else(Outcome::Failed, Outcome::Done));
        Ok(outcomes.chain(declined.map(Outcome::Declined)).collect())
    }

    /// Ends the child with its process group, and returns the process. A thread ends only when its function returns.
    pub(crate) async fn end(mut self) -> Option<Pid> {
        let Some(pid) = self.process else {
            // Forked processes may have copies of the socket.
            let _ = self.socket.shutdown().await;
            return None;
        };
        let send = |signal| {
            process::kill_process_group(pid, signal).or_else(|_| process::kill_process(pid, signal))
        };
        let _ = send(Signal::TERM);
        let _ = timeout(
            CLEAN_UP,
            tokio::io::copy(&mut self.socket, &mut tokio::io::sink()),
        )
        .await;
        let _ = send(Signal::KILL);
        Some(pid)
    }
}

/// Reads a message of the worker, without its length.
#[pyfunction]
pub(crate) fn unpack_inputs(message: &[u8]) -> PyResult<Vec<Value>> {
    let (inputs, _): (Vec<Field>, _) = decode_from_slice(message, standard())
        .map_err(|error| PyValueError::new_err(error.to_string()))?;
    Ok(inputs.into_iter().map(Value).collect())
}

/// Returns the reply of a child. `errors` replaces the results at these positions. A result that is no field is an error too.
#[pyfunction]
pub(crate) fn pack_outcomes<'py>(
    py: Python<'py>,
    results: Vec<Bound<'py, PyAny>>,
    mut errors: HashMap<usize, String>,
    declined: Option<String>,
) -> PyResult<Bound<'py, PyBytes>> {
    let outcome = |(position, result): (usize, Bound<'py, PyAny>)| match errors.remove(&position) {
        Some(error) => Err(error),
        None => (result.extract::<Value>().map(|it| it.0))
            .map_err(|error| format!("the result cannot be stored: {error}")),
    };
    let reply: Reply = (
        results.into_iter().enumerate().map(outcome).collect(),
        declined,
    );
    let message = framed(|bytes| encode_into_std_write(&reply, bytes, standard()))?;
    Ok(PyBytes::new(py, &message))
}

fn framed(
    encode: impl FnOnce(&mut Vec<u8>) -> Result<usize, bincode::error::EncodeError>,
) -> io::Result<Vec<u8>> {
    let mut message = vec![0; LENGTH_BYTES];
    let length = encode(&mut message).map_err(io::Error::other)? as u64;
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

    /// Ends the process group if the worker has died. The child calls this before it exits, because the thread ends with it.
    fn check(&self) {
        if process::getppid() != self.parent
            || process::test_kill_process(self.worker) == Err(Errno::SRCH)
        {
            let _ = process::kill_current_process_group(Signal::TERM);
            std::thread::sleep(CLEAN_UP);
            let _ = process::kill_current_process_group(Signal::KILL);
        }
    }
}

pub(crate) fn pid(number: i32) -> PyResult<Pid> {
    Pid::from_raw(number.max(0)).ok_or_else(|| PyValueError::new_err("a process id is positive"))
}
