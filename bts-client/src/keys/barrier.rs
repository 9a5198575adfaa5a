//! Barriers. Each party adds 1 to a counter, and waits until the count reaches the next multiple of
//! the number of parties.

use std::pin::pin;

use futures_util::future::maybe_done;
use tokio::sync::oneshot;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::counter::Counter;
use super::group::KeyGroup;
use super::key::Key;
use crate::entries::Entries;
use crate::error::{Effect, Error};
use crate::runtime::calls::{self, CallState};
use crate::runtime::shutdown::ShutdownGuard;

/// A reusable barrier, at which a number of processes wait for each other. Returned by
/// [`Space::barrier`](crate::Space::barrier).
#[derive(Clone, Debug)]
pub struct Barrier {
    keys: KeyGroup,
    arrivals: Counter,
    parties: u64,
}

/// Cancels a wait when it is dropped. The wait gets a token that delays the client's next arrival.
struct Caller<'a>(Option<oneshot::Sender<TaskTrackerToken>>, &'a TaskTracker);

impl Drop for Caller<'_> {
    fn drop(&mut self) {
        if let Some(wait) = self.0.take() {
            let _ = wait.send(self.1.token());
        }
    }
}

impl Barrier {
    pub(crate) fn new(entries: &Entries, name: &str, parties: u32) -> Self {
        // The count must not expire, and all parties must be able to change it.
        let entries = entries.unrestricted(entries.name.clone()).even_if_sealed();
        let keys = KeyGroup::new(&entries, "barrier", name);
        Self {
            arrivals: Counter(Key(keys.clone())),
            keys,
            parties: parties.max(1).into(),
        }
    }

    /// Waits until all parties have arrived. Returns the number of the round, which starts at 0.
    ///
    /// # Errors
    ///
    /// Fails like a [wait for other clients](crate::Error#keys-and-locks). The client then
    /// withdraws its arrival, so that the caller can retry. If the replicas do not confirm the
    /// withdrawal within 2 seconds, the error reports
    /// [`Effect::Possible`](crate::Effect::Possible).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the client withdraws the arrival, unless the round has ended
    /// meanwhile. The arrival stays counted if the process dies.
    pub async fn wait(&self) -> Result<u64, Error> {
        calls::run(async {
            let shared = &self.keys.entries.shared;
            let (sender, cancelled) = oneshot::channel();
            let _caller = Caller(Some(sender), &shared.withdrawals);
            let party = self.clone().attend(cancelled, shared.shutdown.guard());
            let attending = shared.spawn(CallState::current().scope(Box::pin(party)))?;
            attending.await.map_err(|_| Error::Closed.after_write())?
        })
        .await
    }

    /// Arrives, waits, and withdraws if the wait fails or is cancelled. Outlives its caller.
    async fn attend(
        self,
        cancelled: oneshot::Receiver<TaskTrackerToken>,
        shutdown: ShutdownGuard,
    ) -> Result<u64, Error> {
        let entries = &self.keys.entries;
        let mut cancelled = pin!(maybe_done(async {
            tokio::select! {
                withdrawing = cancelled => withdrawing.ok(),
                () = shutdown.requested() => None,
            }
        }));
        let call = CallState::current();
        // Without this wait, a party that repeats its call would count twice for a moment.
        tokio::select! {
            biased;
            () = &mut cancelled => return Err(Error::Closed),
            () = entries.shared.withdrawals.wait() => {}
            error = entries.shared.time_out(entries.timeout, &call) => return Err(error),
        }
        let mut arriving = pin!(self.arrivals.add(1));
        let arrivals = tokio::select! {
            biased;
            () = &mut cancelled => match call.effect() {
                Effect::None => return Err(Error::Closed),
                Effect::Possible => arriving.await?,
            },
            arrivals = &mut arriving => arrivals?,
        };
        let round = self.rounds_of(arrivals - 1);
        let ended = tokio::select! {
            biased;
            () = &mut cancelled => Err(Error::Closed),
            ended = self.wait_for_end(round) => ended,
        };
        let Err(error) = ended else {
            return Ok(round);
        };
        let barrier = Self {
            arrivals: self.arrivals.without_timeout(),
            ..self.clone()
        };
        let withdrawing = entries.shared.withdrawals.token();
        let withdrawal = async move {
            let _withdrawing = withdrawing;
            barrier.withdraw(round).await
        };
        match entries.undo(&error, withdrawal).await {
            Some(false) => Ok(round),
            Some(true) | None => Err(self.keys.after_waiting(error)),
        }
    }

    async fn wait_for_end(&self, round: u64) -> Result<(), Error> {
        let mut changes = self.keys.changes();
        while self.rounds_of(self.arrivals.get().await?) <= round {
            changes.wait(|_, _| true).await?;
        }
        Ok(())
    }

    /// Withdraws an arrival. Returns false if the round has ended meanwhile.
    async fn withdraw(&self, round: u64) -> Result<bool, Error> {
        let Counter(key) = &self.arrivals;
        key.update(|current| {
            let arrivals: i64 = current
                .value()
                .map_or(Ok(0), |field| self.keys.decode(field))?;
            let is_open = self.rounds_of(arrivals) <= round;
            Ok((
                is_open.then(|| key.content(current, arrivals.saturating_sub(1).into())),
                is_open,
            ))
        })
        .await
    }

    /// Returns how many rounds these arrivals complete.
    fn rounds_of(&self, arrivals: i64) -> u64 {
        u64::try_from(arrivals).unwrap_or(0) / self.parties
    }
}
