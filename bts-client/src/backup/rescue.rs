//! Makes a backup from the data directories of stopped replicas.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use bts_core::file::{Chain, FileRef};
use bts_core::limits::REPLICAS_MAX;
use bts_core::reconfiguration::{self, DataDirectory, Doubts, Finding};
use bts_link::cluster::Cluster;

use super::error::{BackupError, failed};
use super::file::{IfLost, Saved, Writer};
use super::scratch::Scratch;
use crate::admin::AdminError;

/// Saves the newest state that the directories prove in a new file. `cluster` is any cluster file since the last restore. `report` gets
/// the newest configuration, and what each directory was good for. Blocks.
///
/// Returns doubts if the backup may lack writes. An error leaves no file.
#[doc(hidden)]
pub fn rescue(
    cluster: &Cluster,
    directories: &[&dyn DataDirectory],
    (path, if_lost): (&Path, IfLost),
    report: impl FnOnce(&Cluster, &[Finding]),
) -> Result<(Saved, Option<Doubts>), BackupError> {
    if directories.len() > REPLICAS_MAX {
        return Err(AdminError::Invalid(format!("name at most {REPLICAS_MAX} directories")).into());
    }
    let scratch = Scratch::beside(path)?;
    let mut file = Writer::create(path, &scratch)?;
    let rescue = reconfiguration::rescue(cluster.configuration(), directories, &scratch);
    scratch.check()?;
    let rescue = rescue.map_err(|error| failed(path)(io::Error::other(error)))?;
    let mut newest = cluster.clone();
    for transition in rescue.state.iter().flat_map(|state| &state.transitions) {
        newest = newest.after(transition).map_err(AdminError::from)?;
    }
    report(&newest, &rescue.findings);
    let state = rescue.state.ok_or(BackupError::NothingToRescue)?;
    let saved = newest.after_checkpoint(state.genesis);
    let stored = file.begin(&saved, &scratch)?;
    if state.doubts.is_some() {
        file.note_doubts()?;
    }
    let mut lost = BTreeSet::new();
    for value in stored {
        if !copy_value(&value, directories, &mut file)? {
            lost.insert(value);
        }
    }
    Ok((file.finish(&saved, &scratch, &lost, if_lost)?, state.doubts))
}

/// Adds a large value, with each block from any directory that has it undamaged. Returns false if none has one of the blocks.
fn copy_value(
    value: &FileRef,
    directories: &[&dyn DataDirectory],
    to: &mut Writer,
) -> Result<bool, BackupError> {
    let start = to.begin_value(value)?;
    let mut chain = Chain::new(value.root);
    while !chain.is_complete() {
        let index = chain.index();
        let mut copies = directories
            .iter()
            .filter_map(|directory| directory.block(value, index));
        match copies.find_map(|block| chain.accept(block)) {
            Some(block) => to.add_block(&block.into_block())?,
            None => return to.omit_value(value, start).map(|()| false),
        }
    }
    Ok(true)
}
