//! Claims, commits and termination detection (R-8.24).
//!
//! A claim is a lease that hides a tuple, like the visibility timeout of a message queue. A commit of
//! several tuples is a two-phase commit that the client coordinates, with the claimed entry as its
//! primary record, as in Percolator (Peng and Dabek, OSDI 2010).
//!
//! | file | responsibility |
//! |---|---|
//! | `mod.rs` | the API, and the choice between the kinds of commits |
//! | `holder.rs` | owns the claimed version: renews or releases the claim, and decides the commit |
//! | `staging.rs` | stages the new tuples, reveals them, and finishes the commits of other clients |

mod holder;
mod staging;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bts_core::client::TakeCallback;
use bts_core::content::{Attributes, NewTuple};
use bts_core::ids::{PublicKey, VersionId};
use bts_core::message::FoundVersion;
use bts_core::state::Scope;
use serde::Serialize;

use super::convert::{CallbackFailure, TypeCheck, check_type, read};
use super::encoding::Encoding;
use super::{Mode, Plain, Space};
use crate::access::millis;
use crate::config::Timeout;
use crate::entries::lease::Lease;
use crate::entries::{ENVELOPE_PREFIX, Entries, TakeOutcome};
use crate::error::Error;
use crate::large;
use crate::runtime::calls::{self, CallState};
use crate::template::{Query, Template};
use crate::tuple::{Field, Tuple, to_tuple};
use holder::{Commit, Holder};

/// The maximum number of tuples that one [commit](Claim::commit) writes.
pub const COMMIT_TUPLES_MAX: usize = 256;

/// The initial and the maximum delay between two polls of `wait_none`.
const POLL_DELAY_MIN: Duration = Duration::from_millis(10);
const POLL_DELAY_MAX: Duration = Duration::from_secs(1);

/// A lease on a tuple, returned by [`Space::claim`]. As with the visibility timeout of a message
/// queue, other operations do not see the tuple while the client renews the claim in the
/// background.
///
/// A claim ends with a [`commit`](Self::commit). Dropping the claim or closing the client releases
/// the claim instead, and the tuple reappears. If the process dies, the tuple reappears after the
/// [TTL of the claim](Space::with_lease_ttl), by default 15 seconds. The tuple then has the same
/// fields and access lists, but no [author](crate::Authored).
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

/// The part of a claim that does not depend on the type of its tuple.
#[derive(Debug)]
struct Held<M: Mode> {
    space: Space<M>,
    holder: Holder,
    /// The claimed entry, as the parent of staged tuples and files.
    entry: VersionId,
    deliveries: u32,
    /// The clients that may take the tuple, or `None` if the tuple has no access lists.
    takers: Option<Vec<PublicKey>>,
    /// Whether staged tuples or files may depend on the entry. If so, a commit should not keep the
    /// entry, because only the removal of the entry deletes these dependents.
    may_have_dependents: AtomicBool,
}

impl<M: Mode> Space<M> {
    /// Waits for a matching tuple, and claims it. Unlike [`take`](Self::take), a claim loses no
    /// tuple if the process dies.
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
    /// the call still acquires a claim after an error, the client releases the claim.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped and the client still acquires a claim, the client releases it.
    pub async fn claim<Q: Query>(&self, query: Q) -> Result<Claim<Q::Found, M>, Error> {
        let check_type: TypeCheck = match self.encoding {
            Encoding::Plain => check_unsealed_type::<Q>,
            _ => check_type::<Q>,
        };
        let (found, held) = calls::run(self.claim_one(query.template(), check_type)).await?;
        let tuple = read::<Q>(found)?;
        Ok(Claim { tuple, held })
    }

    /// Termination detection: waits until no tuple that this client may read matches. A claimed
    /// tuple counts as a match until all tuples of its commit have appeared. The call therefore
    /// detects the end of a computation in which matching tuples spawn further matching tuples.
    ///
    /// Write the first tuple before you wait. If tuples of one shape spawn tuples of another shape,
    /// wait for the parents first. If two shapes spawn each other, one template must match both
    /// shapes. Tuples that this client cannot decode or convert also count as matches.
    ///
    /// The call polls at least once a second. If this client has the necessary rights, the call
    /// also finishes the matching commits whose holders have died.
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads). If tuples still match after the time of
    /// [`with_timeout`](Self::with_timeout), the error is [`Error::WaitedTooLong`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn wait_none<Q: Query>(&self, query: Q) -> Result<(), Error> {
        calls::run(self.poll_until_none(query.template())).await
    }

    async fn claim_one(
        &self,
        template: Template,
        check_type: TypeCheck,
    ) -> Result<(FoundVersion, Held<M>), Error> {
        if matches!(self.encoding, Encoding::Raw) {
            let reason =
                "a raw handle would corrupt large and sealed tuples: use an ordinary handle";
            return Err(Error::invalid("claim")(reason.into()));
        }
        let ttl_ms = self.claim_ttl_ms();
        let callback = |failure: CallbackFailure| {
            let encoding = self.encoding.clone();
            TakeCallback::Swap(Box::new(move |found| {
                let is_free = found.state().scope() == Scope::Visible;
                let is_accepted = is_free && failure.accepts(found, &encoding, check_type);
                is_accepted.then(|| content_of(found).claimed(ttl_ms))
            }))
        };
        let mut attempts = self.attempts(template.with_scope(Scope::Claimable), true, check_type);
        loop {
            match attempts.next(callback).await? {
                TakeOutcome::Won(free, Some(hash)) => {
                    let claimed = content_of(&free).claimed(ttl_ms);
                    let holder = Holder::start(self, free.id.next(), hash, claimed)?;
                    let held = Held::new(self, &free, holder);
                    return Ok((free, held));
                }
                TakeOutcome::Declined(record, _loan) if record.state().scope() > Scope::Visible => {
                    Box::pin(self.finish_abandoned(record)).await?;
                }
                TakeOutcome::Declined(free, _loan) => {
                    if let Some(held) = Box::pin(self.claim_version(&free)).await? {
                        return Ok((free, held));
                    }
                }
                TakeOutcome::Won(_, None) | TakeOutcome::Absent => {
                    unreachable!("a swap that waits ends with a replacement")
                }
            }
        }
    }

    /// Claims exactly this decoded version. Returns `None` if another client was faster.
    ///
    /// The client encodes the tuple again, because the seal and the files of a version belong to
    /// its signer. The new files are kept as long as the entry exists, because each renewal writes
    /// another version.
    async fn claim_version(&self, free: &FoundVersion) -> Result<Option<Held<M>>, Error> {
        let (content, uploads) = self.encode(content_of(free), None).await?;
        let claimed = content.claimed(self.claim_ttl_ms());
        let files = large::attach_all(uploads, &parent_for_claim_of(&free.id)).await?;
        let has_files = !files.is_empty();
        let space = self.clone();
        let (id, hash) = (free.id.clone(), free.hash);
        let shutdown = self.entries.shared.shutdown.guard();
        let swap = |entries: Entries| async move {
            let _shutdown = shutdown;
            let won = entries.compare_and_swap(&id, hash, Some(claimed.clone()));
            let Some(hash) = won.await? else {
                files
                    .into_iter()
                    .for_each(large::Attached::discard_in_background);
                return Ok(None);
            };
            Holder::start(&space, id.next(), hash, claimed).map(Some)
        };
        let Some(holder) = self.entries.write_in_background(swap).await? else {
            return Ok(None);
        };
        let held = Held::new(self, free, holder);
        held.may_have_dependents
            .fetch_or(has_files, Ordering::Relaxed);
        Ok(Some(held))
    }

    fn claim_ttl_ms(&self) -> u64 {
        millis(self.entries.lease_ttl.unwrap_or(Lease::TTL_DEFAULT))
    }

    async fn poll_until_none(&self, template: Template) -> Result<(), Error> {
        let pending = self.encode_template(&template.with_scope(Scope::Pending))?;
        let mut delay = POLL_DELAY_MIN;
        // One read must see free, claimed and committed tuples, because a tuple can change its state
        // between two reads.
        let poll = || self.entries.find(pending.clone(), false);
        let mut polled = poll().await?;
        while let Some(found) = polled {
            if self.can_finish(&found) {
                Box::pin(self.finish_abandoned(found)).await?;
                delay = POLL_DELAY_MIN;
            }
            self.sleep_between_polls(delay).await;
            delay = POLL_DELAY_MAX.min(2 * delay);
            let name = || {
                format!(
                    "the space {}, where free or claimed tuples still match",
                    self.name()
                )
            };
            polled = poll()
                .await
                .map_err(|error| error.after_waiting_for(name))?;
        }
        Ok(())
    }

    /// Sleeps for `delay`, or less if the next poll would otherwise have no time left.
    async fn sleep_between_polls(&self, delay: Duration) {
        let entries = &self.entries;
        let left = match entries.timeout {
            Timeout::Total(total) => CallState::current().left_of(total),
            _ => Duration::MAX,
        };
        entries
            .shared
            .sleep(delay.min(left / 2).max(POLL_DELAY_MIN))
            .await;
        entries.note_wait();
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
    /// The new tuples get the access lists and the TTL of the handle that made the claim. If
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
        calls::run(self.held.holder.release(&self.held.space.entries)).await
    }
}

impl<M: Mode> Held<M> {
    fn new(space: &Space<M>, free: &FoundVersion, holder: Holder) -> Self {
        let earlier_deliveries = free.state().deliveries();
        Self {
            space: space.clone(),
            holder,
            entry: free.id.at(u64::MAX),
            deliveries: earlier_deliveries.saturating_add(1),
            takers: free.attributes.as_ref().and_then(takers_of),
            may_have_dependents: AtomicBool::new(earlier_deliveries > 0),
        }
    }

    async fn commit(&self, tuples: Vec<Tuple>) -> Result<(), Error> {
        let entries = &self.space.entries;
        entries.shared.check_process()?;
        let turn = self.holder.turn(entries).await?;
        // Nothing that the preparation writes is visible, so a failed preparation has no effect.
        let preparing = CallState::begin().scope(Box::pin(self.prepare(tuples)));
        let commit = tokio::select! {
            biased;
            prepared = preparing => prepared.map_err(Error::without_effect)?,
            () = self.holder.lost() => return Err(Error::LeaseLost),
        };
        calls::note_progress();
        self.holder.commit(entries, commit, turn).await
    }

    /// Uploads and stages everything that the commit needs before its decision.
    async fn prepare(&self, mut tuples: Vec<Tuple>) -> Result<Commit, Error> {
        let invalid = Error::invalid("commit");
        if matches!(self.space.encoding, Encoding::Plain) && tuples.iter().any(is_sealed) {
            let reason = "the last field of a tuple begins with `bts-sealed:`, which marks sealed tuples: add a further field";
            return Err(invalid(reason.into()));
        }
        let can_be_finished = self.lists_include_all_takers();
        match tuples.as_slice() {
            [] => return Ok(Commit::Remove),
            [only] if !can_be_finished || self.leaves_no_dependents(only) => {
                return self.prepare_swap(tuples.remove(0)).await;
            }
            _ => {}
        }
        if tuples.len() > COMMIT_TUPLES_MAX {
            let reason = format!("more than {COMMIT_TUPLES_MAX} tuples: split the work");
            return Err(invalid(reason));
        }
        if !can_be_finished {
            let reason = "the access lists of the new tuples exclude a client that may take the claimed tuple: widen these lists, restrict the claimed tuple, or commit only one tuple";
            return Err(invalid(reason.into()));
        }
        self.may_have_dependents.store(true, Ordering::Relaxed);
        let staged = self.space.stage(tuples, &self.entry).await?;
        Ok(Commit::Reveal(staged))
    }

    async fn prepare_swap(&self, tuple: Tuple) -> Result<Commit, Error> {
        self.space.entries.check_not_sealed().await?;
        let new = self.space.entries.options.apply(tuple);
        let (new, uploads) = self.space.encode(new, None).await?;
        let has_files = !uploads.is_empty();
        self.may_have_dependents
            .fetch_or(has_files, Ordering::Relaxed);
        large::attach_all(uploads, &self.entry).await?;
        Ok(Commit::Replace(new))
    }

    /// Returns whether the entry can be swapped for this tuple without keeping staged tuples or
    /// files alive.
    fn leaves_no_dependents(&self, tuple: &Tuple) -> bool {
        !self.may_have_dependents.load(Ordering::Relaxed) && Encoding::Plain.leaves_unchanged(tuple)
    }

    /// Returns whether each client that may finish the commit may also reveal the new tuples.
    fn lists_include_all_takers(&self) -> bool {
        let includes_takers = |list: &Vec<PublicKey>| {
            let takers = self.takers.as_ref();
            takers.is_some_and(|takers| takers.iter().all(|taker| list.contains(taker)))
        };
        let access = &self.space.entries.options.access;
        access.read.iter().chain(&access.take).all(includes_takers)
    }
}

/// Fails unless a decoded tuple has the caller's type, and is not sealed.
fn check_unsealed_type<Q: Query>(found: &FoundVersion) -> Result<(), Error> {
    if is_sealed(&found.tuple) {
        return Err(Error::BadValue {
            name: "a matching tuple".into(),
            reason: "the tuple is sealed: claim it with the sealing key".into(),
        });
    }
    check_type::<Q>(found)
}

/// Returns whether the last field of a tuple is a seal. A seal authenticates the signer, so a
/// handle without the sealing key would make the tuple unreadable by writing it again.
fn is_sealed(tuple: &Tuple) -> bool {
    matches!(tuple.fields().last(), Some(Field::Bytes(last)) if last.starts_with(ENVELOPE_PREFIX))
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

/// Returns the clients that are on both access lists, or `None` if there is no list.
fn takers_of(attributes: &Attributes) -> Option<Vec<PublicKey>> {
    let mut takers = attributes
        .take
        .clone()
        .or_else(|| attributes.read.clone())?;
    takers.retain(|taker| {
        attributes
            .read
            .iter()
            .all(|readers| readers.contains(taker))
    });
    Some(takers)
}
