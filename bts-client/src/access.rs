//! The access control lists and the time to live (TTL) that a handle applies to everything that it
//! writes.

use std::time::Duration;

use bts_core::content::{self, NewTuple};
use bts_core::expiry::Expiry;
use bts_core::ids::{PublicKey, VersionId};
use bts_core::message::FoundVersion;
use bts_core::tuple::Tuple;

use crate::runtime::clock::since_1970;

/// Access control lists: the clients that may read and take a tuple. `None` allows all clients.
/// Clients also need the rights for the space.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// The clients that may read the tuple. A [`Key`](crate::keys::Key) cannot have this list.
    pub read: Option<Vec<PublicKey>>,
    /// The clients that may take or swap the tuple. For a key, the clients that may change its
    /// value.
    pub take: Option<Vec<PublicKey>>,
}

impl Access {
    pub(crate) fn of(found: &FoundVersion) -> Self {
        let attributes = found.attributes.as_ref();
        Self {
            read: attributes.and_then(|attributes| attributes.read.clone()),
            take: attributes.and_then(|attributes| attributes.take.clone()),
        }
    }
}

#[cfg(feature = "tasks")]
impl Access {
    /// Returns whether the take list admits a client.
    pub(crate) fn lets_take(&self, client: PublicKey) -> bool {
        let takers = self.take.as_ref();
        takers.is_none_or(|takers| takers.contains(&client))
    }

    /// Returns the bytes of quota that the lists use in each tuple.
    pub(crate) fn charged_bytes(&self) -> u64 {
        let keys = self.read.iter().chain(&self.take).map(Vec::len);
        let key_bytes =
            size_of::<PublicKey>() as u64 + u64::from(bts_core::limits::ACCESS_KEY_OVERHEAD_BYTES);
        keys.sum::<usize>() as u64 * key_bytes
    }

    /// Returns whether both have the same clients, in any order.
    pub(crate) fn is_equivalent(&self, other: &Self) -> bool {
        let set =
            |list: &Option<Vec<PublicKey>>| list.clone().map(std::collections::BTreeSet::from_iter);
        set(&self.read) == set(&other.read) && set(&self.take) == set(&other.take)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct WriteOptions {
    pub(crate) access: Access,
    pub(crate) ttl: Option<Duration>,
    /// The version of an entry whose removal starts the TTL.
    pub(crate) parent: Option<VersionId>,
}

impl WriteOptions {
    /// Returns the content for a tuple that is written now.
    pub(crate) fn apply(&self, tuple: Tuple) -> NewTuple {
        let expiry = self.ttl.map(|ttl| Expiry {
            ttl_ms: millis(ttl),
            written_at_ms: now_ms(),
            parent: self.parent.clone().map(Box::new),
        });
        let Access { read, take } = self.access.clone();
        let attributes = content::Attributes {
            read,
            take,
            expiry,
            ..content::Attributes::default()
        };
        let attributes = (attributes != content::Attributes::default()).then_some(attributes);
        NewTuple { tuple, attributes }
    }
}

/// Returns the milliseconds since 1970.
pub(crate) fn now_ms() -> u64 {
    millis(since_1970())
}

/// Returns the microseconds since 1970.
pub(crate) fn now_us() -> u64 {
    u64::try_from(since_1970().as_micros()).unwrap_or(u64::MAX)
}

/// Converts to milliseconds. Rounds up, so that nothing expires early. Saturates at 584 million
/// years.
pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttl_is_never_shortened() {
        let ttl_ms = |ttl| {
            let options = WriteOptions {
                ttl: Some(ttl),
                ..WriteOptions::default()
            };
            Some(options.apply(Tuple::default()).attributes?.expiry?.ttl_ms)
        };
        let ttls = [
            Duration::from_micros(1),
            Duration::from_millis(7),
            Duration::MAX,
        ];
        assert_eq!(ttls.map(ttl_ms), [1, 7, u64::MAX].map(Some));
    }
}
