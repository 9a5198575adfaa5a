//! Backups. A backup is the state of a cluster at one instant, on which the replicas have agreed. [`save`] fetches
//! and merges their snapshots, and `bts restore` turns the result into the state with which the cluster starts again.
//!
//! `save` blocks the calling thread while it accesses files. `docs/operations.md` has the procedure.

mod error;
mod fetch;
mod file;
mod lost;
mod scratch;
mod values;

use std::io::Read;
use std::path::Path;

use bts_core::file::FileRef;
use bts_core::reconfiguration::{
    Files, Manifest, RestoreError, SavedState, Selection, Unreadable, restore,
};
use bts_core::time::Span;
use bts_link::cluster::Cluster;

pub use error::BackupError;
pub use file::Backup;
use file::Writer;
pub use lost::LostFile;
use lost::StoredFiles;
use scratch::Scratch;
use values::Pins;

use crate::access::now_ms;
use crate::admin::{AdminError, Operator};

/// The clock of a restore may be this far behind that of the backup.
const CLOCK_SKEW_MS: u64 = 60_000;

/// What a backup does if files are lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IfLost {
    /// It fails with [`BackupError::FilesLost`].
    #[default]
    Fail,
    /// It saves everything else. After a restore, the tuples that refer to these files are unreadable.
    Omit,
}

/// A backup that was written.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Saved {
    /// The length of its file.
    pub bytes: u64,
    /// The files that it lacks, because of [`IfLost::Omit`].
    pub omitted: Vec<LostFile>,
}

/// Saves the cluster in a new file. The backup has the effects of all operations that ended before the call, with all their files.
/// Clients keep working. The directory of the file needs about twice its length meanwhile. An error leaves no file.
pub async fn save(
    operator: &mut Operator,
    path: &Path,
    if_lost: IfLost,
) -> Result<Saved, BackupError> {
    let mut file = Writer::create(path)?;
    let scratch = Scratch::beside(path)?;
    let pins = Pins::begin_backup(operator).await?;
    let writing = write(operator, &pins, &scratch, &mut file);
    let written = pins.keep_during(writing).await;
    pins.release().await;
    let omitted = written?;
    if if_lost == IfLost::Fail && !omitted.is_empty() {
        return Err(BackupError::FilesLost(omitted));
    }
    let bytes = file.finish()?;
    Ok(Saved { bytes, omitted })
}

/// Returns the files that `q` replicas report as lost, and that the operator cannot read either: at most about a thousand. Only a
/// backup shows an operator all tuples, so the call fetches one, without its files, into the directory for temporary files.
#[doc(hidden)]
pub async fn lost_files(operator: &mut Operator) -> Result<Vec<LostFile>, BackupError> {
    let reported = operator.lost_files().await?;
    if reported.is_empty() {
        return Ok(Vec::new());
    }
    let scratch = Scratch::beside(&std::env::temp_dir().join("backup"))?;
    let unreadable = |unreadable| scratch.lost(unreadable);
    let pins = Pins::begin_backup(operator).await?;
    let finding = async {
        let saved = operator
            .cluster()
            .renewed(fetch::merged(operator, &scratch).await?);
        let files = stored_files(&saved, &scratch)
            .map_err(unreadable)?
            .into_keys();
        let suspects = files.filter(|file| reported.contains(&file.name()));
        let lost = pins.find_lost(suspects.collect()).await?;
        describe(&saved, &scratch, |file| lost.contains(file)).map_err(unreadable)
    };
    let found = pins.keep_during(finding).await;
    pins.release().await;
    found
}

/// Writes the backup that has just begun. Returns the files that are lost.
async fn write(
    operator: &Operator,
    pins: &Pins,
    scratch: &Scratch,
    to: &mut Writer,
) -> Result<Vec<LostFile>, BackupError> {
    let unreadable = |unreadable| scratch.lost(unreadable);
    let genesis = fetch::merged(operator, scratch).await?;
    let saved = operator.cluster().renewed(genesis);
    to.add_header(&saved, now_ms())?;
    let files = stored_files(&saved, scratch).map_err(unreadable)?;
    let lost = pins.copy_all(files.into_keys().collect(), to).await?;
    // The state comes last, so that a restore notices a truncated backup.
    let manifest = scratch.read_stored(genesis.state)?;
    to.add(genesis.state, &manifest)?;
    for chunk in Manifest::parse(&manifest).all() {
        to.add(chunk, &scratch.read_stored(chunk)?)?;
    }
    if lost.is_empty() {
        return Ok(Vec::new());
    }
    describe(&saved, scratch, |file| lost.contains(file)).map_err(unreadable)
}

fn stored_files(saved: &Cluster, archive: &dyn Files) -> Result<StoredFiles, Unreadable> {
    Ok(SavedState::read(saved.configuration(), archive)?.stored_files())
}

/// Describes the stored files of a backup that pass the filter.
fn describe(
    saved: &Cluster,
    archive: &dyn Files,
    is_lost: impl Fn(&FileRef) -> bool,
) -> Result<Vec<LostFile>, Unreadable> {
    let state = SavedState::read(saved.configuration(), archive)?;
    let mut files = state.stored_files();
    files.retain(|file, _| is_lost(file));
    lost::describe(&files, &state, archive, saved.configuration().policy())
}

impl Backup {
    /// Returns the lost files without which the operator has made the backup.
    pub fn omitted_files(&self) -> Result<Vec<LostFile>, BackupError> {
        let described = describe(&self.cluster, self, |file| self.omits(file));
        Ok(described.map_err(RestoreError::from)?)
    }

    /// Passes each large value to `target`, with the bytes that a replica stores. `bts_replica::restore_file` is such a target.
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

    /// Writes the initial state of the restored cluster to `target`, and returns its cluster file. `new` says which replicas and which
    /// policy it has. `bts_replica::create_data_dir` provides a target.
    pub fn restore(&self, new: &Cluster, target: &dyn Files) -> Result<Cluster, BackupError> {
        if now_ms().saturating_add(CLOCK_SKEW_MS) < self.made_at_ms {
            return Err(RestoreError::Clock.into());
        }
        let now = Span::from_millis(now_ms());
        let files = stored_files(&self.cluster, self).map_err(RestoreError::from)?;
        let omitted = files.keys().filter(|file| self.omits(file));
        let omitted = Vec::from_iter(omitted.map(|file| Selection::File(file.name())));
        let genesis = restore(self.cluster.configuration(), now, &omitted, self, target)?;
        Ok(new
            .restored(&self.cluster, genesis)
            .map_err(AdminError::from)?)
    }
}
