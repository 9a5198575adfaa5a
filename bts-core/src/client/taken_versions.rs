//! Prevents the operations of one client from competing for the same version of an entry.

use std::collections::{BTreeMap, BTreeSet};

use super::recent::Recent;
use super::requests::OperationId;
use crate::ids::VersionId;
use crate::time::Time;

/// Maximum number of removed versions that the client remembers. A full window replaces them in a
/// few round trips.
const REMOVED_MAX: usize = 4096;

/// The versions that the operations of one client are taking or have taken.
#[derive(Debug, Default)]
pub(super) struct TakenVersions {
    in_flight: BTreeMap<VersionId, OperationId>,
    /// Operations that wait until the attempt of another operation has ended.
    waiting: BTreeMap<VersionId, BTreeSet<OperationId>>,
    /// Operations whose wait is over.
    unblocked: BTreeSet<OperationId>,
    /// The versions that this client has tried to take, and that are removed.
    removed: Recent<Winner, REMOVED_MAX>,
    /// Declined versions that their callers may take by themselves, each with the end of its loan.
    lent: BTreeMap<VersionId, Time>,
    loan_ends: BTreeSet<(Time, VersionId)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Winner {
    This,
    Other,
}

impl TakenVersions {
    pub(super) fn begin_attempt(&mut self, id: &VersionId, by: OperationId) {
        self.in_flight.insert(id.clone(), by);
    }

    /// Notes that the attempt to take a version has ended.
    pub(super) fn end_attempt(&mut self, id: &VersionId) {
        self.in_flight.remove(id);
        self.end_loan(id);
    }

    pub(super) fn on_taken(&mut self, id: &VersionId) {
        self.removed.insert(id, Winner::This);
    }

    /// Notes that another client has taken a version.
    pub(super) fn on_lost(&mut self, id: &VersionId) {
        self.removed.insert(id, Winner::Other);
    }

    /// Keeps takes from choosing a version until [`end_loan`](Self::end_loan), the end of an
    /// attempt to take it, or this time.
    pub(super) fn lend(&mut self, id: &VersionId, until: Time) {
        if let Some(earlier) = self.lent.insert(id.clone(), until) {
            self.loan_ends.remove(&(earlier, id.clone()));
        }
        self.loan_ends.insert((until, id.clone()));
    }

    pub(super) fn end_loan(&mut self, id: &VersionId) {
        if let Some(until) = self.lent.remove(id) {
            self.loan_ends.remove(&(until, id.clone()));
        }
        self.unblocked
            .extend(self.waiting.remove(id).into_iter().flatten());
    }

    pub(super) fn expire_loans(&mut self, now: Time) {
        while let Some((_, id)) = self.loan_ends.first().filter(|(until, _)| *until <= now) {
            self.end_loan(&id.clone());
        }
    }

    /// Like [`leave_to_other`](Self::leave_to_other), but also leaves a version that is lent.
    pub(super) fn must_skip(&mut self, id: &VersionId, asker: OperationId) -> bool {
        let is_lent = self.lent.contains_key(id);
        if is_lent {
            self.waiting.entry(id.clone()).or_default().insert(asker);
        }
        is_lent || self.leave_to_other(id, asker)
    }

    /// Returns whether another operation is taking the version. If so, `asker` is woken when that
    /// attempt has ended.
    pub(super) fn leave_to_other(&mut self, id: &VersionId, asker: OperationId) -> bool {
        let is_other = self.in_flight.get(id).is_some_and(|by| *by != asker);
        if is_other {
            self.waiting.entry(id.clone()).or_default().insert(asker);
        }
        is_other
    }

    /// Returns whether a take may choose the version: it is neither removed nor lent, and no
    /// operation of this client is taking it.
    pub(super) fn is_available(&self, id: &VersionId) -> bool {
        !self.is_removed(id) && !self.in_flight.contains_key(id) && !self.lent.contains_key(id)
    }

    /// Returns whether an attempt of this client has shown that the version is removed.
    pub(super) fn is_removed(&self, id: &VersionId) -> bool {
        self.removed.get(id).is_some()
    }

    /// Returns whether an attempt of this client has lost the version to another client.
    pub(super) fn has_lost(&self, id: &VersionId) -> bool {
        self.removed.get(id) == Some(&Winner::Other)
    }

    pub(super) fn next_unblocked(&mut self) -> Option<OperationId> {
        self.unblocked.pop_first()
    }
}
