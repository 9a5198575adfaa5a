//! Ties the code to the proof. Each record, message and snapshot of a correct replica is an action
//! of the specification in `tests/proof`, and these checks fail at the first one whose guard does
//! not hold. A violation has the name of the guard.
//!
//! * [`history`]: the state of a replica in the specification, computed from its records.
//! * [`view`]: what the replicas of a generation have done together.
//! * [`records`], [`messages`], [`snapshots`]: the guards.
//!
//! They compute the state and the quorum sizes themselves, so that they do not share these defects
//! of bts-core. They trust its hashes, signatures, templates, policy and generations.

mod history;
mod messages;
mod records;
mod snapshots;
pub(super) mod state;
mod view;

use std::sync::Arc;

use bts_core::hash::FileId;
use bts_core::ids::{ClientId, ReplicaId};
use bts_core::message::ClientRequest;
use bts_core::replica::Outputs;

use super::world::World;
use history::History;
use state::Guards;
use view::View;

impl World {
    /// Checks the guards from now on. Only random runs do, because directed tests also have more
    /// than `f` faults.
    pub(super) fn check_guards(&mut self) {
        self.guards = Some(Guards::default());
    }

    /// Notes a request just before a replica handles it.
    pub(super) fn note_request(&mut self, id: ReplicaId, from: ClientId, request: &ClientRequest) {
        let Some(guards) = &mut self.guards else {
            return;
        };
        let watermark = guards.watermarks.entry(from).or_default();
        *watermark = request.settled_below.max(*watermark);
        if let Some(history) = self.history_of(id) {
            history.note_request(from, request);
        }
    }

    /// Checks and notes the records and messages of a replica.
    pub(super) fn check_outputs(&mut self, id: ReplicaId, out: &Outputs) {
        if self.history_of(id).is_none() {
            return;
        }
        for (lsn, record) in &out.records {
            self.check(id, record, |view| records::check(view, record));
            self.history_of(id).expect("it exists").log(*lsn, record);
        }
        for lsn in &out.obsolete {
            self.check(id, lsn, |view| records::check_obsolete(view, *lsn));
        }
        let durable = self.node(id).disk.position();
        for message in &out.send {
            self.check(id, message, |view| messages::check(view, message));
            let view = self.view_of(id).expect("it exists");
            if messages::shows_skipped_swap(&view, message) {
                let mark = "absence check spans a skipped swap";
                self.observer.coverage.mark(mark);
            }
            let history = self.history_of(id).expect("it exists");
            history.note_sent(message, durable);
        }
    }

    /// Checks the snapshot that a replica has made of its durable records.
    pub(super) fn check_snapshot(&mut self, id: ReplicaId, manifest: FileId) {
        let archives = self.node(id).host.archives.clone();
        if self.history_of(id).is_some() {
            self.check(id, &"its snapshot", |view| {
                snapshots::check(view, manifest, &archives)
            });
        }
    }

    /// Notes that a replica starts with the records on its disk.
    pub(super) fn note_restart(&mut self, id: ReplicaId) {
        let last = self.node(id).disk.position();
        if let Some(history) = self.history_of(id) {
            history.restart(last);
        }
    }

    /// Notes that a replica has lost durable records. It is trusted again when it begins the log of
    /// a later generation.
    pub(super) fn note_lost_log(&mut self, id: ReplicaId) {
        let newest = self.node(id).host.newest_store;
        if let Some(guards) = &mut self.guards {
            let generation = guards.generations.entry(newest).or_default();
            generation.histories.remove(&id);
            generation.distrusted.insert(id);
        }
    }

    /// Returns the number of first votes that a replica has given to swaps in its generation.
    pub(super) fn swap_votes_of(&self, id: ReplicaId) -> usize {
        self.view_of(id).map_or(0, |view| view.own.swap_votes())
    }

    fn check(
        &mut self,
        id: ReplicaId,
        step: &dyn std::fmt::Debug,
        guards: impl FnOnce(&View) -> view::Checked,
    ) {
        if let Some(Err(guard)) = self.view_of(id).map(|view| guards(&view)) {
            self.violation(format!("{id} breaks the guard {guard}: {step:?}"));
        }
    }

    /// Returns the history of a correct replica. It begins with the records that are on the disk at
    /// the first call.
    fn history_of(&mut self, id: ReplicaId) -> Option<&mut History> {
        let node = self.replicas.get(&id)?;
        let generations = &mut self.guards.as_mut()?.generations;
        let generation = generations.entry(node.host.newest_store).or_default();
        if !node.correct || node.lost || generation.distrusted.contains(&id) {
            return None;
        }
        let first = node.host.reconfigurer.configuration();
        let begin = || History::new(Arc::clone(first), node.disk.durable());
        Some(generation.histories.entry(id).or_insert_with(begin))
    }

    fn view_of(&self, id: ReplicaId) -> Option<View<'_>> {
        let (guards, node) = (self.guards.as_ref()?, self.replicas.get(&id)?);
        let generation = guards.generations.get(&node.host.newest_store)?;
        let configuration = node.host.reconfigurer.configuration();
        let is_faulty = |member: &&ReplicaId| {
            !self.replicas[member].correct || generation.distrusted.contains(member)
        };
        Some(View {
            own: generation.histories.get(&id)?,
            durable: node.disk.position(),
            histories: &generation.histories,
            faulty: self.members(configuration).iter().filter(is_faulty).count(),
            watermarks: &guards.watermarks,
            configuration,
        })
    }
}
