//! *Candidates*: the versions that an operation may return or take, and the order in which the
//! operation tries them.

mod debts;
mod fetch;
mod ready;
mod reports;
pub(super) mod view;
mod writeback;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::step::Step;
use super::timer::Wake;
use crate::client::recent::Recent;
use crate::content::Attributes;
use crate::hash::Digest;
use crate::ids::{ReplicaSet, SpaceName, VersionId};
use crate::message::{ClientBody, FoundVersion};
use crate::rank::{self, ReadOrder};
use crate::template::Template;
use crate::time::{Span, Time};
pub(super) use debts::Debts;
use view::{Required, VersionView};

/// Maximum number of dropped versions that an operation remembers.
const DROPPED_MAX: usize = 1024;
/// How long the client skips a version that is reserved for another client.
const RESERVED_WAIT: Span = Span::from_millis(250);
/// Minimum time for which a ranked version waits for a version of an earlier rank that is not
/// usable yet.
const PRECEDENCE_WAIT: Span = Span::from_millis(100);

/// The versions that replicas have reported to one operation.
#[derive(Debug)]
pub(super) struct Candidates {
    pub(super) space: SpaceName,
    pub(super) template: Template,
    /// Whether the operation looks for versions to take.
    pub(super) is_take: bool,
    pub(super) views: BTreeMap<VersionId, VersionView>,
    pub(super) dropped: Recent<Dropped, DROPPED_MAX>,
    pub(super) order: ReadOrder,
}

/// The reason why a version is no longer a candidate.
#[derive(Debug)]
pub(super) enum Dropped {
    /// `f+1` replicas report that the version was removed.
    Removed,
    /// `f+1` replicas refuse to store the version.
    Refused,
}

impl Candidates {
    pub(super) fn new(space: SpaceName, template: Template, is_take: bool) -> Self {
        Self {
            space,
            template,
            is_take,
            order: ReadOrder::EXACT,
            views: BTreeMap::new(),
            dropped: Recent::default(),
        }
    }

    /// Drops contents outside the range of a listing, and versions that too few of the `finished`
    /// replicas report. Keeps the replacements of swaps. Otherwise a listing during a swap
    /// would often miss both the old and the new tuple.
    ///
    /// The range check needs the rank, which is part of the content. The client ignores contents of
    /// which it has only the hash, because finished replicas owe no content (R-4.6b).
    pub(super) fn keep_listed(
        &mut self,
        step: &mut Step<'_>,
        finished: ReplicaSet,
        is_in_range: impl Fn(Digest) -> bool,
    ) {
        for (id, mut view) in std::mem::take(&mut self.views) {
            if is_listed(step, &view, finished) && view.keep_in_range(&is_in_range) {
                self.views.insert(id, view);
            } else {
                view.close_requests(step);
            }
        }
    }

    /// Like [`keep_listed`](Self::keep_listed), for replicas that send only ranked contents.
    /// Returns the versions, each with whether it is present.
    pub(super) fn listed_ids(
        &self,
        step: &Step<'_>,
        finished: ReplicaSet,
        is_in_range: impl Fn(Digest) -> bool,
    ) -> impl Iterator<Item = (&VersionId, bool)> {
        self.views.iter().filter_map(move |(id, view)| {
            let position_of = |hash: &_| match view.contents.get(hash) {
                Some(content) => content.position(id),
                None => rank::position(id, None),
            };
            let hashes = view.reports.values().flat_map(|report| &report.contents);
            let mut here = hashes.filter(|hash| is_in_range(position_of(hash)));
            let first = here.next().filter(|_| is_listed(step, view, finished))?;
            let mut here = std::iter::once(first).chain(here);
            Some((id, here.any(|hash| view.is_present(step.size(), *hash))))
        })
    }

    /// Drops versions that other operations of this client have taken or lost.
    fn drop_taken(&mut self, step: &mut Step<'_>) {
        let taken_versions = &step.shared.taken_versions;
        let taken = self.views.keys().filter(|id| taken_versions.is_removed(id));
        for id in taken.cloned().collect::<Vec<_>>() {
            if let Some(mut view) = self.views.remove(&id) {
                view.close_requests(step);
            }
        }
    }

    /// Returns whether a former candidate was dropped because it was taken or swapped.
    pub(super) fn was_removed(&self, id: &VersionId) -> bool {
        !self.views.contains_key(id) && !matches!(self.dropped.get(id), Some(Dropped::Refused))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.views.is_empty()
    }

    /// Returns the first version in the order of the read that is present and uncontested at `q`
    /// replicas.
    pub(super) fn first_present(
        &mut self,
        step: &mut Step<'_>,
        wake: &mut Wake,
    ) -> Option<FoundVersion> {
        let present = self.usable_with_position(step, Required::Present, wake);
        let present = present.into_iter();
        let (first, _) = present.min_by_key(|(_, position)| self.order.key(position.head()))?;
        self.unless_preceded(step, first, wake)
    }

    /// Returns all versions that were not taken (R-4.2f), in the order of their positions.
    pub(super) fn all_not_taken(
        &mut self,
        step: &mut Step<'_>,
        wake: &mut Wake,
    ) -> Vec<FoundVersion> {
        let mut usable = self.usable_with_position(step, Required::NotTaken, wake);
        usable.sort_by_key(|(_, position)| *position);
        usable.into_iter().map(|(found, _)| found).collect()
    }

    /// Returns whether a version is present and uncontested at `q` replicas.
    pub(super) fn is_present(&self, step: &Step<'_>, found: &FoundVersion) -> bool {
        let view = self.views.get(&found.id);
        view.is_some_and(|view| view.is_present(step.size(), found.hash))
    }

    /// Returns the version to take next: the first version in the order of the read that no other
    /// operation of this client is taking. Versions that are reserved for other clients are skipped
    /// for `RESERVED_WAIT`, and then come after the unreserved versions.
    pub(super) fn choose(
        &mut self,
        step: &mut Step<'_>,
        required: Required,
        wake: &mut Wake,
    ) -> Option<FoundVersion> {
        let choices = self.choices(step, required, wake);
        let (best, _) = choices.into_iter().next()?;
        self.unless_preceded(step, best, wake)
    }

    /// Like [`choose`](Self::choose), but returns up to `count` versions, in the order of their
    /// positions.
    pub(super) fn choose_many(
        &mut self,
        step: &mut Step<'_>,
        count: usize,
        wake: &mut Wake,
    ) -> Vec<FoundVersion> {
        let choices = self.choices(step, Required::Present, wake);
        let may_be_preceded = self.has_unusable(step);
        let unpreceded = choices.into_iter().map_while(|(choice, position)| {
            if may_be_preceded {
                Some((self.unless_preceded(step, choice, wake)?, position))
            } else {
                Some((choice, position))
            }
        });
        let mut chosen: Vec<_> = unpreceded.take(count).collect();
        chosen.sort_by_key(|(_, position)| *position);
        chosen.into_iter().map(|(found, _)| found).collect()
    }

    /// Returns whether any candidate is still missing reports or its content.
    pub(super) fn has_unusable(&self, step: &Step<'_>) -> bool {
        let mut views = self.views.values();
        views.any(|view| view.usable_content(step.size()).is_none())
    }

    /// Returns the versions that the client may take now, the best one first, each with its
    /// position.
    fn choices(
        &mut self,
        step: &mut Step<'_>,
        required: Required,
        wake: &mut Wake,
    ) -> Vec<(FoundVersion, Digest)> {
        self.drop_taken(step);
        let mut choices = Vec::new();
        for (choice, position) in self.usable_with_position(step, required, wake) {
            if step.shared.taken_versions.must_skip(&choice.id, step.op_id) {
                continue;
            }
            let Some(view) = self.views.get(&choice.id) else {
                continue;
            };
            let is_reserved = view.is_reserved(step.size());
            let free_at = view.first_seen + RESERVED_WAIT;
            if is_reserved && step.now < free_at {
                wake.at(free_at);
            } else {
                let key = self.order.key(position.head());
                choices.push(((is_reserved, key), (choice, position)));
            }
        }
        choices.sort_by_key(|(order, _)| *order);
        choices.into_iter().map(|(_, choice)| choice).collect()
    }

    /// Returns the choice, unless the choice must wait for an earlier version. The wait has a
    /// timeout, because a full quota can block the write-back of the earlier version.
    fn unless_preceded(
        &self,
        step: &Step<'_>,
        choice: FoundVersion,
        wake: &mut Wake,
    ) -> Option<FoundVersion> {
        let since = self.preceded_since(step, self.views.get(&choice.id)?);
        let until = since.map(|since| since + PRECEDENCE_WAIT.max(step.timeout().times(4)));
        let Some(until) = until.filter(|until| step.now < *until) else {
            return Some(choice);
        };
        wake.at(until);
        None
    }

    /// Returns when the client first saw this ranked version, if `f+1` replicas list an earlier
    /// version that is not usable yet. If takes compete, an earlier version counts only if
    /// its content is missing, because other unusable versions are probably being taken.
    fn preceded_since(&self, step: &Step<'_>, view: &VersionView) -> Option<Time> {
        let size = step.size();
        let (_, content) = view.usable_content(size)?;
        Attributes::rank_of(content.attributes.as_ref())?;
        let precedes = |other: &VersionView| {
            let is_expected = |hash| self.order.is_exact() || other.is_present(size, hash);
            other.is_listed_before(view, size)
                && other.usable_content(size).is_none()
                && other.best_content(size).is_some_and(is_expected)
                && !other.is_reserved(size)
                && step.shared.taken_versions.is_available(&other.id)
        };
        self.views.values().any(precedes).then_some(view.first_seen)
    }

    /// Determines which candidates are present and uncontested at `q` replicas. Fetches missing
    /// contents, and writes back versions that fewer than `q` replicas report as uncontested.
    ///
    /// Because a write-back costs as much as a take, the client runs one write-back at a time for
    /// each reporting replica, unless `all_at_once` is set. The versions with the most reports come
    /// first, so that a faulty replica cannot delay them by reporting many removed versions.
    pub(super) fn resolve(&mut self, step: &mut Step<'_>, all_at_once: bool, wake: &mut Wake) {
        self.drop_taken(step);
        let size = step.size();
        let mut too_few_holders = Vec::new();
        for view in self.views.values_mut() {
            // Another operation is trying to take the version, and will find out whether it was
            // removed.
            if step
                .shared
                .taken_versions
                .leave_to_other(&view.id, step.op_id)
            {
                continue;
            }
            // Another client is about to take a version that is reserved wherever it is reported.
            let is_of_other = view.reports.values().all(|report| report.is_reserved);
            let free_at = Some(view.first_seen + RESERVED_WAIT).filter(|at| step.now < *at);
            let free_at = free_at.filter(|_| self.is_take && is_of_other);
            if let Some(until) = view.expects_offers_until(step.now).or(free_at) {
                wake.at(until);
                continue;
            }
            let Some(hash) = view.best_verified_content(step) else {
                continue;
            };
            if !view.contents.contains_key(&hash) {
                view.fetch_content(step, hash, wake);
            } else if !view.is_present(size, hash) {
                too_few_holders.push((view.uncontested_holders(hash).count(), hash, view));
            }
        }
        too_few_holders
            .sort_by_key(|(holders, _, view)| (view.write_back.is_none(), Reverse(*holders)));
        let mut busy = ReplicaSet::default();
        for (_, hash, view) in too_few_holders {
            let holders: ReplicaSet = view.holders(hash).collect();
            if view.write_back.is_none() && !all_at_once && holders.is_subset(busy) {
                continue;
            }
            view.write_back(step, hash, wake);
            let exclusive_until = view.write_back.as_ref().map(|begun| begun.exclusive_until);
            if let Some(until) = exclusive_until.filter(|until| *until > step.now) {
                wake.at(until);
                busy.extend(holders.iter());
            }
        }
    }

    /// Returns whether there is a candidate that a listing can neither return nor drop yet. Ignores
    /// versions that fewer than `f+1` replicas report and whose content is unknown.
    pub(super) fn has_unresolved(&self, step: &Step<'_>) -> bool {
        let size = step.size();
        self.views.values().any(|view| {
            let Some(hash) = view.best_content(size) else {
                return false;
            };
            if view.contents.contains_key(&hash) {
                !view.meets(Required::NotTaken, size, hash)
            } else {
                view.holders(hash).count() >= size.weak_quorum()
            }
        })
    }

    /// Drops a removed version. Sends a hint to the replicas that still report the version, because
    /// they may have missed the decision.
    pub(super) fn drop_removed(&mut self, step: &mut Step<'_>, id: &VersionId) {
        if let Some(mut view) = self.views.remove(id) {
            let removed = ClientBody::RemovalHint { id: id.clone() };
            step.tell(view.reports.keys().copied(), removed);
            view.close_requests(step);
        }
        self.dropped.insert(id, Dropped::Removed);
    }

    /// Drops a version that `f+1` replicas refuse to store.
    pub(super) fn drop_refused(&mut self, step: &mut Step<'_>, id: &VersionId) {
        if let Some(mut view) = self.views.remove(id) {
            view.close_requests(step);
        }
        self.dropped.insert(id, Dropped::Refused);
    }

    /// Returns the versions that meet `required`, each with its position. If the content of one of
    /// these versions is missing, fetches the content instead of returning the version.
    fn usable_with_position(
        &mut self,
        step: &mut Step<'_>,
        required: Required,
        wake: &mut Wake,
    ) -> Vec<(FoundVersion, Digest)> {
        let size = step.size();
        let mut present = Vec::new();
        for view in self.views.values_mut() {
            let Some(hash) = view.best_content(size) else {
                continue;
            };
            if !view.meets(required, size, hash) {
                continue;
            }
            let is_partial = !view.is_present(size, hash);
            let partial = is_partial.then(|| view.verified_content(step, hash));
            let partial = partial.flatten();
            let Some(content) = view.contents.get(&hash) else {
                view.fetch_content(step, hash, wake);
                continue;
            };
            let choice = FoundVersion {
                id: view.id.clone(),
                hash,
                signer: content.author,
                tuple: content.tuple.clone(),
                attributes: content.attributes.clone(),
                partial_content: partial.map(|held| Box::new(held.to_wire())),
            };
            present.push((choice, content.position(&view.id)));
        }
        present
    }
}

/// Returns whether enough of the `finished` replicas have listed a version.
fn is_listed(step: &Step<'_>, view: &VersionView, finished: ReplicaSet) -> bool {
    let reports = view.reports.keys().filter(|r| finished.contains(**r));
    view.id.version() > 0 || reports.count() >= step.size().listed_by(finished.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{PublicKey, Seq, Session};

    /// If the client evicted the record of a version that it has just dropped, it would write the
    /// version back again and again.
    #[test]
    fn candidates_oldest_dropped_entry_is_evicted_first() {
        let space = SpaceName::new("jobs").expect("a name");
        let id = |seq| VersionId::written(space.clone(), PublicKey([1; 32]), Session(1), Seq(seq));
        let mut candidates = Candidates::new(space.clone(), Template::new(Vec::new()), true);
        let last = DROPPED_MAX as u64;
        for seq in (0..=last).rev() {
            candidates.dropped.insert(&id(seq), Dropped::Refused);
        }
        let kept = (0..=last).filter(|seq| candidates.dropped.get(&id(*seq)).is_some());
        assert!(kept.eq(0..last));
    }
}
