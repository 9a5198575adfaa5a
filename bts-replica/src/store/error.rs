//! Errors of the store.

use std::io;
use std::path::{Path, PathBuf};

use bts_core::ids::Lsn;
use bts_core::reconfiguration::StartError;
use bts_core::replica::Unreplayable;

/// Why a store cannot be used. The messages are for the operator.
#[allow(missing_docs)]
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// Another process uses the directory.
    #[error(
        "{path} is in use by process {by}: stop it first. Two replicas cannot share a data directory"
    )]
    Busy {
        path: PathBuf,
        /// The id of the process, if it is known.
        by: String,
    },
    /// The directory does not have the data of this replica, or the data does not match the cluster
    /// file.
    #[error("{path}: {why}")]
    Unfit { path: PathBuf, why: StartError },
    /// The directory has files, but no replica has used it.
    #[error(
        "{path} is not the data directory of a replica, and is not empty: it contains `{name}`. Nothing was changed. Is \
         the right disk mounted?"
    )]
    NotADataDir {
        path: PathBuf,
        /// One of its files.
        name: String,
    },
    /// Another release wrote the data directory.
    #[error("{path} has {found}")]
    Version {
        path: PathBuf,
        /// The version that was found in the directory, and what to do.
        found: String,
    },
    /// A part of the store is missing or was changed.
    #[error(
        "{path} is damaged: {what}. The replica does not start, because it may have lost votes. Move its data \
         aside, and run `bts replica prepare repair`: see `Troubleshooting` in docs/recovering.md"
    )]
    Damaged { path: PathBuf, what: String },
    /// The records contradict each other or the cluster file.
    #[error(
        "{path} holds records that contradict each other or the cluster file: {why}. See `Troubleshooting` in docs/recovering.md"
    )]
    Unreplayable {
        path: PathBuf,
        /// The record, and what is wrong with it.
        why: Unreplayable,
    },
    /// The disk is full.
    #[error("{path} cannot grow: {source}. Free some space on its disk")]
    Full { path: PathBuf, source: io::Error },
    /// The operating system refused an operation.
    #[error("{path}: cannot {doing}: {source}{}", advice(source))]
    Io {
        path: PathBuf,
        doing: &'static str,
        source: io::Error,
    },
    /// A sync failed, so the content of the disk is unknown.
    #[error(
        "{path}: a sync to disk failed ({source}), so the records after {last} may be lost. Check the disk, then \
         start the replica again"
    )]
    Sync {
        path: PathBuf,
        source: io::Error,
        /// The last record known to be durable.
        last: Lsn,
    },
    /// Any other failure.
    #[error("{0}")]
    Other(String),
}

impl StoreError {
    pub(crate) fn unfit(dir: &Path, why: StartError) -> Self {
        Self::Unfit {
            path: dir.to_owned(),
            why,
        }
    }

    /// Returns whether the disk no longer has the data that the replica wrote. Other read errors,
    /// such as too many open files, may be transient.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::Damaged { .. } | Self::Version { .. } | Self::NotADataDir { .. } => true,
            Self::Io {
                doing: "open" | "read",
                source,
                ..
            } => is_unreadable(source) || source.kind() == io::ErrorKind::NotFound,
            _ => false,
        }
    }

    /// Describes damage without the remedy, which applies only to a replica that fails to start.
    pub(crate) fn without_advice(&self) -> String {
        match self {
            Self::Damaged { path, what } => format!("{}: {what}", path.display()),
            other => other.to_string(),
        }
    }
}

fn advice(source: &io::Error) -> &'static str {
    match source.kind() {
        io::ErrorKind::PermissionDenied => {
            ". The user of this process must own the directory and its files"
        }
        io::ErrorKind::NotADirectory | io::ErrorKind::AlreadyExists => {
            ". `data_dir` must be a directory"
        }
        io::ErrorKind::ReadOnlyFilesystem => ". Mount the file system for writing",
        _ => "",
    }
}

pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge
    )
}

/// Returns whether the disk failed to read a file (`EIO`).
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    cfg!(unix) && error.raw_os_error() == Some(5)
}
