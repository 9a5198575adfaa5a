//! Round-robin scheduling: client keys take turns when their requests wait for the same work, so that no client key can starve the
//! others.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use crate::ids::{ClientId, PublicKey, RequestId, Session};

/// Returns the waiting requests, beginning with the client key after `last` and wrapping around. The iterator may return a request
/// twice.
pub(in crate::replica) fn in_turn<T>(
    waiting: &BTreeMap<(ClientId, RequestId), T>,
    last: Option<PublicKey>,
) -> impl Iterator<Item = (&(ClientId, RequestId), &T)> {
    let last_of = |key| {
        let session = Session(u64::MAX);
        Excluded((ClientId { key, session }, RequestId(u64::MAX)))
    };
    let after = last.map_or(Unbounded, last_of);
    waiting.range((after, Unbounded)).chain(waiting)
}
