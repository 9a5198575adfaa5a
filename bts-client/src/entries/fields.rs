//! Chooses how much of each tuple a listing transfers (R-4.6c).

use bts_core::client::Op;
use bts_core::hash::Digest;
use bts_core::ids::SpaceName;

use super::placeholder;
use crate::template::Template;

/// The fields that the caller of a listing needs. Ids, signers and attributes are always complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fields {
    All,
    /// The other fields may be `false` instead of their values.
    First(u8),
    /// No field of a tuple. Of a key, its name and whether it has a value. This suffices to remove
    /// the entry.
    Names,
}

impl Fields {
    /// Returns the operation that lists the part after this cursor.
    pub(super) fn listing(self, space: SpaceName, template: Template, after: Option<Digest>) -> Op {
        let fields = match self {
            Self::All => None,
            Self::First(count) => Some(count),
            Self::Names => Some(if space.holds_keys() { 2 } else { 0 }),
        };
        // Only the content shows whether an entry is a placeholder.
        match fields.filter(|_| !template.matches(&placeholder())) {
            Some(fields) => Op::ListOutlines {
                space,
                template,
                after,
                fields,
            },
            None => Op::List {
                space,
                template,
                after,
            },
        }
    }
}
