//! The cost model for quotas: the bytes charged for everything that a client makes a replica hold
//!

pub(super) mod accounts;
mod capacity;

use crate::codec;
use crate::content::{Attributes, DecidedTake, EntryPayload, HeldContent, TakeRequest};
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

/// Returns the bytes that are charged for a content: its encoded body, and an allowance for the
/// write-ahead log and the indexes. A content with a patch costs more than its replacement, because
/// each part of the replacement is a part of the content.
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

/// Returns the bytes that are charged for a kept decision, without its replacement.
pub(super) fn charge_of_decision(decided: &DecidedTake) -> u64 {
    let votes = &decided.certificate().certificate().votes;
    let paths = votes
        .iter()
        .map(|(_, signature)| size_of_val(signature.path.as_slice()));
    let further_votes = votes.get(DECISION_VOTES..).map_or(0, size_of_val);
    DECISION_BYTES + (padding_of(decided.take()) + paths.sum::<usize>() + further_votes) as u64
}

/// Returns the bytes that a signer has added to the shortest form of a message, by a Merkle path or
/// by a longer encoding.
pub(super) fn padding_of<T: codec::Payload>(message: &Verified<T>) -> usize {
    let signed = message.signed();
    let path = size_of_val(signed.signature.path.as_slice());
    let value: &T = message;
    path + signed
        .payload
        .len()
        .saturating_sub(codec::encoded_len(value))
}

/// Returns the bytes that are charged for a waiter, an absence check or a deferred read with this
/// template.
pub(super) fn charge_of_template(template: &Template) -> usize {
    codec::encoded_len(template) + WAITER_OVERHEAD_BYTES
}

/// Returns the bytes that are charged for a reply while it waits for the disk.
pub(super) fn charge_of_reply(reply: &ReplyBody) -> usize {
    let items = match reply {
        ReplyBody::Found { candidates, .. } | ReplyBody::Page { candidates, .. } => {
            candidates.len()
        }
        ReplyBody::Summaries { summaries, .. } => summaries.len(),
        ReplyBody::Counts(page) => page.groups.len(),
        ReplyBody::Spaces(page) => page
            .spaces
            .iter()
            .map(|space| 1 + space.clients.len())
            .sum(),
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
    let patched = content
        .attributes
        .as_ref()
        .filter(|attributes| attributes.patch.is_some());
    let bytes = patched.map_or(0, |attributes| {
        codec::encoded_len(&(&content.tuple, attributes))
    });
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

/// Returns the extra charge for a content whose version already has other contents. The charge
/// grows with their number, because a take must remove all of them in one step.
pub(super) fn surcharge(other_contents: usize) -> u32 {
    let others = u32::try_from(other_contents).unwrap_or(u32::MAX);
    others.saturating_mul(FURTHER_CONTENT_BYTES)
}
