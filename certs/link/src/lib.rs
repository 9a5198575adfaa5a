//! Authenticated links between the replicas and clients of BTS, and the cluster file that lists them.
//!
//! Every replica and every client has an Ed25519 key with a certificate (package `bts-certs`). The private key authenticates TLS
//! connections, and signs protocol messages ([`LocalIdentity`]). The [cluster file](cluster) lists the public keys, and may also
//! require that given authorities have issued the certificates. [`Listener`] and [`ReplicaDialer`] open QUIC connections on which
//! both sides have proved that they meet these conditions. If UDP is blocked, the connections go through TCP. A [`Link`] carries
//! frames over such a connection. In this package, the *peer* is the other side of a link: a replica or a client.
//!
//! A link gives no rights: former [`Members`] of the cluster can connect too. Before a caller uses a [`Link`], it must compare the
//! [`Identity`] of the peer with the current configuration.

mod authority;
pub mod cluster;
mod dial;
mod files;
mod frame;
mod greeting;
mod handshake_limiter;
mod identity;
mod invitation;
mod link;
mod link_error;
mod listen;
mod local;
mod members;
mod outbox;
mod policy_file;
mod poller;
mod printable;
mod reset;
mod route;
mod sockets;
mod stall;
mod tether;
mod tls;
pub mod toml_file;
pub mod traces;
mod tunnel;
pub mod xdg;

pub use authority::{ChainError, authority_warnings, describe_authority, read_authorities};
pub use dial::{Authenticated, ReplicaDialer};
pub use files::{Download, Exchange, FileLink, PendingReply, ask_all};
pub use frame::{FrameDecoder, FrameError};
pub use greeting::Versions;
pub use identity::{CertificateError, Identity, Role, from_hex, hex, is_usable_name, replica_name};
pub use invitation::{Invitation, InvitationError};
pub use link::{Closer, FrameReader, Link, LinkLimits};
pub use link_error::LinkError;
pub use listen::Listener;
pub use local::{LoadError, LocalIdentity};
pub use members::Members;
pub use outbox::{FrameWriter, SendError};
pub use poller::{PollError, Poller};
pub use route::Route;
pub use tls::{TlsError, client_config, server_config};
