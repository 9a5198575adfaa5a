//! The error type of the server.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use bts_link::LinkError;

use crate::settings::MemberError;
use crate::store::StoreError;

/// Why a replica stopped, or did not start.
#[allow(missing_docs)]
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RunError {
    /// The replica cannot listen.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        address: SocketAddr,
        source: LinkError,
    },
    /// The store cannot be used, or failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The configuration in the cluster file has not begun at this replica.
    #[error(
        "{} does not exist: configuration {number} has not begun at this replica. If a reconfiguration is under way, \
         start the replica with the previous cluster file, and run `bts admin replace` again. If its data \
         directory is lost, replace the replica", dir.display()
    )]
    NotBegun { dir: PathBuf, number: u64 },
    /// The replica is not a member of the next configuration.
    #[error("this replica is not a member of the next configuration: {0}")]
    Member(#[from] MemberError),
    /// The runtime or the signals of the process cannot be set up.
    #[error("cannot start: {0}")]
    Process(io::Error),
}
