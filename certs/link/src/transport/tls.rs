//! The TLS and QUIC settings of every link: mutual TLS, version 1.3 only.
//!
//! TLS proves only that the peer has the private key of its certificate. The listener and the
//! dialer decide after the handshake whether to trust the key and the certificate, so that they can
//! tell the peer what is wrong.
//!
//! There are no session tickets, because a resumed session does not check again whether a
//! certificate has expired. There is no 0-RTT, because early data can be replayed. To limit what
//! malicious peers can do, a connection has one stream, small windows and no datagrams. A
//! connection survives a change of the dialer's address (RFC 9000, section 9), such as a new port
//! at a NAT.

use std::sync::Arc;
use std::time::Duration;

use ed25519_dalek::{Signature, VerifyingKey};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{IdleTimeout, TransportConfig, VarInt};
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::version::TLS13;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible,
    SignatureScheme,
};

use crate::identity::Identity;
use crate::identity::authority::provider;
use crate::local::LocalIdentity;
use crate::transport::stall::Recording;

/// The application protocol (ALPN). This value never changes, because the greeting negotiates the
/// version.
const ALPN: &[u8] = b"bts/1";
/// A connection ends after this time without a packet.
const IDLE_TIMEOUT_MS: u32 = 10_000;
/// Interval of keep-alive packets on idle connections.
const KEEP_ALIVE: Duration = Duration::from_secs(3);
/// The initial estimate of the round-trip time. It determines how soon a lost first packet is sent
/// again.
const INITIAL_RTT: Duration = Duration::from_millis(20);
/// The receive window: the maximum number of received but unread bytes. At 100 Mbit/s and a round
/// trip of 80 ms, the bandwidth-delay product is 1 MB, and quinn returns credit only in eighths of
/// the window.
pub(crate) const RECEIVE_WINDOW_BYTES: u32 = 3 << 19;
/// The send window: the maximum number of sent but unacknowledged bytes.
pub(crate) const SEND_WINDOW_BYTES: u64 = 2 << 20;
/// The largest datagram that a listener accepts. quinn passes ten at once to the kernel, which
/// takes at most 64 KiB.
pub(crate) const DATAGRAM_BYTES_MAX: u16 = 6400;
/// Both windows of an accepted connection, until [`Closer::widen`](crate::Closer::widen) is called.
pub(crate) const ACCEPTED_WINDOW_BYTES: u32 = 256 << 10;
/// Maximum number of bytes that a peer may send before the listener has accepted it.
const UNAUTHENTICATED_WINDOW_BYTES: u32 = 64;
/// Maximum number of buffered out-of-order handshake bytes. A certificate has about 500 bytes, or
/// up to 2000 for an RSA authority.
const HANDSHAKE_BYTES_MAX: usize = 16 << 10;
/// Maximum number of connection attempts that wait for the listener.
const INCOMING_MAX: usize = 256;
/// Maximum number of bytes to buffer for one waiting attempt, and for all waiting attempts.
const INCOMING_BYTES_MAX: u64 = 16 << 10;
const INCOMING_TOTAL_BYTES_MAX: u64 = 1 << 20;

/// Why TLS could not be set up.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("TLS cannot be set up: {0}")]
pub struct TlsError(String);

/// Returns the settings to accept connections as `local`. The caller must verify the peer's
/// identity.
pub fn server_config(local: &LocalIdentity) -> Result<quinn::ServerConfig, TlsError> {
    let mut tls = rustls::ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(failed)?
        .with_client_cert_verifier(Arc::new(KeyPossessionVerifier))
        .with_single_cert(local.chain(), local.tls_key())
        .map_err(failed)?;
    tls.alpn_protocols = vec![ALPN.to_vec()];
    tls.max_early_data_size = 0;
    tls.send_tls13_tickets = 0;
    tls.session_storage = Arc::new(NoServerSessionStorage {});
    let crypto = QuicServerConfig::try_from(tls).map_err(failed)?;
    let mut transport = transport(1);
    transport
        .receive_window(VarInt::from_u32(UNAUTHENTICATED_WINDOW_BYTES))
        .send_window(ACCEPTED_WINDOW_BYTES.into());
    let mut config = quinn::ServerConfig::with_crypto(Arc::new(crypto));
    config
        .transport_config(Arc::new(transport))
        .max_incoming(INCOMING_MAX)
        .incoming_buffer_size(INCOMING_BYTES_MAX)
        .incoming_buffer_size_total(INCOMING_TOTAL_BYTES_MAX);
    Ok(config)
}

/// Returns the settings to connect as `local`. The caller must verify the peer's identity.
pub fn client_config(local: &LocalIdentity) -> Result<quinn::ClientConfig, TlsError> {
    let mut tls = rustls::ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(failed)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(KeyPossessionVerifier))
        .with_client_auth_cert(local.chain(), local.tls_key())
        .map_err(failed)?;
    tls.alpn_protocols = vec![ALPN.to_vec()];
    tls.resumption = Resumption::disabled();
    tls.enable_early_data = false;
    let crypto = QuicClientConfig::try_from(tls).map_err(failed)?;
    let mut config = quinn::ClientConfig::new(Arc::new(crypto));
    config.transport_config(Arc::new(transport(0)));
    Ok(config)
}

/// Returns the QUIC settings of a dialer that sends files. MTU discovery probes for larger
/// datagrams, which loopback and jumbo frames allow.
pub(crate) fn file_transport() -> Arc<TransportConfig> {
    let mut discovery = quinn::MtuDiscoveryConfig::default();
    discovery.upper_bound(DATAGRAM_BYTES_MAX);
    let mut transport = transport(0);
    transport.mtu_discovery_config(Some(discovery));
    Arc::new(transport)
}

/// Returns the QUIC settings of both sides. The dialer opens the only stream, so
/// `streams_from_peer` is 1 for listeners and 0 for dialers.
fn transport(streams_from_peer: u32) -> TransportConfig {
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(VarInt::from_u32(streams_from_peer))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None)
        .stream_receive_window(VarInt::from_u32(RECEIVE_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(RECEIVE_WINDOW_BYTES))
        .send_window(SEND_WINDOW_BYTES)
        .crypto_buffer_size(HANDSHAKE_BYTES_MAX)
        .max_idle_timeout(Some(IdleTimeout::from(VarInt::from_u32(IDLE_TIMEOUT_MS))))
        .keep_alive_interval(Some(KEEP_ALIVE))
        .congestion_controller_factory(Arc::new(Recording))
        .initial_rtt(INITIAL_RTT);
    transport
}

fn failed(error: impl std::fmt::Display) -> TlsError {
    TlsError(error.to_string())
}

/// A certificate verifier that only requires proof of possession of the certificate's Ed25519 key.
#[derive(Debug)]
struct KeyPossessionVerifier;

/// Verifies the handshake with the key that [`Identity`] reads. The verifier of rustls uses another
/// parser, and a crafted certificate might show a different key to each parser.
fn verify_handshake(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let subject = Identity::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let key = VerifyingKey::from_bytes(&subject.key);
    let signature = Signature::from_slice(signed.signature());
    match (signed.scheme, key, signature) {
        (SignatureScheme::ED25519, Ok(key), Ok(signature))
            if key.verify_strict(message, &signature).is_ok() =>
        {
            Ok(HandshakeSignatureValid::assertion())
        }
        _ => Err(CertificateError::BadSignature.into()),
    }
}

impl ClientCertVerifier for KeyPossessionVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_handshake(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
}

impl ServerCertVerifier for KeyPossessionVerifier {
    fn verify_server_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_handshake(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn dialer_prefers_the_hybrid_key_exchange() {
        let groups = &super::provider().kx_groups;
        assert_eq!(groups[0].name(), rustls::NamedGroup::X25519MLKEM768);
    }
}
