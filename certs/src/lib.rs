//! The certificates of a BTS deployment.
//!
//! Each deployment has one certificate authority. It issues an Ed25519 certificate to every replica and every client
//! ([`Authority`]). [`directory`] stores private keys and certificates in files, and [`deployment`] adds the settings of all
//! members. The command `bts-certs` does the same for users.
//!
//! Replicas and clients do not need this package. They load their certificates with `bts-link`.

mod authority;
pub mod deployment;
mod describe;
pub mod directory;
mod subject;

pub use authority::{Authority, IssueError, Issued, Request, Validity};
pub use describe::Description;
pub use subject::{Subject, SubjectError};
