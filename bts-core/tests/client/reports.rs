//! Replies of replicas about entries.

use bts_core::ids::AbsenceCheckId;
use bts_core::message::{Candidate, Disclosed, Refused, ReplyBody, VersionStatus};

use crate::harness::Entry;

/// Returns a report that names the entry by its hash.
pub(crate) fn by_hash(entry: &Entry) -> Candidate {
    Candidate {
        id: entry.id.clone(),
        hash: entry.hash,
        full: None,
        status: VersionStatus {
            contents: vec![entry.hash],
            ..VersionStatus::default()
        },
    }
}

/// Returns a report that contains the entry.
pub(crate) fn in_full(entry: &Entry) -> Candidate {
    Candidate {
        full: Some(Disclosed(entry.content.clone())),
        ..by_hash(entry)
    }
}

/// Returns the report of a replica that has given a vote for a take request of the entry.
pub(crate) fn contested(entry: &Entry) -> Candidate {
    let mut candidate = in_full(entry);
    candidate.status.is_contested = true;
    candidate
}

/// Returns the report of a replica that has reserved the entry for another client.
pub(crate) fn reserved(entry: &Entry) -> Candidate {
    let mut candidate = in_full(entry);
    candidate.status.is_reserved = true;
    candidate
}

/// Returns the reply that names these entries.
pub(crate) fn found(candidates: Vec<Candidate>) -> ReplyBody {
    ReplyBody::Found {
        candidates,
        check: None,
    }
}

/// Returns the reply that contains only this entry.
pub(crate) fn found_entry(entry: &Entry) -> ReplyBody {
    found(vec![in_full(entry)])
}

/// Returns the reply that nothing matches, with its absence check.
pub(crate) fn empty(check: u64) -> ReplyBody {
    ReplyBody::Found {
        candidates: Vec::new(),
        check: Some(AbsenceCheckId(check)),
    }
}

/// Returns the reply that the entry is removed.
pub(crate) fn removed(entry: &Entry) -> ReplyBody {
    let id = entry.id.clone();
    ReplyBody::Removed { id }
}

/// Returns the refusal of a request that exceeds the quota of the client.
pub(crate) fn quota_full() -> ReplyBody {
    ReplyBody::Refused(Refused::Limit("the quota is full".to_owned()))
}

/// Returns the refusal of a request for which the client has no right.
pub(crate) fn forbidden() -> ReplyBody {
    ReplyBody::Refused(Refused::Forbidden("no right".to_owned()))
}

/// Returns the reply that the replica does not hold this content.
pub(crate) fn not_held(entry: &Entry) -> ReplyBody {
    ReplyBody::NotHeld {
        id: entry.id.clone(),
        hash: entry.hash,
    }
}

/// Returns the reply with the content.
pub(crate) fn content_of(entry: &Entry) -> ReplyBody {
    ReplyBody::FetchReply {
        id: entry.id.clone(),
        content: Disclosed(entry.content.clone()),
    }
}
