//! The client: connects to all replicas of a cluster, and gives access to its spaces.

pub(crate) mod awaited;
pub(crate) mod combining;
pub(crate) mod local_queues;
mod parked;
pub(crate) mod transfers;
pub(crate) mod weak;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bts_core::client::{self as machine, Handle, Op, Options, Outcome};
use bts_core::content::NewTuple;
use bts_core::file::Root;
use bts_core::ids::{ContentHash, PublicKey, ReplicaId, Session, SpaceName, VersionId};
use bts_core::limits::CANDIDATES_PER_TAKE;
use bts_core::message::Pause;
use bts_core::message::{Refused, StatusReport};
use bts_core::time::Span;
use bts_link::Route;
use bts_link::cluster::Cluster;
use bts_link::escape::printable;
use tokio::runtime;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::access::now_us;
use crate::client::combining::Queues;
use crate::client::local_queues::LocalQueues;
use crate::client::transfers::Transfers;
use crate::config::transitions::Follower;
use crate::config::{Config, Timeout};
use crate::custody::{Custodies, Safekeeper};
use crate::driver::Driver;
use crate::driver::operation::{
    Command, Commands, Completion, Loan, Operation, TimeoutInfo, WatchEvents,
};
use crate::driver::process::Process;
use crate::driver::replicas::ConnectionTable;
use crate::error::{Effect, Error, Forked, LinkState};
use crate::runtime::calls::{CallState, Dependent};
use crate::runtime::host;
use crate::runtime::lru::SharedLru;
use crate::runtime::shutdown::Shutdown;
use awaited::Awaited;
use parked::Parked;

/// How long the client waits before the first retransmission of an unanswered request.
const RESEND_DELAY: Span = Span::from_millis(250);
/// With at least this many open requests, the client first sends an `rdp` to a quorum instead of to
/// all replicas (R-4.2e).
const THRIFTY_FROM: usize = 4;
/// How long a closing client waits for the release of dropped leases.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a closing client waits until the tuples of cancelled takes are back in the space.
const PUT_BACK_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of random low bits in a session number, so that clients that start at the same time get
/// different numbers.
const SESSION_RANDOM_BITS: u32 = 12;

/// A client of a cluster. Cheap to clone: all clones share one set of connections. Many tasks and
/// threads can use a client concurrently. Any async runtime works, and may shut down before the
/// client. Only workers, maps and operators need tokio.
///
/// Call [`close`](Self::close) before the program exits. If the program only drops all clones and
/// all [`Space`]s, the client closes in the background, and the process may exit before the client
/// has finished its work.
///
/// Use a client only in the process that created it. After a fork, operations fail in the child
/// process with [`Error::Forked`]. Create a new client in the child.
///
/// [`Space`]: crate::Space
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) shared: Arc<Shared>,
}

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: Arc<Config>,
    pub(crate) connections: Arc<ConnectionTable>,
    commands: Commands,
    next_handle: AtomicU64,
    /// The runtime of the driver.
    runtime: runtime::Handle,
    pub(crate) shutdown: Shutdown,
    /// Lets `close` wait for taken tuples. Each tuple holds a token until the caller receives the
    /// tuple, or until the tuple is back in the space.
    pub(crate) undelivered: TaskTracker,
    pub(crate) custodies: Custodies,
    /// Is cancelled when the client has closed. In an `Arc` for the same reason as in [`Shutdown`].
    ended: Arc<CancellationToken>,
    /// Tracks the withdrawals from barriers. It is closed, so that a wait ends whenever it is empty.
    pub(crate) withdrawals: TaskTracker,
    /// The pending increments of counters, and the pending appends to logs.
    pub(crate) additions: Queues<i64, i64>,
    pub(crate) appends: Queues<NewTuple, u64>,
    /// The other writes of keys.
    pub(crate) local_queues: LocalQueues,
    pub(crate) awaited: Awaited,
    pub(crate) parked: Parked,
    /// The state that all task queues share. This layer does not know its type.
    #[cfg(feature = "tasks")]
    pub(crate) of_tasks: std::sync::OnceLock<Box<dyn std::any::Any + Send + Sync>>,
    /// Whether this client key has marked a space as sealed.
    pub(crate) sealed: SharedLru<SpaceName, bool>,
    /// Whether any client has created a sealing key for a space.
    pub(crate) has_sealing_key: SharedLru<SpaceName, bool>,
    /// Lower bounds for the lengths of logs, by the id of their first value.
    pub(crate) log_lengths: SharedLru<VersionId, u64>,
    /// Lower bound for the queue position (*place*) of this client's next task.
    pub(crate) next_place: AtomicU64,
    /// Negative cache of the contents that this client could not read.
    pub(crate) unreadable: SharedLru<UnreadableKey, ()>,
    /// For each space and warning topic, the greatest number that was reported to the user.
    pub(crate) warned: SharedLru<(SpaceName, &'static str), u64>,
    /// Cache of the task signatures that this client has made or verified. Each key is the hash of
    /// a signature together with the signed data.
    pub(crate) signatures: Arc<SharedLru<[u8; 32], ()>>,
    pub(crate) transfers: Transfers,
}

/// A key of the negative cache: the unreadable data, and how the client has tried to read it.
pub(crate) type UnreadableKey = (UnreadableItem, Decoding);

/// All that determines how a handle decodes a tuple: its size limit, the position of a field that is
/// streamed regardless of its size, and the state of its keyring.
pub(crate) type Decoding = (u64, Option<usize>, Option<[u8; 32]>);

/// An unreadable content, or a large value to which an unreadable content of this signer refers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum UnreadableItem {
    Content(ContentHash),
    Upload(PublicKey, usize, Root),
    /// A large tuple that the type check function at this address rejected.
    TypeMismatch(ContentHash, usize),
}

/// The state of a replica, returned by [`Client::inspect`].
#[doc(hidden)]
#[allow(missing_docs)]
#[derive(Clone, Debug)]
pub struct ReplicaStatus {
    pub replica: ReplicaId,
    /// The name in the cluster file.
    pub name: String,
    pub address: String,
    pub key: PublicKey,
    /// The state of the connection to the replica.
    pub link: LinkState,
    /// The route of the connection.
    pub route: Option<Route>,
    /// The replica's report about itself, if it answered. A faulty replica may lie.
    pub report: Option<StatusReport>,
    /// How long the client waited for the status report.
    pub latency: Option<Duration>,
}

impl Client {
    /// Starts a client, and waits until a quorum of the replicas has accepted it. The client
    /// connects to the other replicas in the background.
    ///
    /// If the cluster is paused for a configuration change or a checkpoint, the client logs a
    /// warning and waits until the pause ends. Only [`Config::with_timeout`] limits this wait.
    ///
    /// # Errors
    ///
    /// - [`Error::NoQuorum`] after the connect timeout of the settings, which is 10 seconds by
    ///   default.
    /// - [`Error::NotAdmitted`] if so many replicas refuse the client that no quorum is left. Both
    ///   errors contain the reason for each replica.
    /// - [`Error::Start`] as for [`start`](Self::start).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn connect(config: Config) -> Result<Self, Error> {
        let within = config.connect_timeout;
        let in_a_pause = match config.timeout {
            Timeout::Total(total) => total,
            Timeout::ExceptWaiting(_) | Timeout::ExceptPauses(_) | Timeout::Never => Duration::MAX,
        };
        let client = Self::start(config)?;
        client.wait_for_quorum(within, in_a_pause).await?;
        Ok(client)
    }

    /// Waits until a quorum of the replicas has accepted the client.
    ///
    /// # Errors
    ///
    /// [`Error::NoQuorum`] after the time `within`, or [`Error::NotAdmitted`] as for
    /// [`connect`](Self::connect). The client keeps trying in both cases.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn connected(&self, within: Duration) -> Result<(), Error> {
        self.wait_for_quorum(within, within).await
    }

    async fn wait_for_quorum(&self, within: Duration, in_a_pause: Duration) -> Result<(), Error> {
        let (answer, mut connected) = oneshot::channel();
        self.shared.send(Command::Ready {
            within,
            in_a_pause,
            answer,
        });
        let ended = || Err(Error::Start("the client thread exited".into()));
        let answer = self.shared.commands.answer(&mut connected).await?;
        answer.unwrap_or_else(ended)
    }

    /// Returns the current pause of the cluster for a configuration change or a checkpoint, if any.
    #[doc(hidden)]
    pub fn pause(&self) -> Option<Pause> {
        self.shared.connections.pause()
    }

    /// Starts a client without waiting for any replica. The operations wait for the connections
    /// instead, within their timeouts. Use this to examine a cluster that may be broken.
    ///
    /// # Errors
    ///
    /// [`Error::Start`] if the operating system refuses a thread or a socket, or if TLS cannot be
    /// set up. [`Error::Config`] if the environment variable `BTS_FORWARD` is malformed.
    pub fn start(config: Config) -> Result<Self, Error> {
        if host::simulated().is_some() {
            let (client, driving) = Self::start_here(config)?;
            client.shared.spawn(driving)?;
            return Ok(client);
        }
        bts_link::check_forwards().map_err(Error::Config)?;
        let thread = Process::current().threads.assign().map_err(cannot_start)?;
        let (client, driving) = {
            let _within = thread.runtime.enter();
            Self::start_here(config)?
        };
        thread.run(driving);
        Ok(client)
    }

    /// Creates a client, and the future that drives it. Call this within the runtime that will run
    /// the future.
    fn start_here(
        config: Config,
    ) -> Result<(Self, impl Future<Output = ()> + Send + use<>), Error> {
        let config = Arc::new(config);
        let configuration = config.cluster.configuration();
        let size = configuration.size();
        let session = new_session();
        tracing::info!(
            identity = %config.identity(), %session, cluster = %config.cluster.id(),
            n = size.replicas(), f = size.faults(), q = size.quorum(), "client started"
        );
        let machine = machine::Client::new(Options {
            configuration: Arc::clone(configuration),
            key: config.identity.signing_key().clone(),
            session,
            candidates: CANDIDATES_PER_TAKE as u8,
            resend: RESEND_DELAY,
            thrifty_from: THRIFTY_FROM,
            roots: Process::current().verified.clone(),
        });
        let table = Arc::new(ConnectionTable::new(config.cluster.clone()));
        let (commands, received) = Commands::channel();
        let custodies = Custodies::default();
        let withdrawals = TaskTracker::new();
        withdrawals.close();
        let driver = Driver::new(
            config.identity.clone(),
            session,
            Arc::clone(&table),
            machine,
            Follower::new(config.transitions.clone()),
            custodies.clone(),
        )
        .map_err(cannot_start)?;
        let ended = Arc::new(CancellationToken::new());
        let running = driver.run(received);
        let driving = drive(running, Arc::clone(&config), custodies.clone(), &ended);
        let shared = Arc::new(Shared {
            config,
            connections: table,
            commands,
            next_handle: AtomicU64::new(0),
            runtime: runtime::Handle::current(),
            shutdown: Shutdown::default(),
            undelivered: TaskTracker::new(),
            custodies,
            ended,
            withdrawals,
            additions: Queues::default(),
            appends: Queues::default(),
            local_queues: LocalQueues::default(),
            awaited: Awaited::default(),
            parked: Parked::default(),
            #[cfg(feature = "tasks")]
            of_tasks: std::sync::OnceLock::new(),
            sealed: SharedLru::new(),
            has_sealing_key: SharedLru::new(),
            log_lengths: SharedLru::new(),
            next_place: AtomicU64::new(0),
            unreadable: SharedLru::new(),
            warned: SharedLru::new(),
            signatures: Arc::new(SharedLru::new()),
            transfers: Transfers::default(),
        });
        Ok((Self { shared }, driving))
    }

    /// Returns the settings with which the client was started.
    pub fn config(&self) -> &Config {
        &self.shared.config
    }

    /// Returns the public key in this client's certificate. Others see it as the author of this
    /// client's tuples.
    pub fn public_key(&self) -> PublicKey {
        self.shared.public_key()
    }

    /// Returns the text of the current cluster file. If operators have changed the cluster, the
    /// text is newer than the file that the settings name.
    pub fn cluster_file(&self) -> String {
        self.cluster().to_toml()
    }

    /// Returns the current configuration of the cluster. If operators have changed the cluster, the
    /// configuration is newer than the cluster file.
    #[doc(hidden)]
    pub fn cluster(&self) -> Arc<Cluster> {
        self.shared.cluster()
    }

    /// Returns the name that a client has in the cluster file.
    pub fn name_of(&self, key: PublicKey) -> Option<String> {
        self.shared.name_of(key)
    }

    /// Returns the public key of a client, given in hexadecimal or by its name in the cluster file.
    /// A public key takes precedence, because a client can choose a name that looks like the public
    /// key of another client.
    pub fn public_key_of(&self, text: &str) -> Option<PublicKey> {
        self.shared.public_key_of(text)
    }

    /// Returns the state of the connection to each replica.
    pub fn links(&self) -> Vec<(ReplicaId, LinkState)> {
        let replicas = self.cluster().configuration().replicas();
        replicas.zip(self.shared.connections.states()).collect()
    }

    /// Returns the total size in bytes of all replies that this client has received.
    #[doc(hidden)]
    pub fn received_bytes(&self) -> u64 {
        self.shared
            .connections
            .received_bytes
            .load(Ordering::Relaxed)
    }

    /// Asks all replicas for their status reports. Returns when all reachable replicas have
    /// answered, or after the timeout `within`. The result has an element for each replica,
    /// including replicas that did not answer.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    #[doc(hidden)]
    pub async fn inspect(&self, within: Duration) -> Result<Vec<ReplicaStatus>, Error> {
        let operation = self.shared.invoke(Op::Inspect, Timeout::Total(within));
        let ended = operation.ended().await;
        let mut reports = match ended {
            Completion::Outcome(Outcome::Inspected(reports)) => reports,
            Completion::Closed(_) => return Err(Error::Closed),
            Completion::Forked(forked) => return Err(forked.into()),
            Completion::Outcome(_) | Completion::TimedOut(..) => BTreeMap::new(),
        };
        let status =
            |((replica, info), link): ((ReplicaId, &bts_link::cluster::ReplicaInfo), _)| {
                let (report, latency) = reports.remove(&replica).unzip();
                ReplicaStatus {
                    replica,
                    name: info.name.clone(),
                    address: info.address.clone(),
                    key: info.key,
                    link,
                    route: self.shared.connections.route(replica),
                    report,
                    latency: latency.map(|latency| Duration::from_micros(latency.as_micros())),
                }
            };
        Ok(self
            .cluster()
            .replicas()
            .zip(self.shared.connections.states())
            .map(status)
            .collect())
    }

    /// Closes the client and all its clones. Operations in progress end with [`Error::Closed`] or
    /// [`Error::ClosedDuringOperation`], and new operations fail.
    ///
    /// The client first puts back the tuples of cancelled takes, releases dropped leases, and
    /// requeues the tasks of its workers. Other leases expire after their TTL. If the client has
    /// sent a take or a swap, the client then acknowledges the outcomes, so that the replicas can
    /// delete them. Putting tuples back takes at most 60 seconds, and the other steps about 8
    /// seconds. A tuple that may not be back is [saved](crate::guide::clients#cancelling) in a file.
    ///
    /// # Cancel safety
    ///
    /// Once the call has begun, it finishes in the background if the future is dropped.
    pub async fn close(&self) {
        let shared = Arc::clone(&self.shared);
        let closing = self.shared.spawn(async move {
            // Tuples are put back before the leases end, because the upload of a large tuple needs
            // a lease.
            shared.undelivered.close();
            let _ = tokio::time::timeout(PUT_BACK_TIMEOUT, shared.undelivered.wait()).await;
            // Leases that are not released in time expire.
            let _ = tokio::time::timeout(RELEASE_TIMEOUT, shared.shutdown.run()).await;
            shared.transfers.close();
            let (sender, mut closed) = oneshot::channel();
            shared.send(Command::Close(sender));
            let _ = shared.commands.answer(&mut closed).await;
            let custodies = shared.custodies.clone();
            let _ = shared.blocking(move || custodies.save_rest()).await;
            shared.ended.cancel();
        });
        // If the driver has ended, or if this is a forked process, there is nothing to close.
        if let Ok(closing) = closing {
            let _ = closing.await;
        }
    }

    /// Leaves it to the caller to save the tuples that may exist only in this process.
    #[doc(hidden)]
    pub fn safekeeper(&self) -> Safekeeper {
        self.shared.custodies.safekeeper()
    }

    /// Hands a tuple that the program cannot deliver to the [`safekeeper`](Self::safekeeper).
    #[doc(hidden)]
    pub fn strand(&self, space: &str, tuple: &crate::tuple::Tuple) {
        if let Ok(space) = SpaceName::new(space) {
            drop(
                self.shared
                    .custodies
                    .begin(&space, tuple.clone().into(), None),
            );
        }
    }
}

/// Runs the driver with the client's own background work, and cancels `ended` afterwards.
fn drive<F: Future<Output = ()>>(
    running: F,
    config: Arc<Config>,
    custodies: Custodies,
    ended: &CancellationToken,
) -> impl Future<Output = ()> + use<F> {
    let ending = ended.clone().drop_guard();
    async move {
        tokio::select! {
            biased;
            () = warn_of_expiry(config) => {}
            () = custodies.clone().save_stranded() => {}
            () = running => {}
        }
        let _ = host::blocking(&runtime::Handle::current(), move || custodies.save_rest()).await;
        drop(ending);
    }
}

impl Shared {
    pub(crate) fn public_key(&self) -> PublicKey {
        PublicKey(self.config.identity().key)
    }

    pub(crate) fn cluster(&self) -> Arc<Cluster> {
        self.connections.cluster()
    }

    /// Returns the number of the latest generation that the client knows.
    pub(crate) fn generation(&self) -> u64 {
        self.cluster().configuration().generation().number
    }

    /// Returns the name in the client's certificate.
    pub(crate) fn name(&self) -> &str {
        &self.config.identity().name
    }

    pub(crate) fn name_of(&self, key: PublicKey) -> Option<String> {
        let cluster = self.cluster();
        let names = &cluster.configuration().policy().names;
        let (name, _) = names.iter().find(|(_, named)| **named == key)?;
        Some(name.clone())
    }

    pub(crate) fn public_key_of(&self, text: &str) -> Option<PublicKey> {
        let cluster = self.cluster();
        let named = cluster.configuration().policy().names.get(text).copied();
        text.parse().ok().or(named)
    }

    pub(crate) fn invoke(&self, op: Op, timeout: Timeout) -> Operation {
        self.invoke_with_events(op, timeout, None)
    }

    pub(crate) fn invoke_with_events(
        &self,
        op: Op,
        timeout: Timeout,
        events: Option<WatchEvents>,
    ) -> Operation {
        let handle = Handle(self.next_handle.fetch_add(1, Ordering::Relaxed));
        Operation::start(&self.commands, handle, op, timeout, events)
    }

    /// Returns the loan of a version that a callback has declined.
    pub(crate) fn loan(&self, id: VersionId) -> Loan {
        let commands = self.commands.clone();
        Loan { id, commands }
    }

    /// Fails if the process was forked after the client had been created.
    pub(crate) fn check_process(&self) -> Result<(), Forked> {
        self.commands.check_process()
    }

    /// Runs a task on the driver's thread, where a busy program cannot delay it.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Result<JoinHandle<T>, Forked> {
        self.commands.check_process()?;
        Ok(self.runtime.spawn(host::inherit(task)))
    }

    /// Runs a function that may block on disk I/O on another thread. The timeout of the call
    /// restarts afterwards.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        function: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.check_process()?;
        let done = host::blocking(&self.runtime, function).await;
        crate::runtime::calls::note_progress();
        done.map_err(|error| match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => Error::Closed,
        })
    }

    /// Sleeps with a timer of the driver's runtime, so that the caller need not use tokio.
    pub(crate) async fn sleep(&self, duration: Duration) {
        if self.check_process().is_ok() {
            // A detached task would outlive a caller that stops sleeping.
            let mut sleeping = JoinSet::new();
            sleeping.spawn_on(
                async move { tokio::time::sleep(duration).await },
                &self.runtime,
            );
            sleeping.join_next().await;
        }
    }

    /// Returns the outcome of an operation that has succeeded, or else its error.
    pub(crate) fn result_of(&self, ended: Completion) -> Result<Outcome, Error> {
        Err(match ended {
            Completion::TimedOut(overdue, effect) => self.timeout_error(overdue, effect),
            Completion::Closed(Effect::None) => Error::Closed,
            Completion::Closed(effect) => Error::ClosedDuringOperation(effect),
            Completion::Forked(forked) => forked.into(),
            Completion::Outcome(Outcome::Refused(refused)) => refusal_error(&refused),
            Completion::Outcome(Outcome::Malformed(reason)) => Error::Malformed(reason),
            Completion::Outcome(Outcome::Cancelled) => Error::ClosedDuringOperation(Effect::None),
            Completion::Outcome(Outcome::Unknown) => Error::ClosedDuringOperation(Effect::Possible),
            Completion::Outcome(success) => return Ok(success),
        })
    }

    /// Waits until the current call has used up its timeout, and returns the error. `work` is the
    /// background work for which the call waits.
    pub(crate) fn time_out(
        &self,
        timeout: Timeout,
        work: &CallState,
    ) -> impl Future<Output = Error> {
        let mut dependent = Dependent::of(work);
        async move {
            let Some(after) = timeout.duration() else {
                return std::future::pending().await;
            };
            let call = dependent.call.clone();
            let left = || self.connections.left_of(timeout, &call).unwrap_or_default();
            loop {
                while self.check_process().is_ok() && !left().is_zero() {
                    self.sleep(left()).await;
                    dependent.inherit();
                }
                let (sender, mut explained) = oneshot::channel();
                self.send(Command::Explain(work.clone(), after, sender));
                let explained = self.commands.answer(&mut explained).await;
                dependent.inherit();
                match explained {
                    Ok(Some(_)) if !left().is_zero() => {}
                    Ok(Some(overdue)) => return self.timeout_error(overdue, Effect::None),
                    Ok(None) => return Error::Closed,
                    Err(forked) => return forked.into(),
                }
            }
        }
    }

    /// Returns the error of a call that timed out.
    pub(crate) fn timeout_error(&self, overdue: TimeoutInfo, effect: Effect) -> Error {
        let TimeoutInfo {
            after,
            answered,
            is_quorum_missing,
            stage,
        } = overdue;
        let mut answers = self.connections.answers(answered.keys().copied().collect());
        answers.stage = stage;
        for (replica, refused) in answered {
            if let Some(refused) = refused {
                let reason = printable(refused.to_string());
                let name = self.connections.cluster().name_at(replica).into();
                answers.refused.entry(reason).or_default().push(name);
            }
        }
        if is_quorum_missing {
            return Error::NoQuorum { answers, effect };
        }
        Error::Timeout {
            after,
            answers,
            effect,
        }
    }

    fn send(&self, command: Command) {
        // If the driver has ended, the caller learns that from the missing answer.
        let _ = self.commands.send(command);
    }
}

fn cannot_start(why: impl ToString) -> Error {
    Error::Start(why.to_string())
}

/// Logs a warning once a day while the client's certificate is about to expire. Never returns.
async fn warn_of_expiry(config: Arc<Config>) {
    loop {
        if let Some(warning) = config.expiry_warning() {
            tracing::warn!("{warning}");
        }
        tokio::time::sleep(Duration::from_secs(86_400)).await;
    }
}

/// Returns the error for a permanent refusal. A temporary refusal never ends an operation.
fn refusal_error(refused: &Refused) -> Error {
    let reason = printable(refused.to_string());
    match refused {
        Refused::TooOld => Error::Forgotten,
        Refused::Excluded => Error::Excluded,
        Refused::Malformed(_) | Refused::Forged(_) => Error::Malformed(reason),
        _ => Error::Refused { reason },
    }
}

/// Returns the number of a new session: the time in microseconds, and random low bits. Later
/// sessions of a client key have greater numbers, unless clocks disagree or jump backwards.
fn new_session() -> Session {
    let random = host::random::<u64>() % (1 << SESSION_RANDOM_BITS);
    Session(now_us().wrapping_shl(SESSION_RANDOM_BITS) | random)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_sessions_grow_with_time_and_differ() {
        let one = new_session();
        std::thread::sleep(Duration::from_millis(1));
        let two = new_session();
        assert!(one < two, "{one} {two}");
        assert!(
            one.0 > 1 << 62,
            "no bit of the time may be lost before the year 2100"
        );
    }
}
