//! Mutually authenticated links between the replicas and clients of BTS, and the cluster file that
//! lists the members.
//!
//! Every replica and every client has an Ed25519 key with a certificate (package `bts-certs`). The
//! private key authenticates TLS connections, and signs protocol messages ([`LocalIdentity`]). The
//! [cluster file](cluster) pins the public keys, and may also require certificates from given
//! authorities. [`Listener`] and [`ReplicaDialer`] open QUIC connections on which both sides have
//! proved that they meet these conditions. If UDP is blocked, the connections are tunneled through
//! TCP. A [`Link`] carries frames over one connection. In this package, the *peer* is the other
//! side of a link: a replica or a client.
//!
//! A link provides authentication, but not authorization: former [`Members`] of the cluster can
//! connect too. Before a caller uses a [`Link`], the caller must compare the [`Identity`] of the
//! peer with the current configuration.

pub mod cluster;
pub mod data_dir;
pub mod escape;
mod files;
mod identity;
mod local;
pub mod os;
mod poller;
pub mod telemetry;
pub mod text;
pub mod toml_file;
mod transport;

use rand::distr::{Distribution, StandardUniform};
use rand::rngs::{StdRng, SysRng};
use rand::{RngExt, SeedableRng};

pub use files::{Download, Exchange, FileLink, PendingReply, ask_all};
pub use identity::authority::{
    ChainError, authority_warnings, describe_authority, read_authorities,
};
pub use identity::pem;
pub use identity::{CertificateError, Identity, Role, from_hex, hex, is_usable_name, replica_name};
pub use local::{LoadError, LocalIdentity};
pub use poller::{PollError, Poller};
pub use transport::dial::{Authenticated, ReplicaDialer};
pub use transport::error::LinkError;
pub use transport::frame::{FrameDecoder, FrameError};
pub use transport::greeting::Versions;
pub use transport::invitation::{Invitation, InvitationError};
pub use transport::link::{Closer, FrameReader, Link, LinkLimits};
pub use transport::listen::Listener;
pub use transport::members::Members;
pub use transport::outbox::{FrameWriter, SendError};
pub use transport::route::{Route, check_forwards};
pub use transport::tls::{TlsError, client_config, server_config};

/// Returns a value from the random number generator of the operating system. This is fork-safe,
/// whereas an in-process generator would repeat its values in all children of a fork.
///
/// # Panics
///
/// Panics if the operating system has no generator.
pub fn random<T>() -> T
where
    StandardUniform: Distribution<T>,
{
    // One system call also suffices for an array.
    let seeded = StdRng::try_from_rng(&mut SysRng);
    seeded.expect("the system has random numbers").random()
}
