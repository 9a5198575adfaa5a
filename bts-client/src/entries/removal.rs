//! Removes many listed entries, and counts those that stay.

use std::future::ready;

use bts_core::expiry::Expiry;
use bts_core::message::FoundVersion;
use bts_core::state::Scope;
use futures_util::{Stream, TryStreamExt};

use super::Entries;
use super::lease::Lease;
use crate::error::Error;
use crate::runtime::calls;

/// Number of concurrent removals, which share signatures and disk syncs.
const REMOVALS_AT_ONCE: usize = 128;

/// The result of a call that removes many items, one by one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Removal {
    /// The items that this call has removed.
    pub removed: u64,
    /// The matching items that the call had to leave.
    pub left: u64,
}

impl Removal {
    pub(crate) const LEFT: Self = Self {
        removed: 0,
        left: 1,
    };

    /// Returns the result for an item that this client or a faster one has removed.
    pub(crate) fn of(has_won: bool) -> Self {
        Self {
            removed: has_won.into(),
            left: 0,
        }
    }
}

impl Entries {
    /// Removes a listed version, unless a running process relies on it, or this client may not.
    pub(crate) async fn remove_if_unused(&self, found: FoundVersion) -> Result<Removal, Error> {
        if found.state().scope() > Scope::Visible || is_lease(&found) || !self.may_take(&found) {
            return Ok(Removal::LEFT);
        }
        let (id, arity) = (found.id.clone(), found.tuple.arity());
        if self.remove_listed(found).await? {
            return Ok(Removal::of(true));
        }
        // Another client has claimed, replaced or removed the version.
        let is_left = if id.is_key() {
            self.get(id.at(0)).await?.value().is_some()
        } else {
            self.find_entry(&id, arity).await?.is_some()
        };
        Ok(if is_left {
            Removal::LEFT
        } else {
            Removal::default()
        })
    }
}

/// Runs removals concurrently, and adds up their results.
pub(crate) async fn total<F: Future<Output = Result<Removal, Error>>>(
    removals: impl Stream<Item = Result<F, Error>>,
) -> Result<Removal, Error> {
    let add = |sum: Removal, one: Removal| {
        calls::note_progress();
        ready(Ok(Removal {
            removed: sum.removed + one.removed,
            left: sum.left + one.left,
        }))
    };
    let results = removals.try_buffer_unordered(REMOVALS_AT_ONCE);
    results.try_fold(Removal::default(), add).await
}

/// Returns whether a version is a lease: only its signer may take it, and it expires soon unless
/// the signer renews it.
fn is_lease(found: &FoundVersion) -> bool {
    found.attributes.as_ref().is_some_and(|attributes| {
        let is_short = |expiry: &Expiry| {
            expiry.parent.is_none() && u128::from(expiry.ttl_ms) <= Lease::TTL_MAX.as_millis()
        };
        attributes.expiry.as_ref().is_some_and(is_short)
            && attributes.take == Some(vec![found.signer])
    })
}
