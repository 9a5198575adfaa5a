//! Bridges Rust futures to Python: blocking waits, and wakeups for asyncio.
//!
//! The Python thread that wants a result polls the Rust future itself, so that no result can be
//! lost in a handoff between threads. Cancelling an operation drops its future, which puts back a
//! taken tuple. Rust's threads never enter Python: they only wake the poller.

use std::io::{Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use bts_client::WeakClient;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;

use crate::errors::Failure;
use crate::events;
use crate::mutex::lock;

/// Maximum time until a blocked thread notices Ctrl-C.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(50);
/// The sentinel call number that wakes an event loop for `log_events`.
const NO_CALL: u64 = u64::MAX;

/// A result that is not yet converted to a Python object.
pub(crate) struct Output(Box<Conversion>);

type Conversion = dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send;

/// The Tokio runtime, whose single thread runs timers, workers and maps. Each process needs its own
/// runtime, because threads do not survive a fork.
#[pyclass(frozen, from_py_object, module = "bts._native")]
#[derive(Clone, Copy)]
pub(crate) struct Runtime {
    tokio: &'static tokio::runtime::Runtime,
    process: u32,
    clients: &'static Mutex<Vec<WeakClient>>,
}

/// A Rust future that Python can poll, wait for or cancel. It makes progress only while it is
/// polled.
#[pyclass(frozen, module = "bts._native")]
pub(crate) struct Call {
    runtime: Runtime,
    /// Whether `wait` holds the GIL while it polls.
    holds_gil: bool,
    future: Mutex<Option<BoxFuture<'static, Result<Output, Failure>>>>,
}

/// A stream of results.
#[pyclass(frozen, module = "bts._native")]
pub(crate) struct Stream {
    runtime: Runtime,
    items: Arc<tokio::sync::Mutex<BoxStream<'static, Result<Output, Failure>>>>,
}

/// A self-pipe that tells an event loop which calls to poll: the socket becomes readable, and
/// `take` returns the numbers of the calls.
#[pyclass(frozen, module = "bts._native")]
pub(crate) struct Wakeups(Arc<Channel>);

struct Channel {
    reader: UnixStream,
    writer: UnixStream,
    woken: Mutex<Vec<u64>>,
}

enum Poller {
    Thread(Thread),
    EventLoop(Arc<Channel>, u64),
}

#[pymethods]
impl Runtime {
    #[new]
    fn new() -> PyResult<Self> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        builder.worker_threads(1).thread_name("bts-python");
        let tokio = bts_command::with_spare_thread(builder.enable_all())?;
        // In a forked process, dropping the runtime would wait for a thread that does not exist.
        let tokio = Box::leak(Box::new(tokio));
        Ok(Self {
            tokio,
            process: std::process::id(),
            clients: Box::leak(Box::default()),
        })
    }

    /// Closes all clients of this process, also those whose Python objects are gone.
    fn close_clients(&self) -> Call {
        let clients = std::mem::take(&mut *lock(self.clients));
        self.call(async {
            join_all(clients.into_iter().map(WeakClient::close)).await;
            Ok(())
        })
    }
}

impl Runtime {
    pub(crate) fn close_at_exit(self, client: &bts_client::Client) {
        let mut clients = lock(self.clients);
        clients.retain(|client| !client.has_ended());
        clients.push(client.downgrade());
    }

    pub(crate) fn call<T>(
        self,
        future: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> Call
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        let future = Box::pin(async { future.await.map(Output::of) });
        Call {
            runtime: self,
            holds_gil: false,
            future: Mutex::new(Some(future)),
        }
    }

    /// Runs a future on the runtime's thread.
    pub(crate) fn spawn(self, future: impl Future<Output = ()> + Send + 'static) {
        self.tokio.spawn(future);
    }

    pub(crate) fn stream<T>(
        self,
        items: impl futures_util::Stream<Item = Result<T, bts_client::Error>> + Send + 'static,
    ) -> Stream
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        let items = items.map_ok(Output::of).err_into().boxed();
        Stream {
            runtime: self,
            items: Arc::new(items.into()),
        }
    }
}

#[pymethods]
impl Call {
    /// Waits for the result, and releases the GIL while it sleeps. Raises the exception of a signal
    /// handler, such as `KeyboardInterrupt`.
    fn wait(&self, py: Python<'_>) -> PyResult<Output> {
        let waker = Arc::new(Poller::Thread(thread::current())).into();
        loop {
            py.check_signals()?;
            events::flush(py)?;
            let poll = || self.poll_with(&waker);
            if let Some(output) = if self.holds_gil {
                poll()
            } else {
                py.detach(poll)
            }? {
                return Ok(output);
            }
            py.detach(|| thread::park_timeout(SIGNAL_INTERVAL));
        }
    }

    /// Returns the result in a Python tuple, or `None` if the operation is pending. `wakeups` then
    /// reports `number` when it is time to poll again.
    fn poll(&self, py: Python<'_>, wakeups: &Wakeups, number: u64) -> PyResult<Option<(Output,)>> {
        let waker = Arc::new(Poller::EventLoop(wakeups.0.clone(), number)).into();
        Ok(py
            .detach(|| self.poll_with(&waker))?
            .map(|output| (output,)))
    }

    /// Cancels the operation, unless it has completed.
    fn cancel(&self, py: Python<'_>) {
        let _within = self.runtime.tokio.enter();
        py.detach(|| drop(lock(&self.future).take()));
    }
}

impl Call {
    /// Makes `wait` hold the GIL while it polls. A take needs this: if its thread had to wait for
    /// the GIL after it got the tuple, a Ctrl-C during this wait would lose the tuple.
    pub(crate) fn holding_gil(self) -> Self {
        Self {
            holds_gil: true,
            ..self
        }
    }

    fn poll_with(&self, waker: &Waker) -> Result<Option<Output>, Failure> {
        let created_by = self.runtime.process;
        if created_by != std::process::id() {
            return Err(bts_client::Error::from(bts_client::Forked { created_by }).into());
        }
        let (_within, mut slot) = (self.runtime.tokio.enter(), lock(&self.future));
        let future = slot
            .as_mut()
            .ok_or_else(|| PyRuntimeError::new_err("the operation already ended"))?;
        let Poll::Ready(result) = future.as_mut().poll(&mut Context::from_waker(waker)) else {
            return Ok(None);
        };
        *slot = None;
        result.map(Some)
    }
}

#[pymethods]
impl Stream {
    /// Returns a call for the next item. The result is `None` at the end.
    fn next(&self) -> Call {
        let items = self.items.clone();
        self.runtime
            .call(async move { items.lock().await.try_next().await })
    }
}

#[pymethods]
impl Wakeups {
    #[new]
    fn new() -> PyResult<Self> {
        let (reader, writer) = UnixStream::pair()?;
        reader.set_nonblocking(true)?;
        writer.set_nonblocking(true)?;
        let channel = Arc::new(Channel {
            reader,
            writer,
            woken: Mutex::default(),
        });
        let waker = Arc::new(Poller::EventLoop(Arc::clone(&channel), NO_CALL));
        events::notify(channel.reader.as_raw_fd(), waker.into());
        Ok(Self(channel))
    }

    fn fileno(&self) -> RawFd {
        self.0.reader.as_raw_fd()
    }

    fn take(&self) -> Vec<u64> {
        let mut woken = lock(&self.0.woken);
        // Invariant: the socket contains one byte if `woken` is not empty, and otherwise none.
        let _ = (&self.0.reader).read(&mut [0]);
        std::mem::take(&mut woken)
    }

    fn log_events(&self, py: Python<'_>) -> PyResult<()> {
        events::flush(py)
    }
}

impl Drop for Wakeups {
    fn drop(&mut self) {
        events::forget(self.fileno());
    }
}

impl Wake for Poller {
    fn wake(self: Arc<Self>) {
        match &*self {
            Self::Thread(thread) => thread.unpark(),
            Self::EventLoop(channel, number) => {
                let mut woken = lock(&channel.woken);
                if woken.is_empty() {
                    // This cannot fail: the socket is empty, and both its ends are open.
                    let _ = (&channel.writer).write(&[0]);
                }
                woken.push(*number);
            }
        }
    }
}

impl Output {
    fn of(value: impl for<'py> IntoPyObject<'py> + Send + 'static) -> Self {
        Self(Box::new(|py| value.into_py_any(py)))
    }
}

impl<'py> IntoPyObject<'py> for Output {
    type Target = PyAny;
    type Output = Bound<'py, PyAny>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        Ok(self.0(py)?.into_bound(py))
    }
}
