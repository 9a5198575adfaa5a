//! Passes the requests, records and replies of replicas to the [check of "still empty"](super::absence_check).

use bts_core::ids::{ClientId, Lsn, ReplicaId, VersionId};
use bts_core::message::ClientRequest;
use bts_core::replica::Outputs;

use super::absence_check::AbsenceHistory;
use super::world::World;

impl World {
    /// Notes a request just before a replica handles it.
    pub(super) fn note_absence_request(
        &mut self,
        id: ReplicaId,
        client: ClientId,
        request: &ClientRequest,
    ) {
        let Some(histories) = &mut self.absences else {
            return;
        };
        let history = histories.entry(id).or_default();
        let matches = history.on_request(client, request, &self.contents, self.first.policy());
        if !matches.is_empty() && matches.iter().all(|version| self.has_skipped(id, version)) {
            let mark = "absence check spans a skipped swap";
            self.observer.coverage.mark(mark);
        }
    }

    /// Notes the records of a correct replica, and checks its replies.
    pub(super) fn check_absence_replies(&mut self, id: ReplicaId, out: &Outputs) {
        let now_us = self.now_us();
        let Some(histories) = &mut self.absences else {
            return;
        };
        let history = histories.entry(id).or_default();
        if let Err(version) = history.on_outputs(now_us, out, &self.contents) {
            let what = format!("{id} says \"still empty\", but {version} has matched meanwhile");
            self.violation(what);
        }
    }

    /// Notes that a replica starts with a log that ends at this record.
    pub(super) fn restart_absences(&mut self, id: ReplicaId, last: Lsn) {
        if let Some(histories) = &mut self.absences {
            histories.entry(id).or_default().on_restart(last);
        }
    }

    /// Returns the number of first votes that a replica has given to swaps.
    pub(super) fn swap_votes_of(&self, id: ReplicaId) -> usize {
        self.absences_of(id).map_or(0, AbsenceHistory::swap_votes)
    }

    /// Returns whether a replica has never stored this version, and holds no earlier one.
    fn has_skipped(&self, id: ReplicaId, version: &VersionId) -> bool {
        let Some((history, replica)) = self.absences_of(id).zip(self.running_replica(id)) else {
            return false;
        };
        let earlier = version.at(0)..version.clone();
        let mut present = replica.present_contents();
        !history.has_stored(version, &self.contents)
            && !present.any(|(held, _)| earlier.contains(&held))
    }

    fn absences_of(&self, id: ReplicaId) -> Option<&AbsenceHistory> {
        self.absences.as_ref()?.get(&id)
    }
}
