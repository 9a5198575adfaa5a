//! Wins a claim. The claim belongs to the client until the program receives it, so a call that is
//! dropped counts no delivery.
//!
//! A dropped call *parks* its future in the client, and the next equal call continues this future.
//! Otherwise a `claim` in a busy `select!` loop would begin anew in each turn, and never finish.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bts_core::client::TakeCallback;
use bts_core::content::NewTuple;
use bts_core::ids::SpaceName;
use bts_core::message::FoundVersion;
use bts_core::state::Scope;
use futures_util::future::BoxFuture;

use super::foreign_seals::is_known_sealed;
use super::held::Held;
use super::holder::{Count, Holder, with_times};
use super::{content_of, parent_for_claim_of};
use crate::access::now_ms;
use crate::client::Decoding;
use crate::config::Timeout;
use crate::entries::lease::RENEWALS;
use crate::entries::{Entries, TakeOutcome};
use crate::error::{Error, ErrorKind};
use crate::large;
use crate::runtime::calls::CallState;
use crate::space::convert::{CallbackFailure, TypeCheck, check_type};
use crate::space::search::Purpose;
use crate::space::{Mode, Space};
use crate::template::{Query, Template};

/// How long a future stays parked, unless the first renewal of its claim would be due earlier.
const PARKED_MAX: Duration = Duration::from_secs(1);

/// The tuples that a caller claims.
#[derive(Clone, Debug)]
pub(in crate::space) struct Wanted {
    pub(in crate::space) template: Template,
    check_type: TypeCheck,
    /// The claim of a tuple with this many deliveries counts nothing until its holder says so.
    pub(in crate::space) uncounted_from: u32,
}

/// A claim that no caller has yet.
struct Won {
    free: FoundVersion,
    holder: Holder,
    has_files: bool,
}

/// A call that can be parked.
struct Claiming {
    future: BoxFuture<'static, Result<Won, Error>>,
    work: CallState,
    /// While this is set, the call finishes a swap that it has begun, but begins none.
    is_parked: Arc<AtomicBool>,
}

/// What two calls must have in common to continue each other: the space, the template, the address
/// of the type check, the decoding, and the TTL.
type Kind = (SpaceName, Template, usize, Decoding, u64);

/// Parks an unfinished call when it is dropped.
struct Parking<'a, M: Mode> {
    space: &'a Space<M>,
    kind: Kind,
    claiming: Option<Claiming>,
}

impl<M: Mode> Space<M> {
    pub(in crate::space) fn wanted<Q: Query>(&self, template: Template) -> Result<Wanted, Error> {
        self.check_not_raw()?;
        Ok(Wanted {
            template,
            check_type: check_type::<Q>,
            uncounted_from: u32::MAX,
        })
    }

    /// Claims a tuple. Dropping the future puts the tuple back at once.
    pub(in crate::space) async fn acquire(
        &self,
        wanted: Wanted,
    ) -> Result<(FoundVersion, Held<M>), Error> {
        Ok(self.hold_claim(self.claim_one(wanted, Arc::default()).await?))
    }

    /// Claims a tuple. Dropping the future parks it.
    pub(super) async fn claim_or_continue(
        &self,
        wanted: Wanted,
    ) -> Result<(FoundVersion, Held<M>), Error> {
        let shared = &self.entries.shared;
        shared.check_process()?;
        let (name, template) = (self.entries.name.clone(), wanted.template.clone());
        let check = wanted.check_type as usize;
        let kind = (name, template, check, self.decoding(), self.claim_ttl_ms());
        let mut parking = Parking {
            space: self,
            claiming: shared.parked.take(&kind),
            kind,
        };
        if let Some(earlier) = &mut parking.claiming {
            earlier.is_parked.store(false, Ordering::Relaxed);
            let timeout = match self.entries.timeout {
                total @ Timeout::Total(_) => total,
                _ => Timeout::Never,
            };
            let ended = tokio::select! {
                biased;
                ended = &mut earlier.future => ended,
                timeout = shared.time_out(timeout, &earlier.work) => return Err(timeout),
            };
            parking.claiming = None;
            // The timeout of the earlier call does not concern this call.
            if !ended.as_ref().is_err_and(is_due_to_timeout) {
                return Ok(self.hold_claim(ended?));
            }
        }
        let own = parking.claiming.insert(self.begin_claiming(wanted));
        let ended = (&mut own.future).await;
        parking.claiming = None;
        Ok(self.hold_claim(ended?))
    }

    fn begin_claiming(&self, wanted: Wanted) -> Claiming {
        let (space, work) = (self.clone(), CallState::current());
        let is_parked = Arc::<AtomicBool>::default();
        let seen = Arc::clone(&is_parked);
        let steps = async move { space.claim_one(wanted, seen).await };
        Claiming {
            future: Box::pin(work.clone().scope(steps)),
            work,
            is_parked,
        }
    }

    /// The receiving handle supplies the timeout of the commit, and its access lists and TTL.
    fn hold_claim(&self, won: Won) -> (FoundVersion, Held<M>) {
        let held = Held::new(self, &won.free, won.holder, won.has_files);
        (won.free, held)
    }

    async fn claim_one(&self, wanted: Wanted, is_parked: Arc<AtomicBool>) -> Result<Won, Error> {
        let (check_type, terms) = (
            wanted.check_type,
            (self.claim_ttl_ms(), wanted.uncounted_from),
        );
        let callback = |failure: CallbackFailure| {
            let (encoding, is_parked) = (self.encoding.clone(), Arc::clone(&is_parked));
            let entries = self.entries.clone();
            TakeCallback::Swap(Box::new(move |found| {
                let is_accepted = found.state().scope() == Scope::Visible
                    && !is_parked.load(Ordering::Relaxed)
                    && is_known_sealed(&entries, found) == Some(false)
                    && failure.accepts(found, &encoding, check_type);
                is_accepted.then(|| claimed(content_of(found), terms))
            }))
        };
        let template = wanted.template.with_scope(Scope::Claimable);
        let mut attempts = self.attempts(template, true, Purpose::Rewrite, check_type);
        loop {
            match attempts.next(callback).await? {
                TakeOutcome::Won(free, Some(hash)) => {
                    let content = claimed(content_of(&free), terms);
                    let earlier = free.state().deliveries();
                    return Ok(Won {
                        holder: Holder::start(self, free.id.next(), hash, content, earlier)?,
                        free,
                        has_files: false,
                    });
                }
                TakeOutcome::Declined(record, _loan) if record.state().scope() > Scope::Visible => {
                    Box::pin(self.finish_abandoned(record)).await?;
                }
                TakeOutcome::Declined(free, _loan) => {
                    if let Some(won) = Box::pin(self.claim_version(free, terms)).await? {
                        return Ok(won);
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
    async fn claim_version(&self, free: FoundVersion, terms: Terms) -> Result<Option<Won>, Error> {
        let (content, uploads) = self.encode(content_of(&free), None).await?;
        let content = claimed(content, terms);
        let files = large::attach_all(uploads, &parent_for_claim_of(&free.id)).await?;
        let space = self.clone();
        let shutdown = self.entries.shared.shutdown.guard();
        let swap = |entries: Entries| async move {
            let _shutdown = shutdown;
            let won = entries.compare_and_swap(&free.id, free.hash, Some(content.clone()));
            let Some(hash) = won.await? else {
                files
                    .into_iter()
                    .for_each(large::Attached::discard_in_background);
                return Ok(None);
            };
            let earlier = free.state().deliveries();
            Ok(Some(Won {
                holder: Holder::start(&space, free.id.next(), hash, content, earlier)?,
                free,
                has_files: !files.is_empty(),
            }))
        };
        self.entries.write_in_background(swap).await
    }
}

impl<M: Mode> Drop for Parking<'_, M> {
    fn drop(&mut self) {
        if let Some(claiming) = self.claiming.take() {
            claiming.is_parked.store(true, Ordering::Relaxed);
            let renewal = Duration::from_millis(self.space.claim_ttl_ms()) / RENEWALS;
            let shared = &self.space.entries.shared;
            shared.park(&self.kind, claiming, PARKED_MAX.min(renewal));
        }
    }
}

/// The TTL of a claim in milliseconds, and [`Wanted::uncounted_from`].
type Terms = (u64, u32);

/// Returns the content that claims a free one now.
fn claimed(free: NewTuple, (ttl_ms, uncounted_from): Terms) -> NewTuple {
    let earlier = (free.attributes.as_ref()).map_or(0, |free| free.state.deliveries());
    let mut content = with_times(free.claimed(ttl_ms), ttl_ms, now_ms());
    if earlier >= uncounted_from {
        content.attributes.get_or_insert_default().state = Count::Nothing.claimed_after(earlier);
    }
    content
}

/// A search that waits reports a match of another type only in place of a timeout.
fn is_due_to_timeout(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Timeout | ErrorKind::NoQuorum)
        || matches!(
            error.reason(),
            Error::WrongType { .. } | Error::BadValue { .. }
        )
}
