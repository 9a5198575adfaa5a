//! The contents of one space in *hash order*, and an index for each template shape in use. Versions are ordered by the hash of
//! their ids. Each read names the hash at which it begins, so that clients find different versions.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::sync::Arc;

use super::audience::{Audience, Projection, Viewer};
use super::{Projections, Shape};
use crate::codec;
use crate::content::Attributes;
use crate::hash::Digest;
use crate::ids::{ContentHash, PublicKey};
use crate::limits::{SHAPES_MAX, SHAPES_PER_CLIENT_MAX};
use crate::template::Template;
use crate::tuple::Tuple;

/// The position of a content in hash order: the hash of its version's id, then its own hash.
pub(super) type HashPosition = (Digest, ContentHash);

/// A content that can be indexed.
pub(super) trait Positioned: 'static {
    fn position(&self) -> HashPosition;
    /// Returns the first 8 bytes of the hash of its version's id.
    fn head(&self) -> u64;
    fn compare_positions(&self, other: &Self) -> Ordering {
        self.position().cmp(&other.position())
    }
    /// Returns its tuple and its attributes.
    fn body(&self) -> (Tuple, Option<Attributes>);
}

/// A read scans a space with at most this many contents instead of building an index, which would need more memory than the
/// contents. Existing indexes are dropped when the space shrinks to half of this number.
const SCANNED_MAX: usize = 4;
/// When a chunk of an index is built, each full `LONG_BYTES` of a tuple counts as one more content.
const LONG_BYTES: usize = 1 << 10;

/// The contents of one space.
#[derive(Debug)]
pub(super) struct SpaceIndex<T: Positioned> {
    all: BTreeSet<Indexed<(), T>>,
    pub(super) shapes: BTreeMap<Shape, ShapeIndex<T>>,
    uses: u64,
}

/// An index for the templates of one shape.
#[derive(Debug)]
pub(super) struct ShapeIndex<T: Positioned> {
    positions: BTreeSet<Indexed<Projection, T>>,
    /// The position from which contents still have to be added, while the index is being built. Contents that arrived
    /// since the build began are in the index already.
    missing: Option<Bound<HashPosition>>,
    /// The client key that first needed it.
    client: PublicKey,
    /// Whether it evicted another index.
    has_evicted: bool,
    last_use: u64,
}

impl<T: Positioned> ShapeIndex<T> {
    pub(super) fn client(&self) -> PublicKey {
        self.client
    }
}

impl<T: Positioned> Default for SpaceIndex<T> {
    fn default() -> Self {
        Self {
            all: BTreeSet::new(),
            shapes: BTreeMap::new(),
            uses: 0,
        }
    }
}

impl<T: Positioned> SpaceIndex<T> {
    pub(super) fn of(items: &[&Arc<T>]) -> Self {
        Self {
            all: items.iter().map(|item| Indexed::new((), item)).collect(),
            ..Self::default()
        }
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn insert(&mut self, item: &Arc<T>) {
        self.all.insert(Indexed::new((), item));
        if self.shapes.is_empty() {
            return;
        }
        let (tuple, attributes) = item.body();
        let mut tuple = Projections::of(&tuple);
        for (shape, index) in &mut self.shapes {
            let keys = keys(shape, &mut tuple, attributes.as_ref());
            index
                .positions
                .extend(keys.map(|key| Indexed::new(key, item)));
        }
    }

    pub(super) fn remove(&mut self, item: &Arc<T>) {
        if !self.all.remove(&Indexed::new((), item)) || self.shapes.is_empty() {
            return;
        }
        if self.all.len() <= SCANNED_MAX / 2 {
            self.shapes.clear();
            return;
        }
        let (tuple, attributes) = item.body();
        let mut tuple = Projections::of(&tuple);
        for (shape, index) in &mut self.shapes {
            for key in keys(shape, &mut tuple, attributes.as_ref()) {
                index.positions.remove(&Indexed::new(key, item));
            }
        }
    }

    /// Builds the index for a template if the space has at most `chunk` contents. Returns whether a read can be answered now: the
    /// index is complete, or the space is too small for one.
    pub(super) fn ensure_index(
        &mut self,
        template: &Template,
        client: PublicKey,
        chunk: usize,
    ) -> bool {
        let shape = Shape::of(template);
        match self.shapes.get(&shape) {
            Some(index) => index.missing.is_none(),
            None if self.len() <= SCANNED_MAX => true,
            None => self.len() <= chunk && self.build(&shape, client, chunk),
        }
    }

    /// Returns the contents that match the template and that the viewer may see, in hash order from `start`, wrapping around at
    /// the end. Completes the index of the template's shape first, if necessary.
    pub(super) fn matches(
        &mut self,
        template: &Template,
        viewer: &Viewer,
        start: Digest,
    ) -> impl Iterator<Item = &Arc<T>> {
        let shape = Shape::of(template);
        let projection = shape.project_template(template);
        if self.len() > SCANNED_MAX {
            self.build(&shape, viewer.key, usize::MAX);
        }
        self.uses += 1;
        if let Some(index) = self.shapes.get_mut(&shape) {
            index.last_use = self.uses;
        }
        let index = self.shapes.get(&shape);
        let scanned = match index {
            Some(_) => Vec::new(),
            None => self.scan(template, viewer, start),
        };
        let positions = index.into_iter().flat_map(move |index| {
            let audiences = Audience::including(viewer).into_iter();
            audiences.map(move |audience| {
                wrapping_from(&index.positions, audience.key(projection), start)
            })
        });
        scanned.into_iter().chain(merge(positions))
    }

    /// Does the same as [`Self::matches`], without an index.
    fn scan(&self, template: &Template, viewer: &Viewer, start: Digest) -> Vec<&Arc<T>> {
        let matches = |item: &&Arc<T>| {
            let (tuple, attributes) = item.body();
            let mut audiences = Audience::of(attributes.as_ref()).into_iter();
            template.matches(&tuple)
                && audiences.any(|audience| Audience::including(viewer).contains(&audience))
        };
        let all = self.all.iter().map(|indexed| &indexed.item);
        let mut found: Vec<_> = all.filter(matches).collect();
        found.sort_by_key(|item| item.position().0 < start);
        found
    }

    /// Begins an index for this client key, unless the shape has one. Each index costs memory, and makes each `out` into the space
    /// slower. So the number of indexes is limited for each client key and for the space. At a limit, the least recently used
    /// complete index is evicted.
    fn begin(&mut self, shape: &Shape, client: PublicKey) {
        if self.shapes.contains_key(shape) {
            return;
        }
        let before = self.shapes.len();
        let is_own = |index: &&ShapeIndex<T>| index.client() == client;
        if self.shapes.values().filter(is_own).count() >= SHAPES_PER_CLIENT_MAX {
            self.evict(|index| index.client() == client);
        }
        if self.shapes.len() >= SHAPES_MAX {
            self.evict(|_| true);
        }
        let index = ShapeIndex {
            positions: BTreeSet::new(),
            missing: Some(Unbounded),
            client,
            has_evicted: self.shapes.len() < before,
            last_use: self.uses,
        };
        self.shapes.insert(shape.clone(), index);
    }

    /// Returns whether this index evicted another one.
    pub(super) fn has_evicted(&self, shape: &Shape) -> bool {
        self.shapes
            .get(shape)
            .is_some_and(|index| index.has_evicted)
    }

    fn evict(&mut self, is_candidate: impl Fn(&ShapeIndex<T>) -> bool) {
        let complete = self.shapes.iter().filter(|(_, i)| i.missing.is_none());
        let oldest = complete
            .filter(|(_, index)| is_candidate(index))
            .min_by_key(|(_, index)| index.last_use);
        let oldest = oldest.map(|(shape, _)| shape.clone());
        oldest.and_then(|shape| self.shapes.remove(&shape));
    }

    /// Adds the next `chunk` contents to an index that this client needs. A long content counts as several. Returns whether the
    /// index is complete.
    pub(super) fn build(&mut self, shape: &Shape, client: PublicKey, chunk: usize) -> bool {
        self.begin(shape, client);
        let index = self.shapes.get_mut(shape).expect("it was begun");
        let Some(from) = &index.missing else {
            return true;
        };
        // The client will use the index next, so it must not be evicted first.
        (self.uses, index.last_use) = (self.uses + 1, self.uses + 1);
        let from = from.map(|position| At(Projection::default(), position));
        let from = from.as_ref().map(|at| {
            let at: &dyn IndexKey = at;
            at
        });
        let mut rest = self.all.range::<dyn IndexKey, _>((from, Unbounded));
        let (mut last, mut spent, mut positions) = (None, 0, Vec::new());
        while spent < chunk.max(1)
            && let Some(Indexed { item, .. }) = rest.next()
        {
            let (tuple, attributes) = item.body();
            spent += 1 + codec::encoded_len(&tuple) / LONG_BYTES;
            let keys = keys(shape, &mut Projections::of(&tuple), attributes.as_ref());
            positions.extend(keys.map(|key| Indexed::new(key, item)));
            last = Some(item);
        }
        // Building a new set is faster than extending one, because `collect` sorts all elements first.
        match index.positions.is_empty() {
            true => index.positions = positions.into_iter().collect(),
            false => index.positions.extend(positions),
        }
        let is_complete = rest.next().is_none();
        index.missing = last
            .filter(|_| !is_complete)
            .map(|item| Excluded(item.position()));
        is_complete
    }
}

/// Returns the keys of a content in the index of a shape. There are none if the tuple does not fit.
fn keys(
    shape: &Shape,
    tuple: &mut Projections<'_>,
    attributes: Option<&Attributes>,
) -> impl Iterator<Item = Projection> + use<> {
    let projection = tuple.on(shape);
    let audiences = projection.map_or_else(Vec::new, |_| Audience::of(attributes));
    audiences
        .into_iter()
        .filter_map(move |audience| Some(audience.key(projection?)))
}

/// Returns the contents under one key, in hash order from `start`. Wraps around after the greatest hash, and marks the contents
/// after the wrap with `true`.
fn wrapping_from<T: Positioned>(
    positions: &BTreeSet<Indexed<Projection, T>>,
    key: Projection,
    start: Digest,
) -> impl Iterator<Item = (bool, &Arc<T>)> {
    let at = |id_hash: Digest, hash: [u8; 32]| At(key, (id_hash, ContentHash(Digest(hash))));
    let from = at(start, [0; 32]);
    let low = at(Digest([0; 32]), [0; 32]);
    let high = at(Digest([255; 32]), [255; 32]);
    let (from, low, high): (&dyn IndexKey, &dyn IndexKey, &dyn IndexKey) = (&from, &low, &high);
    let after = positions.range::<dyn IndexKey, _>((Included(from), Included(high)));
    let before = positions.range::<dyn IndexKey, _>((Included(low), Excluded(from)));
    let after = after.map(|indexed| (false, &indexed.item));
    after.chain(before.map(|indexed| (true, &indexed.item)))
}

/// Merges sequences in hash order that begin at the same hash.
fn merge<'a, T: Positioned>(
    parts: impl Iterator<Item = impl Iterator<Item = (bool, &'a Arc<T>)>>,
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
                let least = heads.min_by(|((one_wraps, one), _), ((other_wraps, other), _)| {
                    let by_round = one_wraps.cmp(other_wraps);
                    let by_head = by_round.then_with(|| one.head().cmp(&other.head()));
                    by_head.then_with(|| one.position().cmp(&other.position()))
                });
                least?.1
            }
        };
        parts.get_mut(next)?.next().map(|(_, item)| item)
    })
}

/// The sort key of an index: the projection, then the position. Elements store the first 8 bytes of their position, because the
/// rest has to be computed.
trait IndexKey {
    fn projection(&self) -> Projection;
    fn head(&self) -> u64;
    fn position(&self) -> HashPosition;
}

/// Compares the projections, and the first bytes of the positions.
fn compare_heads<K: IndexKey + ?Sized>(one: &K, other: &K) -> Ordering {
    let by_projection = one.projection().cmp(&other.projection());
    by_projection.then_with(|| one.head().cmp(&other.head()))
}

impl Ord for dyn IndexKey {
    fn cmp(&self, other: &Self) -> Ordering {
        compare_heads(self, other).then_with(|| self.position().cmp(&other.position()))
    }
}

impl PartialOrd for dyn IndexKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for dyn IndexKey {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for dyn IndexKey {}

struct At(Projection, HashPosition);

impl IndexKey for At {
    fn projection(&self) -> Projection {
        self.0
    }

    fn head(&self) -> u64 {
        self.1.0.head()
    }

    fn position(&self) -> HashPosition {
        self.1
    }
}

#[derive(Debug)]
struct Indexed<P, T> {
    projection: P,
    head: u64,
    item: Arc<T>,
}

impl<P, T: Positioned> Indexed<P, T> {
    fn new(projection: P, item: &Arc<T>) -> Self {
        Self {
            projection,
            head: item.head(),
            item: Arc::clone(item),
        }
    }
}

impl<T: Positioned> IndexKey for Indexed<Projection, T> {
    fn projection(&self) -> Projection {
        self.projection
    }

    fn head(&self) -> u64 {
        self.head
    }

    fn position(&self) -> HashPosition {
        self.item.position()
    }
}

/// The set of all contents has no projection.
impl<T: Positioned> IndexKey for Indexed<(), T> {
    fn projection(&self) -> Projection {
        Projection::default()
    }

    fn head(&self) -> u64 {
        self.head
    }

    fn position(&self) -> HashPosition {
        self.item.position()
    }
}

impl<P: 'static, T: Positioned> Borrow<dyn IndexKey> for Indexed<P, T>
where
    Self: IndexKey,
{
    fn borrow(&self) -> &(dyn IndexKey + 'static) {
        self
    }
}

impl<P: 'static, T: Positioned> Ord for Indexed<P, T>
where
    Self: IndexKey,
{
    fn cmp(&self, other: &Self) -> Ordering {
        compare_heads(self, other).then_with(|| self.item.compare_positions(&other.item))
    }
}

impl<P: 'static, T: Positioned> PartialOrd for Indexed<P, T>
where
    Self: IndexKey,
{
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<P: 'static, T: Positioned> PartialEq for Indexed<P, T>
where
    Self: IndexKey,
{
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl<P: 'static, T: Positioned> Eq for Indexed<P, T> where Self: IndexKey {}
