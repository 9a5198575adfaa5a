//! Quotas: how many bytes each client key has stored at this replica.

use std::collections::BTreeMap;

use crate::codec;
use crate::content::{Attributes, DecidedTake, EntryPayload, HeldContent, TakeRequest};
use crate::ids::{ContentHash, PublicKey};
use crate::limits::{
    ACCESS_KEY_OVERHEAD_BYTES, CONTENT_OVERHEAD_BYTES, DECISION_BYTES, FURTHER_CONTENT_BYTES,
    OPEN_VOTE_BYTES, PATCH_OVERHEAD_BYTES, WAITER_OVERHEAD_BYTES,
};
use crate::message::ReplyBody;
use crate::template::Template;
use crate::tuple::Tuple;
use crate::verified::Verified;

/// The number of votes that `DECISION_BYTES` covers.
const DECISION_VOTES: usize = 4;

/// The quota to which stored bytes are charged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Quota {
    /// The client key's own contents, the kept decisions that it has won, and the tombstone ranges of its entries.
    Own(PublicKey),
    /// The copy quota: entries that did not fit into their creator's `Own` quota. A client pays for an entry that it sends in a
    /// write-back or with a take request. The creator pays for one that comes from a peer.
    Copies(PublicKey),
    /// The part of `Own` that the decisions of the client key's takes use. Swaps and expiries do not count.
    Takes(PublicKey),
    /// The part of `Own` that tombstone ranges use.
    Ranges(PublicKey),
    /// The replacements in the kept decisions about the expiries of the client key's contents, whether present or removed.
    Patched(PublicKey),
}

#[derive(Debug, Default)]
pub(super) struct Quotas {
    used: BTreeMap<Quota, u64>,
    /// The contents that are charged to `Copies`, each with the client key that is charged.
    copies: BTreeMap<ContentHash, PublicKey>,
    /// Each client key's use of its replacement quota, which limits the replaced tuples that kept decisions still contain
    ///
    removed_replacements: BTreeMap<PublicKey, i64>,
}

impl Quotas {
    pub(super) fn used(&self, quota: Quota) -> u64 {
        self.used.get(&quota).copied().unwrap_or(0)
    }

    pub(super) fn charge(&mut self, quota: Quota, bytes: u64) {
        *self.used.entry(quota).or_default() += bytes;
    }

    pub(super) fn release(&mut self, quota: Quota, bytes: u64) {
        if let Some(used) = self.used.get_mut(&quota) {
            *used -= bytes;
            if *used == 0 {
                self.used.remove(&quota);
            }
        }
    }

    /// Counts a content that became present. Charges it to the `Copies` quota of `copy_quota_of` if that is set, and otherwise to
    /// the `Own` quota of its author.
    pub(super) fn add(
        &mut self,
        author: PublicKey,
        content: &ContentHash,
        bytes: u64,
        copy_quota_of: Option<PublicKey>,
    ) {
        self.copies.extend(copy_quota_of.map(|key| (*content, key)));
        self.charge(self.quota_of(author, content), bytes);
    }

    /// Releases a content that was removed.
    pub(super) fn remove(&mut self, author: PublicKey, content: &ContentHash, bytes: u64) {
        self.release(self.quota_of(author, content), bytes);
        self.copies.remove(content);
    }

    /// Returns the bytes of removed replacements that kept decisions of this client key still contain.
    pub(super) fn removed_replacements(&self, key: &PublicKey) -> u64 {
        let removed = self.removed_replacements.get(key).copied().unwrap_or(0);
        u64::try_from(removed).unwrap_or(0)
    }

    /// Notes that the replacement of a kept decision was removed.
    pub(super) fn replacement_removed(&mut self, key: PublicKey, bytes: u64) {
        self.change_removed_replacements(key, bytes.cast_signed());
    }

    /// Notes that the replica has garbage-collected a decision whose replacement was removed.
    pub(super) fn replacement_collected(&mut self, key: PublicKey, bytes: u64) {
        self.change_removed_replacements(key, -bytes.cast_signed());
    }

    fn change_removed_replacements(&mut self, key: PublicKey, bytes: i64) {
        let removed = self.removed_replacements.entry(key).or_default();
        *removed += bytes;
        if *removed == 0 {
            self.removed_replacements.remove(&key);
        }
    }

    pub(super) fn quota_of(&self, author: PublicKey, content: &ContentHash) -> Quota {
        let copy_quota_of = self.copies.get(content).copied();
        copy_quota_of.map_or(Quota::Own(author), Quota::Copies)
    }
}

/// Returns the bytes that are charged for a content: its encoded body, and an allowance for the write-ahead log and the indexes.
/// A content with a patch costs more than its replacement, because each part of the replacement is a part of the content.
pub(super) fn charge_of(tuple: &Tuple, attributes: Option<&Attributes>) -> u32 {
    let keys = attributes.map_or(0, |attributes| {
        let lists = [&attributes.read, &attributes.take];
        lists.into_iter().flatten().map(Vec::len).sum()
    });
    let patch = attributes.and_then(|attributes| attributes.patch.as_ref());
    let patch_parts = patch.map_or(0, |patch| 1 + patch.fields.len());
    let encoded = codec::encoded_len(tuple) + codec::encoded_len(&attributes);
    let bounded = |count: usize| u32::try_from(count).expect("tuples and access lists are bounded");
    bounded(encoded)
        + CONTENT_OVERHEAD_BYTES
        + bounded(keys) * ACCESS_KEY_OVERHEAD_BYTES
        + bounded(patch_parts) * PATCH_OVERHEAD_BYTES
}

/// Returns the bytes that are charged for a content of version 0.
pub(super) fn charge_of_entry(entry: &Verified<EntryPayload>) -> u32 {
    let padding = u32::try_from(padding_of(entry)).expect("a payload fits into a frame");
    charge_of(&entry.tuple, entry.attributes.as_ref()) + padding
}

/// Returns the quotas to which a kept decision is charged, each with the number of bytes.
pub(super) fn charges_of_decision(decided: &DecidedTake) -> impl Iterator<Item = (Quota, u64)> {
    let (take, bytes) = (decided.take(), charge_of_decision(decided));
    let further = match (take.is_expiry(), &take.replacement) {
        (false, None) => Some((Quota::Takes(take.client), bytes)),
        (true, Some(_)) => Some((Quota::Patched(take.client), charge_of_replacement(take))),
        _ => None,
    };
    further
        .into_iter()
        .chain([(Quota::Own(take.client), bytes)])
}

/// Returns the bytes that are charged for a kept decision, without its replacement.
fn charge_of_decision(decided: &DecidedTake) -> u64 {
    let votes = &decided.certificate().certificate().votes;
    let paths = votes.iter().map(|(_, it)| size_of_val(it.path.as_slice()));
    let further_votes = votes.get(DECISION_VOTES..).map_or(0, size_of_val);
    DECISION_BYTES + (padding_of(decided.take()) + paths.sum::<usize>() + further_votes) as u64
}

/// Returns the bytes that a signer has added to the shortest form of a message, by a Merkle path or by a longer encoding.
pub(super) fn padding_of<T: codec::Payload>(message: &Verified<T>) -> usize {
    let signed = message.signed();
    let path = size_of_val(signed.signature.path.as_slice());
    let value: &T = message;
    path + signed
        .payload
        .len()
        .saturating_sub(codec::encoded_len(value))
}

/// Returns the bytes that are charged for a waiter, an absence check or a deferred read with this template.
pub(super) fn charge_of_template(template: &Template) -> usize {
    codec::encoded_len(template) + WAITER_OVERHEAD_BYTES
}

/// Returns the bytes that are charged for a reply while it waits for the disk.
pub(super) fn charge_of_reply(reply: &ReplyBody) -> usize {
    let items = match reply {
        ReplyBody::Found { candidates, .. } | ReplyBody::Page { candidates, .. } => {
            candidates.len()
        }
        ReplyBody::Counts(page) => page.groups.len(),
        ReplyBody::Journal(page) => page.events.len(),
        _ => 0,
    };
    codec::encoded_len(reply) + (1 + items) * CONTENT_OVERHEAD_BYTES as usize
}

/// Returns how many undecided take requests a request counts as.
pub(super) fn weight_of(take: &Verified<TakeRequest>) -> usize {
    1 + take.signed().payload.len() / OPEN_VOTE_BYTES
}

/// Estimates [`weight_of`] the expiry request of a content, without computing the request.
pub(super) fn weight_of_expiry(content: &HeldContent) -> usize {
    let patched = content.attributes.as_ref().filter(|it| it.patch.is_some());
    let bytes = patched.map_or(0, |it| codec::encoded_len(&(&content.tuple, it)));
    1 + bytes / OPEN_VOTE_BYTES
}

/// Returns the bytes that are charged for the replacement of a take request, or 0 if there is none.
pub(super) fn charge_of_replacement(take: &TakeRequest) -> u64 {
    let replacement = take.replacement.as_ref();
    replacement.map_or(0, |replacement| {
        u64::from(charge_of(
            &replacement.tuple,
            replacement.attributes.as_ref(),
        ))
    })
}

/// Returns the extra charge for a content whose version already has other contents. The charge grows with their number, because a
/// take must remove all of them in one step.
pub(super) fn surcharge(other_contents: usize) -> u32 {
    let others = u32::try_from(other_contents).unwrap_or(u32::MAX);
    others.saturating_mul(FURTHER_CONTENT_BYTES)
}
