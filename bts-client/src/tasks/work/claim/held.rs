//! The state transitions that a worker applies to a task while it holds the claim, which is a
//! lease.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bts_core::file::Root;
use bts_core::ids::{ContentHash, VersionId};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::prepare::RecordContext;
use super::take::Taken;
use crate::access::{millis, now_ms};
use crate::error::{Error, ErrorKind, Unusable};
use crate::large::{self, Attached, Upload, transfer};
use crate::runtime::clock::uptime;
use crate::runtime::mutex::lock;
use crate::tasks::local::scan::sources_of;
use crate::tasks::record::tuple::OUTPUT_BYTES_MAX;
use crate::tasks::record::{
    Activity, Event, Failure, FailureKind, FailureReason, Group, Parent, Renewal, Step, Success,
    Task, batch, step,
};
use crate::tasks::store::charges;
use crate::tasks::store::{Applied, Stored, is_interrupted, presence, with_retry};
use crate::tasks::work::attempt::{Execution, OVERRUN_TIME};
use crate::tasks::work::context::Context;
use crate::tasks::work::context::Delivery;
use crate::tasks::work::workspace::Workspace;
use crate::tuple::Field;
use crate::work::Worked;

/// Number of renewals within the TTL of a claim.
const RENEWALS: u32 = 4;

#[derive(Debug)]
pub(super) struct Held {
    pub(super) worker: Arc<Context>,
    pub(super) execution: Arc<Execution>,
    /// The task as it was claimed.
    pub(super) claimed: Stored,
    /// See [`Taken::is_doubtful`].
    pub(super) is_doubtful: bool,
    sent_at: Duration,
    /// The lock serializes the steps.
    state: Mutex<State>,
    /// The charge tuple that this claim has written, and its size in bytes.
    charge: Mutex<Option<(VersionId, ContentHash, u64)>>,
}

#[derive(Debug)]
pub(super) enum State {
    /// The worker holds the claim. Contains the latest version that the worker knows.
    Holding(Stored),
    /// A step of this worker has ended the claim with this version.
    Ended(Stored),
    /// The task succeeded, and was removed because its result is not wanted.
    Discarded(Stored),
    /// This worker has removed the task without running it.
    Removed,
    /// Another client ended the claim, or the outcome of this worker's last step is unknown.
    /// Contains the task, if it exists.
    Lost(Option<Task>),
}

impl Held {
    pub(super) fn new(worker: &Arc<Context>, taken: Taken) -> Self {
        Self {
            worker: Arc::clone(worker),
            execution: Arc::new(Execution::new(&taken.stored)),
            claimed: taken.stored.clone(),
            is_doubtful: taken.is_doubtful,
            sent_at: taken.sent_at,
            state: Mutex::new(State::Holding(taken.stored)),
            charge: Mutex::default(),
        }
    }

    /// Returns the state, and the bytes of the claim's charge.
    pub(super) fn into_state(self) -> (State, u64) {
        let bytes = self.charge.into_inner().map_or(0, |(.., bytes)| bytes);
        (self.state.into_inner(), bytes)
    }

    /// Returns the time since the client began to write the claim.
    pub(super) fn age(&self) -> Duration {
        uptime().saturating_sub(self.sent_at)
    }

    pub(super) fn renewal_interval(&self) -> Duration {
        self.worker.settings.claim_ttl / RENEWALS
    }

    /// Renews the claim until a renewal fails. Renews at once when the worker is stopped, because
    /// the worker may soon be killed.
    pub(super) async fn keep_renewing(&self) -> Error {
        let mut last = Renewal::default();
        loop {
            let mut pause = self.renewal_interval();
            if self.execution.has_later_inputs() && last.cut.is_none() {
                pause = pause.min(OVERRUN_TIME + OVERRUN_TIME / 4);
            }
            tokio::select! {
                biased;
                () = tokio::time::sleep(pause) => {}
                () = self.worker.until_stopping(), if last.activity != Activity::Stopping => {}
            }
            last = self.renewal();
            self.note_start().await;
            match self.apply(&Event::Renew(last.clone())).await {
                Ok(()) => {}
                // The final step of the claim won the race against this renewal.
                Err(_) if self.has_ended().await => return std::future::pending().await,
                Err(error) => return error,
            }
        }
    }

    pub(super) async fn renew(&self) -> Result<(), Error> {
        self.apply(&Event::Renew(self.renewal())).await
    }

    fn renewal(&self) -> Renewal {
        self.execution.renewal(match self.worker.mode() {
            mode if mode.is_requested_stop() => Activity::Stopping,
            _ if self.execution.has_started() => Activity::Running,
            _ => Activity::Waiting,
        })
    }

    /// Lets the next step store when the task began to run, which may be long after its claim.
    async fn note_start(&self) {
        if self.execution.has_started()
            && let State::Holding(latest) = &mut *self.state.lock().await
        {
            let started = now_ms().saturating_sub(millis(self.execution.elapsed()));
            latest.task.history.started = Some(started);
        }
    }

    async fn has_ended(&self) -> bool {
        !matches!(*self.state.lock().await, State::Holding(_) | State::Lost(_))
    }

    /// Notes that these files of the task count against the worker's quota.
    pub(super) async fn add_files(&self, files: &[Root]) -> Result<(), Error> {
        self.add_extra_bytes(self.cost_of(files).await?).await;
        Ok(())
    }

    /// Converts file sizes to bytes of the tuple quota, because the scheduler knows only that
    /// quota. For example, a tenth of the file quota counts as a tenth of the tuple quota.
    async fn cost_of(&self, files: &[Root]) -> Result<u64, Error> {
        if files.is_empty() {
            return Ok(0);
        }
        let quota = transfer::quota(self.worker.queue().entries()).await?;
        let charged = files.iter().map(|file| file.charged_bytes());
        let bytes = charged.fold(0, u64::saturating_add);
        let part = bytes.min(quota) as f64 / quota as f64;
        Ok((part * self.worker.report().quota as f64) as u64)
    }

    /// Notes this task as the worker's latest failure.
    pub(super) fn note_failure(&self) {
        *lock(&self.worker.latest_failure) = Some(self.claimed.clone());
    }

    pub(super) async fn add_extra_bytes(&self, bytes: u64) {
        if bytes > 0
            && let State::Holding(latest) = &mut *self.state.lock().await
        {
            latest.extra_bytes += bytes;
        }
    }

    async fn fail(
        &self,
        mut failure: Failure,
        workspace: Option<Arc<Workspace>>,
    ) -> Result<Worked, Error> {
        self.note_failure();
        let output = failure.output.take();
        let limits = self.worker.setup.limits;
        let event = |failure| Event::Fail(failure, self.execution.reported(), limits);
        // Dry run: only the last attempt keeps its output, which must be stored before the step.
        let next = step(&self.claimed.task, &event(failure.clone()), 0, 0);
        let is_last = matches!(next, Step::Next(task) if task.is_finished());
        if is_last && !self.execution.is_checked {
            match Box::pin(self.store_partial_output(output, workspace, &mut failure.error)).await {
                Ok(stored) => failure.output = stored,
                Err(error) => tracing::warn!(%error, "cannot keep the output of a failed task"),
            }
        }
        self.note_start().await;
        self.apply(&event(failure)).await?;
        Ok(Worked {
            failed: 1,
            ..Worked::default()
        })
    }

    /// Uploads the partial output of a failed attempt, and returns it in the form of a result, or
    /// `None` if there is nothing. If files are omitted, appends a note to `error`.
    async fn store_partial_output(
        &self,
        mut output: Option<Field>,
        workspace: Option<Arc<Workspace>>,
        error: &mut String,
    ) -> Result<Option<Field>, Error> {
        let queue = self.worker.queue();
        let mut files = BTreeMap::new();
        if let Some(workspace) = workspace {
            let size_limit = queue.space.size_limit();
            let may_pack = self.claimed.task.history.accepts_packs;
            let partial_output = queue
                .on_disk(move |_| workspace.partial_output(size_limit, may_pack))
                .await?;
            if let Some(remark) = partial_output.remark() {
                *error = format!("{}\n{remark}", error.trim_end());
            }
            files = partial_output.files;
            if output.is_some() || !files.is_empty() {
                let manifest = queue.manifest_of(&files, Vec::new());
                output = Some(manifest.with_value(output.unwrap_or(false.into())));
            }
        }
        let Some(output) = output else {
            return Ok(None);
        };
        let delivery = Delivery {
            output,
            files: files.into_values().collect(),
            list: None,
            answer: None,
        };
        let (output, _) = self.store(&delivery).await?;
        Ok(Some(output))
    }

    /// Tries to requeue the task after an error that ends the worker. This counts as a lost claim,
    /// because the task may have caused the error, unless the program closed the client.
    pub(super) async fn give_up(&self, error: Error) -> Error {
        let event = match error.kind() {
            ErrorKind::Closed => Event::Release,
            _ => Event::Lose,
        };
        // If this fails, the claim has already ended, or will expire.
        let _ = Box::pin(self.apply(&event)).await;
        error
    }

    /// Leaves the task to other workers. An ephemeral task with named workers fails if all its
    /// workers have declined it, because its submitter is waiting.
    pub(super) async fn decline(&self, reason: String) -> Result<(), Error> {
        let task = &self.claimed.task;
        let is_awaited = matches!(task.terms.parent, Some(Parent::Heartbeat(_)))
            && self.claimed.has_signed_outcomes();
        if !task.was_declined_by(&self.worker.name) {
            tracing::warn!(
                task = self.execution.task_id,
                reason,
                "leaving a task to other workers"
            );
        } else if is_awaited && Box::pin(self.have_all_declined()).await? {
            let error = format!("no worker can run it: {reason}");
            return self
                .apply(&Event::Abort(FailureReason::Declined, error))
                .await;
        }
        let streak = self
            .worker
            .declined_in_a_row
            .fetch_add(1, Ordering::Relaxed);
        let streak = if is_awaited { 0 } else { streak };
        self.apply(&Event::Decline(reason, streak)).await
    }

    /// Records the outcomes of the first inputs. There must be at least one.
    pub(super) async fn record(
        &self,
        mut items: Vec<batch::Item>,
        record_context: RecordContext,
    ) -> Result<Worked, Error> {
        items.truncate(self.claimed.task.inputs() as usize);
        let done = items.iter().filter(|item| item.is_ok()).count();
        let failed = items.len() - done;
        let output = if self.claimed.task.is_batch() {
            batch::pack(items)
        } else {
            match items.swap_remove(0) {
                Ok(output) => output,
                Err(failure) => return self.fail(failure, record_context.workspace).await,
            }
        };
        let workspace = record_context.workspace.clone();
        let delivered = match self.delivery_of(output, record_context).await {
            Ok(delivery) => self.deliver(delivery).await,
            Err(unusable) => Err(unusable),
        };
        if let Err(unusable) = delivered {
            let why = unusable.into_defect()?;
            let mut failure = Failure::new(FailureKind::Error, why);
            failure.output = self.execution.kept_output();
            return self.fail(failure, workspace).await;
        }
        Ok(Worked {
            finished: done as u64,
            failed: failed as u64,
            lost: 0,
        })
    }

    /// Adds the returned files to an output, and encrypts the output of a checked task's run.
    /// [`Unusable::Defect`] says why the attempt failed.
    async fn delivery_of(
        &self,
        output: Field,
        record_context: RecordContext,
    ) -> Result<Delivery, Unusable> {
        let queue = self.worker.queue();
        let mut delivery = Delivery {
            output,
            files: Vec::new(),
            list: None,
            answer: None,
        };
        if let Some(workspace) = record_context.workspace {
            let is_checked = record_context.input.is_some();
            let may_pack = self.claimed.task.history.accepts_packs;
            let files = Box::pin(workspace.collect(queue, is_checked, may_pack)).await?;
            delivery.output = queue
                .manifest_of(&files, Vec::new())
                .with_value(delivery.output);
            delivery.files = files.into_values().collect();
        }
        let Some(input) = &record_context.input else {
            return Ok(delivery);
        };
        let answer = self
            .worker
            .setup
            .runs
            .answer(queue, &self.claimed, input, delivery);
        answer.ok_or(Unusable::Defect(
            "the result cannot be encrypted for the submitter".into(),
        ))
    }

    /// Applies an event, if this worker still has the claim. An expired claim remains valid until
    /// another worker claims the task, so that neither a cluster outage nor a suspended worker
    /// wastes the work.
    pub(super) async fn apply(&self, event: &Event) -> Result<(), Error> {
        let mut state = self.state.lock().await;
        while let State::Holding(latest) = &mut *state {
            match self.worker.queue().apply(latest, event).await {
                Ok(Applied::Replaced) if latest.task.claim_token().is_some() => return Ok(()),
                Ok(Applied::Replaced) => {
                    *state = State::Ended(latest.clone());
                    return Ok(());
                }
                Ok(Applied::Removed) => {
                    *state = match event {
                        Event::Remove => State::Removed,
                        _ => State::Discarded(latest.clone()),
                    };
                    return Ok(());
                }
                Ok(Applied::Stale) => *state = self.read_again(latest).await?,
                Err(error) if is_interrupted(&error) => *state = self.read_again(latest).await?,
                Ok(Applied::Impossible) => *state = State::Lost(None),
                Err(error) => return Err(error),
            }
        }
        Err(self.lost())
    }

    pub(super) fn lost(&self) -> Error {
        let id = self.execution.task_id.clone();
        Error::ClaimLost { id }
    }

    async fn read_again(&self, known: &Stored) -> Result<State, Error> {
        let current = self.worker.queue().current(&known.version).await?;
        Ok(match current {
            Some(mut own) if own.task.claim_token() == known.task.claim_token() => {
                own.extra_bytes = known.extra_bytes;
                State::Holding(own)
            }
            other => State::Lost(other.map(|stored| stored.task)),
        })
    }

    /// Stores a result, and ends the claim. [`Unusable::Defect`] says why the result cannot be
    /// stored.
    async fn deliver(&self, delivery: Delivery) -> Result<(), Unusable> {
        let task = &self.claimed.task;
        let limits = self.worker.setup.limits;
        let took = self
            .execution
            .has_started()
            .then(|| self.execution.elapsed());
        let (output, files) = if task.wants_result(limits) {
            match with_retry(|| self.store(&delivery)).await {
                Ok((output, files)) => (Some(output), files),
                Err(error)
                    if matches!(error.reason(), Error::Invalid { .. } | Error::File { .. }) =>
                {
                    let why = format!("the result cannot be stored: {}", error.reason());
                    return Err(Unusable::Defect(why));
                }
                Err(error) => return Err(Unusable::Failed(error)),
            }
        } else {
            (None, Vec::new())
        };
        let success = Success {
            answer: delivery.answer,
            output: output.clone(),
            report: self.execution.reported(),
            took_ms: took.map(millis),
            limits,
        };
        let delivered = self.apply(&Event::Succeed(success)).await;
        // Even a step with an unknown outcome may have stored the reference to the files.
        let is_unused = |state: &State| match state {
            State::Lost(task) => task.as_ref().map(|task| &task.output) != output.as_ref(),
            _ => false,
        };
        if !files.is_empty() && is_unused(&*self.state.lock().await) {
            files.into_iter().for_each(Attached::discard_in_background);
            self.remove_charge().await;
        }
        delivered.map_err(Unusable::Failed)
    }

    /// Uploads the returned files and a large output. The uploads expire when the task is removed.
    async fn store(&self, delivery: &Delivery) -> Result<(Field, Vec<Attached>), Error> {
        self.remove_charge().await;
        let queue = self.worker.queue();
        let access = &self.claimed.access;
        let mut output = delivery.output.clone();
        let files = [&delivery.files[..], delivery.list.as_slice()].concat();
        let large_output = [(&mut output, OUTPUT_BYTES_MAX)];
        let mut uploads = queue.upload(&files, large_output, access).await?;
        let mut attached = Vec::new();
        if let Some(Group::Job(_)) = self.claimed.task.terms.group {
            let returned = uploads.drain(..sources_of(&delivery.files).count());
            attached = Box::pin(self.charge(returned.collect())).await?;
        }
        let roots: Vec<_> = uploads.iter().map(Upload::root).collect();
        attached.extend(large::attach_all(uploads, &self.claimed.version.at(u64::MAX)).await?);
        self.add_files(&roots).await?;
        Ok((output, attached))
    }

    /// Attaches the returned files to a new [charge](charges), so that they expire with the charge.
    async fn charge(&self, uploads: Vec<Upload>) -> Result<Vec<Attached>, Error> {
        if uploads.is_empty() {
            return Ok(Vec::new());
        }
        let roots: Vec<_> = uploads.iter().map(Upload::root).collect();
        let bytes = self.cost_of(&roots).await?;
        let (entry, hash) = charges::write(self.worker.queue(), &self.claimed, bytes).await?;
        let parent = entry.at(u64::MAX);
        *self.charge.lock().await = Some((entry, hash, bytes));
        large::attach_all(uploads, &parent).await
    }

    /// Removes the charge for files to which no result refers. If this fails, the files expire when
    /// the task is removed.
    async fn remove_charge(&self) {
        let entries = self.worker.queue().entries();
        let charge = self.charge.lock().await.take();
        if let Some((entry, hash, _)) = charge {
            let _ = Box::pin(entries.compare_and_swap(&entry, hash, None)).await;
        }
    }

    async fn have_all_declined(&self) -> Result<bool, Error> {
        let queue = self.worker.queue();
        let task = &self.claimed.task;
        let workers = presence::list(&queue.space, Some(&queue.name)).await?;
        let mut serving = workers.iter().filter(|worker| {
            worker.serves(task.terms.group.as_ref()) && worker.may_take(&self.claimed)
        });
        let is_complete = self.worker.contact.is_steady(Instant::now());
        Ok(is_complete && serving.all(|worker| task.was_declined_by(&worker.name)))
    }
}
