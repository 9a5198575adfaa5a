//! Online backups. A backup is a consistent snapshot of a cluster, at an instant
//! on which the replicas have agreed. [`save`] downloads and merges the replicas' snapshots, and
//! `bts cluster restore` turns the result into the state with which the cluster starts again.
//!
//! `save` blocks the calling thread while it accesses files. `docs/recovering.md` has the
//! procedure.

mod error;
mod fetch;
mod file;
mod lost;
#[cfg(feature = "tasks")]
mod migrate;
mod rescue;
mod scratch;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::path::Path;

use bts_core::file::FileRef;
use bts_core::reconfiguration::{Files, RestoreError, SavedState, Selection, SpaceStats, restore};
use bts_core::time::Span;
use bts_link::cluster::Cluster;

pub use error::BackupError;
use file::Writer;
pub use file::{Backup, IfLost, Saved};
pub use lost::LostFile;
use lost::{describe, describe_unanchored, stored_files};
#[cfg(feature = "tasks")]
#[doc(hidden)]
pub use migrate::{Migrated, Migration};
#[doc(hidden)]
pub use rescue::{KnownCluster, rescue};
use scratch::Scratch;
use values::Pins;

use crate::access::now_ms;
use crate::admin::{AdminError, Operator, in_runtime};

/// The clock of a restore may be this far behind the time of the backup.
const CLOCK_SKEW_MS: u64 = 60_000;
/// Maximum number of retries of a backup. A retry downloads only the tuples that have changed, but
/// all files.
const RETRIES_MAX: usize = 8;

/// The result of [`lost_files`].
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct Losses {
    pub files: Vec<LostFile>,
    /// The names of the current and removed replicas that did not answer, and so may have one of
    /// the files.
    pub silent: BTreeSet<String>,
}

/// Saves a backup of the cluster to a new file. The backup has the effects of all operations that
/// ended before the call, with all their files. Clients keep working. During the call, the
/// directory needs free space of about twice the size of the backup.
///
/// The call starts over if a change, a checkpoint or restarts make the replicas delete data that
/// the call still needs.
///
/// # Errors
///
/// An error leaves no file.
///
/// - [`BackupError::Exists`] or [`BackupError::File`] if the file exists or cannot be written.
/// - [`BackupError::Unavailable`] or [`BackupError::FilesUnavailable`] if nothing arrives within
///   the operator's timeout, and [`BackupError::Interrupted`] if every attempt was interrupted.
///   Retry later.
/// - [`BackupError::FilesLost`] if files of large values are lost, unless `if_lost` allows that.
/// - [`BackupError::Admin`] if the caller is not an operator, or if the replicas do not agree on a
///   backup in time.
///
/// # Cancel safety
///
/// Dropping the future creates no file. The replicas may still prepare a backup.
pub async fn save(
    operator: &mut Operator,
    path: &Path,
    if_lost: IfLost,
) -> Result<Saved, BackupError> {
    in_runtime(async {
        let scratch = Scratch::beside(path)?;
        for _ in 0..=RETRIES_MAX {
            let mut file = Writer::create(path, &scratch)?;
            let pins = Pins::begin_backup(operator).await?;
            let copying = async {
                let genesis = fetch::merged(operator, &scratch).await?;
                let saved = operator.cluster().after_checkpoint(genesis);
                let stored = file.begin(now_ms(), &saved, &scratch)?;
                Ok((saved, pins.copy_all(stored, &mut file).await?))
            };
            let copied = pins.keep_during(copying).await;
            pins.release().await;
            match copied {
                Ok((saved, lost)) => return file.finish(&saved, &scratch, &lost, if_lost),
                Err(BackupError::Interrupted) => {
                    tracing::info!("the replicas discarded the backup; starting over")
                }
                Err(error) => return Err(error),
            }
        }
        Err(BackupError::Interrupted)
    })
    .await
}

/// Returns the files that `q` replicas report as lost, and that the operator cannot read either: at
/// most about a thousand. The call downloads a backup, without its files, into the directory for
/// temporary files, because only a backup shows an operator all tuples.
///
/// # Cancel safety
///
/// Dropping the future creates no file. The replicas may still prepare a backup.
#[doc(hidden)]
pub async fn lost_files(operator: &mut Operator) -> Result<Losses, BackupError> {
    in_runtime(async {
        let reported = operator.lost_files().await?;
        if reported.is_empty() {
            return Ok(Losses::default());
        }
        let removed = operator.removed_links();
        let scratch = Scratch::beside(&std::env::temp_dir().join("backup"))?;
        let unreadable = |unreadable| scratch.lost(unreadable);
        let pins = Pins::begin_backup(operator).await?;
        let finding = async {
            let saved = operator
                .cluster()
                .after_checkpoint(fetch::merged(operator, &scratch).await?);
            let files = stored_files(&saved, &scratch)
                .map_err(unreadable)?
                .into_keys();
            let suspects = files.filter(|file| reported.contains(&file.name()));
            let lost = pins.find_lost(suspects.collect(), &removed).await?;
            Ok(Losses {
                files: describe(&saved, &scratch, |file| lost.contains_key(file))
                    .map_err(unreadable)?,
                silent: lost.into_values().flatten().collect(),
            })
        };
        let found = pins.keep_during(finding).await;
        pins.release().await;
        found
    })
    .await
}

impl Backup {
    /// Counts the contents of each space.
    ///
    /// # Errors
    ///
    /// [`BackupError::Restore`] if the saved state is corrupt.
    pub fn census(&self) -> Result<BTreeMap<String, SpaceStats>, BackupError> {
        let state = SavedState::read(self.cluster.configuration(), self);
        Ok(state
            .and_then(|state| state.census(self))
            .map_err(RestoreError::from)?)
    }

    /// Reads everything that a restore reads, and verifies the hashes. Returns the counts for each
    /// space.
    ///
    /// # Errors
    ///
    /// [`BackupError::Restore`] if the saved state or a large value is corrupt.
    pub fn verify(&self) -> Result<BTreeMap<String, SpaceStats>, BackupError> {
        let files = stored_files(&self.cluster, self).map_err(RestoreError::from)?;
        for file in files.keys().filter(|file| !self.omits(file)) {
            self.verify_value(file).map_err(RestoreError::from)?;
        }
        self.census()
    }

    /// Returns the lost files that the operator omitted from the backup.
    ///
    /// # Errors
    ///
    /// [`BackupError::Restore`] if the saved state is corrupt.
    pub fn omitted_files(&self) -> Result<Vec<LostFile>, BackupError> {
        let described = describe(&self.cluster, self, |file| self.omits(file));
        Ok(described.map_err(RestoreError::from)?)
    }

    /// Returns the files to which tuples or tasks refer, but which the cluster did not store, for
    /// example after operators deleted them. The call does not see references within sealed tuples
    /// or within other files.
    ///
    /// # Errors
    ///
    /// [`BackupError::Restore`] if the saved state is corrupt.
    pub fn missing_files(&self) -> Result<Vec<LostFile>, BackupError> {
        Ok(describe_unanchored(&self.cluster, self).map_err(RestoreError::from)?)
    }

    /// Passes each large value to `target`, with the bytes that a replica stores.
    /// `bts_replica::restore_file` is a suitable target.
    ///
    /// # Errors
    ///
    /// [`BackupError::Restore`] if the backup is corrupt. The inner error is the first error of
    /// `target`. In both cases, `target` may have received some of the values.
    pub fn restore_files<E>(
        &self,
        mut target: impl FnMut(&FileRef, &mut dyn Read) -> Result<(), E>,
    ) -> Result<Result<(), E>, BackupError> {
        let files = stored_files(&self.cluster, self).map_err(RestoreError::from)?;
        for file in files.keys().filter(|file| !self.omits(file)) {
            let mut stored = self.stored(file).map_err(RestoreError::from)?;
            if let Err(error) = target(file, &mut stored) {
                return Ok(Err(error));
            }
        }
        Ok(Ok(()))
    }

    /// Writes the initial state of the restored cluster to `target`, and returns the new cluster
    /// file. `new` has the replicas and the policy of the restored cluster: read it from a cluster
    /// file with `bts_link::cluster::Cluster::load`. `bts_replica::RestoredDir` provides a target.
    ///
    /// # Errors
    ///
    /// [`BackupError::Restore`] if the backup is corrupt, if `target` cannot be written, or if the
    /// clock of this machine is behind the time of the backup. [`BackupError::Admin`] if `new` is
    /// not a valid cluster. After an error, `target` may hold a part of the state.
    pub fn restore(&self, new: &Cluster, target: &dyn Files) -> Result<Cluster, BackupError> {
        if now_ms().saturating_add(CLOCK_SKEW_MS) < self.made_at_ms {
            return Err(RestoreError::Clock.into());
        }
        let now = Span::from_millis(now_ms());
        let files = stored_files(&self.cluster, self).map_err(RestoreError::from)?;
        let omitted = files.keys().filter(|file| self.omits(file));
        let omitted: Vec<_> = omitted.map(|file| Selection::File(file.name())).collect();
        let genesis = restore(self.cluster.configuration(), now, &omitted, self, target)?;
        Ok(new
            .restored(&self.cluster, genesis)
            .map_err(AdminError::from)?)
    }
}
