//! Builds the messages and records that many tests and adversaries send.

use bts_core::content::Content;
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{AbsenceCheckId, ContentHash, RequestId, TakeNumber, VersionId};
use bts_core::message::{
    Candidate, ClientBody, ClientRequest, Disclosed, ReplyBody, Since, TakeMessage, VersionStatus,
};
use bts_core::replica::Record;
use bts_core::tombstones::CreatorSession;

/// Returns a request of a client that has settled none of its take requests.
pub fn client_request(number: u64, body: ClientBody) -> ClientRequest {
    ClientRequest {
        request: RequestId(number),
        settled_below: TakeNumber(0),
        body,
    }
}

/// Returns a message with a take request and, optionally, the content to take.
pub fn take_message(take: SignedBytes, content: Option<Content>) -> ClientBody {
    ClientBody::Take(TakeMessage { take, content })
}

/// Returns the report of an entry that has one content, and is neither contested nor reserved.
pub fn uncontested(id: VersionId, hash: ContentHash, full: Option<Content>) -> Candidate {
    let status = VersionStatus {
        contents: vec![hash],
        ..VersionStatus::default()
    };
    Candidate {
        id,
        hash,
        full: full.map(Disclosed),
        status,
    }
}

/// Returns the answer to a read. Without candidates, it begins an absence check.
pub fn found(candidates: Vec<Candidate>) -> ReplyBody {
    let check = candidates.is_empty().then_some(AbsenceCheckId(1));
    ReplyBody::Found { candidates, check }
}

/// Answers round 2 of an absence check (R-4.2c). Returns `None` for other requests.
pub fn empty_since(asked: &ClientBody, since: Since) -> Option<ReplyBody> {
    let ClientBody::StillEmpty { check, nonce } = *asked else {
        return None;
    };
    Some(ReplyBody::EmptySince {
        nonce,
        check,
        since,
    })
}

/// Returns a tombstone record with these ranges of counters, for the session that wrote an entry.
pub fn tombstones(id: &VersionId, ranges: Vec<(u64, u64)>) -> Record {
    let session = CreatorSession {
        space: id.space().clone(),
        creator: *id.origin(),
        session: id.session(),
    };
    Record::Collected(session, ranges)
}
