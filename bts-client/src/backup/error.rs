//! The errors of backups and restores.

use std::io;
use std::path::{Path, PathBuf};

use bts_core::format23::refusal;
use bts_core::reconfiguration::RestoreError;

use super::lost::LostFile;
use crate::admin::AdminError;

/// Why a backup or a restore failed.
#[allow(missing_docs)]
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    #[error(transparent)]
    Admin(#[from] AdminError),
    #[error("too few replicas sent their snapshots: see `bts cluster status`, and try again")]
    Unavailable,
    #[error(
        "changes, other backups or restarts interrupted every attempt: see `bts cluster status`, \
         and try again"
    )]
    Interrupted,
    #[error("no backup was made, because {0}")]
    NothingToRescue(String),
    #[error(
        "too few replicas sent the files of large values: see `bts cluster status`, and try again"
    )]
    FilesUnavailable,
    #[error(
        "no backup was made, because files are lost: see `When files are lost` in docs/recovering.md{}",
        .0.iter().map(|file| format!("\n  {file}")).collect::<String>()
    )]
    FilesLost(Vec<LostFile>),
    #[error("{} already exists: name a new file", .0.display())]
    Exists(PathBuf),
    #[error("{} is not a complete backup", .0.display())]
    NotABackup(PathBuf),
    #[error("{} has {}", path.display(), refusal(*version))]
    OtherVersion { path: PathBuf, version: u16 },
    #[error("cannot access {}: {error}", path.display())]
    File { path: PathBuf, error: io::Error },
    #[error("{0}")]
    Restore(String),
}

#[doc(hidden)]
impl From<RestoreError> for BackupError {
    fn from(error: RestoreError) -> Self {
        Self::Restore(error.to_string())
    }
}

pub(super) fn failed(path: &Path) -> impl Fn(io::Error) -> BackupError {
    move |error| BackupError::File {
        path: path.into(),
        error,
    }
}
