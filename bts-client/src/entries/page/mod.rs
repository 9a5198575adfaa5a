//! Cursor-based pagination of listings. A page reads a few hundred entries, however many match.

#[cfg(feature = "tasks")]
pub(crate) mod backward;

use std::fmt;
use std::str::FromStr;

use bts_core::hash::Digest;
use bts_core::message::FoundVersion;
use bts_core::rank;
use bts_core::template::Template;

use crate::entries::fields::Fields;
use crate::entries::{Entries, Partial, placeholder};
use crate::error::Error;

/// A part of a listing.
///
/// Pages are not a snapshot: an item that changes between two calls can appear twice, or not at
/// all.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page<T> {
    /// At most as many items as the call requested. The list may be empty even if more items
    /// follow.
    pub items: Vec<T>,
    /// Where the next page begins, or `None` after the last page.
    pub next: Option<Cursor>,
}

/// A position in a listing. A cursor is valid for all clients of the cluster, and prints and parses
/// as 64 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cursor(pub(crate) Digest);

/// The order of a listing, by the positions of its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// A page begins after its cursor.
    Ascending,
    /// A page begins at its cursor.
    Descending,
}

/// A page whose items have their positions.
pub(crate) type Positioned<T> = Page<(Cursor, T)>;

impl Entries {
    /// Returns the matches that follow a cursor, up to the end of one page of a replica.
    pub(crate) async fn page_after(
        &self,
        template: Template,
        after: Option<Cursor>,
    ) -> Result<Positioned<FoundVersion>, Error> {
        let after = after.map(|cursor| cursor.0);
        let part = self.list_part(template, after, Partial::Include, Fields::All);
        let (found, end) = part.await?;
        let placeholder = placeholder();
        let with_position = |found: FoundVersion| {
            let rank = found.attributes.as_ref().and_then(|all| all.rank);
            (Cursor(rank::position(&found.id, rank)), found)
        };
        let found = found.into_iter().filter(|found| found.tuple != placeholder);
        let mut items: Vec<_> = found.map(with_position).collect();
        items.sort_by_key(|(position, _)| *position);
        let next = end.map(Cursor);
        Ok(Page { items, next })
    }
}

impl<T> Positioned<T> {
    /// Returns the first `limit` items that `convert` accepts. A limit of 0 counts as 1.
    pub(crate) fn take<U>(
        self,
        order: Order,
        limit: usize,
        mut convert: impl FnMut(T) -> Option<U>,
    ) -> Page<U> {
        let mut page = Page {
            items: Vec::new(),
            next: self.next,
        };
        let mut previous = None;
        for (position, item) in self.items {
            if page.items.len() >= limit.max(1) {
                page.next = match order {
                    Order::Ascending => previous,
                    Order::Descending => Some(position),
                };
                break;
            }
            page.items.extend(convert(item));
            previous = Some(position);
        }
        page
    }

    /// Merges two pages that begin at the same cursor. The result ends with the shorter page.
    #[cfg(feature = "tasks")]
    pub(crate) fn merge(mut self, other: Self, order: Order) -> Self {
        let ends = self.next.into_iter().chain(other.next);
        self.items.extend(other.items);
        self.items.sort_by_key(|(position, _)| *position);
        match order {
            Order::Ascending => {
                self.next = ends.min();
                let end = self.next;
                self.items
                    .retain(|(position, _)| end.is_none_or(|end| *position <= end));
            }
            Order::Descending => {
                self.next = ends.max();
                let end = self.next;
                self.items.retain(|(position, _)| Some(*position) > end);
                self.items.reverse();
            }
        }
        self
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&bts_link::hex(&self.0.0))
    }
}

impl FromStr for Cursor {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let invalid = || Error::invalid("cursor")("expected 64 hexadecimal digits".into());
        let bytes = bts_link::from_hex(text).ok_or_else(invalid)?;
        Ok(Self(Digest(bytes)))
    }
}
