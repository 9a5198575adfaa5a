//! The indexes of all spaces. A search finds exactly the present contents that match a template and
//! that the client may see.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::group::{Group, is_visible_match};
use super::order::{HashPosition, Positioned, Walk};
use super::{Build, Shape, Viewer};
use crate::codec;
use crate::content::{Attributes, NewTuple};
use crate::hash::{Digest, id_hash};
use crate::ids::{ContentHash, PublicKey, SpaceName, VersionId};
use crate::limits::CONTENT_OVERHEAD_BYTES;
use crate::message::{CountRequest, ReadRequest};
use crate::rank::{ReadOrder, tier_of};
use crate::replica::context::PageRequest;
use crate::replica::kernel::DurableState;
use crate::replica::kernel::PresentContent;
use crate::template::{Origin, Provenance, Template};
use crate::time::Time;
use crate::tuple::Tuple;

/// Names a group: its space, and the number of fields of its tuples.
type GroupId = (SpaceName, usize);

/// The groups of all present contents.
#[derive(Debug, Default)]
pub(in crate::replica) struct Indexes {
    /// Each group, with its time in `reviews`.
    groups: BTreeMap<GroupId, (Group<PresentContent>, Option<Time>)>,
    /// When to look for an unused index in each group that has indexes.
    reviews: BTreeSet<(Time, GroupId)>,
    /// The weight of the contents that one step adds to an index.
    chunk: usize,
}

/// Names the index that a read needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::replica) struct IndexId(GroupId, Shape);

impl IndexId {
    pub(in crate::replica) fn by(space: &SpaceName, template: &Template) -> Self {
        Self((space.clone(), template.arity()), Shape::of(template))
    }

    pub(in crate::replica) fn by_count(count: &CountRequest) -> Self {
        let shape = Shape::of_count(&count.template, &count.by);
        Self((count.space.clone(), count.template.arity()), shape)
    }
}

/// A present content that matches a template, and that its viewer may see.
pub(in crate::replica) struct Match<'a> {
    pub(in crate::replica) id: VersionId,
    pub(in crate::replica) held: &'a PresentContent,
    /// Whether its version may be taken already.
    pub(in crate::replica) is_contested: bool,
}

impl Indexes {
    pub(in crate::replica) fn new(chunk: usize) -> Self {
        Self {
            groups: BTreeMap::new(),
            reviews: BTreeSet::new(),
            chunk,
        }
    }

    /// Adds all present contents at once, which is much faster than one by one.
    pub(in crate::replica) fn fill(&mut self, state: &DurableState) {
        let mut all: Vec<_> = state.all_contents().collect();
        // Ids are ordered by their space first.
        for of_space in all.chunk_by_mut(|one, next| one.space() == next.space()) {
            of_space.sort_by_key(|held| held.arity());
            let groups = of_space.chunk_by(|one, next| one.arity() == next.arity());
            let groups = groups.map(|held| (group_of(held[0]), (Group::of(held), None)));
            self.groups.extend(groups);
        }
    }

    /// Notes that a client needs an index, and builds it if that takes one step. Returns whether a
    /// read can be answered now.
    pub(in crate::replica) fn ensure_index(
        &mut self,
        IndexId(id, shape): &IndexId,
        client: PublicKey,
        now: Time,
    ) -> bool {
        let chunk = self.chunk;
        self.update(id, |group| group.ensure_index(shape, client, now, chunk))
            .unwrap_or(true)
    }

    /// Returns whether a client can get an index only in turn with other shapes.
    pub(in crate::replica) fn is_crowded_out(
        &self,
        IndexId(id, shape): &IndexId,
        client: PublicKey,
        now: Time,
    ) -> bool {
        let group = self.groups.get(id);
        group.is_some_and(|(group, _)| group.is_crowded_out(shape, client, now))
    }

    /// Takes one step to build an index that this client needs. The caller must repeat this until
    /// the index is complete.
    pub(in crate::replica) fn build_index(
        &mut self,
        IndexId(id, shape): &IndexId,
        client: PublicKey,
        now: Time,
    ) -> Build {
        let chunk = self.chunk;
        self.update(id, |group| group.build(shape, client, now, chunk))
            .unwrap_or(Build::Complete { has_evicted: false })
    }

    /// Returns when [`Self::drop_unused`] is due, and the reason.
    pub(in crate::replica) fn due(&self) -> Option<(Time, &'static str)> {
        let (at, _) = self.reviews.first()?;
        Some((*at, "dropping what no read uses"))
    }

    /// Drops at most one index that no read has used for a long time.
    pub(in crate::replica) fn drop_unused(&mut self, now: Time) {
        if self.due().is_some_and(|(at, _)| at <= now)
            && let Some((_, id)) = self.reviews.pop_first()
            && let Some((_, review)) = self.groups.get_mut(&id)
        {
            *review = None;
            self.update(&id, |group| group.drop_unused(now));
        }
    }

    /// Changes the indexes of a group, if the group exists. Schedules its review if it has indexes
    /// afterwards.
    fn update<R>(
        &mut self,
        id: &GroupId,
        change: impl FnOnce(&mut Group<PresentContent>) -> R,
    ) -> Option<R> {
        let (group, review) = self.groups.get_mut(id)?;
        let result = change(group);
        if review.is_none() {
            *review = group.next_unused().map(|(at, _)| at);
            self.reviews.extend(review.map(|at| (at, id.clone())));
        }
        Some(result)
    }

    fn group_for(&self, space: &SpaceName, template: &Template) -> Option<&Group<PresentContent>> {
        let (group, _) = self.groups.get(&(space.clone(), template.arity()))?;
        Some(group)
    }

    /// Visits the contents that match and that the viewer may see, in the order of a read. Stops
    /// when the visitor has enough, or after `limit` uncontested contents. Contested versions do
    /// not count, because they must not hide other versions from a waiter. The limits on undecided
    /// take requests keep the number of contested versions small. Without an index, examines only
    /// the contents of one step.
    pub(in crate::replica) fn visit_matches(
        &self,
        state: &DurableState,
        read: &ReadRequest,
        viewer: &Viewer,
        order: ReadOrder,
        limit: usize,
        mut visit: impl FnMut(Match<'_>) -> ControlFlow<()>,
    ) {
        let (space, template) = (&read.space, &read.template);
        if let Some(id) = named_version(state, template) {
            if let Some(held) = named_content(state, &id, space, template, viewer) {
                let is_contested = state.is_contested(&id);
                let _ = visit(Match {
                    id: id.clone(),
                    held,
                    is_contested,
                });
            }
            return;
        }
        let Some(group) = self.group_for(space, template) else {
            return;
        };
        let mut left = limit;
        let ascending = group.matches(template, viewer, Walk::Around(order.start), self.chunk);
        for held in in_chunks(ascending, order) {
            let id = held.id();
            let is_contested = state.is_contested(&id);
            let found = Match {
                id,
                held,
                is_contested,
            };
            left -= usize::from(!is_contested);
            if visit(found).is_break() || left == 0 {
                return;
            }
        }
    }

    /// Returns one page of the contents that match and that the viewer may see, after the position
    /// where the last page ended.
    pub(in crate::replica) fn page(
        &self,
        state: &DurableState,
        listing: &PageRequest,
        viewer: &Viewer,
        limit: usize,
    ) -> Vec<(Digest, VersionId, ContentHash)> {
        let (space, template, after) = (&listing.space, &listing.template, listing.after);
        let describe = |held: &PresentContent| (held.position().0, held.id(), held.hash());
        if let Some(id) = named_version(state, template) {
            let named = named_content(state, &id, space, template, viewer).map(describe);
            return Vec::from_iter(named.filter(|(position, ..)| after < Some(*position)));
        }
        let Some(group) = self.group_for(space, template) else {
            return Vec::new();
        };
        let matches = group.matches(template, viewer, Walk::After(after), self.chunk);
        matches.map(|held| describe(held)).take(limit).collect()
    }

    /// Returns one page of a count, and where the next one begins. `limit` is the weight of
    /// the contents to examine.
    pub(in crate::replica) fn count(
        &self,
        count: &CountRequest,
        viewer: &Viewer,
        limit: usize,
    ) -> (Vec<(Tuple, u64)>, Option<u64>) {
        let group = self.group_for(&count.space, &count.template);
        group.map_or_else(Default::default, |group| {
            group.count(&count.template, &count.by, viewer, count.from, limit)
        })
    }

    pub(in crate::replica) fn insert(&mut self, held: &Arc<PresentContent>) {
        let (group, _) = self.groups.entry(group_of(held)).or_default();
        group.insert(held);
    }

    pub(in crate::replica) fn remove(&mut self, held: &Arc<PresentContent>) {
        let id = group_of(held);
        let group = self.groups.get_mut(&id);
        let (group, _) = group.expect("each present content is indexed");
        group.remove(held, self.chunk);
        if group.len() == 0
            && let Some((_, Some(review))) = self.groups.remove(&id)
        {
            self.reviews.remove(&(review, id));
        }
    }
}

/// Returns the only version that can match, if the template names an entry. Reading this version
/// needs no index, unless a faulty creator has signed several contents.
pub(in crate::replica) fn named_version(
    state: &DurableState,
    template: &Template,
) -> Option<VersionId> {
    let Origin::Entry(entry) = &template.origin else {
        return None;
    };
    let current = state.current(entry);
    (state.content_count(&current) <= 1).then_some(current)
}

/// Returns the content of a [named version](named_version), if it matches and the viewer may see
/// it.
fn named_content<'a>(
    state: &'a DurableState,
    id: &VersionId,
    space: &SpaceName,
    template: &Template,
    viewer: &Viewer,
) -> Option<&'a PresentContent> {
    let is_match = |held: &&PresentContent| is_visible_match(*held, template, viewer);
    state
        .packed(id)
        .find(is_match)
        .filter(|_| id.space() == space)
}

/// Cuts the ranked contents into chunks of `spread` contents that do not cross a tier, and sorts
/// each chunk for the read.
fn in_chunks<'a>(
    ascending: impl Iterator<Item = &'a Arc<PresentContent>>,
    order: ReadOrder,
) -> impl Iterator<Item = &'a Arc<PresentContent>> {
    let (mut rest, mut chunk) = (ascending.peekable(), Vec::new());
    iter::from_fn(move || {
        if chunk.is_empty() {
            let tier = tier_of(rest.peek()?.head());
            if tier.is_none() || order.is_exact() {
                return rest.next();
            }
            let of_tier = iter::from_fn(|| rest.next_if(|next| tier_of(next.head()) == tier));
            chunk.extend(of_tier.take(order.spread.into()));
            chunk.sort_by_cached_key(|held| Reverse(order.key(held.head())));
        }
        chunk.pop()
    })
}

fn group_of(held: &PresentContent) -> GroupId {
    (held.space().clone(), held.arity())
}

impl Positioned for PresentContent {
    fn position(&self) -> HashPosition {
        let id_hash = id_hash(&codec::encode(&self.id().at(0)));
        (id_hash.with_head(Self::head(self)), self.hash())
    }

    fn head(&self) -> u64 {
        Self::head(self)
    }

    /// Computes the hashes of the ids only if their stored bytes are equal, and the versions
    /// differ.
    fn compare_positions(&self, other: &Self) -> Ordering {
        let stored = |version: &Self| (version.head(), version.tie_breaker);
        stored(self).cmp(&stored(other)).then_with(|| {
            if self.is_of_same_version(other) {
                self.hash().cmp(&other.hash())
            } else {
                self.position().cmp(&other.position())
            }
        })
    }

    fn body(&self) -> NewTuple {
        Self::body(self)
    }

    fn provenance(&self, attributes: Option<&Attributes>) -> Provenance {
        Provenance::new(self.id(), self.author(), attributes)
    }

    fn weight(&self) -> usize {
        (self.charge() / u64::from(CONTENT_OVERHEAD_BYTES)) as usize + self.arity() / 16
    }
}
