//! Recognizes sealed tuples without the sealing key. A seal authenticates the signer, so a plain
//! handle would make such a tuple unreadable by writing it again.

use std::collections::BTreeSet;

use bts_core::message::FoundVersion;

use crate::entries::Entries;
use crate::entries::sealing::ENVELOPE_PREFIX;
use crate::error::Error;
use crate::large::reference::bytes_of;
use crate::tuple::{Field, Tuple};

/// Returns whether the last field of a tuple is marked as a seal.
pub(super) fn has_seal(tuple: &Tuple) -> bool {
    matches!(tuple.fields().last(), Some(Field::Bytes(last)) if last.starts_with(ENVELOPE_PREFIX))
}

/// Returns whether a decoded version is sealed, unless only a read can tell.
pub(super) fn is_known_sealed(entries: &Entries, found: &FoundVersion) -> Option<bool> {
    if has_seal(&found.tuple) {
        return Some(true);
    }
    if !may_have_old_seal(&found.tuple) {
        return Some(false);
    }
    entries.shared.has_sealing_key.get(&entries.name)
}

/// Fails if a decoded version is sealed.
pub(in crate::space) async fn check_unsealed(
    entries: &Entries,
    found: &FoundVersion,
) -> Result<(), Error> {
    let is_sealed = match is_known_sealed(entries, found) {
        Some(is_sealed) => is_sealed,
        None => {
            let has_key = entries.count_sealing_keys().await? > 0;
            let known = &entries.shared.has_sealing_key;
            known.set(entries.name.clone(), has_key);
            has_key
        }
    };
    if is_sealed {
        return Err(Error::BadValue {
            name: "a matching tuple".into(),
            reason: "the tuple is sealed: claim it with the sealing key".into(),
        });
    }
    Ok(())
}

/// A seal of format 23 has no prefix: it is the number of a sealing key, a random nonce, and a
/// ciphertext. Such bytes count as a seal if the space has a sealing key.
fn may_have_old_seal(tuple: &Tuple) -> bool {
    match tuple.fields().last().map(bytes_of) {
        Some([_, _, 0, 0, 0, 0, 0, 0, rest @ ..]) if rest.len() >= 40 => {
            // One nonce in 10^14 has fewer different bytes.
            BTreeSet::from_iter(&rest[..24]).len() >= 12
        }
        _ => false,
    }
}
