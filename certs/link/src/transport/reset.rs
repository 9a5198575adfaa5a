//! QUIC stateless resets, which tell peers that a process was killed and has restarted.
//!
//! A killed process cannot close its connections, so its peers would use them until the idle
//! timeout. With a stateless reset (RFC 9000, section 10.3), the restarted process ends a stale
//! connection at the next packet. Because a reset needs the secret token that the killed process
//! announced, a listener derives its tokens from its private key, instead of generating them at
//! random.

use std::sync::Arc;

use aws_lc_rs::hmac;
use quinn::EndpointConfig;
use quinn_proto::RandomConnectionIdGenerator;

use crate::local::LocalIdentity;

/// Domain separation for the derived key.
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
    // quinn's default connection ids contain a per-process tag, and a restarted process would
    // ignore packets with another tag instead of resetting the connection.
    config.cid_generator(|| Box::new(RandomConnectionIdGenerator::new(ID_BYTES)));
    let accepted = config.max_udp_payload_size(crate::transport::tls::DATAGRAM_BYTES_MAX);
    accepted.expect("QUIC allows this size");
    config
}
