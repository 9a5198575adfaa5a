//! Takes and swaps.
//!
//! Before the driver takes a tuple, a callback checks that the caller can read the tuple, or
//! computes its replacement. The callback runs on the driver's thread, because asking the caller's
//! task would need a second operation, and so one more round trip.
//!
//! A callback declines a sealed or large tuple, because decoding needs further requests, which a
//! callback cannot make. The caller's task then decodes the tuple, and takes exactly this version.
//! Either way, an unreadable tuple stays in the space.
//!
//! If the caller drops its future, the current holder of the taken tuple puts it back:
//!
//! | state of the take | holder of the tuple | function |
//! |---|---|---|
//! | not decided yet | the state machine, if the take wins | `Op::put_back` |
//! | won, but the caller's task has not received the tuple | the driver | `Driver::answer` |
//! | received, but not returned to the program | [`Taken`], which can seal and upload the tuple again | `Taken::put_back` |
//!
//! In each case, the tuple is in [custody](crate::custody) until it is back.

use std::sync::{Arc, Mutex};

use bts_core::client::TakeCallback;
use bts_core::content::NewTuple;
use bts_core::message::FoundVersion;
use serde::Serialize;
use tokio::time::Instant;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::convert::{CallbackFailure, TypeCheck, check_type, read_tuple};
use super::encoding::Stream;
use super::search::{Purpose, Search};
use super::{Mode, Space};
use crate::config::Timeout;
use crate::custody::{Blocks, Ticket};
use crate::entries::{Entries, Rights, TakeOutcome};
use crate::error::{Effect, Error, ErrorKind};
use crate::large::source::Bytes;
use crate::large::{self, large_bytes};
use crate::runtime::calls;
use crate::runtime::mutex::lock;
use crate::template::{Query, Template};
use crate::tuple::{Tuple, to_tuple};

const PRESENT: &str = "only `keep` and `put_back` remove the tuple, and nothing follows them";

/// A taken tuple that the program has not received yet. Dropping this value puts the tuple back.
pub(super) struct Taken<M: Mode> {
    space: Space<M>,
    found: Option<FoundVersion>,
    /// The bytes of the streamed field, if the field was stored as a file.
    pub(super) stream: Option<Stream>,
    /// Makes `Client::close` wait until the tuple is delivered or back in the space.
    undelivered: TaskTrackerToken,
}

/// The attempts of one take or swap. A further attempt is needed if the callback declines a tuple,
/// and another client takes this tuple before the caller's task does.
pub(super) struct Attempts<'a, M: Mode> {
    space: &'a Space<M>,
    search: Search,
    /// When the first attempt began.
    began: Option<Instant>,
}

impl<M: Mode> Space<M> {
    /// Takes a matching tuple, and passes it to `consume`. If `consume` fails, the client puts the
    /// tuple back, with its access lists and TTL, but without an author. Waits for a match if
    /// `wait` is set. Returns the result of `consume`, or `None` if nothing matches.
    ///
    /// Putting the tuple back needs the right to insert. Without this right, the call fails with
    /// [`Error::Incomplete`], and the client saves the tuple in a file.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the client puts back what it has taken. Without the right to
    /// insert, it [saves](crate::guide::clients#cancelling) these tuples in a file.
    #[doc(hidden)]
    pub async fn take_and_consume<Q: Query, T, E>(
        &self,
        query: Q,
        wait: bool,
        consume: impl FnOnce(Q::Found) -> Result<T, E>,
    ) -> Result<Option<Result<T, E>>, Error> {
        calls::run(async {
            let Some(mut taken) = self.take_one::<Q>(query.template(), wait).await? else {
                return Ok(None);
            };
            let found = taken.found();
            let tuple = read_tuple::<Q>(&found.tuple, found.author())?;
            let consumed = calls::outside(|| consume(tuple));
            match consumed {
                Ok(_) => drop(taken.keep()),
                Err(_) => {
                    self.entries
                        .write_in_background(|_| taken.put_back())
                        .await?
                }
            }
            Ok(Some(consumed))
        })
        .await
    }

    /// Replaces a matching tuple like [`swap`](Self::swap), but calls `with` in the caller's task.
    /// The function may therefore block or fail. For a small tuple, this costs one more round trip.
    /// If the function fails, the tuple stays. Waits for a match if `wait` is set. Returns the old
    /// tuple or the function's error, or `None` if nothing matches.
    ///
    /// # Errors
    ///
    /// The outer error is as for [`swap`](Self::swap). The inner error is the function's error.
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn try_swap<Q: Query, P: Serialize, E>(
        &self,
        query: Q,
        wait: bool,
        mut with: impl FnMut(Q::Found) -> Result<P, E>,
    ) -> Result<Option<Result<Q::Found, E>>, Error> {
        calls::run(async {
            let mut attempts =
                self.attempts(query.template(), wait, Purpose::Take, check_type::<Q>);
            let decline = |_| TakeCallback::Check(Box::new(|_| false));
            while let TakeOutcome::Declined(old, _loan) = attempts.next(decline).await? {
                let tuple = read_tuple::<Q>(&old.tuple, old.author())?;
                let new = match calls::outside(|| with(tuple)) {
                    Ok(new) => self.entries.options.replacing(&old).apply(to_tuple(&new)?),
                    Err(error) => return Ok(Some(Err(error))),
                };
                if Box::pin(self.swap_version(&old, new)).await? {
                    return Ok(Some(Ok(read_tuple::<Q>(&old.tuple, old.author())?)));
                }
            }
            Ok(None)
        })
        .await
    }

    /// Takes a tuple that can be converted to the caller's type.
    pub(super) async fn take_one<Q: Query>(
        &self,
        template: Template,
        wait: bool,
    ) -> Result<Option<Taken<M>>, Error> {
        let callback = |failure: CallbackFailure| {
            let encoding = self.encoding.clone();
            TakeCallback::Check(Box::new(move |found| {
                failure.accepts(found, &encoding, check_type::<Q>)
            }))
        };
        let mut attempts = self.attempts(template, wait, Purpose::Take, check_type::<Q>);
        loop {
            let taken = match attempts.next(callback).await? {
                TakeOutcome::Absent => return Ok(None),
                TakeOutcome::Won(found, _) => Some(Taken::new(self.clone(), found, None)),
                TakeOutcome::Declined(found, _loan) => Box::pin(self.take_version(found)).await?,
            };
            if taken.is_some() {
                return Ok(taken);
            }
        }
    }

    /// Replaces a tuple by the tuple that `with` returns. Returns the old tuple.
    pub(super) async fn swap_one<Q, P, F>(
        &self,
        template: Template,
        wait: bool,
        with: F,
    ) -> Result<Option<FoundVersion>, Error>
    where
        Q: Query,
        P: Serialize,
        F: FnMut(Q::Found) -> P + Send + 'static,
    {
        let (with, options) = (Arc::new(Mutex::new(with)), self.entries.options.clone());
        let replace = move |found: &FoundVersion| -> Result<NewTuple, Error> {
            let old = read_tuple::<Q>(&found.tuple, found.author())?;
            let mut with = lock(&with);
            Ok(options.replacing(found).apply(to_tuple(&with(old))?))
        };
        let callback = |failure: CallbackFailure| {
            let (encoding, replace) = (self.encoding.clone(), replace.clone());
            TakeCallback::Swap(Box::new(move |found| {
                failure.catch(|| {
                    let is_plain = encoding.leaves_unchanged(&found.tuple);
                    let new = is_plain.then(|| replace(found)).transpose()?;
                    Ok(new.filter(|new| encoding.leaves_unchanged(&new.tuple)))
                })
            }))
        };
        let mut attempts = self.attempts(template, wait, Purpose::Take, check_type::<Q>);
        loop {
            match attempts.next(callback).await? {
                TakeOutcome::Absent => return Ok(None),
                TakeOutcome::Won(old, _) => return Ok(Some(old)),
                TakeOutcome::Declined(old, _loan) => {
                    if Box::pin(self.swap_version(&old, replace(&old)?)).await? {
                        return Ok(Some(old));
                    }
                }
            }
        }
    }

    pub(super) fn attempts(
        &self,
        template: Template,
        wait: bool,
        purpose: Purpose,
        check_type: TypeCheck,
    ) -> Attempts<'_, M> {
        let search = Search {
            template,
            wait,
            purpose,
            check_type,
        };
        Attempts {
            space: self,
            search,
            began: None,
        }
    }

    /// Replaces exactly this version of an entry. Returns `false` if another client was faster.
    pub(super) async fn swap_version(
        &self,
        old: &FoundVersion,
        new: NewTuple,
    ) -> Result<bool, Error> {
        let (new, uploads) = self.encode(new, None).await?;
        let parent = old.id.next();
        let swap = large::swap(&self.entries, &old.id, old.hash, new, uploads, parent);
        Ok(swap.await?.is_some())
    }

    /// Takes exactly this version of an entry. Returns `None` if another client was faster. If the
    /// caller stops waiting and the take still wins, the client puts the tuple back.
    async fn take_version(&self, mut found: FoundVersion) -> Result<Option<Taken<M>>, Error> {
        // A former member of a sealed space can open an old tuple, but could not seal it again to
        // put it back.
        self.check_member().await?;
        // The client needs its own copy first, because the file is deleted with the tuple.
        let stream = match self.streamed_reference(&found.tuple) {
            None => None,
            Some((position, reference)) => match self.spool(reference).await? {
                Some(bytes) => Some((position, bytes)),
                None => return Ok(None),
            },
        };
        let space = self.clone();
        let undelivered = self.entries.shared.undelivered.token();
        // Sharing the tuple avoids a copy of a large value.
        let tuple = Arc::new(Tuple(std::mem::take(&mut found.tuple.0)));
        let ticket = self.begin_custody(Arc::clone(&tuple), stream.clone());
        let _awaiting = ticket.awaited();
        let take = |entries: Entries| async move {
            let _undelivered = undelivered;
            let won = entries.compare_and_swap(&found.id, found.hash, None).await;
            let may_have_won = |error: &Error| {
                error.effect() == Effect::Possible && error.kind() != ErrorKind::Refused
            };
            if !won.as_ref().is_err_and(may_have_won) {
                ticket.end();
            }
            Ok(won?.map(|_| {
                found.tuple = Arc::unwrap_or_clone(tuple);
                Taken::new(space, found, stream)
            }))
        };
        let rights = self
            .entries
            .check_rights(&self.entries.name, Rights::Insert);
        if !self.entries.timeout.awaits_decision(rights.is_ok()) {
            return self.entries.write_in_background(take).await;
        }
        let patient = self.entries.with_timeout(Timeout::Never);
        let taken = patient.write_in_background(take).await;
        self.entries.note_wait();
        taken
    }

    fn begin_custody(&self, tuple: Arc<Tuple>, stream: Option<Stream>) -> Ticket {
        let stream = stream.map(|(position, bytes)| (position, bytes as Arc<dyn Blocks>));
        let Entries { shared, name, .. } = &self.entries;
        shared.custodies.begin(name, tuple, stream)
    }
}

impl Blocks for Bytes {
    fn read(&self, index: u64) -> Result<Vec<u8>, Error> {
        self.block(index)
    }
}

impl<M: Mode> Attempts<'_, M> {
    /// Runs one take or swap in the driver. If the callback declines a tuple, returns the decoded
    /// form of a match that has the caller's type.
    pub(super) async fn next(
        &mut self,
        callback: impl Fn(CallbackFailure) -> TakeCallback,
    ) -> Result<TakeOutcome, Error> {
        self.check_timeout()?;
        let (space, failure) = (self.space, CallbackFailure::default());
        let stored = space.encode_template(&self.search.template)?;
        let with = callback(failure.clone());
        let outcome = space.entries.take(stored, self.search.wait, with).await;
        let checked = failure.check();
        let (found, loan) = match outcome? {
            TakeOutcome::Declined(found, loan) => (found, loan),
            TakeOutcome::Absent => {
                space.check_not_overlooked().await?;
                return Ok(TakeOutcome::Absent);
            }
            won => return Ok(won),
        };
        // The next take of this client may be able to use a tuple of another type.
        let loan = checked.is_ok().then_some(loan);
        match checked {
            Ok(()) | Err(Error::BadValue { .. } | Error::WrongType { .. }) => {}
            Err(error) => return Err(error),
        }
        let decoded = Box::pin(space.decode_any(found, &self.search)).await?;
        Ok(decoded.map_or(TakeOutcome::Absent, |found| {
            let loan = loan.unwrap_or_else(|| space.entries.shared.loan(found.id.clone()));
            TakeOutcome::Declined(found, loan)
        }))
    }

    /// Fails if earlier attempts have used up the timeout.
    fn check_timeout(&mut self) -> Result<(), Error> {
        let Some(began) = self.began else {
            self.began = Some(Instant::now());
            return Ok(());
        };
        self.space.check_timeout(began, self.search.wait)
    }
}

impl<M: Mode> Taken<M> {
    fn new(space: Space<M>, found: FoundVersion, stream: Option<Stream>) -> Self {
        Self {
            stream,
            undelivered: space.entries.shared.undelivered.token(),
            space,
            found: Some(found),
        }
    }

    pub(super) fn found(&self) -> &FoundVersion {
        self.found.as_ref().expect(PRESENT)
    }

    /// Returns the size of the tuple if it is large, and otherwise 0.
    pub(super) fn large_bytes(&self) -> u64 {
        large_bytes(&self.found().tuple)
    }

    /// Returns the tuple for delivery to the program. The client no longer puts it back.
    pub(super) fn keep(mut self) -> FoundVersion {
        self.found.take().expect(PRESENT)
    }

    /// Returns a future that puts the tuple back, without a timeout.
    pub(super) fn put_back(&mut self) -> impl Future<Output = Result<(), Error>> + Send + use<M> {
        let new = self.found.take().expect(PRESENT).into_put_back();
        let (mut space, undelivered) = (self.space.without_timeout(), self.undelivered.clone());
        space.entries = space.entries.even_if_sealed();
        let stream = self.stream.take();
        let ticket = space.begin_custody(new.tuple.clone().into(), stream.clone());
        async move {
            let written = loop {
                match space.encode_and_write(new.clone(), stream.clone()).await {
                    // Retries, because nothing was written, and this is the only copy.
                    Err(error) if matches!(error.reason(), Error::UploadStalled) => {}
                    written => break written,
                }
            };
            match written {
                Ok(_) => ticket.end(),
                Err(_) => drop(ticket),
            }
            drop(undelivered);
            written.map(drop)
        }
    }
}

impl<M: Mode> Drop for Taken<M> {
    fn drop(&mut self) {
        if self.found.is_none() {
            return;
        }
        let writing = self.put_back();
        // `spawn` fails in a forked process, whose parent still owns the tuple.
        let _ = self.space.entries.shared.spawn(async move {
            if let Err(error) = writing.await {
                tracing::warn!(%error, "cannot put back the tuple of a cancelled take; saving it");
            }
        });
    }
}
