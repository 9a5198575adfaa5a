//! Searches present contents by template, for one client. It finds exactly the contents that the client may see.

use std::ops::ControlFlow;

use super::{DurableState, PresentContent};
use crate::content::Attributes;
use crate::hash::Digest;
use crate::ids::{ContentHash, EntryId, Lsn, PublicKey, SpaceName};
use crate::limits::{JOURNAL_BYTES_MAX, JOURNAL_REMOVALS_MAX};
use crate::message::Cursor;
use crate::replica::index::{Positioned, Shape, Viewer};
use crate::template::Template;

/// A present content that matches a template, and that its viewer may see.
pub(in crate::replica) struct Match<'a> {
    pub(in crate::replica) id: EntryId,
    pub(in crate::replica) held: &'a PresentContent,
    /// Whether its entry may be taken already.
    pub(in crate::replica) is_contested: bool,
}

impl DurableState {
    /// Returns whether a read with this template can be answered now. Builds the index if that takes no more than one chunk.
    pub(in crate::replica) fn is_indexed(
        &mut self,
        space: &SpaceName,
        template: &Template,
        client: PublicKey,
        chunk: usize,
    ) -> bool {
        let index = self.present.index_of(space);
        index.is_none_or(|index| index.is_complete(template, client, chunk))
    }

    /// Adds the next `chunk` entries to an index that this client needs. Returns whether the index is complete.
    pub(in crate::replica) fn build_index(
        &mut self,
        space: &SpaceName,
        shape: &Shape,
        client: PublicKey,
        chunk: usize,
    ) -> bool {
        let index = self.present.index_of(space);
        index.is_none_or(|index| index.build(shape, client, chunk))
    }

    /// Returns whether this index evicted another one.
    pub(in crate::replica) fn replaces_index(&mut self, space: &SpaceName, shape: &Shape) -> bool {
        let index = self.present.index_of(space);
        index.is_some_and(|index| index.replaces(shape))
    }

    /// Visits the contents that match and that the viewer may see, in hash order from `start`, until the visitor has enough or
    /// `limit` uncontested ones were visited. Contested entries do not count, because they must not hide the others from a
    /// blocked operation. The limits on undecided Takes keep them few.
    pub(in crate::replica) fn visit_matches(
        &mut self,
        space: &SpaceName,
        template: &Template,
        viewer: &Viewer,
        start: Digest,
        limit: usize,
        mut visit: impl FnMut(Match<'_>) -> ControlFlow<()>,
    ) {
        let Some(index) = self.present.index_of(space) else {
            return;
        };
        let mut left = limit;
        for held in index.matches(template, viewer, start) {
            let id = held.id();
            let is_contested = self.acceptors.contains_key(&id);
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

    /// Returns whether no match that the client may see has arrived after this record. Returns false if there were too many changes
    /// to check.
    pub(in crate::replica) fn was_empty_since(
        &self,
        since: Lsn,
        space: &SpaceName,
        template: &Template,
        sees: impl Fn(Option<&Attributes>) -> bool,
    ) -> bool {
        let matches = |held: &PresentContent| {
            let (tuple, attributes) = held.body();
            template.matches(&tuple) && sees(attributes.as_ref())
        };
        let (cursor, mut bytes) = (Cursor::at(since), 0);
        let mut changes = self.journal.after(space, cursor.after).enumerate();
        self.journal.gap(space, cursor).is_none()
            && changes.all(|(count, item)| {
                bytes += item.held.bytes();
                let is_within_limits = count < JOURNAL_REMOVALS_MAX && bytes <= JOURNAL_BYTES_MAX;
                is_within_limits && (item.is_removal() || !matches(item.held))
            })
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
    ) -> Vec<(Digest, EntryId, ContentHash)> {
        let Some(index) = self.present.index_of(space) else {
            return Vec::new();
        };
        let start = after.unwrap_or(Digest([0; 32]));
        index
            .matches(template, viewer, start)
            .map(|held| (held.position(), held))
            .take_while(|((id_hash, _), _)| *id_hash >= start)
            .filter(|((ring, _), _)| after.is_none_or(|after| *ring > after))
            .map(|((id_hash, hash), held)| (id_hash, held.id(), hash))
            .take(limit)
            .collect()
    }
}
