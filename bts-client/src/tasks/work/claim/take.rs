//! Acquires a claim: replaces a claimable task by its next version, with compare-and-swap.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bts_core::message::FoundVersion;

use crate::access::{millis, now_ms};
use crate::error::Error;
use crate::runtime::clock::uptime;
use crate::tasks::record::tuple::InvalidEntry;
use crate::tasks::record::{Claimant, Event, Step, Task};
use crate::tasks::store::{Stored, is_interrupted};
use crate::tasks::work::context::Context;

/// A version that this worker has written.
#[derive(Clone, Debug)]
pub(super) struct Taken {
    pub(super) stored: Stored,
    /// Whether the task was at the back of the queue, because a worker had declined it.
    pub(super) was_declined: bool,
    /// Whether the task was prefetched, and has lost a claim before. Once the task has begun, the
    /// next crash must count against it.
    pub(super) is_doubtful: bool,
    /// The uptime at which the client began to write the version.
    pub(super) sent_at: Duration,
}

#[derive(Debug)]
pub(super) enum Take {
    Won(Box<Taken>),
    /// Another client won the race.
    Lost,
    /// The version was an invalid task, or the worker gave up.
    Nothing,
}

/// Tries to replace a claimable version, until `unneeded` completes.
pub(super) async fn take(
    worker: &Context,
    found: FoundVersion,
    token: u64,
    is_ahead: bool,
    unneeded: impl Future<Output = ()>,
) -> Result<Take, Error> {
    let queue = worker.queue();
    let mut taken = match successor(worker, &found, token, is_ahead) {
        Ok(taken) => taken,
        Err(invalid_entry) => {
            tokio::select! {
                biased;
                removed = Box::pin(remove(worker, &found, invalid_entry)) => removed?,
                () = unneeded => {}
            }
            return Ok(Take::Nothing);
        }
    };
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
        Some(Ok(None)) => return Ok(Take::Lost),
        Some(Err(error)) if !is_interrupted(&error) => return Err(error),
        // The read follows the request, so replicas delay their replies until the request is
        // decided (R-4.2d).
        Some(Err(_)) | None => match Box::pin(queue.current(&found.id)).await? {
            Some(own) if own.task.claim_token() == Some(token) => taken.stored = own,
            _ => return Ok(Take::Nothing),
        },
    }
    Ok(Take::Won(Box::new(taken)))
}

/// Returns the version that replaces a claimable version.
fn successor(
    worker: &Context,
    found: &FoundVersion,
    token: u64,
    is_ahead: bool,
) -> Result<Taken, InvalidEntry> {
    let queue = worker.queue();
    let mut stored = queue.verify(found)?;
    let event = event_for(worker, &stored.task, token, is_ahead);
    let Step::Next(next) = queue.next_step(&stored, &event) else {
        return Err(InvalidEntry::Malformed);
    };
    let earlier = std::mem::replace(&mut stored.task, *next);
    let was_lost = earlier.claim_token().is_some() || earlier.lost_claims() > 0;
    Ok(Taken {
        stored,
        was_declined: earlier.is_declined_at(now_ms()),
        is_doubtful: is_ahead && was_lost,
        sent_at: uptime(),
    })
}

/// Removes an invalid task. A replacement would instead count against the worker's quota, in the
/// share of a client that did not submit the task.
async fn remove(
    worker: &Context,
    found: &FoundVersion,
    invalid_entry: InvalidEntry,
) -> Result<(), Error> {
    let queue = worker.queue();
    match queue
        .entries()
        .compare_and_swap(&found.id, found.hash, None)
        .await
    {
        Err(error) if !is_interrupted(&error) => return Err(error),
        Err(_) | Ok(None) => return Ok(()),
        Ok(Some(_)) => {}
    }
    let removed = worker.invalid_removed.fetch_add(1, Ordering::Relaxed) + 1;
    if removed.is_power_of_two() {
        let writer = queue.name_of(found.signer);
        tracing::warn!(
            removed,
            "removing invalid tasks, for example a tuple by {writer}: {invalid_entry}"
        );
    }
    Ok(())
}

fn event_for(worker: &Context, task: &Task, token: u64, is_ahead: bool) -> Event {
    match task.claim_token() {
        // The worker was suspended, and another of its claims still holds the task.
        Some(earlier) if worker.has_token(earlier) => Event::Resume,
        _ if task.is_finished() => Event::Announce,
        _ => Event::Claim(Claimant {
            worker: worker.name.clone(),
            command: worker.setup.code.command,
            token,
            ttl_ms: millis(worker.settings.claim_ttl),
            is_ahead,
        }),
    }
}
