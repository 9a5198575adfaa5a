//! Takes and swaps.
//!
//! The driver takes a small plain tuple in one operation. A sealed or large tuple needs further requests, which the driver's
//! callback cannot make. So the callback declines such a tuple. The client then decodes the tuple, and takes exactly this version.
//! Either way, a tuple that the caller cannot read stays in the space.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bts_core::client::{Op, Outcome, TakeCallback};
use bts_core::content::NewTuple;
use bts_core::message::FoundEntry;
use serde::Serialize;
use tokio::sync::watch;

use crate::call::Ended;
use crate::config::Timeout;
use crate::convert::{Declined, read_tuple};
use crate::error::{Effect, Error};
use crate::large::large_bytes;
use crate::space::{Mode, Space};
use crate::template::{Query, Template};
use crate::tuple::to_tuple;

const PRESENT: &str = "only `keep` and `put_back` remove the tuple, and nothing follows them";

/// A tuple that was taken. Dropping it writes the tuple again.
pub(crate) struct Taken<M: Mode> {
    space: Space<M>,
    found: Option<FoundEntry>,
    /// Makes a closing client wait.
    undelivered: watch::Receiver<()>,
}

/// The result of one operation of the driver.
enum Attempt {
    /// Nothing matches.
    Absent,
    /// The driver has taken or replaced this tuple.
    Won(FoundEntry),
    /// The decoded form of a tuple that the callback has declined.
    Left(FoundEntry),
}

impl<M: Mode> Space<M> {
    /// Takes a matching tuple, and passes it to `consume`. If that fails, writes the tuple again, with its access lists and TTL.
    /// Waits for a match if `wait` is set. Returns the result of `consume`, or `None` if nothing matches.
    pub async fn take_and_consume<Q: Query, T, E>(
        &self,
        query: Q,
        wait: bool,
        consume: impl FnOnce(Q::Found) -> Result<T, E>,
    ) -> Result<Option<Result<T, E>>, Error> {
        let Some(mut taken) = self.take_one::<Q>(query.template(), wait).await? else {
            return Ok(None);
        };
        let found = taken.found();
        let consumed = consume(read_tuple::<Q>(&found.tuple, found.author)?);
        match consumed {
            Ok(_) => drop(taken.keep()),
            Err(_) => self.finish_in_background(taken.put_back()).await?,
        }
        Ok(Some(consumed))
    }

    /// Replaces a matching tuple like [`swap`](Self::swap), but calls `with` in the caller's task. The function may therefore block or
    /// fail. For a small tuple, this costs one more round trip. If the function fails, the tuple stays. Waits for a match if `wait` is
    /// set. Returns the old tuple or the function's error, or `None` if nothing matches.
    pub async fn try_swap<Q: Query, P: Serialize, E>(
        &self,
        query: Q,
        wait: bool,
        mut with: impl FnMut(Q::Found) -> Result<P, E>,
    ) -> Result<Option<Result<Q::Found, E>>, Error> {
        let (template, began) = (query.template(), Instant::now());
        let decline = |_| TakeCallback::Check(Box::new(|_| false));
        while let Attempt::Left(old) = self.attempt(&template, wait, decline, began).await? {
            let new = match with(read_tuple::<Q>(&old.tuple, old.author)?) {
                Ok(new) => self.options.apply(to_tuple(&new)?),
                Err(error) => return Ok(Some(Err(error))),
            };
            if Box::pin(self.swap_version(&old, new)).await? {
                return Ok(Some(Ok(read_tuple::<Q>(&old.tuple, old.author)?)));
            }
            self.check_deadline(began, wait)?;
        }
        Ok(None)
    }

    /// Takes a tuple that can be converted to the caller's type.
    pub(crate) async fn take_one<Q: Query>(
        &self,
        template: Template,
        wait: bool,
    ) -> Result<Option<Taken<M>>, Error> {
        let callback = |declined: Declined| {
            let encoding = self.encoding.clone();
            TakeCallback::Check(Box::new(move |found| {
                let check = || match encoding.leaves_unchanged(&found.tuple) {
                    true => read_tuple::<Q>(&found.tuple, found.author).map(|_| Some(())),
                    false => Ok(None),
                };
                declined.guard(check).is_some()
            }))
        };
        let began = Instant::now();
        loop {
            let taken = match self.attempt(&template, wait, callback, began).await? {
                Attempt::Absent => return Ok(None),
                Attempt::Won(found) => Some(Taken::new(self.clone(), found)),
                Attempt::Left(found) => {
                    read_tuple::<Q>(&found.tuple, found.author)?;
                    Box::pin(self.take_version(found)).await?
                }
            };
            if taken.is_some() {
                return Ok(taken);
            }
            self.check_deadline(began, wait)?;
        }
    }

    /// Replaces a tuple by the one that `with` returns. Returns the old tuple.
    pub(crate) async fn swap_one<Q, P, F>(
        &self,
        template: Template,
        wait: bool,
        with: F,
    ) -> Result<Option<FoundEntry>, Error>
    where
        Q: Query,
        P: Serialize,
        F: FnMut(Q::Found) -> P + Send + 'static,
    {
        let (with, options) = (Arc::new(Mutex::new(with)), self.options.clone());
        let replace = move |found: &FoundEntry| -> Result<NewTuple, Error> {
            let old = read_tuple::<Q>(&found.tuple, found.author)?;
            let mut with = with.lock().unwrap_or_else(PoisonError::into_inner);
            Ok(options.apply(to_tuple(&with(old))?))
        };
        let callback = |declined: Declined| {
            let (encoding, replace) = (self.encoding.clone(), replace.clone());
            TakeCallback::Swap(Box::new(move |found| {
                declined.guard(|| {
                    let is_plain = encoding.leaves_unchanged(&found.tuple);
                    let new = is_plain.then(|| replace(found)).transpose()?;
                    Ok(new.filter(|new| encoding.leaves_unchanged(&new.tuple)))
                })
            }))
        };
        let began = Instant::now();
        loop {
            match self.attempt(&template, wait, callback, began).await? {
                Attempt::Absent => return Ok(None),
                Attempt::Won(old) => return Ok(Some(old)),
                Attempt::Left(old) => {
                    if Box::pin(self.swap_version(&old, replace(&old)?)).await? {
                        return Ok(Some(old));
                    }
                    self.check_deadline(began, wait)?;
                }
            }
        }
    }

    async fn attempt(
        &self,
        template: &Template,
        wait: bool,
        callback: impl Fn(Declined) -> TakeCallback,
        began: Instant,
    ) -> Result<Attempt, Error> {
        loop {
            let declined = Declined::default();
            let op = Op::Take {
                space: self.name.clone(),
                template: self.encode_template(template)?,
                wait,
                with: Some(callback(declined.clone())),
            };
            let ended = self.run(op).await;
            declined.check_panic();
            match ended {
                Ended::Outcome(Outcome::None) => return Ok(Attempt::Absent),
                Ended::Outcome(Outcome::Taken(found) | Outcome::Swapped(found)) => {
                    return Ok(Attempt::Won(found));
                }
                Ended::Outcome(Outcome::Declined(found)) => {
                    declined.check()?;
                    if let Some(found) = Box::pin(self.decode(found, template)).await? {
                        return Ok(Attempt::Left(found));
                    }
                    self.check_deadline(began, wait)?;
                }
                ended => return Err(self.error(ended)),
            }
        }
    }

    /// Fails if an operation that has lost a tuple to another client has no time left for a further attempt.
    fn check_deadline(&self, began: Instant, wait: bool) -> Result<(), Error> {
        let after = match self.timeout {
            Timeout::Total(after) => after,
            Timeout::ExceptWaiting(after) if !wait => after,
            Timeout::ExceptWaiting(_) | Timeout::Never => return Ok(()),
        };
        let name = format!("the matching tuples in {}", self.name);
        match began.elapsed() < after {
            true => Ok(()),
            false => Err(Error::Contended { name, after }),
        }
    }

    /// Replaces one version. Returns `false` if another client was faster.
    async fn swap_version(&self, old: &FoundEntry, new: NewTuple) -> Result<bool, Error> {
        let (new, uploads) = self.encode(new).await?;
        self.publish((&old.id, old.hash), new, uploads, old.id.next())
            .await
    }

    /// Takes one version. Returns `None` if another client was faster. If the caller stops waiting and the take still wins, its
    /// tuple is written again.
    async fn take_version(&self, found: FoundEntry) -> Result<Option<Taken<M>>, Error> {
        // A former member can open an old tuple, but could not put it back.
        self.check_member().await?;
        let space = self.clone();
        self.finish_in_background(async move {
            let won = space
                .without_timeout()
                .compare_and_swap(&found.id, found.hash, None)
                .await?;
            Ok(won.map(|_| Taken::new(space, found)))
        })
        .await
    }

    /// Runs a step that must not be interrupted, and waits for its result until the deadline. The step continues if the caller
    /// stops waiting, and a closing client waits for it.
    async fn finish_in_background<T: Send + 'static>(
        &self,
        step: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        let undelivered = self.shared.undelivered.subscribe();
        let running = self.shared.spawn(async move {
            let result = step.await;
            drop(undelivered);
            result
        })?;
        let after = self.timeout.duration().unwrap_or(Duration::MAX);
        let waiting = self
            .shared
            .spawn(async move { tokio::time::timeout(after, running).await })?;
        let effect = Effect::Possible;
        match waiting.await {
            Ok(Ok(Ok(result))) => result,
            Ok(Err(_)) => Err(self.error(Ended::Expired {
                after,
                effect,
                answered: [].into(),
            })),
            Ok(Ok(Err(_))) | Err(_) => Err(Error::ClosedDuringOperation(effect)),
        }
    }
}

impl<M: Mode> Taken<M> {
    fn new(space: Space<M>, found: FoundEntry) -> Self {
        Self {
            undelivered: space.shared.undelivered.subscribe(),
            space,
            found: Some(found),
        }
    }

    fn found(&self) -> &FoundEntry {
        self.found.as_ref().expect(PRESENT)
    }

    /// Returns the size of the tuple if it is large, and otherwise 0.
    pub(crate) fn large_bytes(&self) -> u64 {
        large_bytes(&self.found().tuple)
    }

    /// Returns the tuple, which then stays taken.
    pub(crate) fn keep(mut self) -> FoundEntry {
        self.found.take().expect(PRESENT)
    }

    /// Returns a future that writes the tuple again, without a deadline.
    fn put_back(&mut self) -> impl Future<Output = Result<(), Error>> + Send + use<M> {
        let FoundEntry {
            tuple, attributes, ..
        } = self.found.take().expect(PRESENT);
        let (space, undelivered) = (self.space.without_timeout(), self.undelivered.clone());
        async move {
            let written = space.encode_and_write(NewTuple { tuple, attributes }).await;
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
        let _ = self.space.shared.spawn(async move {
            if let Err(error) = writing.await {
                tracing::warn!(%error, "cannot put back the tuple of a cancelled take");
            }
        });
    }
}
