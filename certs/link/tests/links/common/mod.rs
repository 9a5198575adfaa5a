//! A cluster in one process, and clients that use QUIC without this library.

pub(crate) mod authority;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bts_certs::PrivateKey;
use bts_core::configuration::Policy;
use bts_core::ids::{ClusterId, PublicKey};
use bts_link::cluster::{Cluster, ReplicaInfo};
use bts_link::{
    Authenticated, Link, LinkError, LinkLimits, Listener, LocalIdentity, Members, ReplicaDialer,
    read_authorities,
};
use ed25519_dalek::SigningKey;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, SupportedKxGroup, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{DigitallySignedStruct, SignatureScheme};

const TIMEOUT: Duration = Duration::from_secs(20);
pub(crate) const LIMITS: LinkLimits = LinkLimits {
    frame_bytes_max: 1000,
    queue_bytes_max: 4000,
};
pub(crate) const REPLICA: u8 = 0;
pub(crate) const CLIENT: u8 = 100;

pub(crate) fn key(number: u8) -> PrivateKey {
    PrivateKey(SigningKey::from_bytes(&[number; 32]))
}

pub(crate) fn replica() -> LocalIdentity {
    key(REPLICA).identity("paris")
}

pub(crate) fn client() -> LocalIdentity {
    key(CLIENT).identity("alice")
}

pub(crate) fn certified(key: &PrivateKey, chain: &str) -> LocalIdentity {
    LocalIdentity::from_pem(chain.as_bytes(), key.to_pem().as_bytes()).expect("they fit")
}

/// Returns a policy for one client, alice. `authorities` is PEM, or empty.
pub(crate) fn policy(client: PublicKey, authorities: &str) -> Policy {
    let authorities = read_authorities(authorities.as_bytes()).unwrap_or_default();
    Policy {
        clients: [client].into(),
        operators: [client].into(),
        names: [("alice".into(), client)].into(),
        authorities: authorities.into_iter().map(Into::into).collect(),
        ..Policy::default()
    }
}

/// Returns a cluster with one replica, paris.
pub(crate) fn cluster_of(replica: PublicKey, policy: &Policy) -> Cluster {
    let replica = ReplicaInfo {
        name: "paris".into(),
        address: "paris:7400".into(),
        key: replica,
    };
    Cluster::new(ClusterId([7; 32]), 0, &[replica], policy).expect("a cluster")
}

/// Returns the cluster of [`REPLICA`] and [`CLIENT`].
pub(crate) fn cluster(authorities: &str) -> Cluster {
    cluster_of(
        key(REPLICA).public(),
        &policy(key(CLIENT).public(), authorities),
    )
}

pub(crate) fn listen_in(cluster: &Cluster, local: &LocalIdentity) -> (Listener, SocketAddr) {
    let bound = Listener::bind(loopback(), local, &Members::of(cluster), LIMITS);
    let listener = bound.expect("the listener is bound");
    let address = listener.local_addr().expect("the listener has an address");
    (listener, address)
}

pub(crate) fn listen() -> (Listener, SocketAddr) {
    listen_in(&cluster(""), &replica())
}

/// Connects to the first replica of a cluster, at another address.
pub(crate) async fn dial_in(
    cluster: &Cluster,
    local: &LocalIdentity,
    address: SocketAddr,
) -> Result<Authenticated, LinkError> {
    let mut replica = cluster.replicas().next().expect("a replica").1.clone();
    replica.address = address.to_string();
    let dialer = ReplicaDialer::bind(local, LIMITS)?;
    dialer.connect(&replica, cluster).await
}

pub(crate) async fn dial(address: SocketAddr) -> Result<Authenticated, LinkError> {
    dial_in(&cluster(""), &client(), address).await
}

/// Connects to the listener. Returns what each side gets, the dialer's first.
pub(crate) async fn connect(listener: &mut Listener) -> (Authenticated, Authenticated) {
    let address = listener.local_addr().expect("the listener has an address");
    let dialed = dial(address).await.expect("the link is made");
    (
        dialed,
        listener.accept().await.expect("the link is accepted"),
    )
}

/// Returns both ends of a link, the dialer's first, and the listener.
pub(crate) async fn link_pair() -> (Link, Link, Listener) {
    let (mut listener, _) = listen();
    let (dialed, accepted) = connect(&mut listener).await;
    (dialed.link, accepted.link, listener)
}

/// Completes the TLS handshake as `local`, but does not open a link.
pub(crate) async fn raw_authenticated(
    local: &LocalIdentity,
    address: SocketAddr,
) -> quinn::Connection {
    let config = bts_link::client_config(local).expect("the settings are made");
    raw(config, address).await.expect("it has its key")
}

pub(crate) async fn raw(
    config: quinn::ClientConfig,
    address: SocketAddr,
) -> Result<quinn::Connection, quinn::ConnectionError> {
    let endpoint = quinn::Endpoint::client(loopback()).expect("the endpoint is bound");
    let connecting = endpoint.connect_with(config, address, "bts");
    connecting.expect("the dialing begins").await
}

/// Returns QUIC settings with a certificate in PEM, and any private key.
pub(crate) fn raw_config(pair: Option<(&str, &str)>, protocol: &[u8]) -> quinn::ClientConfig {
    raw_config_with(aws_lc_rs::kx_group::X25519MLKEM768, pair, protocol)
}

/// Works like [`raw_config`], with only this key exchange.
pub(crate) fn raw_config_with(
    group: &'static dyn SupportedKxGroup,
    pair: Option<(&str, &str)>,
    protocol: &[u8],
) -> quinn::ClientConfig {
    let provider = Arc::new(CryptoProvider {
        kx_groups: vec![group],
        ..aws_lc_rs::default_provider()
    });
    let builder = rustls::ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("TLS 1.3 is there")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Credulous));
    let mut tls = match pair {
        None => builder.with_no_client_auth(),
        Some((certificate, key)) => {
            let chain = CertificateDer::from_pem_slice(certificate.as_bytes()).expect("PEM");
            let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("PEM");
            let key = provider.key_provider.load_private_key(key).expect("a key");
            let pair = SingleCertAndKey::from(CertifiedKey::new(vec![chain], key));
            builder.with_client_cert_resolver(Arc::new(pair))
        }
    };
    tls.alpn_protocols = vec![protocol.to_vec()];
    let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(tls).expect("QUIC's suite");
    quinn::ClientConfig::new(Arc::new(crypto))
}

/// Accepts each server.
#[derive(Debug)]
struct Credulous;

impl ServerCertVerifier for Credulous {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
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
