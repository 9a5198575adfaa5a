//! Frees everything that a client key is charged for in a space.

use std::collections::HashSet;
use std::future::ready;
use std::ops::RangeInclusive;
use std::pin::pin;

use bts_core::expiry::Expiry;
use bts_core::key;
use bts_core::limits::FIELDS_MAX;
use bts_core::message::FoundVersion;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::Space;
use crate::calls;
use crate::entries::Entries;
use crate::error::Error;
use crate::large::reference::{Reference, bytes_of};
use crate::lease::Lease;
use crate::template::{Pattern, Template};

/// Number of listings, and of removals, that run at the same time.
const LISTINGS_AT_ONCE: usize = 8;
const REMOVALS_AT_ONCE: usize = 64;

impl Space {
    /// Removes all tuples, tasks, results and large values that this client key has written last, and deletes the values of such
    /// keys. Permanent data stays, and so do locks and other leases, on which running processes may rely. Returns the number of removed items.
    ///
    /// Use this if [`Client::spaces`](crate::Client::spaces) shows that the space fills the client's quota. The call needs the rights
    /// to read and to take, and reads the whole space.
    pub async fn purge_own(&self) -> Result<u64, Error> {
        calls::run(async {
            let of = |name| self.entries.unrestricted(name).even_if_sealed();
            let (name, me) = (&self.entries.name, self.entries.shared.public_key());
            // The anchors come first, because the listing of tuples may lack the tuple of a later upload.
            let (pieces, mut unused) = (of(name.pieces()), HashSet::new());
            let mut anchors = pin!(pieces.list(Template::new(vec![Pattern::Any; 2])));
            while let Some(anchor) = anchors.try_next().await? {
                let is_finished = anchor.signer == me && !is_lease(&anchor);
                unused.extend(is_finished.then(|| bytes_of(&anchor.tuple.0[1]).to_vec()));
            }
            let note_uploads = |found: &FoundVersion| {
                // Another client must not keep an upload for good, by swapping its tuple for one that this client cannot take.
                if found.signer == me || self.entries.may_take(found) {
                    let references = found.tuple.fields().iter().filter_map(Reference::parse);
                    for own in references.filter(|it| it.author == me) {
                        unused.remove(&own.upload[..]);
                    }
                }
                false
            };
            let tuples = remove_own(of(name.clone()), 0..=FIELDS_MAX, note_uploads).await?;
            // The marker of a sealed space protects this client.
            let is_kept = |found: &FoundVersion| {
                key::parse(&found.tuple)
                    .is_none_or(|(name, value)| value.is_none() || name.starts_with(key::OWNED))
            };
            let keys = remove_own(of(name.keys()), 3..=3, is_kept).await?;
            // Pieces disappear with their anchor, and a needed anchor with its tuple.
            let is_needed = |anchor: &FoundVersion| !unused.contains(bytes_of(&anchor.tuple.0[1]));
            Ok(tuples + keys + remove_own(pieces, 2..=2, is_needed).await?)
        })
        .await
    }
}

/// Removes the entries of these lengths that this client has signed and may take. `is_kept` sees all entries.
async fn remove_own(
    entries: Entries,
    lengths: RangeInclusive<usize>,
    mut is_kept: impl FnMut(&FoundVersion) -> bool,
) -> Result<u64, Error> {
    let entries = &entries;
    let list = |length| {
        entries
            .list(Template::new(vec![Pattern::Any; length]))
            .boxed()
    };
    let is_own = |found: &FoundVersion| {
        ready(
            !is_kept(found)
                && !is_lease(found)
                && found.signer == entries.shared.public_key()
                && entries.may_take(found),
        )
    };
    let remove = |found: FoundVersion| async move {
        let deleted = key::deleted_tuple(&found.id, &found.tuple).map(Into::into);
        entries
            .compare_and_swap(&found.id, found.hash, deleted)
            .await
    };
    stream::iter(lengths)
        .inspect(|_| calls::note_progress())
        .flat_map_unordered(LISTINGS_AT_ONCE, list)
        .try_filter(is_own)
        .map_ok(remove)
        .try_buffer_unordered(REMOVALS_AT_ONCE)
        .inspect_ok(|_| calls::note_progress())
        .try_fold(0, |count, won| ready(Ok(count + u64::from(won.is_some()))))
        .await
}

/// Returns whether only its signer may take a version, which expires soon unless the signer renews it.
fn is_lease(found: &FoundVersion) -> bool {
    found.attributes.as_ref().is_some_and(|it| {
        let is_short = |it: &Expiry| {
            it.parent.is_none() && u128::from(it.ttl_ms) <= Lease::TTL_MAX.as_millis()
        };
        it.expiry.as_ref().is_some_and(is_short) && it.take == Some(vec![found.signer])
    })
}
