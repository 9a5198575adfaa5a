//! The background task (an actor) that owns the current version of a claim. The task runs on the
//! driver's thread without a timeout, so that it learns the outcome of each swap even if the caller
//! drops its future.
//!
//! The renewal, the commit and the expiry of a version compete in one consensus instance, so at
//! most one of them wins. A renewal therefore also *fences* a commit that replicas postpone, for
//! example at a full quota: once the renewal has won, no faulty replica can deliver this commit
//! late.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bts_core::content::NewTuple;
use bts_core::expiry::Expiry;
use bts_core::ids::{ContentHash, VersionId};
use bts_core::state::State;
use tokio::sync::{Mutex, OwnedMutexGuard, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::staging::{self, Staged};
use crate::access::{millis, now_ms};
use crate::config::Timeout;
use crate::entries::lease::RENEWALS;
use crate::entries::{Entries, UNDO_TIMEOUT};
use crate::error::{Effect, Error};
use crate::runtime::calls::CallState;
use crate::runtime::shutdown::ShutdownGuard;
use crate::space::{Mode, Space};

/// The handle of the task. Dropping the handle releases the claim.
#[derive(Debug)]
pub(super) struct Holder {
    requests: mpsc::UnboundedSender<Request>,
    status: watch::Receiver<Status>,
    turn: Arc<Mutex<()>>,
    /// Whether the program has the claim, so that dropping the claim counts a delivery.
    is_received: Arc<AtomicBool>,
}

/// Whether the end of a claim increases the delivery count of its tuple.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::space) enum Count {
    Delivery,
    Nothing,
}

/// A lock guard: the exclusive right to prepare a commit. The guard lives until the commit has an
/// outcome, even if the caller drops its future. Otherwise a commit could stage tuples while an
/// earlier commit turns the entry into its result, and the staged tuples would be kept as long as
/// this result exists.
#[derive(Debug)]
pub(super) struct Turn {
    _guard: OwnedMutexGuard<()>,
}

/// The swap that decides a commit.
#[derive(Debug)]
pub(super) enum Commit {
    Remove,
    Replace(NewTuple),
    /// Writes the commit record, and then reveals these tuples.
    Reveal(Staged),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    Held,
    Committed,
    /// The claim was released, has expired, or will expire.
    Lost,
}

#[derive(Debug)]
enum Action {
    Commit(Commit, Turn),
    /// Makes the tuple visible after this delay.
    Release(Count, Duration),
    /// Renews the claim, and so changes what its expiry counts.
    Renew(Count),
}

#[derive(Debug)]
struct Request {
    action: Action,
    /// The steps of the request, which explain a timeout.
    work: CallState,
    /// Cancelled when the caller stops waiting.
    abandoned: CancellationToken,
    reply: oneshot::Sender<Reply>,
}

#[derive(Debug)]
enum Reply {
    Done(Result<(), Error>),
    /// The caller has stopped waiting, and a renewal has fenced the commit.
    Fenced,
}

/// The outcome of one swap that would decide a commit.
enum Decision {
    /// The swap has won, and its replacement has this hash.
    Won(ContentHash),
    Fenced,
    Lost,
}

/// The state of the task.
struct Claimed {
    entries: Entries,
    id: VersionId,
    hash: ContentHash,
    /// Each renewal writes the same content.
    content: NewTuple,
    earlier_deliveries: u32,
    is_received: Arc<AtomicBool>,
    interval: Duration,
    renew_at: Instant,
    status: watch::Sender<Status>,
}

impl Count {
    /// Returns the state of a claim that follows this many deliveries.
    pub(super) fn claimed_after(self, earlier: u32) -> State {
        let deliveries = earlier.saturating_add(u32::from(self == Self::Delivery));
        State::Claimed { deliveries }
    }
}

impl Holder {
    /// Starts to renew a claimed version.
    pub(super) fn start<M: Mode>(
        space: &Space<M>,
        id: VersionId,
        hash: ContentHash,
        content: NewTuple,
        earlier_deliveries: u32,
    ) -> Result<Self, Error> {
        let is_received = Arc::<AtomicBool>::default();
        let interval = Duration::from_millis(space.claim_ttl_ms()) / RENEWALS;
        let (status_sender, status) = watch::channel(Status::Held);
        let claimed = Claimed {
            // The caller's handle has already checked and encoded everything that the task writes.
            entries: space.entries.with_timeout(Timeout::Never).even_if_sealed(),
            id,
            hash,
            content,
            earlier_deliveries,
            is_received: Arc::clone(&is_received),
            interval,
            renew_at: Instant::now() + interval,
            status: status_sender,
        };
        let (requests, receiver) = mpsc::unbounded_channel();
        let shared = &space.entries.shared;
        shared.spawn(claimed.run(receiver, shared.shutdown.guard()))?;
        Ok(Self {
            requests,
            status,
            turn: Arc::default(),
            is_received,
        })
    }

    pub(super) fn note_received(&self) {
        self.is_received.store(true, Ordering::Release);
    }

    pub(super) fn is_committed(&self) -> bool {
        *self.status.borrow() == Status::Committed
    }

    pub(super) fn lost(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut status = self.status.clone();
        async move {
            let ended = status.wait_for(|status| *status != Status::Held).await;
            if ended.is_ok_and(|status| *status == Status::Committed) {
                std::future::pending().await
            }
        }
    }

    fn check_held(&self) -> Result<(), Error> {
        match *self.status.borrow() {
            Status::Held => Ok(()),
            Status::Committed => Err(Error::invalid("commit")(
                "the claim is already committed".into(),
            )),
            Status::Lost => Err(Error::LeaseLost),
        }
    }

    /// Waits for the outcome of all earlier commits, within the timeout of `entries`. Fails if the
    /// claim has ended.
    pub(super) async fn turn(&self, entries: &Entries) -> Result<Turn, Error> {
        self.check_held()?;
        let call = CallState::current();
        let guard = tokio::select! {
            biased;
            guard = self.turn.clone().lock_owned() => guard,
            timeout = entries.shared.time_out(entries.timeout, &call) => return Err(timeout),
        };
        self.check_held()?;
        Ok(Turn { _guard: guard })
    }

    /// Decides and finishes a commit, within the timeout of `entries`.
    pub(super) async fn commit(
        &self,
        entries: &Entries,
        commit: Commit,
        turn: Turn,
    ) -> Result<(), Error> {
        let Some(result) = self.request(entries, Action::Commit(commit, turn)).await else {
            // The task ended before it received the request.
            return self.check_held().and(Err(Error::Closed));
        };
        result
    }

    pub(super) async fn release(
        &self,
        entries: &Entries,
        count: Count,
        delay: Duration,
    ) -> Result<(), Error> {
        self.unless_committed(entries, Action::Release(count, delay))
            .await
    }

    pub(super) async fn renew(&self, entries: &Entries, count: Count) -> Result<(), Error> {
        self.unless_committed(entries, Action::Renew(count)).await
    }

    async fn unless_committed(&self, entries: &Entries, action: Action) -> Result<(), Error> {
        entries.shared.check_process()?;
        match self.request(entries, action).await {
            Some(result) => result,
            None if self.is_committed() => Ok(()),
            None => Err(Error::LeaseLost),
        }
    }

    /// Returns `None` if the claim ended before the request began.
    async fn request(&self, entries: &Entries, action: Action) -> Option<Result<(), Error>> {
        let work = CallState::begin();
        let abandoned = CancellationToken::new();
        let abandon = abandoned.clone().drop_guard();
        let (reply, mut replied) = oneshot::channel();
        let request = Request {
            action,
            work: work.clone(),
            abandoned,
            reply,
        };
        self.requests.send(request).ok()?;
        let call = CallState::current();
        call.count_write();
        let result = tokio::select! {
            biased;
            reply = &mut replied => match reply {
                Ok(Reply::Done(result)) => Some(result),
                // Only the shutdown of the driver's runtime interrupts a request.
                Err(_) if work.effect() == Effect::Possible => Some(Err(Error::Closed.after_write())),
                Ok(Reply::Fenced) | Err(_) => None,
            },
            timeout = entries.shared.time_out(entries.timeout, &work) => {
                drop(abandon);
                Some(await_fence(entries, replied, timeout).await)
            }
        };
        let has_no_effect = |result: &Result<(), Error>| {
            result
                .as_ref()
                .is_err_and(|error| error.effect() == Effect::None)
        };
        if result.as_ref().is_none_or(has_no_effect) {
            call.discount_write();
        }
        result
    }
}

/// Sets the TTL of a claimed content, and the time that listings show. Replicas ignore this time,
/// because the TTL is short.
pub(super) fn with_times(mut claimed: NewTuple, ttl_ms: u64, written_at_ms: u64) -> NewTuple {
    claimed.attributes.get_or_insert_default().expiry = Some(Expiry {
        ttl_ms,
        written_at_ms,
        parent: None,
    });
    claimed
}

/// Waits briefly for the outcome of a request that has timed out, so that the error can rule out an
/// effect.
async fn await_fence(
    entries: &Entries,
    replied: oneshot::Receiver<Reply>,
    timeout: Error,
) -> Result<(), Error> {
    if matches!(timeout, Error::NoQuorum { .. }) {
        return Err(timeout.after_write());
    }
    tokio::select! {
        biased;
        Ok(reply) = replied => match reply {
            Reply::Done(result) => result,
            Reply::Fenced => Err(timeout),
        },
        () = entries.shared.sleep(UNDO_TIMEOUT) => Err(timeout.after_write()),
    }
}

impl Claimed {
    async fn run(
        mut self,
        mut requests: mpsc::UnboundedReceiver<Request>,
        shutdown: ShutdownGuard,
    ) {
        while *self.status.borrow() == Status::Held {
            tokio::select! {
                biased;
                request = requests.recv() => match request {
                    Some(request) => self.on_request(request).await,
                    None => self.abandon().await,
                },
                () = shutdown.requested() => self.abandon().await,
                () = sleep_until(self.renew_at) => drop(self.keep().await),
            }
        }
    }

    async fn on_request(&mut self, request: Request) {
        let steps = async {
            match request.action {
                Action::Commit(commit, _turn) => self.commit(commit, &request.abandoned).await,
                Action::Release(count, delay) => Reply::Done(self.release(count, delay).await),
                Action::Renew(count) => {
                    self.set_count(count);
                    Reply::Done(self.keep().await)
                }
            }
        };
        let reply = request.work.scope(steps).await;
        let _ = request.reply.send(reply);
    }

    /// Releases a claim that was dropped, or whose client closes.
    async fn abandon(&mut self) {
        let count = if self.is_received.load(Ordering::Acquire) {
            Count::Delivery
        } else {
            Count::Nothing
        };
        let _ = self.release(count, Duration::ZERO).await;
    }

    /// A delayed tuple is a claim that nobody renews, with the time of its expiry as its start.
    async fn release(&mut self, count: Count, delay: Duration) -> Result<(), Error> {
        self.status.send_replace(Status::Lost);
        self.set_count(count);
        let returned = if delay.is_zero() {
            self.content.patched()
        } else {
            let (ttl_ms, content) = (millis(delay), self.content.clone());
            Some(with_times(content, ttl_ms, now_ms() + ttl_ms))
        };
        let swap = self.entries.compare_and_swap(&self.id, self.hash, returned);
        swap.await?.map(drop).ok_or(Error::LeaseLost)
    }

    fn set_count(&mut self, count: Count) {
        let attributes = self.content.attributes.get_or_insert_default();
        attributes.state = count.claimed_after(self.earlier_deliveries);
    }

    /// Renews the claim, or notes its loss.
    async fn keep(&mut self) -> Result<(), Error> {
        if self.renew().await {
            return Ok(());
        }
        self.status.send_replace(Status::Lost);
        Err(Error::LeaseLost)
    }

    /// Writes the next version. Returns false if the current version was, or may have been,
    /// removed.
    async fn renew(&mut self) -> bool {
        self.renew_at = Instant::now() + self.interval;
        let renewed = Some(self.content.clone());
        let swap = self.entries.compare_and_swap(&self.id, self.hash, renewed);
        let Ok(Some(hash)) = swap.await else {
            return false;
        };
        self.id = self.id.next();
        self.hash = hash;
        true
    }

    async fn commit(&mut self, commit: Commit, abandoned: &CancellationToken) -> Reply {
        let (replacement, staged) = match commit {
            Commit::Remove => (None, None),
            Commit::Replace(new) => (Some(new), None),
            Commit::Reveal(staged) => {
                let record = self.content.clone().committed(staged.note());
                (Some(record), Some(staged))
            }
        };
        let reply = loop {
            match self.decide(replacement.clone(), abandoned).await {
                Ok(Decision::Won(hash)) => {
                    self.status.send_replace(Status::Committed);
                    let finished = self.finish(hash, staged).await;
                    return Reply::Done(finished.map_err(Error::after_write));
                }
                Ok(Decision::Fenced) if abandoned.is_cancelled() => break Reply::Fenced,
                Ok(Decision::Fenced) => {}
                Ok(Decision::Lost) => {
                    self.status.send_replace(Status::Lost);
                    break Reply::Done(Err(Error::LeaseLost));
                }
                Err(error @ Error::Malformed(_)) => break Reply::Done(Err(error)),
                // A faulty replica may still deliver the swap, so the staged tuples must stay.
                Err(error) => return Reply::Done(Err(error.after_write())),
            }
        };
        if let Some(staged) = staged {
            staged.discard(&self.entries);
        }
        reply
    }

    /// Sends the swap that decides a commit. If the swap has no outcome when the next renewal is
    /// due or the caller stops waiting, a renewal competes with the swap.
    async fn decide(
        &mut self,
        replacement: Option<NewTuple>,
        abandoned: &CancellationToken,
    ) -> Result<Decision, Error> {
        let entries = self.entries.clone();
        let id = self.id.clone();
        let mut swap = pin!(entries.compare_and_swap(&id, self.hash, replacement));
        let early = tokio::select! {
            biased;
            result = &mut swap => Some(result),
            () = sleep_until(self.renew_at) => None,
            () = abandoned.cancelled() => None,
        };
        // The client sends the renewal only if `f+1` replicas have postponed the swap.
        let result = match early {
            Some(result) => result,
            None if self.renew().await => return Ok(Decision::Fenced),
            None => swap.await,
        };
        Ok(result?.map_or(Decision::Lost, Decision::Won))
    }

    /// Reveals the staged tuples of a decided commit, and removes the commit record, which has this
    /// hash.
    async fn finish(&self, hash: ContentHash, staged: Option<Staged>) -> Result<(), Error> {
        let Some(staged) = staged else {
            return Ok(());
        };
        staged.reveal(&self.entries).await?;
        let arity = self.content.tuple.arity();
        staging::remove_record(&self.entries, &self.id.next(), hash, arity).await
    }
}
