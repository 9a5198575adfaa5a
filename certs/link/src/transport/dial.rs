//! Connects to the replicas of a cluster, by the addresses and keys in the cluster file.
//!
//! The dialer races UDP, TCP and a proxy in this order, and the addresses of a host name, as in
//! Happy Eyeballs (RFC 8305). The first attempt that completes its handshake wins.
//!
//! After the TLS handshake, the dialer sends its greeting for version negotiation (`greeting.rs`).
//! If the listener accepts the dialer, the listener replies with its own greeting. Otherwise the
//! listener closes the connection with the reason.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bts_core::ids::PublicKey;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt, TryFutureExt};
use quinn::{Connection, Endpoint, EndpointConfig, RecvStream, SendStream, TokioRuntime};
use rustls::pki_types::CertificateDer;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, ReplicaInfo};
use crate::identity::authority;
use crate::identity::{Identity, Role};
use crate::local::LocalIdentity;
use crate::transport::error::LinkError;
use crate::transport::greeting::{MAGIC, Versions};
use crate::transport::link::{Closer, Link, LinkLimits};
use crate::transport::lookup::lookup;
use crate::transport::route::{Route, connect_through, forward_to, proxy_for};
use crate::transport::sockets::{Sockets, bind_udp};
use crate::transport::tls::{client_config, file_transport};
use crate::transport::tunnel::Tunnel;

/// How long a handshake or a greeting may take. The lookup of a host name does not count.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before the dialer starts the next attempt in parallel (RFC 8305, section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// The head start of a second UDP attempt once TCP has shown that the replica is up. The replica
/// may have started after the first UDP packets.
const UDP_HEAD_START: Duration = Duration::from_millis(100);
/// The server name for TLS, which replicas ignore.
const SERVER_NAME: &str = "bts";

/// An authenticated link.
#[derive(Debug)]
pub struct Authenticated {
    /// The identity that the peer has proved by TLS. This is not authorization: compare the key
    /// with the configuration.
    pub identity: Identity,
    pub link: Link,
}

/// Connects to replicas over IPv4 and IPv6, as far as this host supports them.
#[derive(Debug)]
pub struct ReplicaDialer {
    sockets: Sockets,
    local: Mutex<(LocalIdentity, quinn::ClientConfig)>,
    /// Replaces the usual QUIC settings.
    transport: Option<Arc<quinn::TransportConfig>>,
    limits: LinkLimits,
}

/// A connection whose peer has proved possession of its certificate's key. Nothing else is verified
/// yet.
pub(crate) struct Handshaken {
    pub(crate) closer: Closer,
    pub(crate) subject: Identity,
    pub(crate) chain: Vec<CertificateDer<'static>>,
}

/// The attempts to reach one replica.
struct Dial<'a> {
    sockets: &'a Sockets,
    config: quinn::ClientConfig,
    address: &'a str,
    /// The key that the replica must have, if it is known.
    key: Option<PublicKey>,
}

impl ReplicaDialer {
    /// Binds a UDP socket to any port. Must be called within a tokio runtime.
    pub fn bind(local: &LocalIdentity, limits: LinkLimits) -> Result<Self, LinkError> {
        let socket = bind_udp((Ipv6Addr::UNSPECIFIED, 0).into())
            .or_else(|_| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)))?;
        let runtime = Arc::new(TokioRuntime);
        // By default, quinn uses the generator of this thread, which a fork may have copied.
        let reset_key =
            aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, &crate::random::<[u8; 32]>());
        let mut config = EndpointConfig::new(Arc::new(reset_key));
        config.rng_seed(Some(crate::random()));
        let endpoint = Endpoint::new(config, None, socket, runtime)?;
        Ok(Self {
            sockets: Sockets::new(endpoint),
            local: Mutex::new((local.clone(), client_config(local)?)),
            transport: None,
            limits,
        })
    }

    pub(crate) fn for_files(mut self) -> Self {
        self.transport = Some(file_transport());
        self
    }

    /// Connects to a replica. Checks that the replica has the listed key, and a certificate that
    /// satisfies the authorities of `cluster`.
    pub async fn connect(
        &self,
        replica: &ReplicaInfo,
        cluster: &Cluster,
    ) -> Result<Authenticated, LinkError> {
        self.renew(cluster)?;
        let peer = self.reach(&replica.address, Some(replica.key));
        let peer = Box::pin(peer).await?;
        let identity = peer.subject.named(Some(&replica.name));
        let policy = cluster.configuration().policy();
        authority::verify(policy, &peer.chain, &identity, Role::Replica)
            .inspect_err(|error| peer.closer.close(&error.to_string()))?;
        let stream = timeout(CONNECT_TIMEOUT, greet(&peer.closer)).await;
        let (send, recv, version) = stream.map_err(|_| LinkError::TimedOut)??;
        let link = Link::new(peer.closer, send, recv, self.limits, version);
        Ok(Authenticated { identity, link })
    }

    /// Closes all links with this reason, and does not wait for the peers.
    pub fn close(&self, reason: &str) {
        self.sockets.close(reason);
    }

    /// Closes all links with this reason, and waits at most three seconds until the peers are
    /// notified.
    pub async fn shutdown(&self, reason: &str) {
        self.sockets.shutdown(reason).await;
    }

    /// Completes a handshake with the server at `host:port`, by any route. If `key` is given, the
    /// server must have this key.
    pub(crate) async fn reach(
        &self,
        address: &str,
        key: Option<PublicKey>,
    ) -> Result<Handshaken, LinkError> {
        let dial = Dial {
            sockets: &self.sockets,
            config: self.config(),
            address,
            key,
        };
        dial.by_any_route().await
    }

    /// Reloads the certificate from its file. Keeps the old certificate if the new one is unusable,
    /// because the old one may still work.
    fn renew(&self, cluster: &Cluster) -> Result<(), LinkError> {
        let (local, config) = &mut *self.local();
        let key = PublicKey(local.identity().key);
        let role = match cluster.configuration().replica_of(&key) {
            Some(_) => Role::Replica,
            None => Role::Client,
        };
        if local.renew(cluster, role).unwrap_or(false) {
            *config = client_config(local)?;
        }
        Ok(())
    }

    fn config(&self) -> quinn::ClientConfig {
        let mut config = self.local().1.clone();
        if let Some(transport) = &self.transport {
            config.transport_config(Arc::clone(transport));
        }
        config
    }

    fn local(&self) -> MutexGuard<'_, (LocalIdentity, quinn::ClientConfig)> {
        self.local.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Dial<'_> {
    async fn by_any_route(&self) -> Result<Handshaken, LinkError> {
        let mut routes = Vec::new();
        if let Some(local) = forward_to(self.address).map_err(LinkError::Unreachable)? {
            let forwarded = async move {
                let stream = TcpStream::connect(local).await?;
                self.through(stream, Route::Forward).await
            };
            routes.push((Route::Forward, in_time(forwarded).boxed()));
        } else {
            // A proxy resolves the name itself, so its route does not wait for the lookup.
            let found = lookup(self.address).shared();
            let for_tcp = found.clone();
            let udp = async move { in_time(self.by_udp(self.usable(found.await)?)).await };
            let tcp = async move { in_time(self.by_tcp(self.usable(for_tcp.await)?)).await };
            routes.extend([(Route::Udp, udp.boxed()), (Route::Tcp, tcp.boxed())]);
            let proxied = proxy_for(self.address).map(|proxy| async move {
                let stream = connect_through(&proxy, self.address).await?;
                self.through(stream, Route::Proxy).await
            });
            routes.extend(proxied.map(|attempt| (Route::Proxy, in_time(attempt).boxed())));
        }
        let attempts = routes
            .into_iter()
            .map(|(route, attempt)| attempt.map_err(move |error| (route, error)));
        race_staggered(attempts.collect(), ATTEMPT_DELAY)
            .await
            .map_err(summary)
    }

    async fn by_udp(&self, addresses: Vec<SocketAddr>) -> Result<Handshaken, LinkError> {
        let attempt = |address| self.over_udp(address);
        let attempts = addresses.into_iter().map(attempt);
        race_staggered(attempts.collect(), ATTEMPT_DELAY)
            .await
            .map_err(first_answer)
    }

    async fn by_tcp(&self, addresses: Vec<SocketAddr>) -> Result<Handshaken, LinkError> {
        let attempt = |address| async move {
            let stream = TcpStream::connect(address).await?;
            let attempts = vec![
                self.over_udp(address).left_future(),
                self.through(stream, Route::Tcp).right_future(),
            ];
            race_staggered(attempts, UDP_HEAD_START)
                .await
                .map_err(first_answer)
        };
        let attempts = addresses.into_iter().map(attempt);
        race_staggered(attempts.collect(), ATTEMPT_DELAY)
            .await
            .map_err(first_answer)
    }

    fn usable(&self, found: Result<Vec<SocketAddr>, String>) -> Result<Vec<SocketAddr>, LinkError> {
        let has_ipv6 = self.sockets.udp.local_addr()?.is_ipv6();
        let found = found.map_err(LinkError::Unreachable)?.into_iter();
        Ok(alternating(
            found.filter(|address| has_ipv6 || address.is_ipv4()),
        ))
    }

    async fn over_udp(&self, address: SocketAddr) -> Result<Handshaken, LinkError> {
        let endpoint = &self.sockets.udp;
        let connecting = endpoint.connect_with(self.config.clone(), address, SERVER_NAME)?;
        self.finish(connecting, Route::Udp).await
    }

    async fn through(&self, stream: TcpStream, route: Route) -> Result<Handshaken, LinkError> {
        let tunnel = Tunnel::new(stream, None)?;
        let endpoint = &tunnel.endpoint;
        let connecting = endpoint.connect_with(self.config.clone(), tunnel.peer, SERVER_NAME)?;
        self.sockets.keep(tunnel, ());
        self.finish(connecting, route).await
    }

    async fn finish(
        &self,
        connecting: quinn::Connecting,
        route: Route,
    ) -> Result<Handshaken, LinkError> {
        let connection = connecting.await.map_err(|error| route.error(error))?;
        let peer = Handshaken::of(connection, route)?;
        let shown = PublicKey(peer.subject.key);
        if self.key.is_some_and(|key| key != shown) {
            let reason = "your public key is not the one in the cluster file";
            peer.closer.close(reason);
            return Err(LinkError::OtherKey(shown));
        }
        Ok(peer)
    }
}

impl Handshaken {
    pub(crate) fn of(connection: Connection, route: Route) -> Result<Self, LinkError> {
        let chain = connection.peer_identity();
        let chain = chain.and_then(|any| any.downcast::<Vec<CertificateDer<'static>>>().ok());
        let chain = *chain.unwrap_or_default();
        Ok(Self {
            closer: Closer::new(connection, route),
            subject: Identity::from_der(chain.first().map_or(&[], |leaf| leaf.as_ref()))?,
            chain,
        })
    }
}

async fn in_time(
    attempt: impl Future<Output = Result<Handshaken, LinkError>>,
) -> Result<Handshaken, LinkError> {
    let ended = timeout(CONNECT_TIMEOUT, attempt).await;
    ended.unwrap_or(Err(LinkError::TimedOut))
}

/// Returns the first success of these staggered attempts, or all errors. Each attempt starts when
/// an earlier attempt has failed, or `delay` after the previous attempt.
async fn race_staggered<T, E>(
    attempts: Vec<impl Future<Output = Result<T, E>>>,
    delay: Duration,
) -> Result<T, Vec<E>> {
    let mut untried = attempts.into_iter();
    let mut running = FuturesUnordered::new();
    let mut errors = Vec::new();
    loop {
        running.extend(untried.next());
        tokio::select! {
            biased;
            ended = running.next() => match ended {
                Some(Ok(output)) => return Ok(output),
                Some(Err(error)) => errors.push(error),
                None => return Err(errors),
            },
            () = sleep(delay), if untried.len() > 0 => {}
        }
    }
}

/// Returns whether an error shows that a QUIC server has answered. Such an error is more
/// informative than the timeout of another attempt.
fn is_answer(error: &LinkError) -> bool {
    use LinkError::{Dial, Socket, TimedOut, Transport, Unreachable};
    !matches!(
        error,
        Dial(_) | Socket(_) | TimedOut | Transport(_) | Unreachable(_)
    )
}

fn first_answer(errors: Vec<LinkError>) -> LinkError {
    let best = errors.into_iter().min_by_key(|error| !is_answer(error));
    best.unwrap_or_else(|| LinkError::Unreachable("the host has no usable IP address".into()))
}

/// Returns the first answer, or else the errors of all routes.
fn summary(mut errors: Vec<(Route, LinkError)>) -> LinkError {
    if let Some(index) = errors.iter().position(|(_, error)| is_answer(error)) {
        return errors.swap_remove(index).1;
    }
    errors.sort_by_key(|(route, _)| *route as u8);
    if let [
        (_, LinkError::Unreachable(one)),
        (_, LinkError::Unreachable(other)),
    ] = &errors[..]
        && one == other
    {
        return errors.swap_remove(0).1;
    }
    let reasons = errors.iter().map(|(route, error)| match error {
        LinkError::Socket(error) => format!("by {route}: {error}"),
        other => format!("by {route}: {other}"),
    });
    LinkError::Unreachable(reasons.collect::<Vec<_>>().join(", "))
}

/// Interleaves the address families, starting with the family of the first address (RFC 8305,
/// section 4).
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

/// Returns the error of a connection on which the greeting failed. If the connection is still open,
/// closes it.
pub(crate) fn failed_greeting(closer: &Closer) -> LinkError {
    closer.ended().unwrap_or_else(|| {
        closer.close("you do not speak the protocol of this release of BTS");
        LinkError::Greeting
    })
}

/// Opens the stream of a connection, and sends its first bytes.
pub(crate) async fn open_stream(
    closer: &Closer,
    first: &[u8],
) -> Result<(SendStream, RecvStream), LinkError> {
    let opened = closer.connection.open_bi().await;
    let (mut send, recv) = opened.map_err(|error| closer.why(error))?;
    let written = send.write_all(first).await;
    written.map_err(|_| failed_greeting(closer))?;
    Ok((send, recv))
}

/// Reads the next four bytes of a greeting.
pub(crate) async fn read_word(
    closer: &Closer,
    recv: &mut RecvStream,
) -> Result<[u8; 4], LinkError> {
    let mut word = [0; 4];
    let read = recv.read_exact(&mut word).await;
    read.map_err(|_| failed_greeting(closer))?;
    Ok(word)
}

/// Returns the highest version that the two sides of a link have in common.
pub(crate) fn check_versions(dialer: Versions, listener: Versions) -> Result<u16, LinkError> {
    let common = dialer.common(listener);
    common.ok_or(LinkError::Versions { listener, dialer })
}

async fn greet(closer: &Closer) -> Result<(SendStream, RecvStream, u16), LinkError> {
    let (send, mut recv) = open_stream(closer, &Versions::OURS.greeting()).await?;
    if read_word(closer, &mut recv).await? != MAGIC {
        return Err(failed_greeting(closer));
    }
    let theirs = Versions::decode(read_word(closer, &mut recv).await?);
    Ok((send, recv, check_versions(Versions::OURS, theirs)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A host name may have several addresses, and the replica may be reachable at only one of
    /// them.
    #[tokio::test]
    async fn attempts_overlap_and_outlast_failures() {
        let attempt = |number| async move {
            match number {
                0 => std::future::pending().await,
                2 => Ok(number),
                _ => Err(number),
            }
        };
        let delay = Duration::from_millis(1);
        assert_eq!(
            race_staggered([0, 1, 0, 2].map(attempt).into(), delay).await,
            Ok(2)
        );
        let never = Duration::from_secs(3600);
        assert_eq!(
            race_staggered([1, 3].map(attempt).into(), never).await,
            Err(vec![1, 3])
        );
    }

    #[tokio::test]
    async fn settings_for_files_outlast_a_new_certificate() -> Result<(), Box<dyn std::error::Error>>
    {
        let key = bts_certs::PrivateKey::generate();
        let local =
            LocalIdentity::from_pem(key.self_signed("a").as_bytes(), key.to_pem().as_bytes())?;
        let dialer = ReplicaDialer::bind(&local, LinkLimits::default())?.for_files();
        dialer.local().1 = client_config(&local)?;
        // quinn shows its settings only as text.
        let shown = format!("{:?}", dialer.config());
        assert!(
            shown.contains(&format!("{:?}", file_transport())),
            "{shown}"
        );
        Ok(())
    }

    #[test]
    fn families_of_addresses_alternate() {
        let [a, b, c] =
            ["[::1]:1", "[::2]:1", "10.0.0.1:1"].map(|address| address.parse().expect(address));
        assert_eq!(alternating([a, b, c]), [a, c, b]);
    }
}
