//! Authenticated links between the replicas and clients of BTS, and the cluster file that lists the replicas.
//!
//! Every replica and every client has an Ed25519 certificate (package `bts-certs`). Either the authority of the deployment has
//! issued the certificate, or the cluster file lists its public key. This key identifies its holder in the protocol: the private
//! key authenticates TLS connections, and signs protocol messages ([`LocalIdentity`]). [`Listener`] and [`ReplicaDialer`] open
//! QUIC connections on which both sides have proved their keys. A [`Link`] carries frames over such a connection. In this package, the
//! *peer* is the other side of a link: a replica or a client.
//!
//! A certificate gives no rights. Before a caller uses a [`Link`], it must compare the [`Identity`] of the peer with the
//! configuration of the cluster ([`cluster`]).
//!
//! A temporary cluster in one process:
//!
//! ```
//! use bts_certs::{Authority, Subject, Validity};
//! use bts_link::{LinkLimits, Listener, ReplicaDialer};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
//! let authority = Authority::create(Validity::days(1))?;
//! let replica = authority.issue_identity(&Subject::replica(0), Validity::days(1))?;
//! let client = authority.issue_identity(&Subject::client("w1")?, Validity::days(1))?;
//!
//! let mut listener = Listener::bind("127.0.0.1:0".parse()?, &replica, LinkLimits::default())?;
//! let dialer = ReplicaDialer::bind(&client, LinkLimits::default())?;
//! let (dialed, accepted) = tokio::join!(
//!     dialer.connect_at(listener.local_addr()?, "replica-0"),
//!     listener.accept(),
//! );
//! let (dialed, mut accepted) = (dialed?, accepted.ok_or("the listener was closed")?);
//! assert_eq!(dialed.identity.key, replica.identity().key);
//! assert_eq!(accepted.identity.name, "w1");
//!
//! dialed.link.writer.try_send(b"hello".to_vec())?;
//! assert_eq!(accepted.link.reader.next().await?, Some(b"hello".to_vec()));
//! # Ok(()) })
//! # }
//! ```

pub mod cluster;
mod dial;
mod frame;
mod handshake_limiter;
mod identity;
mod link;
mod link_error;
mod listen;
mod local;
mod outbox;
mod pinned;
mod policy_file;
mod poller;
mod reset;
mod tls;
pub mod toml_file;
pub mod traces;

pub use dial::{Authenticated, ReplicaDialer};
pub use frame::{FrameDecoder, FrameError};
pub use identity::{
    CertificateError, Identity, Role, ed25519_key, from_hex, hex, is_usable_name, replica_name,
};
pub use link::{Closer, FrameReader, Link, LinkLimits};
pub use link_error::{LinkError, Refusal};
pub use listen::Listener;
pub use local::{LoadError, LocalIdentity};
pub use outbox::{FrameWriter, SendError};
pub use poller::{PollError, Poller};
pub use tls::{TlsError, client_config, server_config};
