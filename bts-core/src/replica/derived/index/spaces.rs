//! The indexes of all spaces. A search finds exactly the present contents that match a template and that the client may see
//!

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::space::{HashPosition, Positioned, SpaceIndex};
use super::{Shape, Viewer};
use crate::codec;
use crate::content::Attributes;
use crate::hash::{Digest, id_hash};
use crate::ids::{ContentHash, PublicKey, SpaceName, VersionId};
use crate::replica::kernel::DurableState;
use crate::replica::kernel::PresentContent;
use crate::template::Template;
use crate::tuple::Tuple;

/// The index of each space that has present contents.
#[derive(Debug, Default)]
pub(in crate::replica) struct Indexes {
    spaces: BTreeMap<SpaceName, SpaceIndex<PresentContent>>,
}

/// A present content that matches a template, and that its viewer may see.
pub(in crate::replica) struct Match<'a> {
    pub(in crate::replica) id: VersionId,
    pub(in crate::replica) held: &'a PresentContent,
    /// Whether its version may be taken already.
    pub(in crate::replica) is_contested: bool,
}

impl Indexes {
    /// Indexes all present contents at once, which is much faster than one by one.
    pub(in crate::replica) fn of(state: &DurableState) -> Self {
        let all: Vec<_> = state.all_contents().collect();
        // Ids are ordered by their space first.
        let spaces = all.chunk_by(|one, next| one.space() == next.space());
        let spaces = spaces.filter_map(|of_space| {
            Some((of_space.first()?.space().clone(), SpaceIndex::of(of_space)))
        });
        Self {
            spaces: spaces.collect(),
        }
    }

    /// Returns the number of contents in each space.
    pub(in crate::replica) fn space_sizes(&self) -> impl Iterator<Item = (&SpaceName, usize)> {
        self.spaces.iter().map(|(name, index)| (name, index.len()))
    }

    /// Builds the index for a template, if that takes no more than one chunk. Returns whether a read can be answered now.
    pub(in crate::replica) fn ensure_index(
        &mut self,
        space: &SpaceName,
        template: &Template,
        client: PublicKey,
        chunk: usize,
    ) -> bool {
        let index = self.spaces.get_mut(space);
        index.is_none_or(|index| index.ensure_index(template, client, chunk))
    }

    /// Adds the next `chunk` contents to an index that this client needs. Returns whether the index is complete.
    pub(in crate::replica) fn build_index(
        &mut self,
        space: &SpaceName,
        shape: &Shape,
        client: PublicKey,
        chunk: usize,
    ) -> bool {
        let index = self.spaces.get_mut(space);
        index.is_none_or(|index| index.build(shape, client, chunk))
    }

    /// Returns whether this index evicted another one.
    pub(in crate::replica) fn has_evicted(&self, space: &SpaceName, shape: &Shape) -> bool {
        let index = self.spaces.get(space);
        index.is_some_and(|index| index.has_evicted(shape))
    }

    /// Visits the contents that match and that the viewer may see, in hash order from `start`. Stops when the visitor has enough,
    /// or after `limit` uncontested contents. Contested versions do not count, because they must not hide the others from a waiter.
    /// The limits on undecided take requests keep the number of contested versions small.
    pub(in crate::replica) fn visit_matches(
        &mut self,
        state: &DurableState,
        (space, template): (&SpaceName, &Template),
        viewer: &Viewer,
        start: Digest,
        limit: usize,
        mut visit: impl FnMut(Match<'_>) -> ControlFlow<()>,
    ) {
        let Some(index) = self.spaces.get_mut(space) else {
            return;
        };
        let mut left = limit;
        for held in index.matches(template, viewer, start) {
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

    /// Returns one page of the contents that match and that the viewer may see, in hash order, after the position where the last
    /// page ended.
    pub(in crate::replica) fn page(
        &mut self,
        space: &SpaceName,
        template: &Template,
        viewer: &Viewer,
        after: Option<Digest>,
        limit: usize,
    ) -> Vec<(Digest, VersionId, ContentHash)> {
        let Some(index) = self.spaces.get_mut(space) else {
            return Vec::new();
        };
        let start = after.unwrap_or(Digest([0; 32]));
        index
            .matches(template, viewer, start)
            .map(|held| (held.position(), held))
            .take_while(|((id_hash, _), _)| *id_hash >= start)
            .filter(|((id_hash, _), _)| after.is_none_or(|after| *id_hash > after))
            .map(|((id_hash, hash), held)| (id_hash, held.id(), hash))
            .take(limit)
            .collect()
    }

    pub(in crate::replica) fn insert(&mut self, held: &Arc<PresentContent>) {
        let index = self.spaces.entry(held.space().clone()).or_default();
        index.insert(held);
    }

    pub(in crate::replica) fn remove(&mut self, held: &Arc<PresentContent>) {
        let index = self.spaces.get_mut(held.space());
        let index = index.expect("each present content is indexed");
        index.remove(held);
        if index.len() == 0 {
            self.spaces.remove(held.space());
        }
    }
}

impl Positioned for PresentContent {
    fn position(&self) -> HashPosition {
        (id_hash(&codec::encode(&self.id())), self.hash())
    }

    fn head(&self) -> u64 {
        self.id_hash_head()
    }

    /// Contents of one version have the same id hash. So only their hashes are compared, and the id hash is not computed.
    fn compare_positions(&self, other: &Self) -> Ordering {
        match self.is_of_same_version(other) {
            true => self.hash().cmp(&other.hash()),
            false => self.position().cmp(&other.position()),
        }
    }

    fn body(&self) -> (Tuple, Option<Attributes>) {
        Self::body(self)
    }
}
