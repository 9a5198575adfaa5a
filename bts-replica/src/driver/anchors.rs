//! Tells the keeper of files about anchors once they are durable. Otherwise a crash could take away the anchor of a file that the
//! replica has acknowledged, and the keeper would then delete this file.

use std::collections::VecDeque;
use std::sync::Arc;

use bts_core::ids::{Lsn, VersionId};
use bts_core::replica::Outputs;

use crate::files::Keeper;
use crate::state_machine::StateMachine;

#[derive(Debug, Default)]
pub(crate) struct Anchors {
    pub(crate) keeper: Option<Arc<Keeper>>,
    /// The last record, unless it is durable.
    unsynced: Option<Lsn>,
    /// The entries that have changed, each with the record after which this is durable.
    changed: VecDeque<(Lsn, VersionId)>,
}

impl Anchors {
    /// Replaces all anchors by those of a machine that has just been restored.
    pub(super) fn pass_all(&mut self, machine: &impl StateMachine) {
        self.unsynced = None;
        self.changed.clear();
        match (&self.keeper, machine.replica()) {
            (Some(keeper), _) if machine.lies_about_files() => keeper.begin_lying(),
            (Some(keeper), Some(replica)) => {
                let entries = replica.anchor_entries();
                keeper.set_all(entries.map(|it| (replica.anchors_in(&it), it)));
            }
            _ => {}
        }
    }

    pub(super) fn on_records(&mut self, out: &Outputs) {
        self.unsynced = out.records.last().map(|it| it.0).or(self.unsynced);
    }

    pub(super) fn on_changed(&mut self, entry: VersionId, machine: &impl StateMachine) {
        match self.unsynced {
            Some(last) => self.changed.push_back((last, entry)),
            None => self.pass(entry, machine),
        }
    }

    pub(super) fn on_synced(&mut self, last: Option<Lsn>, machine: &impl StateMachine) {
        self.unsynced.take_if(|it| Some(*it) <= last);
        while let Some((needed, _)) = self.changed.front()
            && Some(*needed) <= last
            && let Some((_, entry)) = self.changed.pop_front()
        {
            self.pass(entry, machine);
        }
    }

    fn pass(&self, entry: VersionId, machine: &impl StateMachine) {
        if let (Some(keeper), Some(replica)) = (&self.keeper, machine.replica()) {
            keeper.set(replica.anchors_in(&entry), entry);
        }
    }
}
