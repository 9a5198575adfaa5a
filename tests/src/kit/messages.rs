//! Builds the messages that many tests and adversaries send.

use bts_core::content::Content;
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{ContentHash, RequestId, TakeNumber, VersionId};
use bts_core::message::{
    Candidate, ClientBody, ClientRequest, Disclosed, TakeMessage, VersionStatus,
};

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
