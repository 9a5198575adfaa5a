//! Accepts links.
//!
//! Handshakes run concurrently. Each has a deadline and a slot of the [`HandshakeLimiter`], so that unfinished handshakes do not
//! keep other peers out. [`Listener::accept`] returns only peers that have authenticated with a trusted certificate and sent
//! their greeting. The listener counts and logs failed handshakes, but not the attempts that got no slot. The caller decides how
//! many links a peer may have, and closes excess links with a reason.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quinn::{Connection, Endpoint, Incoming, RecvStream, SendStream, TokioRuntime};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, timeout_at};

use crate::dial::{
    Authenticated, CONNECT_TIMEOUT, GREETING, bind_socket, end_of, peer_identity, read_greeting,
    shutdown,
};
use crate::handshake_limiter::{Admission, HandshakeLimiter, HandshakeSlot};
use crate::link::{Link, LinkLimits};
use crate::link_error::{CLOSE_CODE, LinkError};
use crate::local::LocalIdentity;
use crate::reset::endpoint_config;
use crate::tls::{TlsError, server_config};

/// Maximum number of open links that wait for [`Listener::accept`].
const ACCEPTED_MAX: usize = 64;
/// Minimum time between two refusals that are logged at info, so that attackers do not fill the disk.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Accepts links from replicas and clients. Links that exist stay open when the listener is dropped.
#[derive(Debug)]
pub struct Listener {
    endpoint: Endpoint,
    accepted: mpsc::Receiver<Authenticated>,
    refusals: Arc<Refusals>,
    accepting: AbortHandle,
}

/// Number of refused connections, and when one was last logged.
#[derive(Debug, Default)]
struct Refusals {
    total: AtomicU64,
    logged: Mutex<Option<Instant>>,
}

impl Listener {
    /// Listens on a UDP socket bound to `address`, with the identity `local`. The address `[::]` means all addresses of IPv4 and
    /// IPv6, as far as this host has both. Must be called within a tokio runtime, which runs the handshakes.
    pub fn bind(
        address: SocketAddr,
        local: &LocalIdentity,
        limits: LinkLimits,
    ) -> Result<Self, LinkError> {
        let server = server_config(local)?;
        let socket = bind_socket(address)?;
        let runtime = Arc::new(TokioRuntime);
        let endpoint = Endpoint::new(endpoint_config(local), Some(server), socket, runtime)?;
        let refusals = Arc::new(Refusals::default());
        let (links, accepted) = mpsc::channel(ACCEPTED_MAX);
        let accept_loop = AcceptLoop {
            endpoint: endpoint.clone(),
            limits,
            links,
            refusals: refusals.clone(),
        };
        let accepting = tokio::spawn(accept_loop.run()).abort_handle();
        Ok(Self {
            endpoint,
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
        Ok(self.endpoint.local_addr()?)
    }

    /// Returns the number of handshakes that failed, timed out or lost their slot.
    pub fn refused_total(&self) -> u64 {
        self.refusals.total.load(Ordering::Relaxed)
    }

    /// Uses another identity for new links. Links that exist stay open.
    pub fn set_identity(&self, local: &LocalIdentity) -> Result<(), TlsError> {
        self.endpoint.set_server_config(Some(server_config(local)?));
        Ok(())
    }

    /// Closes all links with this reason, accepts no more, and waits until the peers know, at most three seconds.
    pub async fn shutdown(&self, reason: &str) {
        shutdown(&self.endpoint, reason).await;
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.accepting.abort();
        self.endpoint.set_server_config(None);
    }
}

/// The task that turns connection attempts into links.
#[derive(Clone)]
struct AcceptLoop {
    endpoint: Endpoint,
    limits: LinkLimits,
    links: mpsc::Sender<Authenticated>,
    refusals: Arc<Refusals>,
}

impl AcceptLoop {
    async fn run(self) {
        let limiter = HandshakeLimiter::default();
        let mut handshakes = JoinSet::new();
        loop {
            tokio::select! {
                incoming = self.endpoint.accept() => match incoming {
                    Some(incoming) => self.on_incoming(incoming, &limiter, &mut handshakes),
                    None => return,
                },
                Some(_) = handshakes.join_next() => {}
            }
        }
    }

    fn on_incoming(
        &self,
        incoming: Incoming,
        limiter: &HandshakeLimiter,
        handshakes: &mut JoinSet<()>,
    ) {
        let is_validated = incoming.remote_address_validated() || !incoming.may_retry();
        match limiter.admit(incoming.remote_address().ip(), is_validated) {
            Admission::Accept(slot) => {
                handshakes.spawn(self.clone().on_admitted(incoming, slot));
            }
            // Fails only for an address that is already validated.
            Admission::Validate => drop(incoming.retry()),
            Admission::Ignore => incoming.ignore(),
        }
    }

    async fn on_admitted(self, incoming: Incoming, mut slot: HandshakeSlot) {
        let remote = incoming.remote_address();
        let accepted = async {
            let peer = self.make_link(incoming).await?;
            tracing::debug!(%remote, identity = %peer.identity, "connection accepted");
            let _ = self.links.send(peer).await;
            Ok(())
        };
        let ended = tokio::select! {
            ended = accepted => ended,
            () = slot.taken_over() => Err(LinkError::TimedOut),
        };
        if let Err(error) = ended {
            self.refusals.on_refused(remote, &error);
        }
    }

    async fn make_link(&self, incoming: Incoming) -> Result<Authenticated, LinkError> {
        let of = |error| LinkError::of(error, None);
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        let connecting = incoming.accept().map_err(of)?;
        let Ok(connected) = timeout_at(deadline, connecting).await else {
            return Err(LinkError::TimedOut);
        };
        let connection = connected.map_err(of)?;
        let identity = peer_identity(&connection)?;
        let Ok(greeted) = timeout_at(deadline, accept_greeting(&connection)).await else {
            connection.close(CLOSE_CODE, b"you did not complete the connection in time");
            return Err(LinkError::TimedOut);
        };
        let link = Link::new(connection, greeted?, self.limits);
        Ok(Authenticated { identity, link })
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

/// Accepts the stream that the dialer opens, and answers its greeting.
async fn accept_greeting(connection: &Connection) -> Result<(SendStream, RecvStream), LinkError> {
    let failed = |_| end_of(connection, "the connection could not be set up");
    let (mut send, mut recv) = connection
        .accept_bi()
        .await
        .map_err(|error| LinkError::of(error, None))?;
    read_greeting(connection, &mut recv).await?;
    send.write_all(&GREETING).await.map_err(failed)?;
    Ok((send, recv))
}
