//! Stateless resets: they tell peers that a process was killed and has restarted.
//!
//! A killed process cannot close its connections. Its peers would use them until the idle timeout.
//! With a stateless reset (RFC 9000, section 10.3), the restarted process ends such a connection at
//! the next packet. A reset needs the secret token that the killed process had announced. So a
//! listener derives its tokens from its private key, instead of drawing them at random.

use std::sync::Arc;

use quinn::EndpointConfig;
use quinn_proto::RandomConnectionIdGenerator;
use ring::hmac;

use crate::local::LocalIdentity;

/// Separates the derived key from keys for other purposes.
const PURPOSE: &[u8] = b"bts/1 stateless reset";
/// Bytes of a connection id.
const ID_BYTES: usize = 8;

/// Returns the endpoint settings of a listener. Only one process at a time may listen with a
/// private key, because two processes with the same tokens would reset each other's links.
pub(crate) fn endpoint_config(local: &LocalIdentity) -> EndpointConfig {
    let secret = hmac::Key::new(hmac::HMAC_SHA256, local.signing_key().as_bytes());
    let derived = hmac::sign(&secret, PURPOSE);
    let key = hmac::Key::new(hmac::HMAC_SHA256, derived.as_ref());
    let mut config = EndpointConfig::new(Arc::new(key));
    // The default ids of quinn contain a mark of their process, and a restarted process would
    // ignore packets with another mark instead of resetting the connection.
    config.cid_generator(|| Box::new(RandomConnectionIdGenerator::new(ID_BYTES)));
    let accepted = config.max_udp_payload_size(crate::transport::tls::DATAGRAM_BYTES_MAX);
    accepted.expect("QUIC allows this size");
    config
}
