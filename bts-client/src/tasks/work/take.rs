//! Takes a claimable task, and replaces it by its next version.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bts_core::client::TakeCallback;
use bts_core::message::FoundVersion;
use bts_core::template::Template;
use tokio::time::sleep;

use super::context::{Context, Token};
use super::room::POLL_EVERY;
use crate::access::{millis, now_ms};
use crate::clock::uptime;
use crate::entries::TakeOutcome;
use crate::error::Error;
use crate::mutex::lock;
use crate::tasks::record::tuple::{Position, Stage};
use crate::tasks::record::{Claimant, Event, Step, Task, Terms};
use crate::tasks::store::{Stored, is_interrupted, next_step};

/// A version that this worker has written.
#[derive(Clone, Debug)]
pub(super) struct Taken {
    pub(super) stored: Stored,
    /// Whether it waited behind all others, because a worker had declined it.
    pub(super) was_declined: bool,
    /// The uptime at which the client began to write it.
    pub(super) sent_at: Duration,
}

/// One try to claim a task. If [`run`](Self::run) is dropped, [`abandon`](Self::abandon) finds what it has written.
#[derive(Debug)]
pub(super) struct Take {
    worker: Arc<Context>,
    pub(super) token: Token,
    progress: Arc<Mutex<Progress>>,
}

/// What the take shares with its callback, which runs in the client's driver.
#[derive(Debug, Default)]
struct Progress {
    /// The latest request replaces this version by this task.
    requested: Option<Taken>,
    is_closed: bool,
}

impl Take {
    pub(super) fn new(worker: &Arc<Context>) -> Self {
        Self {
            worker: Arc::clone(worker),
            token: worker.new_token(),
            progress: Arc::default(),
        }
    }

    /// Returns `None` if it has found nothing for which there is room, so that the caller tries again.
    pub(super) async fn run(&self) -> Result<Option<Taken>, Error> {
        let worker = &self.worker;
        let claimable = worker.in_scope(Position::Stage, Stage::Claimable);
        let others = worker.claims().saturating_sub(1);
        if worker.room.is_limited(worker.queue(), others).await? {
            return Box::pin(self.take_within_room(&claimable)).await;
        }
        tokio::select! {
            biased;
            taken = self.take(claimable, true) => taken,
            () = worker.room.limited() => self.abandon().await,
        }
    }

    /// Ends the take, and returns the task if it has claimed one. Cancel-safe.
    pub(super) async fn abandon(&self) -> Result<Option<Taken>, Error> {
        let Some(requested) = self.close() else {
            return Ok(None);
        };
        // The read follows the request, so replicas delay their replies until the request is decided (R-4.2d).
        let current = self
            .worker
            .queue()
            .current(&requested.stored.version)
            .await?;
        let own = current.filter(|it| it.task.claim_token() == Some(self.token.value));
        Ok(own.map(|stored| Taken {
            stored,
            ..requested
        }))
    }

    async fn take_within_room(&self, claimable: &Template) -> Result<Option<Taken>, Error> {
        let worker = &self.worker;
        let turn = worker.room.taking.lock().await;
        let sources = worker
            .room
            .sources(worker.queue(), claimable, worker.won_claims());
        for source in sources.await? {
            if let Some(taken) = self.take(source, false).await? {
                return Ok(Some(taken));
            }
        }
        drop(turn);
        sleep(POLL_EVERY).await;
        self.abandon().await
    }

    async fn take(&self, template: Template, wait: bool) -> Result<Option<Taken>, Error> {
        let queue = self.worker.queue();
        match queue.entries().take(template, wait, self.callback()).await {
            Ok(TakeOutcome::Won(_, Some(hash))) => {
                let mut taken = self.close().expect("the callback has made the request");
                taken.stored.advance(hash, queue.me());
                self.token.note_win();
                Ok(Some(taken))
            }
            Ok(_) => Ok(None),
            Err(error) if is_interrupted(&error) => self.abandon().await,
            Err(error) => Err(error),
        }
    }

    /// Allows no further request, and returns the latest one.
    fn close(&self) -> Option<Taken> {
        let mut progress = lock(&self.progress);
        progress.is_closed = true;
        progress.requested.clone()
    }

    fn callback(&self) -> TakeCallback {
        let worker = Arc::clone(&self.worker);
        let progress = Arc::clone(&self.progress);
        let token = self.token.value;
        TakeCallback::Swap(Box::new(move |found| {
            let mut progress = lock(&progress);
            if progress.is_closed {
                return None;
            }
            let taken = progress.requested.insert(successor(&worker, found, token));
            Some(taken.stored.next_content(&taken.stored.task))
        }))
    }
}

/// Returns what a claimable version becomes.
fn successor(worker: &Context, found: &FoundVersion, token: u64) -> Taken {
    let parsed = Stored::of(found).ok();
    let is_behind = |it: &Stored| it.task.is_declined_at(now_ms());
    let was_declined = parsed.as_ref().is_some_and(is_behind);
    let me = worker.queue().me();
    let step = parsed.map(|it| next_step(&it, &event_for(worker, &it.task, token), me));
    let task = match step {
        Some(Step::Next(task)) => *task,
        _ => {
            let queue = worker.queue();
            let error = format!(
                "{} has stored a malformed task",
                queue.name_of(found.signer)
            );
            let empty = queue.new_task(false.into(), Terms::default());
            Task::salvage(&found.tuple, empty, error, now_ms())
        }
    };
    Taken {
        stored: Stored::with(found, task),
        was_declined,
        sent_at: uptime(),
    }
}

fn event_for(worker: &Context, task: &Task, token: u64) -> Event {
    match task.claim_token() {
        // The worker has slept, and another one of its slots still runs the task.
        Some(earlier) if worker.has_token(earlier) => Event::Resume,
        _ if task.is_finished() => Event::Announce,
        _ => Event::Claim(Claimant {
            worker: worker.name.clone(),
            command: worker.setup.command,
            token,
            ttl_ms: millis(worker.settings.claim_ttl),
        }),
    }
}
