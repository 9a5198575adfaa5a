//! Connects to the replicas of a cluster, by the addresses and keys in the cluster file.
//!
//! After the TLS handshake, the dialer sends a greeting of four bytes, and the listener sends the same bytes back. In TLS 1.3,
//! the dialer does not know after the handshake whether the listener accepts its certificate. So it waits for the greeting,
//! and returns a refusal as its error.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bts_core::ids::PublicKey;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quinn::{Connection, Endpoint, EndpointConfig, RecvStream, SendStream, TokioRuntime};
use rustls::pki_types::CertificateDer;
use socket2::{Domain, Socket, Type};
use tokio::net::lookup_host;
use tokio::time::sleep;

use crate::cluster::ReplicaInfo;
use crate::identity::{Identity, Role};
use crate::link::{Closer, Link, LinkLimits};
use crate::link_error::{CLOSE_CODE, LinkError};
use crate::local::LocalIdentity;
use crate::tls::{TlsError, client_config};

/// How long a link may take from the first packet to the end of the greeting.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long one address may be silent before the dialer also tries the next one (RFC 8305, section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// How long the shutdown of an endpoint waits until its peers know.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);
/// The greeting: name and version of the link protocol.
pub(crate) const GREETING: [u8; 4] = *b"BTS\x01";

/// An authenticated link.
#[derive(Debug)]
pub struct Authenticated {
    /// The identity that the peer has proved by TLS. It gives the peer no rights: compare role and key with the configuration.
    pub identity: Identity,
    pub link: Link,
}

/// Connects to replicas over IPv4 and IPv6, as far as this host has both.
#[derive(Debug)]
pub struct ReplicaDialer {
    endpoint: Endpoint,
    local: Mutex<(LocalIdentity, quinn::ClientConfig)>,
    limits: LinkLimits,
}

impl ReplicaDialer {
    /// Binds a UDP socket to any port. Must be called within a tokio runtime.
    pub fn bind(local: &LocalIdentity, limits: LinkLimits) -> Result<Self, LinkError> {
        let socket = bind_socket((Ipv6Addr::UNSPECIFIED, 0).into())
            .or_else(|_| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)))?;
        let runtime = Arc::new(TokioRuntime);
        Ok(Self {
            endpoint: Endpoint::new(EndpointConfig::default(), None, socket, runtime)?,
            local: Mutex::new((local.clone(), client_config(local)?)),
            limits,
        })
    }

    /// Connects to a replica at the address in the cluster file, and checks its key.
    pub async fn connect(&self, replica: &ReplicaInfo) -> Result<Authenticated, LinkError> {
        let found = lookup_host(&replica.address).await;
        let found = found.map_err(|error| LinkError::Lookup(replica.address.clone(), error))?;
        self.connect_to_any(found, replica).await
    }

    /// Connects to a replica at the first of these addresses that answers with the replica's public key. A host name may have
    /// several addresses, and the replica may be reachable at only one of them. So the attempts overlap, as in Happy Eyeballs (RFC
    /// 8305).
    pub async fn connect_to_any(
        &self,
        addresses: impl IntoIterator<Item = SocketAddr>,
        replica: &ReplicaInfo,
    ) -> Result<Authenticated, LinkError> {
        let has_ipv6 = self.endpoint.local_addr()?.is_ipv6();
        let usable = addresses.into_iter().filter(|it| has_ipv6 || it.is_ipv4());
        let mut untried = alternating(usable).into_iter();
        let mut attempts = FuturesUnordered::new();
        let mut failed = LinkError::NoAddress(replica.address.clone());
        loop {
            attempts.extend(untried.next().map(|at| self.connect_with_key(at, replica)));
            let ended = tokio::select! {
                ended = attempts.next() => ended,
                () = sleep(ATTEMPT_DELAY), if untried.len() > 0 => continue,
            };
            match ended {
                Some(Ok(peer)) => return Ok(peer),
                // An answer from one address explains more than the silence of another.
                Some(Err(LinkError::TimedOut)) if !matches!(failed, LinkError::NoAddress(_)) => {}
                Some(Err(error)) => failed = error,
                None => return Err(failed),
            }
        }
    }

    /// Connects to the replica at `address`, whatever its public key is. With an authority, the replica's certificate must contain
    /// `server_name` (see [`crate::replica_name`]). Without one, the name is not checked. Fails after five seconds.
    pub async fn connect_at(
        &self,
        address: SocketAddr,
        server_name: &str,
    ) -> Result<Authenticated, LinkError> {
        tokio::time::timeout(CONNECT_TIMEOUT, self.try_connect(address, server_name))
            .await
            .unwrap_or(Err(LinkError::TimedOut))
    }

    /// Closes all links with this reason, and does not wait for the peers.
    pub fn close(&self, reason: &str) {
        self.endpoint.close(CLOSE_CODE, reason.as_bytes());
    }

    /// Closes all links with this reason, and waits until the peers know, at most three seconds.
    pub async fn shutdown(&self, reason: &str) {
        shutdown(&self.endpoint, reason).await;
    }

    /// Returns the TLS settings for a new link, with the certificate that its file contains now.
    fn config(&self) -> Result<quinn::ClientConfig, TlsError> {
        let mut guard = self.local.lock().unwrap_or_else(PoisonError::into_inner);
        let (local, config) = &mut *guard;
        // The old certificate may still work.
        if local.renew().unwrap_or(false) {
            *config = client_config(local)?;
        }
        Ok(config.clone())
    }

    async fn connect_with_key(
        &self,
        address: SocketAddr,
        replica: &ReplicaInfo,
    ) -> Result<Authenticated, LinkError> {
        let peer = self.connect_at(address, &replica.name).await?;
        if PublicKey(peer.identity.key) == replica.key {
            return Ok(peer);
        }
        let closer = peer.link.closer;
        closer.close("your public key is not the one in the cluster file");
        Err(LinkError::OtherKey(peer.identity.into()))
    }

    async fn try_connect(
        &self,
        address: SocketAddr,
        server_name: &str,
    ) -> Result<Authenticated, LinkError> {
        let connecting = self
            .endpoint
            .connect_with(self.config()?, address, server_name)?;
        let connection = connecting
            .await
            .map_err(|error| LinkError::of(error, None))?;
        let identity = peer_identity(&connection)?;
        if identity.role != Role::Replica {
            connection.close(CLOSE_CODE, b"you are not a replica");
            return Err(LinkError::NotAReplica(identity.into()));
        }
        let stream = greet(&connection).await?;
        Ok(Authenticated {
            identity,
            link: Link::new(connection, stream, self.limits),
        })
    }
}

/// Orders addresses so that the families alternate, beginning with that of the first address (RFC 8305, section 4).
fn alternating(addresses: impl IntoIterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut counts = [0, 0];
    let number = |address: SocketAddr| {
        let count = &mut counts[usize::from(address.is_ipv6())];
        *count += 1;
        (*count, address)
    };
    let mut numbered: Vec<_> = addresses.into_iter().map(number).collect();
    numbered.sort_by_key(|(number, _)| *number);
    numbered.into_iter().map(|(_, address)| address).collect()
}

/// Binds a UDP socket. The address `[::]` means all addresses of IPv4 and IPv6, as far as this host has both.
pub(crate) fn bind_socket(address: SocketAddr) -> io::Result<UdpSocket> {
    if address.ip() != Ipv6Addr::UNSPECIFIED {
        return UdpSocket::bind(address);
    }
    let Ok(socket) = Socket::new(Domain::IPV6, Type::DGRAM, None) else {
        return UdpSocket::bind((Ipv4Addr::UNSPECIFIED, address.port()));
    };
    // The default differs between systems.
    socket.set_only_v6(false)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Returns the identity of the peer. Closes the connection if the certificate is not that of a replica or client.
pub(crate) fn peer_identity(connection: &Connection) -> Result<Identity, LinkError> {
    let chain = connection
        .peer_identity()
        .and_then(|any| any.downcast::<Vec<CertificateDer<'static>>>().ok())
        .unwrap_or_default();
    let der = chain.first().map_or(&[][..], |leaf| leaf.as_ref());
    Identity::from_der(der).map_err(|error| {
        let reason = format!("your certificate was refused: {error}");
        connection.close(CLOSE_CODE, reason.as_bytes());
        error.into()
    })
}

/// Reads the peer's greeting. Closes the connection if it is wrong.
pub(crate) async fn read_greeting(
    connection: &Connection,
    recv: &mut RecvStream,
) -> Result<(), LinkError> {
    let mut greeting = [0; GREETING.len()];
    let read = recv.read_exact(&mut greeting).await;
    if read.is_ok() && greeting == GREETING {
        return Ok(());
    }
    Err(end_of(
        connection,
        "you use another version of the connection protocol",
    ))
}

/// Returns the error of a connection on which the greeting failed. If the connection is still open, closes it with `reason`.
pub(crate) fn end_of(connection: &Connection, reason: &str) -> LinkError {
    match connection.close_reason() {
        Some(error) => Closer::new(connection.clone()).why(error),
        None => {
            connection.close(CLOSE_CODE, reason.as_bytes());
            LinkError::Greeting
        }
    }
}

/// Closes an endpoint, and waits at most [`SHUTDOWN_TIMEOUT`] until the peers know. A peer that misses the close notices it after
/// the idle timeout.
pub(crate) async fn shutdown(endpoint: &Endpoint, reason: &str) {
    endpoint.close(CLOSE_CODE, reason.as_bytes());
    let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, endpoint.wait_idle()).await;
}

async fn greet(connection: &Connection) -> Result<(SendStream, RecvStream), LinkError> {
    let failed = |_| end_of(connection, "the connection could not be set up");
    let (mut send, mut recv) = connection
        .open_bi()
        .await
        .map_err(|error| LinkError::of(error, None))?;
    send.write_all(&GREETING).await.map_err(failed)?;
    read_greeting(connection, &mut recv).await?;
    Ok((send, recv))
}
