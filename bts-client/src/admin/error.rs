//! Errors of a reconfiguration.

use std::io;
use std::path::PathBuf;

use bts_core::ids::ReplicaId;
use bts_core::replica::reconfiguration::{InvalidSnapshot, MergeError};
use bts_link::LinkError;
use bts_link::toml_file::FileError;
use thiserror::Error;

/// Why a replica was not replaced.
#[allow(missing_docs)]
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ReplaceError {
    /// No socket could be opened, or TLS could not be set up.
    #[error("cannot start: {0}")]
    Start(LinkError),
    /// The cluster does not have this replica.
    #[error("this cluster has no replica {0}")]
    NoSuchReplica(ReplicaId),
    /// The replica would keep its key and its data. A new address needs no reconfiguration.
    #[error(
        "replica {0} would keep its private key and its data: add --certificate for another one, or --lost {index} if its \
         data is lost. To change only an address, edit cluster.toml on all machines, and restart the replicas",
        index = .0.0
    )]
    NothingChanges(ReplicaId),
    /// More replicas would begin without data than may be faulty. Contains both numbers.
    #[error(
        "{0} replicas would start without data, but only {1} may be faulty: acknowledged tuples could be lost. \
         Replace the replicas one after the other, if they still have their data"
    )]
    TooManyLost(usize, usize),
    /// A replica could not be reached, or did not complete a request in time. Contains the reason.
    #[error(
        "replica {0} cannot be reached: {1}. Start the replica, and run the same command again. If its data is \
         lost, add --lost {index}", index = .0.0
    )]
    Unreachable(ReplicaId, String),
    /// A replica refused a request for this reason.
    #[error("replica {0} refuses the request: {1}")]
    Refused(ReplicaId, String),
    /// A replica has stopped for another reconfiguration, which must be completed first.
    #[error(
        "replica {0} has stopped for another reconfiguration. Complete that one first, with the same command and \
         --work directory. If the replica is faulty, add --lost {index}", index = .0.0
    )]
    OtherReconfiguration(ReplicaId),
    /// A replica is in the configuration with this number, which is not the one in the cluster file.
    #[error(
        "replica {0} is in configuration {1}, and the cluster file describes another one: use the newest cluster \
         file, or the --work directory with which the reconfiguration began"
    )]
    OtherConfiguration(ReplicaId, u64),
    /// The snapshot of a replica is invalid, so the replica is faulty.
    #[error(
        "the data of replica {0} is invalid: {1}. The replica is faulty: add --lost {index}, and replace it next",
        index = .0.0
    )]
    InvalidSnapshot(ReplicaId, InvalidSnapshot),
    /// The snapshots cannot be merged.
    #[error("the data of the replicas cannot be combined: {0}")]
    Merge(#[from] MergeError),
    /// The cluster file of the old or the new configuration is invalid.
    #[error(transparent)]
    Cluster(#[from] FileError),
    /// The cluster file in the working directory has no `[genesis]` table.
    #[error(
        "cluster.toml in the --work directory was changed: restore the file that this command wrote"
    )]
    NoGenesis,
    /// The working directory belongs to a completed reconfiguration.
    #[error("{} belongs to a completed reconfiguration: use another --work directory", .0.display())]
    Done(PathBuf),
    /// The working directory belongs to another cluster.
    #[error("{} belongs to another cluster: use another --work directory", .0.display())]
    OtherCluster(PathBuf),
    /// A file in the working directory is damaged.
    #[error("{} is damaged: delete it, and run the same command again", .0.display())]
    Damaged(PathBuf),
    /// A file in the working directory cannot be read or written.
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}
