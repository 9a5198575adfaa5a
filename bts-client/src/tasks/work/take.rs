//! Takes a claimable task, and replaces it by its next version.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bts_core::message::FoundVersion;

use super::context::{Context, Token};
use crate::access::{millis, now_ms};
use crate::clock::uptime;
use crate::error::Error;
use crate::tasks::record::{Claimant, Event, Step, Task, Terms};
use crate::tasks::store::{Stored, is_interrupted, next_step};

/// A version that this worker has written.
#[derive(Clone, Debug)]
pub(super) struct Taken {
    pub(super) stored: Stored,
    /// Whether it waited behind all others, because a worker had declined it.
    pub(super) was_declined: bool,
    /// Whether it was claimed ahead, and a worker has died with it before. The next crash must count once the task has begun.
    pub(super) is_doubtful: bool,
    /// The uptime at which the client began to write it.
    pub(super) sent_at: Duration,
}

/// Tries to replace a claimable version. Returns `None` if another client was faster, or if `unneeded` ends before the request wins.
pub(super) async fn take(
    worker: &Context,
    found: FoundVersion,
    token: &Token,
    is_ahead: bool,
    unneeded: impl Future<Output = ()>,
) -> Result<Option<Taken>, Error> {
    let queue = worker.queue();
    let mut taken = successor(worker, &found, token.value, is_ahead);
    let content = taken.stored.next_content(&taken.stored.task);
    let swap = queue
        .entries()
        .compare_and_swap(&found.id, found.hash, Some(content));
    let swapped = tokio::select! {
        biased;
        swapped = swap => Some(swapped),
        () = unneeded => None,
    };
    match swapped {
        Some(Ok(Some(hash))) => taken.stored.advance(hash, queue.me()),
        Some(Ok(None)) => {
            worker.has_lost_a_race.store(true, Ordering::Relaxed);
            return Ok(None);
        }
        Some(Err(error)) if !is_interrupted(&error) => return Err(error),
        // The read follows the request, so replicas delay their replies until the request is decided (R-4.2d).
        Some(Err(_)) | None => match Box::pin(queue.current(&found.id)).await? {
            Some(own) if own.task.claim_token() == Some(token.value) => taken.stored = own,
            _ => return Ok(None),
        },
    }
    token.note_win();
    Ok(Some(taken))
}

/// Returns what a claimable version becomes.
fn successor(worker: &Context, found: &FoundVersion, token: u64, is_ahead: bool) -> Taken {
    let parsed = Stored::of(found).ok();
    let is_behind = |it: &Stored| it.task.is_declined_at(now_ms());
    let was_declined = parsed.as_ref().is_some_and(is_behind);
    let was_lost = |it: &Stored| it.task.claim_token().is_some() || it.task.lost_claims() > 0;
    let is_doubtful = is_ahead && parsed.as_ref().is_some_and(was_lost);
    let me = worker.queue().me();
    let step = parsed.map(|it| next_step(&it, &event_for(worker, &it.task, token, is_ahead), me));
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
        is_doubtful,
        sent_at: uptime(),
    }
}

fn event_for(worker: &Context, task: &Task, token: u64, is_ahead: bool) -> Event {
    match task.claim_token() {
        // The worker has slept, and another one of its keepers still holds the task.
        Some(earlier) if worker.has_token(earlier) => Event::Resume,
        _ if task.is_finished() => Event::Announce,
        _ => Event::Claim(Claimant {
            worker: worker.name.clone(),
            command: worker.setup.command,
            token,
            ttl_ms: millis(worker.settings.claim_ttl),
            is_ahead,
        }),
    }
}
