//! Ends a claim according to the outcome of its handler.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::settings::Settings;
use super::slot::Ran;
use crate::access::millis;
use crate::client::Shared;
use crate::entries::lease::Lease;
use crate::error::{Error, ErrorKind};
use crate::runtime::clock::uptime;
use crate::runtime::{calls, host};
use crate::space::Mode;
use crate::space::claim::{Count, Held};
use crate::text::show_briefly;
use crate::work::{Outcome, backoff_ms};

/// How long a declined tuple stays hidden.
const DECLINED: Duration = Duration::from_secs(10);
/// How long a failure waits for a stop. A batch system signals a worker and its programs in any
/// order.
const SIGNAL_SKEW: Duration = Duration::from_millis(500);

/// How a claim has ended.
#[derive(Debug)]
pub(super) enum Ended {
    Committed { handled: u64, round_trip: Duration },
    Failed,
    PutBack,
    Lost,
}

pub(super) struct Ending<'a, M: Mode> {
    pub(super) held: Held<M>,
    pub(super) shared: &'a Shared,
    pub(super) settings: Settings,
    pub(super) stopping: CancellationToken,
}

impl<M: Mode> Ending<'_, M> {
    /// Fails only if the worker cannot continue.
    pub(super) async fn run(self, ran: Ran) -> Result<Ended, Error> {
        match self.act_on(ran).await {
            Err(error) if matches!(error.reason(), Error::LeaseLost | Error::Forgotten) => {
                self.warn("is lost", &error.to_string());
                Ok(Ended::Lost)
            }
            ended => ended,
        }
    }

    async fn act_on(&self, ran: Ran) -> Result<Ended, Error> {
        match ran {
            Ran::Returned(Outcome::Done(expanded)) => {
                let (began, tuples) = (uptime(), &expanded.tuples);
                match self.persist(|| self.held.commit(tuples.clone())).await {
                    Err(error) if error.kind() == ErrorKind::Invalid => {
                        return self.give_up(&error.to_string()).await;
                    }
                    committed => committed?,
                }
                let round_trips = if tuples.len() > 1 { 4 } else { 1 };
                Ok(Ended::Committed {
                    handled: expanded.handled,
                    round_trip: uptime().saturating_sub(began) / round_trips,
                })
            }
            Ran::Returned(Outcome::Failed(error)) => self.fail_unless_stopping(&error, None).await,
            Ran::Returned(Outcome::RetryAfter(delay, error)) => {
                self.fail_unless_stopping(&error, Some(delay)).await
            }
            Ran::Returned(Outcome::GiveUp(error)) if !self.stopping.is_cancelled() => {
                self.give_up(&error).await
            }
            Ran::Returned(Outcome::Declined(reason)) => {
                self.warn("is declined", &reason);
                self.release(Count::Nothing, DECLINED).await?;
                Ok(Ended::PutBack)
            }
            Ran::TimeLimit(limit) => {
                let error = format!("exceeded the time limit of {limit:?}");
                self.fail(&error, None, Duration::ZERO).await
            }
            Ran::Returned(Outcome::GiveUp(_)) | Ran::Stopped => self.put_back().await,
            Ran::Lost => Err(Error::LeaseLost),
        }
    }

    async fn fail_unless_stopping(
        &self,
        error: &str,
        delay: Option<Duration>,
    ) -> Result<Ended, Error> {
        tokio::select! {
            biased;
            () = self.stopping.cancelled() => self.put_back().await,
            () = self.shared.sleep(SIGNAL_SKEW) => self.fail(error, delay, SIGNAL_SKEW).await,
        }
    }

    /// `waited` is the part of the delay that has already passed.
    async fn fail(
        &self,
        error: &str,
        delay: Option<Duration>,
        waited: Duration,
    ) -> Result<Ended, Error> {
        let attempt = self.held.deliveries;
        if attempt >= self.settings.attempts {
            return self.give_up(error).await;
        }
        self.warn(&format!("failed in attempt {attempt}"), error);
        let first_ms = self.settings.backoff.map(millis);
        let backoff = || Duration::from_millis(backoff_ms(first_ms, attempt - 1, host::random()));
        if delay > Some(Lease::TTL_MAX) {
            self.warn(
                "returns early",
                "a tuple can be delayed by at most ten minutes",
            );
        }
        let delay = delay.unwrap_or_else(backoff).min(Lease::TTL_MAX);
        self.release(Count::Delivery, delay.saturating_sub(waited))
            .await?;
        Ok(Ended::Failed)
    }

    async fn give_up(&self, reason: &str) -> Result<Ended, Error> {
        self.warn("becomes a dead letter", reason);
        self.persist(|| self.held.give_up(reason)).await?;
        Ok(Ended::Failed)
    }

    async fn put_back(&self) -> Result<Ended, Error> {
        self.release(Count::Nothing, Duration::ZERO).await?;
        Ok(Ended::PutBack)
    }

    /// A release that times out continues in the background.
    async fn release(&self, count: Count, delay: Duration) -> Result<(), Error> {
        match calls::run(self.held.release(count, delay)).await {
            Err(error) if is_transient(&error) => Ok(()),
            released => released,
        }
    }

    /// Repeats a commit through outages and full quotas. At most one of the calls takes effect.
    async fn persist<F>(&self, commit: impl Fn() -> F) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Error>>,
    {
        loop {
            match calls::run(commit()).await {
                Err(_) if self.held.is_committed() => return Ok(()),
                Err(error) if is_transient(&error) => {
                    self.warn("waits for its commit", &error.to_string());
                    self.shared.sleep(Duration::from_secs(1)).await;
                }
                committed => return committed,
            }
        }
    }

    /// Logs the last line of a reason, which usually names the cause.
    fn warn(&self, what: &str, reason: &str) {
        let cause = reason.trim_end().lines().next_back().unwrap_or_default();
        tracing::warn!("{} {what}: {cause}", show_briefly(&self.held.tuple));
    }
}

pub(super) fn is_transient(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Timeout | ErrorKind::NoQuorum)
}
