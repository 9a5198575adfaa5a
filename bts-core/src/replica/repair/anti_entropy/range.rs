//! Ranges of ids: what this replica holds in a range, and which answers of a peer about a range are
//! valid.

use super::Item;
use crate::codec;
use crate::hash::{Domain, Hasher};
use crate::ids::VersionId;
use crate::limits::{RANGE_CONTENTS_MAX, RANGE_CONTENTS_PER_VERSION_MAX};
use crate::message::{RangeContents, RangeDigest};
use crate::replica::kernel::DurableState;

/// The contents that this replica holds in a range.
pub(super) struct OwnRange {
    /// The last id before the range, or `None` if the range begins with the first id.
    from: Option<VersionId>,
    /// The last id of the range, or `None` if the range has no end.
    pub(super) to: Option<VersionId>,
    pub(super) items: Vec<Item>,
}

impl OwnRange {
    /// Returns the contents after `from` and up to `to`. The range ends earlier if it would have
    /// more than `RANGE_CONTENTS_MAX` contents.
    pub(super) fn new(
        state: &DurableState,
        from: Option<&VersionId>,
        to: Option<&VersionId>,
    ) -> Self {
        let mut range = Self {
            from: from.cloned(),
            to: to.cloned(),
            items: Vec::new(),
        };
        let entries = state.present_after(from);
        for (id, contents) in entries.take_while(|(id, _)| to.is_none_or(|to| id <= to)) {
            let mut hashes: Vec<_> = contents.iter().map(|held| held.hash()).collect();
            hashes.sort_unstable();
            hashes.truncate(RANGE_CONTENTS_PER_VERSION_MAX);
            if range.items.len() + hashes.len() > RANGE_CONTENTS_MAX {
                range.to = range.items.last().map(|(id, _)| id.clone());
                break;
            }
            let items = hashes.into_iter().map(|hash| (id.clone(), hash));
            range.items.extend(items);
        }
        range
    }

    pub(super) fn digest(&self) -> RangeDigest {
        let hasher = Hasher::new(Domain::Range);
        let hasher = self.items.iter().fold(hasher, |hasher, (id, hash)| {
            hasher.part(&codec::encode(id)).part(&hash.0.0)
        });
        RangeDigest {
            from: self.from.clone(),
            to: self.to.clone(),
            digest: hasher.finish(),
        }
    }
}

/// Returns whether `answer` fits the request about the range after `from` and up to `to`. The list
/// must be in order, lie within the range, and end early only if it is full. Otherwise a faulty
/// peer could make a pass endless.
pub(super) fn is_answer(
    answer: &RangeContents,
    from: Option<&VersionId>,
    to: Option<&VersionId>,
) -> bool {
    if answer.from.as_ref() != from {
        return false;
    }
    let Some(items) = &answer.items else {
        return answer.upto.as_ref() == to;
    };
    let is_within =
        |id: &VersionId| from.is_none_or(|from| id > from) && to.is_none_or(|to| id <= to);
    let is_full = items.len() + RANGE_CONTENTS_PER_VERSION_MAX > RANGE_CONTENTS_MAX;
    let ends_there = items.last().map(|(id, _)| id) == answer.upto.as_ref();
    items.len() <= RANGE_CONTENTS_MAX
        && items.is_sorted_by(|one, other| one < other)
        && items.iter().all(|(id, _)| is_within(id))
        && (answer.upto.as_ref() == to || (is_full && ends_there))
}
