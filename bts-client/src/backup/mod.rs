//! Backups. A backup is the state of a cluster at one instant, on which the replicas have agreed. [`save`] fetches
//! and merges their snapshots, and `bts restore` turns the result into the state with which the cluster starts again.
//!
//! `save` blocks the calling thread while it accesses files. `docs/operations.md` has the procedure.

mod error;
mod fetch;
mod file;
mod pins;
mod scratch;

use std::io::Read;
use std::path::Path;

use bts_core::file::FileRef;
use bts_core::reconfiguration::{Files, Manifest, RestoreError, anchored_files, restore};
use bts_core::time::Span;
use bts_link::cluster::Cluster;

pub use error::BackupError;
pub use file::Backup;
use file::Writer;
use pins::Pins;
use scratch::Scratch;

use crate::access::now_ms;
use crate::admin::{AdminError, Operator};

/// The clock of a restore may be this far behind that of the backup.
const CLOCK_SKEW_MS: u64 = 60_000;

/// Saves the cluster in a new file, and returns its length in bytes. The backup has the effects of all operations that ended before
/// the call. Clients keep working. The directory of the file needs about twice its length meanwhile. An error leaves no file.
pub async fn save(operator: &mut Operator, path: &Path) -> Result<u64, BackupError> {
    let mut file = Writer::create(path)?;
    let scratch = Scratch::beside(path)?;
    let pins = Pins::take(operator).await?;
    let saving = async {
        operator.begin_backup().await?;
        let genesis = fetch::merged(operator, &scratch).await?;
        file.add_header(&operator.cluster().renewed(genesis), now_ms())?;
        // The state comes last, so that a restore notices a truncated backup.
        let anchored = anchored_files(genesis.state, &scratch).map_err(|it| scratch.lost(it))?;
        pins.copy_all(Vec::from_iter(anchored), &mut file).await?;
        Ok::<_, BackupError>(genesis)
    };
    let genesis = tokio::select! {
        saved = saving => saved?,
        never = pins.keep() => match never {},
    };
    let manifest = scratch.read_stored(genesis.state)?;
    file.add(genesis.state, &manifest)?;
    for chunk in Manifest::parse(&manifest).all() {
        file.add(chunk, &scratch.read_stored(chunk)?)?;
    }
    file.finish()
}

impl Backup {
    /// Passes each large value to `target`, with the bytes that a replica stores. `bts_replica::restore_file` is such a target.
    pub fn restore_files<E>(
        &self,
        mut target: impl FnMut(&FileRef, &mut dyn Read) -> Result<(), E>,
    ) -> Result<Result<(), E>, BackupError> {
        let Some(genesis) = self.cluster.configuration().genesis() else {
            return Ok(Ok(()));
        };
        for file in anchored_files(genesis.state, self).map_err(RestoreError::from)? {
            // The backup lacks a file whose writer had not finished.
            if let Some(mut stored) = self.stored(&file)
                && let Err(error) = target(&file, &mut stored)
            {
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
        let genesis = restore(self.cluster.configuration(), now, self, target)?;
        Ok(new
            .restored(&self.cluster, genesis)
            .map_err(AdminError::from)?)
    }
}
