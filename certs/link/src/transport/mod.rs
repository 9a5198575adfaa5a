//! Links: mutually authenticated QUIC connections, and the frames that they carry.

pub(crate) mod dial;
pub(crate) mod error;
pub(crate) mod frame;
pub(crate) mod greeting;
pub(crate) mod handshake_limiter;
pub(crate) mod invitation;
pub(crate) mod link;
pub(crate) mod listen;
mod lookup;
pub(crate) mod members;
pub(crate) mod outbox;
pub(crate) mod reset;
pub(crate) mod route;
pub(crate) mod sockets;
pub(crate) mod stall;
pub(crate) mod tether;
pub(crate) mod tls;
pub(crate) mod tunnel;
