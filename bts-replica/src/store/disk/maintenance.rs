//! Background work between two batches: compacts old files, and prepares files for the next batches. If the disk is full, it frees
//! as much space as possible.

use super::{DiskStore, Writing};
use crate::store::compact::{Compaction, STEP_BYTES};
use crate::store::format::SEGMENT_BYTES;
use crate::store::{StoreError, WriteBatch};

impl DiskStore {
    /// Does the next step of the compaction, or begins a new one if enough was written or the disk is full.
    fn compact(&mut self) -> Result<(), StoreError> {
        let is_short = self.space.is_short();
        let Some(compaction) = &mut self.compaction else {
            let is_due = is_short || self.added >= SEGMENT_BYTES / 16;
            if self.compacted.is_none() && is_due && self.files.has_new_obsolete() {
                self.added = 0;
                let chosen = self.files.choose(is_short);
                let new = Compaction::new(self.salt, chosen);
                self.compaction = (!new.is_empty()).then_some(new);
            }
            return Ok(());
        };
        let bytes = STEP_BYTES + 4 * std::mem::take(&mut self.added);
        match compaction.step(&self.log_dir, &self.files, &self.state, bytes) {
            Ok(false) => {}
            Ok(true) => self.compacted = self.compaction.take().map(Compaction::done),
            Err(error) => {
                let made = compaction.files();
                self.compaction = None;
                self.files.give_up();
                if !matches!(error, StoreError::Full { .. }) {
                    return Err(error);
                }
                // The compaction is tried again when more records are obsolete.
                self.segments()?.retire(made);
            }
        }
        Ok(())
    }

    /// Discards the results of the compaction.
    pub(super) fn discard(&mut self) {
        let under_way = self.compaction.take().map(|compaction| compaction.files());
        let done = self.compacted.take().unwrap_or_default();
        if let Writing::Open(log) = &mut self.log {
            log.retire(under_way.into_iter().flatten());
            log.retire(done.into_iter().map(|(complete, _)| complete.file));
        }
    }

    /// Returns whether there is more to do that should not wait for the next batch.
    pub(super) fn try_maintain(&mut self) -> Result<bool, StoreError> {
        self.compact()?;
        let is_short = self.space.is_short();
        if is_short && self.compacted.is_some() {
            // The old files can only be removed after a batch that does not list them.
            self.try_write(WriteBatch::default())?;
        }
        if let Writing::Open(log) = &mut self.log {
            log.maintain(&self.state, is_short)?;
        }
        Ok(is_short && (self.compaction.is_some() || self.files.has_new_obsolete()))
    }
}
