//! The access control lists and the time to live (TTL) that a handle applies to everything that it
//! writes.

use std::time::Duration;

use bts_core::content::{self, NewTuple};
use bts_core::expiry::Expiry;
use bts_core::ids::{PublicKey, VersionId};
use bts_core::message::FoundVersion;
use bts_core::tuple::Tuple;

use crate::runtime::clock::since_1970;

/// Access control lists: the clients that may read and take a tuple. `None` allows all clients,
/// but a replacement then [inherits](crate::Space::with_access) the list. Clients also need the
/// rights for the space.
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
        Self::in_attributes(found.attributes.as_ref())
    }

    /// Returns the lists that a replacement of this content inherits. The take list of a lease only
    /// identifies its holder.
    pub(crate) fn heritable(signer: PublicKey, attributes: Option<&content::Attributes>) -> Self {
        let mut access = Self::in_attributes(attributes);
        if content::Attributes::leased_at_ms(signer, attributes).is_some() {
            access.take = None;
        }
        access
    }

    fn in_attributes(attributes: Option<&content::Attributes>) -> Self {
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

    /// Returns whether a stored task with these lists can stand for a new task with the lists `new`.
    /// A read list that only repeats the workers need not have been stored.
    pub(crate) fn serves_for(&self, new: &Self) -> bool {
        let set =
            |list: &Option<Vec<PublicKey>>| list.clone().map(std::collections::BTreeSet::from_iter);
        let is_implied = self.read.is_none() && set(&new.read) == set(&new.take);
        (is_implied || set(&self.read) == set(&new.read)) && set(&self.take) == set(&new.take)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct WriteOptions {
    pub(crate) access: Access,
    pub(crate) unlisted: Unlisted,
    pub(crate) ttl: Option<Duration>,
    /// The version of an entry whose removal starts the TTL.
    pub(crate) parent: Option<VersionId>,
}

/// Whether the program has chosen to have no list, instead of leaving the list unset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Unlisted {
    pub(crate) read: bool,
    pub(crate) take: bool,
}

impl WriteOptions {
    /// Returns the options for the replacement of a version: each unset list is inherited.
    pub(crate) fn replacing(&self, old: &FoundVersion) -> Self {
        self.inheriting(Access::heritable(old.signer, old.attributes.as_ref()))
    }

    pub(crate) fn inheriting(&self, Access { read, take }: Access) -> Self {
        let mut options = self.clone();
        let Self {
            access, unlisted, ..
        } = &mut options;
        access.read = access.read.take().or(read.filter(|_| !unlisted.read));
        access.take = access.take.take().or(take.filter(|_| !unlisted.take));
        options.differ_from_lease();
        options
    }

    /// Repeats the only key of a take list with a TTL. The content could otherwise count as a lease,
    /// whose list no replacement inherits.
    pub(crate) fn differ_from_lease(&mut self) {
        if let Some(takers) = &mut self.access.take
            && let ([only], Some(_)) = (&takers[..], self.ttl)
        {
            takers.push(*only);
        }
    }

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
