//! The ids of tasks: UUIDs of version 7, which begin with their creation time.
//!
//! An id ends with a checksum that covers its space and its queue. Finished tasks leave their queue, so a search could not tell
//! them from mistyped ids, or from the tasks of other queues.

use bts_core::codec;
use sha2::{Digest, Sha256};
use uuid::Uuid;

/// The length of the checksum. It replaces random bits, of which 49 remain.
const CHECKSUM_BYTES: usize = 3;

/// Returns a new id for a task of this queue.
pub(super) fn new(space: &str, queue: &str) -> String {
    with_checksum(Uuid::now_v7(), space, queue).to_string()
}

/// Returns whether [`new`] can return this text for this queue.
pub(super) fn belongs_to(text: &str, space: &str, queue: &str) -> bool {
    parse(text).is_some_and(|id| id == with_checksum(id, space, queue))
}

/// Returns whether a text has the form of an id. Programs may use such a text in file names and command lines.
pub(super) fn is_well_formed(text: &str) -> bool {
    parse(text).is_some()
}

/// Ids are compared as text, so other spellings of a UUID do not count.
fn parse(text: &str) -> Option<Uuid> {
    let id = Uuid::try_parse(text).ok()?;
    (id.to_string() == text).then_some(id)
}

fn with_checksum(id: Uuid, space: &str, queue: &str) -> Uuid {
    let mut bytes = id.into_bytes();
    let (head, checksum) = bytes.split_at_mut(size_of::<Uuid>() - CHECKSUM_BYTES);
    let hash = Sha256::digest(codec::encode(&(space, queue, &*head)));
    checksum.copy_from_slice(&hash[..CHECKSUM_BYTES]);
    Uuid::from_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_belongs_to_one_queue_of_one_space() {
        let id = with_checksum(Uuid::from_u128(0xabc << 100), "farm", "build").to_string();
        assert!(belongs_to(&id, "farm", "build"));
        assert!(!belongs_to(&id, "farm", "publish") && !belongs_to(&id, "other", "build"));
        for mistyped in [id.replacen('0', "1", 1), id.to_uppercase(), id[1..].into()] {
            assert!(!belongs_to(&mistyped, "farm", "build"), "{mistyped}");
        }
    }

    #[test]
    fn ids_grow_with_time() {
        let ids: Vec<_> = (0..1000).map(|_| new("farm", "build")).collect();
        assert!(ids.is_sorted_by(|one, next| one < next));
    }
}
