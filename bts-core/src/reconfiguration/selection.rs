//! The data that operators drop with a change.

use serde::{Deserialize, Serialize};

use crate::content::Attributes;
use crate::expiry::Expiry;
use crate::hash::Digest;
use crate::ids::{EntryKind, PublicKey, SpaceName, VersionId};
use crate::state::State;

/// Selects present versions, regardless of their access lists. Never selects a key with a short
/// TTL, because the key may be a lock, whose holder would not learn of the loss in time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Selection {
    /// The data of this client key:
    ///
    /// - the tuples that it has created, except for the commit records of other clients;
    /// - the keys that it has written last;
    /// - the tuples of other clients that it has swapped and protected by an access list, unless a
    ///   patch will return them to their creator.
    ///
    /// The client's values in logs are kept, because other clients depend on them: the sealing keys
    /// of a space are in logs.
    Client(PublicKey),
    /// A space with its keys, logs and files.
    Space(SpaceName),
    /// The keys and the values of the log with this [hash of a name](crate::key::hash_of), at
    /// indexes below `below`.
    Keys {
        space: SpaceName,
        name_hash: Digest,
        below: u64,
    },
    /// The stored anchors of the file with this [name](crate::file::FileRef::name). The tuples that
    /// refer to the file are kept.
    File(Digest),
    /// Like [`Client`](Self::Client), but selects a plain tuple by its author, and not by the creator
    /// of its entry. Tasks, claims, commit records and anonymous tuples are selected as there,
    /// because their signer may have merely claimed them.
    Author(PublicKey),
}

impl Selection {
    /// Returns whether this selects a version that `author` has written with these attributes.
    /// Always false for a file, because only the tuple shows whether a version is an anchor.
    pub fn contains(
        &self,
        id: &VersionId,
        author: &PublicKey,
        attributes: Option<&Attributes>,
    ) -> bool {
        let expiry = attributes.and_then(|attributes| attributes.expiry.as_ref());
        match (self, id.kind()) {
            (_, EntryKind::Key(_)) if expiry.is_some_and(Expiry::is_short) => false,
            (Self::Author(key), EntryKind::Tuple) if attributes.is_none_or(is_authored) => {
                author == key
            }
            (Self::Client(client) | Self::Author(client), EntryKind::Key(key)) => {
                author == client && !key.is_log
            }
            (Self::Client(key) | Self::Author(key), EntryKind::Tuple) => {
                // Without its record, a decided commit of another client would stay incomplete.
                let is_record = matches!(
                    State::of(attributes),
                    State::Committed(_) | State::Unfinished(_)
                );
                let is_protected = |attributes: &Attributes| {
                    // A patch keeps the access lists, and the tuple is then dropped with its
                    // creator's data.
                    let goes_with_creator = attributes.patch.is_some() && !is_record;
                    let mut lists = attributes.take.iter().chain(&attributes.read);
                    lists.any(|list| !goes_with_creator || !list.contains(id.origin()))
                };
                let is_created = id.origin() == key && (author == key || !is_record);
                is_created || (author == key && attributes.is_some_and(is_protected))
            }
            (Self::Space(space), _) => space.base() == id.space().base(),
            (
                Self::Keys {
                    space,
                    name_hash,
                    below,
                },
                EntryKind::Key(key),
            ) => {
                space.base() == id.space().base()
                    && key.name_hash == *name_hash
                    && key.index < *below
            }
            (Self::Keys { .. }, EntryKind::Tuple) | (Self::File(_), _) => false,
        }
    }
}

/// Returns whether the signer of a content has chosen its fields. Only tasks have ranks.
fn is_authored(attributes: &Attributes) -> bool {
    let is_task = attributes.rank.is_some() || attributes.patch.is_some();
    !is_task && matches!(attributes.state, State::Free | State::Staged { .. })
}
