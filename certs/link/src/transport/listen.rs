//! Accepts links, over UDP and TCP.
//!
//! Handshakes run concurrently. Each handshake has a deadline and a slot of the
//! [`HandshakeLimiter`], so that unfinished handshakes do not lock out other peers. A TCP
//! connection needs a slot as soon as it is accepted. [`Listener::accept`] returns only [`Members`]
//! that have sent their greeting. A new member with an [invitation](crate::Invitation) downloads
//! the cluster file while it holds its slot. The listener counts and logs failed handshakes, but
//! not the attempts that got no slot. The caller decides how many links a peer may have, and closes
//! excess links with a reason.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quinn::{Endpoint, Incoming, ServerConfig};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::local::LocalIdentity;
use crate::transport::dial::{
    Authenticated, CONNECT_TIMEOUT, Handshaken, check_versions, failed_greeting, read_word,
};
use crate::transport::error::LinkError;
use crate::transport::greeting::{MAGIC, Versions};
use crate::transport::handshake_limiter::{Admission, HandshakeLimiter, HandshakeSlot};
use crate::transport::invitation::{self, ServedFile};
use crate::transport::link::{Link, LinkLimits};
use crate::transport::members::Members;
use crate::transport::reset::endpoint_config;
use crate::transport::route::Route;
use crate::transport::sockets::{Sockets, bind_both};
use crate::transport::tether::{self, CLOSE_LINGER};
use crate::transport::tls::{ACCEPTED_WINDOW_BYTES, TlsError, server_config};
use crate::transport::tunnel::Tunnel;

/// Maximum number of open links that wait for [`Listener::accept`].
const ACCEPTED_MAX: usize = 64;
/// Minimum time between two refusals that are logged at info, so that attackers do not fill the
/// disk.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(1);
/// Delay after a failure to accept a TCP connection, for example because of too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of TCP connections, if the limit on open files allows.
const STREAMS_MAX: u64 = 1 << 16;

/// Accepts links from replicas and clients. Existing links stay open when the listener is dropped.
#[derive(Debug)]
pub struct Listener {
    sockets: Sockets,
    terms: watch::Sender<Arc<ListenerConfig>>,
    accepted: mpsc::Receiver<Authenticated>,
    refusals: Arc<Refusals>,
    accepting: AbortHandle,
}

/// The listener's current configuration: its TLS settings, the members that it accepts, and the
/// cluster file that it serves.
#[derive(Debug)]
struct ListenerConfig {
    server: ServerConfig,
    members: Members,
    served_file: ServedFile,
}

/// Number of refused connections, and the time at which a refusal was last logged.
#[derive(Debug, Default)]
struct Refusals {
    total: AtomicU64,
    logged: Mutex<Option<Instant>>,
}

/// The outcome of a successful handshake.
enum Arrival {
    Member(Box<Authenticated>),
    /// An invited peer downloaded the cluster file, and disconnected.
    Newcomer,
}

impl Listener {
    /// Listens on the UDP and the TCP port of `address`, with the identity `local`. The address
    /// `[::]` means all IPv4 and IPv6 addresses that this host has. Must be called within a tokio
    /// runtime, which runs the handshakes.
    pub fn bind(
        address: SocketAddr,
        local: &LocalIdentity,
        members: &Members,
        limits: LinkLimits,
    ) -> Result<Self, LinkError> {
        let terms = ListenerConfig::new(local, members)?;
        let (udp, tcp) = bind_both(address)?;
        let server = Some(terms.server.clone());
        let runtime = Arc::new(tether::Runtime);
        let sockets = Sockets::new(Endpoint::new(endpoint_config(local), server, udp, runtime)?);
        let terms = watch::Sender::new(terms);
        let refusals = Arc::new(Refusals::default());
        let (links, accepted) = mpsc::channel(ACCEPTED_MAX);
        let accept_loop = AcceptLoop {
            sockets: sockets.clone(),
            terms: terms.subscribe(),
            limiter: HandshakeLimiter::default(),
            streams: Arc::new(Semaphore::new(streams_max())),
            limits,
            links,
            refusals: refusals.clone(),
        };
        let accepting = tokio::spawn(accept_loop.run(tcp)).abort_handle();
        Ok(Self {
            sockets,
            terms,
            accepted,
            refusals,
            accepting,
        })
    }

    /// Waits for the next link. Returns `None` after the shutdown. Cancel-safe.
    pub async fn accept(&mut self) -> Option<Authenticated> {
        self.accepted.recv().await
    }

    pub fn local_addr(&self) -> Result<SocketAddr, LinkError> {
        Ok(self.sockets.udp.local_addr()?)
    }

    /// Returns the number of handshakes that failed, timed out or lost their slot.
    pub fn refused_total(&self) -> u64 {
        self.refusals.total.load(Ordering::Relaxed)
    }

    /// Uses another certificate and other members for new links. Existing links stay open.
    pub fn update(&self, local: &LocalIdentity, members: &Members) -> Result<(), TlsError> {
        let terms = ListenerConfig::new(local, members)?;
        self.sockets
            .udp
            .set_server_config(Some(terms.server.clone()));
        self.terms.send_replace(terms);
        Ok(())
    }

    /// Closes all links with this reason, stops accepting, and waits at most three seconds until
    /// the peers are notified.
    pub async fn shutdown(&self, reason: &str) {
        self.sockets.shutdown(reason).await;
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.accepting.abort();
        self.sockets.udp.set_server_config(None);
    }
}

impl ListenerConfig {
    fn new(local: &LocalIdentity, members: &Members) -> Result<Arc<Self>, TlsError> {
        Ok(Arc::new(Self {
            server: server_config(local)?,
            members: members.clone(),
            served_file: ServedFile::of(members.cluster()),
        }))
    }
}

/// The task that turns connection attempts into links.
#[derive(Clone)]
struct AcceptLoop {
    sockets: Sockets,
    terms: watch::Receiver<Arc<ListenerConfig>>,
    limiter: HandshakeLimiter,
    /// Each TCP connection holds a permit.
    streams: Arc<Semaphore>,
    limits: LinkLimits,
    links: mpsc::Sender<Authenticated>,
    refusals: Arc<Refusals>,
}

impl AcceptLoop {
    async fn run(self, tcp: TcpListener) {
        let mut handshakes = JoinSet::new();
        let next_stream = async || loop {
            match tcp.accept().await {
                Ok(accepted) => return accepted,
                Err(_) => sleep(ACCEPT_PAUSE).await,
            }
        };
        loop {
            tokio::select! {
                incoming = self.sockets.udp.accept() => match incoming {
                    Some(incoming) => self.on_incoming(incoming, &mut handshakes),
                    None => return,
                },
                (stream, remote) = next_stream() => self.on_stream(stream, remote, &mut handshakes),
                Some(_) = handshakes.join_next() => {}
            }
        }
    }

    fn on_incoming(&self, incoming: Incoming, handshakes: &mut JoinSet<()>) {
        let remote = incoming.remote_address();
        let is_validated = incoming.remote_address_validated() || !incoming.may_retry();
        match self
            .limiter
            .admit(remote.ip(), is_validated, Instant::now())
        {
            Admission::Accept(slot) => {
                let deadline = Instant::now() + CONNECT_TIMEOUT;
                let own = self.clone();
                let arriving =
                    async move { own.run_handshake(incoming, Route::Udp, deadline).await };
                handshakes.spawn(self.clone().within_slot(slot, remote, arriving));
            }
            // Fails only for an address that is already validated.
            Admission::Validate => drop(incoming.retry()),
            Admission::Ignore => incoming.ignore(),
        }
    }

    fn on_stream(&self, stream: TcpStream, remote: SocketAddr, handshakes: &mut JoinSet<()>) {
        // The handshake of TCP has validated the address.
        if let Admission::Accept(slot) = self.limiter.admit(remote.ip(), true, Instant::now()) {
            let arriving = self.clone().run_tunneled_handshake(stream);
            handshakes.spawn(self.clone().within_slot(slot, remote, arriving));
        }
    }

    async fn within_slot(
        self,
        slot: HandshakeSlot,
        remote: SocketAddr,
        arriving: impl Future<Output = Result<Arrival, LinkError>>,
    ) {
        let accepted = async {
            if let Arrival::Member(peer) = arriving.await? {
                tracing::debug!(%remote, identity = %peer.identity, "connection accepted");
                let _ = self.links.send(*peer).await;
            }
            Ok(())
        };
        let ended = tokio::select! {
            biased;
            () = slot.taken_over() => Err(LinkError::TimedOut),
            ended = accepted => ended,
        };
        if let Err(error) = ended {
            self.refusals.on_refused(remote, &error);
        }
    }

    /// Accepts one QUIC connection through a TCP connection. Only a member's connection outlives
    /// the call.
    async fn run_tunneled_handshake(self, stream: TcpStream) -> Result<Arrival, LinkError> {
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        let permit = Arc::clone(&self.streams).try_acquire_owned();
        let too_many = "too many TCP connections: raise the limit on open files";
        let permit = permit.map_err(|_| LinkError::Closed(too_many.into()))?;
        let mut server = self.terms.borrow().server.clone();
        server.max_incoming(1);
        let mut tunnel = Tunnel::new(stream, Some(server))?;
        let endpoint = tunnel.endpoint.clone();
        let arriving = async {
            let incoming = timeout_at(deadline, endpoint.accept()).await;
            let incoming = incoming.ok().flatten().ok_or(LinkError::TimedOut)?;
            self.run_handshake(incoming, Route::Tcp, deadline).await
        };
        let ended = || LinkError::Transport("its TCP stream has ended".into());
        let arrived = tunnel.during(arriving).await.ok_or_else(ended)?;
        endpoint.set_server_config(None);
        match arrived {
            Ok(Arrival::Member(_)) => self.sockets.keep(tunnel, permit),
            _ => drop(timeout(CLOSE_LINGER, tunnel.during(endpoint.wait_idle())).await),
        }
        arrived
    }

    async fn run_handshake(
        &self,
        incoming: Incoming,
        route: Route,
        deadline: Instant,
    ) -> Result<Arrival, LinkError> {
        let of = |error| route.error(error);
        let (connecting, tether) = tether::accept(incoming).map_err(of)?;
        let connected = timeout_at(deadline, connecting).await;
        let connection = connected.map_err(|_| LinkError::TimedOut)?.map_err(of)?;
        let mut peer = Handshaken::of(connection, route)?;
        peer.closer.tether = Some(Arc::new(tether));
        let closer = peer.closer.clone();
        let Ok(arrived) = timeout_at(deadline, self.answer_greeting(peer)).await else {
            closer.close("you did not complete the connection in time");
            return Err(LinkError::TimedOut);
        };
        arrived.inspect_err(|error| closer.close(&error.to_string()))
    }

    async fn answer_greeting(&self, peer: Handshaken) -> Result<Arrival, LinkError> {
        let closer = peer.closer;
        let accepted = closer.connection.accept_bi().await;
        let (mut send, mut recv) = accepted.map_err(|error| closer.why(error))?;
        let greeting = read_word(&closer, &mut recv).await?;
        let terms = Arc::clone(&self.terms.borrow());
        if greeting == invitation::GREETING {
            terms.served_file.serve(&closer, send, recv).await?;
            return Ok(Arrival::Newcomer);
        }
        if greeting != MAGIC {
            return Err(failed_greeting(&closer));
        }
        let theirs = Versions::decode(read_word(&closer, &mut recv).await?);
        let version = check_versions(theirs, Versions::OURS)?;
        let identity = terms.members.admit(peer.subject, &peer.chain)?;
        let window = ACCEPTED_WINDOW_BYTES.into();
        closer.connection.set_receive_window(window);
        let written = send.write_all(&Versions::OURS.greeting()).await;
        written.map_err(|_| failed_greeting(&closer))?;
        let link = Link::new(closer, send, recv, self.limits, version);
        Ok(Arrival::Member(Box::new(Authenticated { identity, link })))
    }
}

impl Refusals {
    fn on_refused(&self, remote: SocketAddr, error: &LinkError) {
        let refused_total = self.total.fetch_add(1, Ordering::Relaxed) + 1;
        let mut logged = self.logged.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.is_none_or(|last| last.elapsed() >= REFUSAL_LOG_INTERVAL) {
            *logged = Some(Instant::now());
            tracing::info!(%remote, refused_total, "refused a connection: {error}");
        } else {
            tracing::trace!(%remote, refused_total, "refused a connection: {error}");
        }
    }
}

/// Returns how many TCP connections a listener accepts. Half of the process's file descriptors are
/// left for the store.
fn streams_max() -> usize {
    #[cfg(unix)]
    let files = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    #[cfg(not(unix))]
    let files = None::<u64>;
    files.map_or(STREAMS_MAX, |limit| (limit / 2).min(STREAMS_MAX)) as usize
}
