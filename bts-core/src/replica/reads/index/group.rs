//! A *group*: the contents of one space that have the same number of fields. The group keeps them
//! in the order of their positions, and has an index for each template shape in use.
//!
//! A group keeps at most [`SHAPES_MAX`] indexes, so that the charge of a content covers its element
//! in every index. While all of them are in use, further shapes take turns with one *temporary*
//! index. Evicting the least recently used index would instead slow down all reads of a program
//! that cycles through its shapes.

use std::borrow::Borrow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::ops::Bound::{self, Excluded, Unbounded};
use std::sync::Arc;

use super::audience::{Audience, Projection, Viewer};
use super::counts::{Counters, with_hash};
use super::order::{At, HashPosition, IndexKey, Indexed, Positioned, Walk};
use super::{Projections, Shape};
use crate::content::NewTuple;
use crate::ids::PublicKey;
use crate::limits::{INDEX_UNUSED_MS, SHAPES_MAX};
use crate::template::Template;
use crate::time::{Span, Time};
use crate::tuple::Tuple;

/// A read scans a group with at most this many contents, because an index would need more memory
/// than the contents are charged for.
const SCANNED_MAX: usize = 8;
/// An index counts as in use for this time after a read.
const IN_USE_FOR: Span = Span::from_millis(60_000);

#[derive(Debug)]
pub(super) struct Group<T: Positioned> {
    all: BTreeSet<Indexed<(), T>>,
    /// The sum of the weights of all contents.
    weight: usize,
    pub(super) shapes: BTreeMap<Shape, ShapeIndex<T>>,
}

/// An index for the templates of one shape.
#[derive(Debug)]
pub(super) struct ShapeIndex<T: Positioned> {
    positions: BTreeSet<Indexed<Projection, T>>,
    /// Only the index of a count has counters.
    counters: Option<Counters>,
    /// The position from which contents still have to be added, while the index is being built.
    /// Contents that arrived since the build began are in the index already.
    missing: Option<Bound<HashPosition>>,
    /// The client key against whose share of the group's indexes this index counts.
    pub(super) sponsor: PublicKey,
    /// Whether this index evicted another index.
    has_evicted: bool,
    is_temporary: bool,
    last_use: Time,
}

/// The state of an index after a step of its build.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replica) enum Build {
    Incomplete,
    /// Reads can be answered.
    Complete {
        /// Whether this step completed an index that evicted another index.
        has_evicted: bool,
    },
}

impl<T: Positioned> Default for Group<T> {
    fn default() -> Self {
        Self::of(&[])
    }
}

impl<T: Positioned> Group<T> {
    pub(super) fn of(items: &[&Arc<T>]) -> Self {
        Self {
            all: items.iter().map(|item| Indexed::new((), item)).collect(),
            weight: items.iter().map(|item| item.weight()).sum(),
            shapes: BTreeMap::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn insert(&mut self, item: &Arc<T>) {
        self.all.insert(Indexed::new((), item));
        self.weight += item.weight();
        if self.shapes.is_empty() {
            return;
        }
        let NewTuple { tuple, attributes } = &item.body();
        let mut tuple = Projections::of(tuple, item.provenance(attributes.as_ref()));
        let audiences = Audience::of(attributes.as_ref());
        for (shape, index) in &mut self.shapes {
            for key in keys(shape, &mut tuple, &audiences) {
                index.insert(Indexed::new(key, item));
            }
        }
    }

    /// Removes a content. `chunk` is the weight that one step may examine.
    pub(super) fn remove(&mut self, item: &Arc<T>, chunk: usize) {
        if !self.all.remove(&Indexed::new((), item)) {
            return;
        }
        self.weight -= item.weight();
        if self.shapes.is_empty() || self.is_scanned(chunk) {
            return self.shapes.clear();
        }
        let NewTuple { tuple, attributes } = &item.body();
        let mut tuple = Projections::of(tuple, item.provenance(attributes.as_ref()));
        let audiences = Audience::of(attributes.as_ref());
        for (shape, index) in &mut self.shapes {
            for key in keys(shape, &mut tuple, &audiences) {
                if index.positions.remove(&Indexed::new(key, item))
                    && let Some(counters) = &mut index.counters
                {
                    counters.on_removed(key);
                }
            }
        }
    }

    /// Returns whether the group is too small for indexes.
    fn is_scanned(&self, chunk: usize) -> bool {
        self.len() <= SCANNED_MAX.min(chunk)
    }

    /// Notes that a client reads with this shape, and returns whether the read can be answered now.
    /// Builds the index only if one step completes it, so that a cancelled read leaves no
    /// incomplete index.
    pub(super) fn ensure_index(
        &mut self,
        shape: &Shape,
        client: PublicKey,
        now: Time,
        chunk: usize,
    ) -> bool {
        let is_complete = self.shapes.get(shape).is_some_and(ShapeIndex::is_complete);
        (is_complete || self.is_scanned(chunk) || self.weight <= chunk)
            && self.build(shape, client, now, chunk) != Build::Incomplete
    }

    /// Returns the contents that match the template and that the viewer may see, in the order of
    /// the walk. Without a complete index, examines at most a small group, or a weight of `chunk`.
    pub(super) fn matches(
        &self,
        template: &Template,
        viewer: &Viewer,
        walk: Walk,
        chunk: usize,
    ) -> impl Iterator<Item = &Arc<T>> {
        let shape = Shape::of(template);
        let projection = shape.project_template(template);
        let index = self.shapes.get(&shape).filter(|index| index.is_complete());
        let scanned = match index {
            Some(_) => Vec::new(),
            None => self.scan(template, viewer, walk, chunk),
        };
        let positions = index.into_iter().flat_map(move |index| {
            Audience::including(viewer)
                .map(move |audience| under(&index.positions, audience.key(projection), walk))
        });
        scanned.into_iter().chain(merge(positions))
    }

    /// Does the same as [`Self::matches`], without an index.
    fn scan(&self, template: &Template, viewer: &Viewer, walk: Walk, chunk: usize) -> Vec<&Arc<T>> {
        let mut left = if self.is_scanned(chunk) {
            usize::MAX
        } else {
            chunk
        };
        let all = under(&self.all, Projection::default(), walk).map(|(_, item)| item);
        let examined = all.take_while(|item| {
            let is_examined = left > 0;
            left = left.saturating_sub(item.weight());
            is_examined
        });
        let found = examined.filter(|item| is_visible_match(&***item, template, viewer));
        found.collect()
    }

    /// Counts the contents that match and that the viewer may see, grouped by their values at the
    /// positions `by`. Begins at the hash `from`, and examines contents with a total weight of
    /// about `limit`. Also returns the hash at which to continue.
    pub(super) fn count(
        &self,
        template: &Template,
        by: &[u8],
        viewer: &Viewer,
        from: u64,
        limit: usize,
    ) -> (Vec<(Tuple, u64)>, Option<u64>) {
        let shape = Shape::of_count(template, by);
        let mut temporary = ShapeIndex::new(&shape, viewer.key, false);
        let index = self.shapes.get(&shape).filter(|index| index.is_complete());
        let index = index.unwrap_or_else(|| {
            temporary.extend(&self.all, &shape, usize::MAX);
            &temporary
        });
        let projection = shape.project_template(template);
        let parts = index.counters.iter().flat_map(|counters| {
            Audience::including(viewer)
                .map(|audience| counters.from(&index.positions, audience.key(projection), from))
        });
        let mut parts: Vec<_> = parts.map(Iterator::peekable).collect();
        parts.retain_mut(|part| part.peek().is_some());
        let (mut counts, mut spent) = (Vec::new(), 0);
        loop {
            let heads = parts.iter_mut().filter_map(|part| part.peek().copied());
            let Some((hash, _, item)) = heads.min_by_key(|(hash, ..)| *hash) else {
                return (counts, None);
            };
            if spent >= limit.max(1) {
                return (counts, Some(hash));
            }
            spent += item.weight();
            let same = parts
                .iter_mut()
                .filter_map(|part| part.next_if(|group| group.0 == hash));
            let count = same.map(|(_, count, _)| count).sum();
            // Half a key is too short to prove that the viewer may see these values.
            if is_visible_match(&**item, template, viewer) {
                let tuple = &item.body().tuple;
                let values = by.iter().filter_map(|at| tuple.0.get(usize::from(*at)));
                counts.push((values.cloned().collect(), count));
            }
        }
    }

    /// Adds contents with a total weight of about `chunk` to an index that this client needs. The
    /// caller must repeat this until the index is complete, because only a complete index can be
    /// evicted.
    pub(super) fn build(
        &mut self,
        shape: &Shape,
        client: PublicKey,
        now: Time,
        chunk: usize,
    ) -> Build {
        if self.is_scanned(chunk) {
            return Build::Complete { has_evicted: false };
        }
        let sponsor = self.next_sponsor(shape, client);
        if !self.shapes.contains_key(shape) {
            self.begin(shape, client, now);
        }
        let is_temporary = self
            .shapes
            .get(shape)
            .is_some_and(|index| index.is_temporary);
        let is_temporary = is_temporary && !self.free_a_place(client, now);
        let Some(index) = self.shapes.get_mut(shape) else {
            return Build::Incomplete;
        };
        (index.sponsor, index.last_use) = (sponsor, now);
        index.is_temporary = is_temporary;
        // Only the step that completes an index reports the eviction.
        let has_evicted = index.has_evicted && !index.is_complete();
        index.extend(&self.all, shape, chunk);
        if index.is_complete() {
            Build::Complete { has_evicted }
        } else {
            Build::Incomplete
        }
    }

    /// Returns the sponsor of an index after this client has used it. The index passes to a user
    /// with a smaller share, because otherwise a client could build the indexes that other clients
    /// need, and then evict them as its own.
    fn next_sponsor(&self, shape: &Shape, user: PublicKey) -> PublicKey {
        let sponsor = self.shapes.get(shape).map(|index| index.sponsor);
        let keeps =
            |sponsor: &_| *sponsor == user || self.share_of(sponsor) <= self.share_of(&user) + 1;
        sponsor.filter(keeps).unwrap_or(user)
    }

    /// Returns the indexes besides the temporary one.
    fn kept(&self) -> impl Iterator<Item = (&Shape, &ShapeIndex<T>)> {
        self.shapes.iter().filter(|(_, index)| !index.is_temporary)
    }

    /// Returns the number of kept indexes that a client key owns.
    pub(super) fn share_of(&self, client: &PublicKey) -> usize {
        let indexes = self.kept();
        indexes
            .filter(|(_, index)| index.sponsor == *client)
            .count()
    }

    /// Returns whether a shape has no complete index, and can get only the temporary one.
    pub(super) fn is_crowded_out(&self, shape: &Shape, client: PublicKey, now: Time) -> bool {
        match self.shapes.get(shape) {
            Some(index) => index.is_temporary && !index.is_complete(),
            None => self.kept().count() >= SHAPES_MAX && self.evictable(client, now).is_none(),
        }
    }

    /// Returns the kept index that this client may evict: the least recently used index of the
    /// client key with the largest share. The index must be unused, unless the eviction makes the
    /// shares more equal.
    fn evictable(&self, client: PublicKey, now: Time) -> Option<Shape> {
        let own = self.share_of(&client);
        let evictable = self.kept().filter_map(|(shape, index)| {
            let share = self.share_of(&index.sponsor);
            let is_unused = now.since(index.last_use) > IN_USE_FOR;
            let may_evict = index.is_complete() && (is_unused || share > own + 1);
            may_evict.then_some((share, Reverse(index.last_use), shape))
        });
        evictable.max().map(|(.., shape)| shape.clone())
    }

    /// Returns whether the group can keep a further index, if necessary after an eviction.
    fn free_a_place(&mut self, client: PublicKey, now: Time) -> bool {
        if self.kept().count() < SHAPES_MAX {
            return true;
        }
        let evicted = self.evictable(client, now);
        evicted.is_some_and(|shape| self.shapes.remove(&shape).is_some())
    }

    /// Adds an empty index. Does nothing if the shape must wait for the temporary index, which is
    /// still being built.
    fn begin(&mut self, shape: &Shape, client: PublicKey, now: Time) {
        let before = self.shapes.len();
        let is_temporary = !self.free_a_place(client, now);
        if is_temporary {
            self.shapes
                .retain(|_, index| !index.is_temporary || !index.is_complete());
            if self.shapes.len() > SHAPES_MAX {
                return;
            }
        }
        let index = ShapeIndex {
            is_temporary,
            ..ShapeIndex::new(shape, client, self.shapes.len() < before)
        };
        self.shapes.insert(shape.clone(), index);
    }

    /// Returns the least recently used index, and when it expires.
    pub(super) fn next_unused(&self) -> Option<(Time, &Shape)> {
        let unused_at = |index: &ShapeIndex<T>| index.last_use + Span::from_millis(INDEX_UNUSED_MS);
        let all = self.shapes.iter();
        all.map(|(shape, index)| (unused_at(index), shape)).min()
    }

    /// Drops one index that has not been used for `INDEX_UNUSED_MS`.
    pub(super) fn drop_unused(&mut self, now: Time) {
        if let Some((_, shape)) = self.next_unused().filter(|(at, _)| *at <= now) {
            self.shapes.remove(&shape.clone());
        }
        if self.shapes.is_empty() {
            // An empty map still has a node.
            self.shapes.clear();
        }
    }
}

impl<T: Positioned> ShapeIndex<T> {
    fn new(shape: &Shape, sponsor: PublicKey, has_evicted: bool) -> Self {
        Self {
            positions: BTreeSet::new(),
            counters: shape.by.as_ref().map(|_| Counters::default()),
            missing: Some(Unbounded),
            sponsor,
            has_evicted,
            is_temporary: false,
            last_use: Time::ZERO,
        }
    }

    fn insert(&mut self, indexed: Indexed<Projection, T>) {
        let key = indexed.projection();
        if self.positions.insert(indexed)
            && let Some(counters) = &mut self.counters
        {
            counters.on_inserted(&self.positions, key);
        }
    }

    fn is_complete(&self) -> bool {
        self.missing.is_none()
    }

    /// Adds the next missing contents, up to a total weight of `chunk`.
    fn extend(&mut self, all: &BTreeSet<Indexed<(), T>>, shape: &Shape, chunk: usize) {
        let Some(from) = &self.missing else {
            return;
        };
        let from = from.map(|position| At(Projection::default(), position));
        let from = from.as_ref().map(At::as_key);
        let mut rest = all.range::<dyn IndexKey, _>((from, Unbounded));
        let (mut last, mut spent, mut positions) = (None, 0, Vec::new());
        while spent < chunk.max(1)
            && let Some(Indexed { item, .. }) = rest.next()
        {
            let NewTuple { tuple, attributes } = &item.body();
            spent += item.weight();
            let audiences = Audience::of(attributes.as_ref());
            let mut tuple = Projections::of(tuple, item.provenance(attributes.as_ref()));
            let keys = keys(shape, &mut tuple, &audiences);
            positions.extend(keys.map(|key| Indexed::new(key, item)));
            last = Some(item);
        }
        // Building a new set is faster than extending one, because `collect` sorts all elements
        // first.
        if self.positions.is_empty() && self.counters.is_none() {
            self.positions = positions.into_iter().collect();
        } else {
            positions
                .into_iter()
                .for_each(|position| self.insert(position))
        }
        let is_complete = rest.next().is_none();
        self.missing = last
            .filter(|_| !is_complete)
            .map(|item| Excluded(item.position()));
    }
}

/// Returns the keys of a content in the index of a shape. There are none if the tuple does not fit.
fn keys<'a>(
    shape: &Shape,
    tuple: &mut Projections<'_>,
    audiences: &'a [Audience],
) -> impl Iterator<Item = Projection> + use<'a> {
    let projection = tuple.on(shape);
    let hash = projection
        .and(shape.by.as_ref())
        .map(|by| tuple.hash_of(by));
    let keys = projection.into_iter().flat_map(|projection| {
        audiences
            .iter()
            .map(move |audience| audience.key(projection))
    });
    keys.map(move |key| hash.map_or(key, |hash| with_hash(key, hash)))
}

/// Returns whether a content matches, and the viewer may see it.
pub(super) fn is_visible_match(
    item: &impl Positioned,
    template: &Template,
    viewer: &Viewer,
) -> bool {
    let NewTuple { tuple, attributes } = &item.body();
    let includes_viewer =
        |audience| Audience::including(viewer).any(|including| including == audience);
    let mut audiences = Audience::of(attributes.as_ref()).into_iter();
    let is_match = template.selects(tuple, &item.provenance(attributes.as_ref()));
    is_match && audiences.any(includes_viewer)
}

/// Returns the contents under one key in the order of a walk, each with the number of its range.
fn under<K, T: Positioned>(
    positions: &BTreeSet<Indexed<K, T>>,
    key: Projection,
    walk: Walk,
) -> impl Iterator<Item = (usize, &Arc<T>)>
where
    Indexed<K, T>: Ord + Borrow<dyn IndexKey>,
{
    walk.ranges().enumerate().flat_map(move |(number, range)| {
        let [from, to] = [range.0, range.1].map(|bound| bound.map(|position| At(key, position)));
        let range = (from.as_ref().map(At::as_key), to.as_ref().map(At::as_key));
        let contents = positions.range::<dyn IndexKey, _>(range);
        contents.map(move |indexed| (number, &indexed.item))
    })
}

/// Merges sequences that are in the order of the same walk.
fn merge<'a, T: Positioned>(
    parts: impl Iterator<Item = impl Iterator<Item = (usize, &'a Arc<T>)>>,
) -> impl Iterator<Item = &'a Arc<T>> {
    let mut parts: Vec<_> = parts.map(Iterator::peekable).collect();
    parts.retain_mut(|part| part.peek().is_some());
    iter::from_fn(move || {
        let next = match parts.len() {
            0 => return None,
            1 => 0,
            _ => {
                let heads = parts.iter_mut().enumerate();
                let heads = heads.filter_map(|(i, part)| Some((part.peek().copied()?, i)));
                let least = heads.min_by(|((one_range, one), _), ((other_range, other), _)| {
                    let by_range = one_range.cmp(other_range);
                    let by_head = by_range.then_with(|| one.head().cmp(&other.head()));
                    by_head.then_with(|| one.position().cmp(&other.position()))
                });
                least?.1
            }
        };
        parts.get_mut(next)?.next().map(|(_, item)| item)
    })
}
