//! The abstraction of the host for deterministic simulation testing. In production, the host is the
//! operating system. The simulation (`tests/src/library/`) runs each of its processes [within] a
//! [`SimulatedHost`], which supplies the time, random numbers and connections. All other code of
//! the library is the same in both cases.
//!
//! The library must therefore get the time from `clock` or tokio, get random numbers from this
//! module, and spawn only futures that `inherit` their host.
//!
//! A future that the program polls must use `Shared::sleep`, because a timer panics once its
//! runtime has shut down.

use std::fmt::Debug;
use std::future::{pending, poll_fn};
use std::path::PathBuf;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bts_core::ids::{ClientId, ReplicaId};
use bts_core::message::{Attestation, ClientRequest, Pause, Reply};
use bts_link::Exchange;
use bts_link::cluster::Cluster;
use futures_util::future::Either;
use rand::distr::{Distribution, StandardUniform};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinError;
use tokio_util::task::AbortOnDropHandle;

use crate::error::Error;

tokio::task_local! {
    static HOST: Arc<dyn SimulatedHost>;
}

/// A simulated process, with at most one client.
pub trait SimulatedHost: Debug + Send + Sync {
    /// Returns the time since boot, which advances like tokio's clock.
    fn uptime(&self) -> Duration;
    /// Returns the wall-clock time since the Unix epoch.
    fn since_1970(&self) -> Duration;
    /// Returns new random bytes.
    fn seed(&self) -> [u8; 32];
    /// Returns the directory that stands for `~/.local/state/bts`.
    fn state_dir(&self) -> PathBuf;
    /// Is ready unless the process is suspended or has crashed.
    fn poll_awake(&self, context: &mut Context<'_>) -> Poll<()>;
    /// Begins to connect to all replicas.
    fn connect(&self, client: ClientId) -> mpsc::UnboundedReceiver<LinkEvent>;
    /// Sends a request, or loses it.
    fn send(&self, to: ReplicaId, request: Arc<ClientRequest>);
    /// Answers the requests about files for this replica.
    fn connect_for_files(&self, to: ReplicaId, exchanges: mpsc::UnboundedReceiver<Exchange>);
}

/// An event that a simulated network delivers to a client.
#[allow(missing_docs)]
#[derive(Debug)]
pub enum LinkEvent {
    Connected(ReplicaId),
    Disconnected(ReplicaId),
    Reply(ReplicaId, Box<Reply>),
    /// The reply of a paused replica to a poll that was sent at `asked_at`.
    Paused {
        replica: ReplicaId,
        pause: Pause,
        attestation: Option<Attestation>,
        asked_at: Duration,
    },
    /// All connections have ended, because the cluster has this new configuration.
    Reconfigured(Cluster),
}

/// Runs a future, and all that it spawns through the library, in a simulated process.
pub fn within<F: Future>(
    host: Arc<dyn SimulatedHost>,
    future: F,
) -> impl Future<Output = F::Output> {
    let mut future = Box::pin(future);
    let process = Arc::clone(&host);
    let while_awake = poll_fn(move |context| {
        ready!(process.poll_awake(context));
        future.as_mut().poll(context)
    });
    HOST.scope(host, while_awake)
}

/// Returns the current host, if it is simulated.
pub(crate) fn simulated() -> Option<Arc<dyn SimulatedHost>> {
    HOST.try_with(Arc::clone).ok()
}

/// Returns the directory in which the library keeps state for the user of this host.
pub(crate) fn state_dir() -> PathBuf {
    simulated().map_or_else(bts_link::os::xdg::state_dir, |host| host.state_dir())
}

/// Returns the runtime of the caller, for work that runs user code.
pub(crate) fn runtime() -> Result<Handle, Error> {
    Handle::try_current().or(Err(Error::NoRuntime))
}

/// Returns whether a runtime has begun to shut down, and so cancels each new task at once.
pub(crate) fn has_ended(runtime: &Handle) -> bool {
    AbortOnDropHandle::new(runtime.spawn(pending::<()>())).is_finished()
}

/// Runs a future that uses the timers or sockets of the caller's runtime. Returns `None` if there
/// is no runtime, or once the runtime has shut down.
pub(crate) async fn while_runtime_lasts<F: Future>(future: F) -> Option<F::Output> {
    let runtime = runtime().ok()?;
    let mut future = Box::pin(future);
    let checking = poll_fn(|context| {
        if has_ended(&runtime) {
            return Poll::Ready(None);
        }
        let _within = runtime.enter();
        future.as_mut().poll(context).map(Some)
    });
    checking.await
}

/// Runs a function that may block on disk I/O on a thread of this runtime. A simulated host runs
/// the function inline.
pub(crate) async fn blocking<T: Send + 'static>(
    runtime: &Handle,
    function: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    match simulated() {
        Some(_) => Ok(function()),
        None => runtime.spawn_blocking(function).await,
    }
}

/// Lets a future that is about to be spawned run on the current host.
pub(crate) fn inherit<F: Future>(future: F) -> impl Future<Output = F::Output> {
    match simulated() {
        None => Either::Left(future),
        Some(host) => Either::Right(within(host, future)),
    }
}

/// Returns a new cryptographically secure generator with a seed from the operating system.
pub(crate) fn rng() -> StdRng {
    StdRng::from_seed(simulated().map_or_else(bts_link::random, |host| host.seed()))
}

/// Returns a cryptographically secure random value.
pub(crate) fn random<T>() -> T
where
    StandardUniform: Distribution<T>,
{
    match simulated() {
        None => bts_link::random(),
        Some(_) => rng().random(),
    }
}

/// Returns the name of the machine.
pub(crate) fn name() -> String {
    match simulated() {
        None => system_name(),
        Some(_) => "simulated".into(),
    }
}

/// Returns the bytes of memory of the host or its container, if they are known.
pub(crate) fn memory() -> Option<u64> {
    match simulated() {
        None => bts_link::os::memory::process_limit(),
        Some(_) => None,
    }
}

pub(crate) fn process_id() -> u32 {
    simulated().map_or_else(std::process::id, |_| 0)
}

#[cfg(unix)]
fn system_name() -> String {
    let system = rustix::system::uname();
    system.nodename().to_string_lossy().into_owned()
}

#[cfg(not(unix))]
fn system_name() -> String {
    std::env::var("COMPUTERNAME").unwrap_or_default()
}
