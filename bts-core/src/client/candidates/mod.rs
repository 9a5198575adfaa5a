//! The versions that an operation may return or take, and the order in which it tries them.

mod fetch;
mod reports;
pub(super) mod view;
mod writeback;

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use super::optimizations::prefetch::ReadyVersion;
use super::step::Step;
use super::timer::Wake;
use crate::codec;
use crate::hash::{Digest, id_hash};
use crate::ids::{ReplicaSet, RequestId, SpaceName, VersionId};
use crate::message::{ClientBody, FoundVersion, Refused};
use crate::template::Template;
use crate::time::Span;
use view::VersionView;

/// Maximum number of dropped versions that an operation remembers.
const DROPPED_MAX: usize = 1024;
/// How long the client leaves a version to another client for which it is reserved.
const RESERVED_WAIT: Span = Span::from_millis(250);

/// The versions that replicas have reported to one operation.
#[derive(Debug)]
pub(super) struct Candidates {
    pub(super) space: SpaceName,
    pub(super) template: Template,
    /// Whether the operation looks for versions to take.
    pub(super) is_take: bool,
    pub(super) views: BTreeMap<VersionId, VersionView>,
    pub(super) dropped: BTreeMap<VersionId, Dropped>,
    /// The ids in `dropped`, the oldest first.
    dropped_order: VecDeque<VersionId>,
    /// The hash from which the operation searches.
    start: u64,
}

/// The reason why a version is no longer a candidate.
#[derive(Debug)]
pub(super) enum Dropped {
    /// `f+1` replicas say that it was removed.
    Removed,
    /// `f+1` replicas refuse to store it.
    Refused,
}

impl Candidates {
    pub(super) fn new(space: SpaceName, template: Template, is_take: bool) -> Self {
        Self {
            space,
            template,
            is_take,
            start: 0,
            views: BTreeMap::new(),
            dropped: BTreeMap::new(),
            dropped_order: VecDeque::new(),
        }
    }

    pub(super) fn start_at(&mut self, start: u64) {
        self.start = start;
    }

    /// Returns the versions that a take can use at once, and closes all requests about candidates.
    pub(super) fn into_ready(self, step: &mut Step<'_>) -> Vec<ReadyVersion> {
        let views = self.views.into_values();
        views.filter_map(|view| view.into_ready(step)).collect()
    }

    /// Drops versions outside the range of a listing, and versions that too few of the `finished` replicas report. Keeps
    /// the replacements of swaps. Otherwise a listing during a swap would often miss both the old and the new tuple.
    pub(super) fn keep_listed(
        &mut self,
        step: &mut Step<'_>,
        finished: ReplicaSet,
        is_in_range: impl Fn(Digest) -> bool,
    ) {
        let needed = step.size().listed_by(finished.len());
        for (id, mut view) in std::mem::take(&mut self.views) {
            let reports = view.reports.keys().filter(|r| finished.contains(**r));
            let is_listed = id.version() > 0 || reports.count() >= needed;
            if is_listed && is_in_range(id_hash(&codec::encode(&id))) {
                self.views.insert(id, view);
            } else {
                view.close_requests(step);
            }
        }
    }

    /// Adds a prefetched version.
    pub(super) fn with(mut self, view: VersionView) -> Self {
        self.views.insert(view.id.clone(), view);
        self
    }

    /// Drops versions that other operations of this client have taken.
    fn drop_taken(&mut self, step: &mut Step<'_>) {
        let taken_versions = &step.shared.taken_versions;
        let taken = self.views.keys().filter(|id| taken_versions.has_taken(id));
        for id in taken.cloned().collect::<Vec<_>>() {
            if let Some(mut view) = self.views.remove(&id) {
                view.close_requests(step);
            }
        }
    }

    /// Returns whether this is an open request about one of the candidates.
    pub(super) fn owns(&self, request: RequestId) -> bool {
        self.views.values().any(|view| view.owns(request))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.views.is_empty()
    }

    /// Returns the first version in hash order, beginning at `start`, that is present and uncontested at `q` replicas.
    pub(super) fn first_present(
        &mut self,
        step: &mut Step<'_>,
        wake: &mut Wake,
    ) -> Option<FoundVersion> {
        self.present_with_distance(step, wake)
            .into_iter()
            .min_by_key(|(_, distance)| *distance)
            .map(|(choice, _)| choice)
    }

    /// Returns all versions that are present and uncontested at `q` replicas.
    pub(super) fn all_present(
        &mut self,
        step: &mut Step<'_>,
        wake: &mut Wake,
    ) -> Vec<FoundVersion> {
        self.present_with_distance(step, wake)
            .into_iter()
            .map(|(choice, _)| choice)
            .collect()
    }

    /// Returns the version to take next: the first one in hash order that no other operation of this client is taking. Versions
    /// that are reserved for other clients are skipped for `RESERVED_WAIT`, and then come after the unreserved ones. Versions that
    /// replicas have refused to this client come last.
    pub(super) fn choose(
        &mut self,
        step: &mut Step<'_>,
        refused: &BTreeMap<VersionId, Refused>,
        wake: &mut Wake,
    ) -> Option<FoundVersion> {
        self.drop_taken(step);
        let mut choices = Vec::new();
        for (choice, distance) in self.present_with_distance(step, wake) {
            if step
                .shared
                .taken_versions
                .leave_to_other(&choice.id, step.op_id)
            {
                continue;
            }
            let Some(view) = self.views.get(&choice.id) else {
                continue;
            };
            let is_refused = refused.contains_key(&choice.id);
            let is_reserved = view.is_reserved(step.size());
            let free_at = view.first_seen + RESERVED_WAIT;
            if is_reserved && step.now < free_at {
                wake.at(free_at);
            } else {
                choices.push(((is_refused, is_reserved, distance), choice));
            }
        }
        let best = choices.into_iter().min_by_key(|(order, _)| *order);
        best.map(|(_, choice)| choice)
    }

    /// Determines which candidates are present and uncontested at `q` replicas. Fetches missing contents, and writes back versions
    /// that fewer than `q` replicas report as uncontested.
    ///
    /// A write-back costs as much as a take. So the client runs one write-back at a time for each reporting replica, unless
    /// `all_at_once` is set. The client begins with the versions that most replicas report. A faulty replica that reports many
    /// removed versions then cannot delay the other versions.
    pub(super) fn resolve(&mut self, step: &mut Step<'_>, all_at_once: bool, wake: &mut Wake) {
        self.drop_taken(step);
        let size = step.size();
        let mut too_few_holders = Vec::new();
        for view in self.views.values_mut() {
            // Another operation is trying to take the version, and will find out whether it was removed.
            if step
                .shared
                .taken_versions
                .leave_to_other(&view.id, step.op_id)
            {
                continue;
            }
            if view.resolve_at > step.now {
                wake.at(view.resolve_at);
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

    /// Returns whether a candidate is left that the client can neither return nor drop yet. Ignores versions that fewer than `f+1`
    /// replicas report and whose content is unknown.
    pub(super) fn has_unresolved(&self, step: &Step<'_>) -> bool {
        let size = step.size();
        self.views.values().any(|view| {
            let Some(hash) = view.best_content(size) else {
                return false;
            };
            match view.contents.contains_key(&hash) {
                true => !view.is_present(size, hash),
                false => view.holders(hash).count() >= size.weak_quorum(),
            }
        })
    }

    /// Drops a version that was removed, and tells the replicas that still report it, because they may have missed the decision.
    pub(super) fn drop_removed(&mut self, step: &mut Step<'_>, id: &VersionId) {
        if let Some(mut view) = self.views.remove(id) {
            let removed = ClientBody::RemovalHint { id: id.clone() };
            step.tell(view.reports.keys().copied(), removed);
            view.close_requests(step);
        }
        self.remember(id, Dropped::Removed);
    }

    /// Drops a version that `f+1` replicas refuse to store.
    pub(super) fn drop_refused(&mut self, step: &mut Step<'_>, id: &VersionId) {
        if let Some(mut view) = self.views.remove(id) {
            view.close_requests(step);
        }
        self.remember(id, Dropped::Refused);
    }

    fn remember(&mut self, id: &VersionId, why: Dropped) {
        if self.dropped.insert(id.clone(), why).is_none() {
            self.dropped_order.push_back(id.clone());
        }
        if self.dropped_order.len() > DROPPED_MAX
            && let Some(oldest) = self.dropped_order.pop_front()
        {
            self.dropped.remove(&oldest);
        }
    }

    /// Returns the versions that are present and uncontested at `q` replicas (R-4.2a), each with its distance from `start` in hash
    /// order. If the client lacks the content of such a version, fetches the content instead.
    fn present_with_distance(
        &mut self,
        step: &mut Step<'_>,
        wake: &mut Wake,
    ) -> Vec<(FoundVersion, u64)> {
        let size = step.size();
        let mut present = Vec::new();
        for view in self.views.values_mut() {
            let Some(hash) = view.best_content(size) else {
                continue;
            };
            if !view.is_present(size, hash) {
                continue;
            }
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
            };
            let distance = id_hash(&codec::encode(&view.id))
                .head()
                .wrapping_sub(self.start);
            present.push((choice, distance));
        }
        present
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{PublicKey, Seq, Session};

    /// If the client evicted the record of a version that it has just dropped, it would write the version back again and again.
    #[test]
    fn candidates_oldest_dropped_entry_is_evicted_first() {
        let space = SpaceName::new("jobs").expect("a name");
        let id = |seq| VersionId::written(space.clone(), PublicKey([1; 32]), Session(1), Seq(seq));
        let mut candidates = Candidates::new(space.clone(), Template(Vec::new()), true);
        let last = DROPPED_MAX as u64;
        for seq in (0..=last).rev() {
            candidates.remember(&id(seq), Dropped::Refused);
        }
        assert_eq!(candidates.dropped.len(), DROPPED_MAX);
        assert!(candidates.dropped.contains_key(&id(0)));
        assert!(!candidates.dropped.contains_key(&id(last)));
    }
}
