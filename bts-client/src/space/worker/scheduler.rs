//! Decides when a worker claims how many tuples, which slot gets which, and when the worker ends.
//!
//! A tuple passes through the stages `claiming`, `ready`, `running` and `ending`. Concurrent claims
//! share one demand in the client (R-4.3d), so the scheduler forms a batch by starting many at once.
//!
//! A tuple whose attempts are used up, but which is no dead letter, is a *suspect*: its last holder
//! has crashed, perhaps because of another tuple. Its claim counts no delivery until it runs alone.

use std::collections::VecDeque;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bts_core::ids::PublicKey;
use bts_core::limits::RESERVED_AT_ONCE_MAX;
use bts_core::template::Origin;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinSet};

use super::ending::{Ended, Ending, is_transient};
use super::expansion::Expansion;
use super::settings::Settings;
use super::slot::{Finished, Handler, Job, Ran, Slot, Stages};
use crate::config::Timeout;
use crate::error::Error;
use crate::runtime::clock::uptime;
use crate::runtime::{calls, host};
use crate::space::claim::{Held, Wanted};
use crate::space::{Mode, Space};
use crate::template::Template;
use crate::work::pace::PrefetchWindow;
use crate::work::thread::SlotThread;
use crate::work::{CLEAN_UP, Outcome, RETURN_TIMEOUT, Stopper, Worked};

/// The worker claims nothing while this many claims are ending, in addition to one for each slot.
const ENDING_MAX: usize = 4 * RESERVED_AT_ONCE_MAX;
/// The pause after a claim has failed, and after the second of several declines in a row.
const PAUSE: Duration = Duration::from_secs(1);
/// A commit that takes longer logs why it waits.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);
/// A time that never comes.
const NEVER: Duration = Duration::MAX;

type Futures<T> = FuturesUnordered<BoxFuture<'static, T>>;

/// A claimed tuple that waits for a slot.
struct Ready<M: Mode> {
    held: Held<M>,
    author: Option<PublicKey>,
    since: Duration,
}

pub(super) struct Scheduler<M: Mode> {
    space: Space<M>,
    wanted: Wanted,
    template: Arc<Template>,
    settings: Settings,
    handler: Handler,
    runtime: Handle,
    pace: PrefetchWindow,

    claiming: Futures<Result<Ready<M>, Error>>,
    ready: VecDeque<Ready<M>>,
    running: JoinSet<Finished<M>>,
    ending: Futures<Result<Ended, Error>>,
    free: Vec<Slot>,
    /// The slots whose handlers may not have returned yet.
    freeing: Futures<Slot>,

    /// Whether a suspect is the only tuple in `ready`, or runs.
    is_isolating: bool,
    declines_in_a_row: u32,
    paused_until: Duration,
    stages: Stages,
    /// When the current stage of the shutdown ends.
    deadline: Duration,
    result: Result<Worked, Error>,
}

impl<M: Mode> Scheduler<M> {
    pub(super) fn new(
        space: &Space<M>,
        mut wanted: Wanted,
        mut settings: Settings,
        handler: Handler,
    ) -> Result<Self, Error> {
        space.encode_template(&wanted.template)?;
        if space.template_of_letters(wanted.template.clone()).is_none() {
            let reason =
                "a dead letter needs two more fields than the template, which has too many";
            return Err(Error::invalid("template")(reason.into()));
        }
        wanted.uncounted_from = settings.attempts;
        if wanted.template.origin != Origin::default() {
            settings.expand_for = Duration::ZERO;
        }
        let slot = |number| Slot {
            number,
            thread: SlotThread::new(settings.serve),
        };
        let mut space = space.clone();
        space.entries.timeout = Timeout::ExceptWaiting(COMMIT_TIMEOUT);
        Ok(Self {
            space,
            template: Arc::new(wanted.template.clone()),
            wanted,
            settings,
            handler,
            runtime: host::runtime()?,
            pace: PrefetchWindow::new(settings.slots),
            claiming: Futures::new(),
            ready: VecDeque::new(),
            running: JoinSet::new(),
            ending: Futures::new(),
            free: (0..settings.slots).rev().map(slot).collect(),
            freeing: Futures::new(),
            is_isolating: false,
            declines_in_a_row: 0,
            paused_until: Duration::ZERO,
            stages: Stages::default(),
            deadline: NEVER,
            result: Ok(Worked::default()),
        })
    }

    pub(super) async fn run(mut self, stopper: Stopper) -> Result<Worked, Error> {
        let (mut stops, mut timer_at) = (0, NEVER);
        let (mut timer, mut emptied) = (pending().boxed(), None);
        loop {
            let now = uptime();
            if now >= self.deadline && self.stages.stopped.is_cancelled() {
                return self.result;
            } else if now >= self.deadline {
                self.stop_now();
            }
            if stops > 0 || !stopper.is_stopping() {
                self.schedule(now);
            }
            if !self.is_idle() {
                emptied = None;
            } else if self.stages.stopping.is_cancelled() {
                return self.result;
            } else if self.settings.until_empty {
                emptied.get_or_insert_with(|| self.completion());
            }
            let due = self.next_deadline(now);
            if due < timer_at {
                let shared = Arc::clone(&self.space.entries.shared);
                timer = async move { shared.sleep(due.saturating_sub(now)).await }.boxed();
                timer_at = due;
            }
            tokio::select! {
                biased;
                () = stopper.more_than(stops), if stops < 2 => {
                    stops += 1;
                    if stops == 1 { self.stop() } else { self.stop_now() }
                }
                Some(slot) = self.freeing.next() => self.free.push(slot),
                Some(finished) = self.running.join_next() => self.on_finished(finished),
                Some(claimed) = self.claiming.next() => self.on_claimed(claimed),
                Some(ended) = self.ending.next() => self.on_ended(ended),
                () = &mut timer => (timer, timer_at) = (pending().boxed(), NEVER),
                Some(completed) = async { Some(emptied.as_mut()?.await) } => {
                    emptied = None;
                    match completed {
                        Ok(()) => self.stop(),
                        Err(error) => self.fail(error),
                    }
                }
            }
        }
    }

    fn is_idle(&self) -> bool {
        self.ready.is_empty() && self.running.is_empty() && self.ending.is_empty()
    }

    fn completion(&self) -> BoxFuture<'static, Result<(), Error>> {
        let (space, template) = (self.space.without_timeout(), self.wanted.template.clone());
        async move { calls::run(space.await_completion(template)).await }.boxed()
    }

    fn next_deadline(&self, now: Duration) -> Duration {
        let patience = self.ready.front().filter(|_| !self.is_isolating);
        let patience = patience.map_or(NEVER, |ready| ready.since + self.pace.patience());
        let later = [self.pace.stale_at(), self.paused_until].into_iter();
        later
            .filter(|at| *at > now)
            .fold(patience.min(self.deadline), Duration::min)
    }

    /// Gives tuples to the free slots, and claims further ones.
    fn schedule(&mut self, now: Duration) {
        if self.is_isolating {
            if self.running.is_empty() && self.ending.is_empty() {
                self.is_isolating = !self.ready.is_empty();
                self.start_next(now);
            }
            if self.is_isolating {
                return;
            }
        }
        while self.start_next(now) {}
        let patience = self.pace.patience();
        while let Some(late) = self
            .ready
            .pop_front_if(|ready| now >= ready.since + patience)
        {
            self.pace.reset();
            self.end(late.held, Ran::Stopped);
        }
        let is_paused = now < self.paused_until || self.stages.stopping.is_cancelled();
        let ahead = self.pace.ahead(now);
        let slots = match self.declines_in_a_row {
            _ if is_paused => 0,
            0 | 1 => self.free.len() + ahead,
            _ => self.free.len().min(1),
        };
        if ahead == 0 && self.claiming.len() > slots {
            self.claiming.clear();
        }
        let wanted = slots.saturating_sub(self.ready.len() + self.claiming.len());
        if 2 * wanted >= ahead && self.ending.len() < ENDING_MAX + self.settings.slots {
            (0..wanted).for_each(|_| self.claim());
        }
    }

    fn claim(&mut self) {
        let (space, wanted) = (self.space.clone(), self.wanted.clone());
        self.claiming.push(Box::pin(async move {
            let (found, held) = calls::run(space.acquire(wanted)).await?;
            let (author, since) = (found.author(), uptime());
            Ok(Ready {
                held,
                author,
                since,
            })
        }));
    }

    fn on_claimed(&mut self, claimed: Result<Ready<M>, Error>) {
        let ready = match claimed {
            Ok(ready) => ready,
            Err(error) if is_transient(&error) || matches!(error.reason(), Error::Forgotten) => {
                if uptime() >= self.paused_until {
                    tracing::warn!("the worker waits: {error}");
                }
                self.paused_until = uptime() + PAUSE;
                return;
            }
            Err(error) => return self.fail(error),
        };
        let earlier = ready.held.deliveries - 1;
        if earlier > self.settings.attempts {
            let reason = format!(
                "none of {earlier} deliveries ended with a commit, because their workers died, or their claims were broken"
            );
            return self.end(ready.held, Ran::Returned(Outcome::GiveUp(reason)));
        }
        if earlier == self.settings.attempts {
            self.drain();
            self.is_isolating = true;
        }
        self.ready.push_back(ready);
    }

    /// Returns whether a slot has begun a tuple.
    fn start_next(&mut self, now: Duration) -> bool {
        let Some(slot) = self.free.pop_if(|_| !self.ready.is_empty()) else {
            return false;
        };
        let Ready { held, author, .. } = self.ready.pop_front().expect("it is not empty");
        // One level for each delivery isolates a descendant that crashes its workers.
        let is_lazy = held.deliveries == 1 && held.can_merge_commits();
        let budget = if is_lazy {
            self.settings.expand_for
        } else {
            Duration::ZERO
        };
        let (template, root) = (Arc::clone(&self.template), held.tuple.clone());
        let authors = (author, self.space.entries.shared.public_key());
        let job = Job {
            held,
            expansion: Expansion::new(template, root, authors, (now, budget)),
            is_alone: self.is_isolating,
            time_limit: self.settings.time_limit,
            stages: self.stages.clone(),
        };
        let running = host::inherit(job.run(slot, self.handler.clone()));
        self.running.spawn_on(running, &self.runtime);
        true
    }

    fn on_finished(&mut self, finished: Result<Finished<M>, JoinError>) {
        let Finished {
            held,
            ran,
            took,
            slot,
        } = match finished.map_err(JoinError::try_into_panic) {
            Ok(finished) => finished,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            Err(Err(_)) => return self.fail(Error::NoRuntime),
        };
        self.freeing.push(slot);
        if let Ran::Returned(Outcome::Declined(_)) = ran {
            self.pace.reset();
            self.declines_in_a_row = self.declines_in_a_row.saturating_add(1);
            if self.declines_in_a_row > 1 {
                self.paused_until = uptime() + PAUSE;
            }
        } else {
            self.declines_in_a_row = 0;
            self.pace.note_success(uptime(), took);
        }
        self.end(held, ran);
    }

    fn end(&mut self, held: Held<M>, ran: Ran) {
        let shared = Arc::clone(&self.space.entries.shared);
        let (settings, stopping) = (self.settings, self.stages.stopping.clone());
        self.ending.push(Box::pin(async move {
            let shared = &shared;
            Ending {
                held,
                shared,
                settings,
                stopping,
            }
            .run(ran)
            .await
        }));
    }

    fn on_ended(&mut self, ended: Result<Ended, Error>) {
        match (ended, &mut self.result) {
            (
                Ok(Ended::Committed {
                    handled,
                    round_trip,
                }),
                Ok(worked),
            ) => {
                worked.finished += handled;
                self.pace.note_round_trip(round_trip);
            }
            (Ok(Ended::Failed), Ok(worked)) => worked.failed += 1,
            (Ok(Ended::Lost), Ok(worked)) => worked.lost += 1,
            (Ok(_), _) => {}
            (Err(error), _) => self.fail(error),
        }
    }

    /// Cancels the claims in progress, and puts back the tuples that have no slot.
    fn drain(&mut self) {
        self.claiming.clear();
        while let Some(ready) = self.ready.pop_front() {
            self.end(ready.held, Ran::Stopped);
        }
    }

    fn stop(&mut self) {
        if !self.stages.stopping.is_cancelled() {
            self.stages.stopping.cancel();
            self.deadline = uptime().saturating_add(self.settings.grace);
            self.drain();
        }
    }

    fn stop_now(&mut self) {
        self.stop();
        if !self.stages.stopped.is_cancelled() {
            self.stages.stopped.cancel();
            self.deadline = uptime() + CLEAN_UP + RETURN_TIMEOUT;
        }
    }

    /// Ends the worker with its first error.
    fn fail(&mut self, error: Error) {
        if self.result.is_ok() {
            self.result = Err(error);
        }
        self.stop_now();
    }
}
