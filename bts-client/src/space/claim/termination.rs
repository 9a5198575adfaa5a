//! Termination detection: `wait_none`. Only linearizable reads decide the result. A watch merely
//! tells the client when to read again.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use bts_core::ids::{PublicKey, Seq, Session, VersionId};
use bts_core::message::FoundVersion;
use bts_core::state::{Scope, State};
use bts_core::template::Origin;
use futures_util::TryStreamExt;

use crate::config::Timeout;
use crate::entries::watch::{Watch, WatchOptions};
use crate::error::Error;
use crate::runtime::calls::{self, CallState};
use crate::space::{Mode, Space};
use crate::template::{Query, Template};

/// The minimum time between two polls, which limits their cost while matches come and go.
const POLL_DELAY_MIN: Duration = Duration::from_millis(40);
/// The maximum time between two polls, if the watch reports nothing.
const POLL_DELAY_MAX: Duration = Duration::from_secs(1);

/// No client has this key.
const NOBODY: PublicKey = PublicKey([0; 32]);

/// Returns whether a waiter in a status report is a [`Space::wait_none`].
#[doc(hidden)]
pub fn is_wait_none(template: &Template) -> bool {
    matches!(&template.origin, Origin::Entry(entry) if *entry.origin() == NOBODY)
}

impl<M: Mode> Space<M> {
    /// Termination detection: waits until no tuple that this client may read matches. A claimed
    /// tuple counts as a match until all tuples of its commit have appeared. The call therefore
    /// detects the end of a computation in which matching tuples spawn further matching tuples.
    ///
    /// Write the first tuple before you wait. If tuples of one shape spawn tuples of another shape,
    /// wait for the parents first. If two shapes spawn each other, one template must match both
    /// shapes. Tuples that this client cannot decode or convert also count as matches.
    ///
    /// If this client has the necessary rights, the call also finishes the matching commits whose
    /// holders have died.
    ///
    /// # Errors
    ///
    /// [`Error::DeadLetter`] if no tuple matches, but a worker has [given up](crate::Claim::give_up)
    /// on one. Otherwise fails like a [read](crate::Error#reads). If tuples still match after the time of
    /// [`with_timeout`](Self::with_timeout), the error is [`Error::WaitedTooLong`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn wait_none<Q: Query>(&self, query: Q) -> Result<(), Error> {
        let template = query.template();
        tokio::select! {
            biased;
            ended = calls::run(self.await_completion(template.clone())) => ended,
            never = Box::pin(CallState::begin().scope(self.announce(&template))) => never,
        }
    }

    /// Lets the status reports of the replicas show a long wait, as a read that nothing can match.
    async fn announce(&self, template: &Template) -> ! {
        self.entries.shared.sleep(POLL_DELAY_MAX).await;
        if let Some(_permit) = self.entries.shared.awaited.direct()
            && let Ok(stored) = self.encode_template(template)
        {
            let nothing = VersionId::written(self.entries.name.clone(), NOBODY, Session(0), Seq(0));
            let stored = stored.with_origin(Origin::Entry(Box::new(nothing)));
            let entries = self.entries.with_timeout(Timeout::Never);
            let _ = entries.find(stored.with_scope(Scope::Pending), true).await;
        }
        pending().await
    }

    pub(in crate::space) async fn await_completion(&self, template: Template) -> Result<(), Error> {
        let pending = self.encode_template(&template.clone().with_scope(Scope::Pending))?;
        self.check_not_overlooked().await?;
        loop {
            self.poll_until_none(&pending).await?;
            // A letter appears before its tuple disappears, so this read misses none.
            let letters = self.dead_letters(template.clone(), Scope::Pending);
            if let Some(letter) = pin!(letters).try_next().await? {
                let (tuple, reason) = (letter.found.tuple, letter.reason);
                return Err(Error::DeadLetter { tuple, reason });
            }
            // A client may have retried a letter between the two reads.
            if self.entries.find(pending.clone(), false).await?.is_none() {
                return Ok(());
            }
        }
    }

    async fn poll_until_none(&self, pending: &Template) -> Result<(), Error> {
        // One read must see free, claimed and committed tuples, because a tuple can change its state
        // between two reads.
        let poll = || self.entries.find(pending.clone(), false);
        let mut polled = poll().await?;
        while let Some(found) = polled {
            if self.can_finish(&found) {
                Box::pin(self.finish_abandoned(found)).await?;
            } else {
                let spacing = self.entries.shared.sleep(POLL_DELAY_MIN);
                let ended = Box::pin(self.ended(pending, &found));
                tokio::select! {
                    biased;
                    () = self.sleep_between_polls() => {}
                    _ = async { tokio::join!(biased; spacing, ended) } => {}
                }
                self.entries.note_wait();
            }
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

    /// Waits until the entry of a match no longer matches, or needs a finisher. Never returns after
    /// an error, or if the client has too many waiters, so that the polls continue at their slowest
    /// rate.
    async fn ended(&self, template: &Template, found: &FoundVersion) {
        let Some(_permit) = self.entries.shared.awaited.direct() else {
            return pending().await;
        };
        let entry = Origin::Entry(Box::new(found.id.at(0)));
        let template = template.clone().with_origin(entry);
        let options = WatchOptions {
            existing: false,
            taken: true,
        };
        let has_work = |current: FoundVersion| {
            !matches!(current.state(), State::Unfinished(_)) || current.id == found.id
        };
        let watching = async {
            let mut watch = Watch::start(&self.entries, template.clone(), options).await?;
            while (self.entries.find(template.clone(), false).await?).is_some_and(has_work) {
                watch.next().await?;
                while watch.has_event() {
                    watch.next().await?;
                }
            }
            Ok::<_, Error>(())
        };
        if watching.await.is_err() {
            pending().await
        }
    }

    /// Sleeps until the next poll is due, or less if that poll would otherwise have no time left.
    async fn sleep_between_polls(&self) {
        let left = match self.entries.timeout {
            Timeout::Total(total) => CallState::current().left_of(total),
            _ => Duration::MAX,
        };
        let delay = (left / 2).clamp(POLL_DELAY_MIN, POLL_DELAY_MAX);
        self.entries.shared.sleep(delay).await;
    }
}
