//! A deployment in one process, and clients that use QUIC without this library.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bts_certs::Authority;
use bts_link::{
    Authenticated, Link, LinkError, LinkLimits, Listener, LocalIdentity, ReplicaDialer,
};
use rustls::RootCertStore;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;

#[allow(dead_code, reason = "the tests of the certificates use the rest")]
#[path = "../../../../tests/certs/common/mod.rs"]
mod identities;
pub(crate) use identities::*;

const TIMEOUT: Duration = Duration::from_secs(20);
pub(crate) const LIMITS: LinkLimits = LinkLimits {
    frame_bytes_max: 1000,
    queue_bytes_max: 4000,
};

pub(crate) fn listen(local: &LocalIdentity) -> (Listener, SocketAddr) {
    let listener = Listener::bind(loopback(), local, LIMITS).expect("the listener is bound");
    let address = listener.local_addr().expect("the listener has an address");
    (listener, address)
}

pub(crate) fn dialer(local: &LocalIdentity) -> ReplicaDialer {
    ReplicaDialer::bind(local, LIMITS).expect("the dialer is bound")
}

pub(crate) async fn dial(
    local: &LocalIdentity,
    address: SocketAddr,
) -> Result<Authenticated, LinkError> {
    dialer(local).connect_at(address, "replica-0").await
}

/// Connects to the listener. Returns what each side gets, the dialer's first.
pub(crate) async fn connect(
    local: &LocalIdentity,
    listener: &mut Listener,
) -> (Authenticated, Authenticated) {
    let address = listener.local_addr().expect("the listener has an address");
    let (dialed, accepted) = tokio::join!(dial(local, address), listener.accept());
    (
        dialed.expect("the link is made"),
        accepted.expect("the link is accepted"),
    )
}

/// Returns both ends of a link, the dialer's first, and the listener.
pub(crate) async fn link_pair() -> (Link, Link, Listener) {
    let authority = authority();
    let (mut listener, _) = listen(&replica(&authority));
    let (dialed, accepted) = connect(&client(&authority), &mut listener).await;
    (dialed.link, accepted.link, listener)
}

/// Completes the TLS handshake as `local`, but does not open a link.
pub(crate) async fn raw_authenticated(
    local: &LocalIdentity,
    address: SocketAddr,
) -> quinn::Connection {
    let config = bts_link::client_config(local).expect("the settings are made");
    raw(config, address)
        .await
        .expect("a trusted certificate is accepted")
}

pub(crate) async fn raw(
    config: quinn::ClientConfig,
    address: SocketAddr,
) -> Result<quinn::Connection, quinn::ConnectionError> {
    let endpoint = quinn::Endpoint::client(loopback()).expect("the endpoint is bound");
    endpoint
        .connect_with(config, address, "replica-0")
        .expect("the dialing begins")
        .await
}

/// Returns QUIC settings that trust `authority`. `pair` contains a certificate and its key as PEM.
pub(crate) fn raw_config(
    authority: &Authority,
    pair: Option<(&str, &str)>,
    protocol: &[u8],
) -> quinn::ClientConfig {
    let mut roots = RootCertStore::empty();
    roots
        .add(certificate(authority.certificate_pem()))
        .expect("an authority's certificate");
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("TLS 1.3 is there")
        .with_root_certificates(roots);
    let mut tls = match pair {
        None => builder.with_no_client_auth(),
        Some((certificate_pem, key_pem)) => {
            let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).expect("a key");
            let chain = vec![certificate(certificate_pem)];
            builder
                .with_client_auth_cert(chain, key)
                .expect("key and certificate fit")
        }
    };
    tls.alpn_protocols = vec![protocol.to_vec()];
    let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(tls).expect("QUIC's suite");
    quinn::ClientConfig::new(Arc::new(crypto))
}

/// Waits until `condition` returns true. Fails after 20 seconds.
pub(crate) async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let waited = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    let waited = tokio::time::timeout(TIMEOUT, waited).await;
    assert!(waited.is_ok(), "never came true: {what}");
}

/// Waits for the future. Fails after 20 seconds.
pub(crate) async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future)
        .await
        .expect("it ends in time")
}

pub(crate) fn loopback() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 0))
}
