//! Claims, commits and termination detection (R-8.24).
//!
//! A claim is a lease that hides a tuple, like the visibility timeout of a message queue. A commit of
//! several tuples is a two-phase commit that the client coordinates, with the claimed entry as its
//! primary record, as in Percolator (Peng and Dabek, OSDI 2010).
//!
//! | file | responsibility |
//! |---|---|
//! | `mod.rs` | the API of a claim |
//! | `acquire.rs` | wins a claim, and continues the calls that were dropped |
//! | `held.rs` | chooses between the kinds of commits |
//! | `holder.rs` | owns the claimed version: renews or releases the claim, and decides the commit |
//! | `staging.rs` | stages the new tuples, reveals them, and finishes the commits of other clients |
//! | `dead_letters.rs` | the form of a dead letter, and the calls that retry or discard them |
//! | `foreign_seals.rs` | keeps a handle without the sealing key from claiming sealed tuples |
//! | `termination.rs` | `wait_none` |
//! | `inspect.rs` | lists and breaks claims |

mod acquire;
pub(crate) mod dead_letters;
mod foreign_seals;
mod held;
mod holder;
mod inspect;
mod staging;
pub(crate) mod termination;

use std::time::Duration;

use bts_core::content::NewTuple;
use bts_core::ids::VersionId;
use bts_core::message::FoundVersion;
use serde::Serialize;

use super::convert::read;
use super::encoding::Encoding;
use super::{Mode, Plain, Space};
use crate::access::millis;
use crate::entries::lease::Lease;
use crate::error::Error;
use crate::runtime::calls;
use crate::template::Query;
use crate::tuple::to_tuple;

pub(super) use acquire::Wanted;
pub(super) use foreign_seals::check_unsealed;
pub(super) use held::Held;
pub(super) use holder::Count;
pub use inspect::{ClaimInfo, ClaimState};

/// The maximum number of tuples that one [commit](Claim::commit) writes.
pub const COMMIT_TUPLES_MAX: usize = 256;

/// A lease on a tuple, returned by [`Space::claim`]. As with the visibility timeout of a message
/// queue, other operations do not see the tuple while the client renews the claim in the
/// background.
///
/// A claim ends with a [`commit`](Self::commit). Dropping the claim or closing the client releases
/// the claim instead, and the tuple reappears. If the process dies, the tuple reappears after the
/// [TTL of the claim](Space::with_lease_ttl), by default 15 seconds. The tuple then has the same
/// fields and access lists, but no [author](crate::Authored). Each of these ends counts a
/// [delivery](Self::deliveries), and only [`put_back`](Self::put_back) counts none.
///
/// A claim does not exclude concurrent work: a disconnected holder may still be working when the
/// next holder begins. At most one of their commits takes effect. Make all other side effects
/// idempotent.
#[derive(Debug)]
#[must_use = "dropping a claim returns its tuple"]
pub struct Claim<T, M: Mode = Plain> {
    tuple: T,
    held: Held<M>,
}

impl<M: Mode> Space<M> {
    /// Waits for a matching tuple, and claims it. Unlike [`take`](Self::take), a claim loses no
    /// tuple if the process dies. A [`worker`](Self::worker) claims and commits in a loop.
    ///
    /// ```
    /// use bts_client::template;
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// space.out(("number", 12u64)).await?;
    /// let claim = space.claim(template!["number", ?u64]).await?;
    /// let number = claim.tuple().1;
    /// claim.commit([("half", number / 2), ("square", number * number)]).await?;
    ///
    /// space.wait_none(template!["number", ?u64]).await?;
    /// assert_eq!(space.rd(template!["square", ?u64]).await?.1, 144);
    /// # Ok(()) }
    /// ```
    ///
    /// The call also finishes the matching commits whose holders have died. The call needs the
    /// rights to read, take and insert. The claimed tuple counts against this client's quota, even
    /// after the claim is released or expires. To claim a large tuple, the client uploads its own
    /// copy.
    ///
    /// # Errors
    ///
    /// Fails like [`swap`](Self::swap), or with [`Error::Invalid`] on a [raw](Self::raw) handle. If
    /// the call still acquires a claim after an error, the client puts the tuple back.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses nothing, and counts no delivery. The next call with the same query
    /// continues the wait, so the call works in a loop around `select!`. If no call follows within
    /// a second, the client puts back the tuple that it may have claimed.
    pub async fn claim<Q: Query>(&self, query: Q) -> Result<Claim<Q::Found, M>, Error> {
        let wanted = self.wanted::<Q>(query.template())?;
        let (found, held) = calls::run(self.claim_or_continue(wanted)).await?;
        let tuple = read::<Q>(found)?;
        held.holder.note_received();
        Ok(Claim { tuple, held })
    }

    /// Fails if this handle cannot write the tuples of other clients again.
    fn check_not_raw(&self) -> Result<(), Error> {
        if matches!(self.encoding, Encoding::Raw) {
            let reason =
                "a raw handle would corrupt large and sealed tuples: use an ordinary handle";
            return Err(Error::invalid("claim")(reason.into()));
        }
        Ok(())
    }

    fn claim_ttl_ms(&self) -> u64 {
        millis(self.entries.lease_ttl.unwrap_or(Lease::TTL_DEFAULT))
    }
}

impl<T, M: Mode> Claim<T, M> {
    /// Returns the claimed tuple.
    pub fn tuple(&self) -> &T {
        &self.tuple
    }

    /// Returns the delivery count: how often the tuple has been claimed, including this claim. Use
    /// the count to give up on a poison tuple, which crashes its workers. A client that may take
    /// the tuple can forge the count.
    pub fn deliveries(&self) -> u32 {
        self.held.deliveries
    }

    /// Waits until the claim is lost: the claim has expired at the replicas, or the client is
    /// closed. A holder that reaches no quorum learns of the loss when it reconnects. After a
    /// commit, the future never completes.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + use<T, M> {
        self.held.holder.lost()
    }

    /// Removes the claimed tuple, and writes up to [256](COMMIT_TUPLES_MAX) new tuples. At most one
    /// commit of a claimed tuple takes effect. Each new tuple of that commit then appears exactly
    /// once, even if this process dies, and no tuple of another commit ever appears. The new tuples
    /// appear one by one, and all have appeared when the call succeeds.
    ///
    /// The new tuples get the TTL of the handle that made the claim, and its access lists, or else
    /// those of the claimed tuple. If
    /// another client finishes the commit, the tuples have no [author](crate::Authored). To write
    /// different shapes, convert each tuple with [`to_tuple`]. To write nothing, use
    /// [`remove`](Self::remove).
    ///
    /// ```
    /// use bts_client::{template, to_tuple};
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// space.out(("page", "/")).await?;
    /// let claim = space.claim(template!["page", ?String]).await?;
    /// claim.commit([to_tuple(&("page", "/faq"))?, to_tuple(&("words", "/", 120))?]).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// - [`Error::LeaseLost`] if the claim is lost. The commit had no effect, and another worker
    ///   gets the tuple, so this worker can continue with its next claim.
    /// - [`Error::Invalid`] if there are too many tuples, or if the claim was already committed.
    ///   Also if there are several tuples, and their access lists exclude a client that may take
    ///   the claimed tuple, because that client may have to finish the commit.
    /// - The errors of [`out`](Space::out), such as a timeout at a full quota. After
    ///   [`Effect::None`](crate::Effect::None), the claim is still held, and you can commit again.
    ///   After [`Effect::Possible`](crate::Effect::Possible), the commit takes effect completely or
    ///   not at all.
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, completely and at most once.
    pub fn commit<P: Serialize, I: IntoIterator<Item = P>>(
        &self,
        tuples: I,
    ) -> impl Future<Output = Result<(), Error>> + Send + use<'_, T, M, P, I> {
        let tuples = tuples.into_iter().take(COMMIT_TUPLES_MAX + 1);
        let tuples: Result<Vec<_>, _> = tuples.map(|tuple| to_tuple(&tuple)).collect();
        let held = &self.held;
        calls::run(async move { held.commit(tuples?).await })
    }

    /// Removes the claimed tuple. This is a [`commit`](Self::commit) without new tuples.
    ///
    /// # Errors
    ///
    /// Fails like [`commit`](Self::commit).
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn remove(&self) -> Result<(), Error> {
        calls::run(self.held.commit(Vec::new())).await
    }

    /// Releases the claim, and waits until other clients can see the tuple again. Does nothing
    /// after a commit.
    ///
    /// # Errors
    ///
    /// [`Error::LeaseLost`] if the claim was already lost. Otherwise fails like a
    /// [write](crate::Error#writes), and the tuple reappears after the TTL at the latest.
    ///
    /// # Cancel safety
    ///
    /// Once the call has begun, it finishes in the background if the future is dropped.
    pub async fn release(&self) -> Result<(), Error> {
        self.release_after(Duration::ZERO).await
    }

    /// Releases the claim, but keeps the tuple hidden for a delay of at most ten minutes, for
    /// example as a back-off. [`Space::wait_none`] still counts the tuple.
    ///
    /// # Errors
    ///
    /// Fails like [`release`](Self::release), or with [`Error::Invalid`] if the delay is too long.
    ///
    /// # Cancel safety
    ///
    /// Once the call has begun, it finishes in the background if the future is dropped.
    pub async fn release_after(&self, delay: Duration) -> Result<(), Error> {
        if delay > Lease::TTL_MAX {
            let reason = format!("a tuple can be delayed by at most {:?}", Lease::TTL_MAX);
            return Err(Error::invalid("delay")(reason));
        }
        calls::run(self.held.release(Count::Delivery, delay)).await
    }

    /// Releases the claim without counting a [delivery](Self::deliveries). Use this if the tuple is
    /// not at fault, as in a graceful shutdown.
    ///
    /// # Errors
    ///
    /// Fails like [`release`](Self::release).
    ///
    /// # Cancel safety
    ///
    /// Once the call has begun, it finishes in the background if the future is dropped.
    pub async fn put_back(&self) -> Result<(), Error> {
        calls::run(self.held.release(Count::Nothing, Duration::ZERO)).await
    }

    /// Replaces the tuple by a *dead letter*: its fields, followed by `"bts-failed"` and the
    /// reason. The letter has the access lists of the tuple, and no TTL. [`Space::wait_none`] fails
    /// while the letter exists.
    ///
    /// # Errors
    ///
    /// Fails like [`commit`](Self::commit).
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn give_up(&self, reason: &str) -> Result<(), Error> {
        calls::run(self.held.give_up(reason)).await
    }
}

/// Returns the parent of the files that a claim of this version refers to. No entry reaches this
/// high version number, so the files are kept as long as the entry exists. The parent also
/// identifies the claimed version, so that a purge can keep the files of a claim that is still
/// undecided.
pub(super) fn parent_for_claim_of(free: &VersionId) -> VersionId {
    free.at(free.version() | 1 << 63)
}

fn content_of(found: &FoundVersion) -> NewTuple {
    NewTuple {
        tuple: found.tuple.clone(),
        attributes: found.attributes.clone(),
    }
}
