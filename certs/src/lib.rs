//! The certificates of a BTS deployment.
//!
//! A deployment can have a certificate authority. It issues an Ed25519 certificate to every replica and every client
//! ([`Authority`]). [`directory`] stores private keys and certificates in files, and [`deployment`] adds the settings of all
//! replicas and clients. [`join`] creates a deployment without an authority. The command `bts-certs` does the same for users.
//!
//! Replicas and clients do not need this package. They load their certificates with `bts-link`.

mod authority;
mod code;
pub mod command;
pub mod deployment;
mod describe;
pub mod directory;
pub mod join;
mod renew;
mod settings;
mod subject;

pub use authority::{Authority, IssueError, Issued, Validity};
pub use code::{JoinCode, JoinCodeError, JoinRole};
pub use describe::Description;
pub use renew::renew;
pub use subject::{Subject, SubjectError};
