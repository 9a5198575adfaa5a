//! Reads tasks, and applies state transitions to them with compare-and-swap.

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bts_core::client::TakeCallback;
use bts_core::content::NewTuple;
use bts_core::hash::Digest;
use bts_core::ids::{ContentHash, PublicKey, VersionId};
use bts_core::message::{FoundVersion, JournalEvent};
use bts_core::template::{Origin, Template};
use ed25519_dalek::SigningKey;
use futures_util::{Stream, StreamExt, TryStreamExt};
use uuid::{Uuid, Version};

use super::validated::{self, Skipped};
use crate::access::{Access, now_ms};
use crate::entries::{Entries, TakeOutcome};
use crate::error::{Error, Unusable};
use crate::large::reference::{Reference, is_reference};
use crate::runtime::calls;
use crate::runtime::host;
use crate::space::Space;
use crate::tasks::local::files::Files;
use crate::tasks::record::tuple::{self, InvalidEntry, Phase, Position, Storage, TASK, VERSION};
use crate::tasks::record::{
    Event, PLACES_PER_MS, Parent, Step, Task, TaskState, Terms, UNTIL_READ, check_queue, log, step,
};
use crate::tuple::Field;

/// Number of tasks that a bulk operation handles concurrently.
pub(crate) const CONCURRENT: usize = 64;
/// The first field of a heartbeat, whose removal makes the tasks of a process expire. The
/// heartbeat's token follows.
pub(crate) const HEARTBEAT: &str = "task heartbeat";
pub(crate) const HEARTBEAT_FIELDS: usize = 2;
/// Polling back-off: a client that waits for an entry checks that the entry still exists after the
/// elapsed time divided by this number, clamped to the limits below.
const RECHECK_DIVISOR: u32 = 4;
const RECHECK_MIN: Duration = Duration::from_secs(2);
const RECHECK_MAX: Duration = Duration::from_secs(120);

#[derive(Clone, Debug)]
pub(crate) struct Queue {
    pub(crate) space: Space,
    pub(crate) name: String,
    /// The only submitters whose tasks a worker runs, sorted. With `None`, a worker runs all tasks.
    pub(crate) trusted: Option<Arc<[PublicKey]>>,
    pub(crate) files: Arc<Files>,
    /// Whether this client key is known to have no task of format 23 here.
    pub(crate) holds_none: Arc<AtomicBool>,
}

/// One version of a task whose submitter is [verified](Queue::verify).
#[derive(Clone, Debug)]
pub(crate) struct Stored {
    pub(crate) version: VersionId,
    pub(crate) hash: ContentHash,
    pub(crate) author: Option<PublicKey>,
    /// The client that signed the outcome, if the task is finished and names its workers.
    pub(crate) finisher: Option<PublicKey>,
    /// The submitter's access lists, which no transition changes.
    pub(crate) access: Access,
    /// The bytes of tuple quota that this client is known to be charged for the task's files and
    /// log. A reference is no proof of a charge.
    pub(crate) extra_bytes: u64,
    pub(crate) task: Task,
}

/// The result of [`Queue::apply`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Applied {
    Replaced,
    Removed,
    /// The event cannot happen in this status.
    Impossible,
    /// The version was already replaced or removed.
    Stale,
}

impl Stored {
    /// Returns the client that created the entry, and signed the task for the entry.
    pub(crate) fn submitter(&self) -> PublicKey {
        *self.version.origin()
    }

    /// Returns whether a client is the submitter or a named worker, or the task names no workers.
    pub(crate) fn may_change(&self, client: PublicKey) -> bool {
        client == self.submitter() || self.access.lets_take(client)
    }

    /// Returns whether the workers sign the outcome and the log. The runs of a checked task are
    /// excluded, because their answers are signed separately.
    pub(crate) fn has_signed_outcomes(&self) -> bool {
        self.access.take.is_some() && self.task.run_of().is_none()
    }

    /// Returns the client that is known to have claimed or finished the task.
    pub(crate) fn worker(&self) -> Option<PublicKey> {
        let author = self.author.filter(|_| !self.task.history.is_passed_on);
        self.finisher.or(author)
    }

    /// Returns the bytes of its author's quota that this version of the task uses.
    pub(crate) fn size_of(&self, task: &Task) -> u64 {
        task.size(self.extra_bytes + self.access.charged_bytes())
    }

    /// Returns the name of the task's log. All runs of a checked task share one name.
    pub(crate) fn log_name(&self) -> String {
        match &self.task.terms.parent {
            Some(Parent::Task(entry, _)) => log::name_of(entry),
            _ => log::name_of(&self.version),
        }
    }

    /// Returns the content that replaces this version with `next`.
    pub(crate) fn next_content(&self, next: &Task) -> NewTuple {
        next.content(Storage {
            access: &self.access,
            submitter: self.submitter(),
            size: self.size_of(next),
            now: now_ms(),
        })
    }

    /// Records that this client replaced the version.
    pub(crate) fn advance(&mut self, hash: ContentHash, me: PublicKey) {
        self.version = self.version.next();
        self.hash = hash;
        self.author = Some(me);
        let is_signed = self.has_signed_outcomes() && self.task.is_finished();
        self.finisher = is_signed.then(|| self.finisher.unwrap_or(me));
    }
}

impl Queue {
    pub(crate) fn new(space: &Space, name: &str) -> Self {
        let mut space = space.clone();
        // A task with an empty take list could never finish.
        if let Some(workers) = &mut space.entries.options.access.take
            && workers.is_empty()
        {
            workers.push(space.entries.shared.public_key());
        }
        Self {
            space,
            name: name.into(),
            trusted: None,
            files: Arc::default(),
            holds_none: Arc::default(),
        }
    }

    pub(crate) fn check_name(&self) -> Result<(), Error> {
        check_queue(&self.name).map_err(Error::invalid("queue name"))
    }

    pub(crate) fn without_timeout(&self) -> Self {
        Self {
            space: self.space.without_timeout(),
            ..self.clone()
        }
    }

    pub(crate) fn entries(&self) -> &Entries {
        &self.space.entries
    }

    /// Returns the access lists of new tasks.
    pub(crate) fn access(&self) -> Access {
        let mut take = self.entries().options.access.take.clone();
        take.iter_mut().for_each(Vec::dedup);
        let read = self.readers_with(take.as_deref());
        Access { read, take }
    }

    /// Returns the read list of a new task. A task that names its workers is private to them.
    pub(crate) fn readers_with(&self, workers: Option<&[PublicKey]>) -> Option<Vec<PublicKey>> {
        let options = &self.entries().options;
        let chosen = options.access.read.as_ref();
        if chosen.is_none() && (options.unlisted.read || workers.is_none()) {
            return None;
        }
        let all = chosen
            .into_iter()
            .flatten()
            .chain(workers.unwrap_or_default());
        let all: BTreeSet<_> = all.copied().chain([self.me()]).collect();
        Some(all.into_iter().collect())
    }

    /// Sleeps without using a timer of the caller's runtime, which may shut down first.
    pub(crate) async fn sleep(&self, duration: Duration) {
        self.entries().shared.sleep(duration).await;
    }

    pub(crate) fn me(&self) -> PublicKey {
        self.entries().shared.public_key()
    }

    pub(crate) fn signing_key(&self) -> SigningKey {
        self.entries().shared.config.identity.signing_key().clone()
    }

    /// Returns the name of a client in the cluster file, or else its public key.
    pub(crate) fn name_of(&self, key: PublicKey) -> String {
        let name = self.entries().shared.name_of(key);
        name.unwrap_or_else(|| key.to_string())
    }

    /// Parses the name of a job or task into its submitter and its plain name. `NAME` belongs to
    /// this client key, and `CLIENT/NAME` to the given client. `what` describes the text in errors.
    pub(crate) fn resolve<'a>(
        &self,
        what: &'static str,
        text: &'a str,
    ) -> Result<(PublicKey, &'a str), Error> {
        let Some((client, name)) = text.split_once('/') else {
            return Ok((self.me(), text));
        };
        match self.entries().shared.public_key_of(client) {
            Some(key) => Ok((key, name)),
            None => Err(Error::invalid(what)(format!(
                "{client:?} in {text:?} is neither the name nor the public key of a client"
            ))),
        }
    }

    /// Reverses [`resolve`](Self::resolve).
    pub(crate) fn qualify(&self, submitter: PublicKey, name: &str) -> String {
        if submitter == self.me() {
            name.into()
        } else {
            format!("{}/{name}", self.name_of(submitter))
        }
    }

    /// Returns a new task with a new id.
    pub(crate) fn new_task(&self, input: Field, mut terms: Terms) -> Task {
        if terms.parent.is_none() {
            terms.limits.keep_ms.get_or_insert(UNTIL_READ);
        }
        Task::new(&self.name, Self::new_id(), input, terms, self.next_place())
    }

    /// Generates an id: a UUID of version 8, with the fields of version 7 (RFC 9562).
    pub(crate) fn new_id() -> String {
        let id = uuid::Builder::from_unix_timestamp_millis(now_ms(), &host::random());
        id.with_version(Version::Custom).into_uuid().to_string()
    }

    /// Returns whether an id has the format of a [generated](Self::new_id) id. Callers cannot
    /// choose ids of this format, so a generated id is unique among a submitter's tasks.
    pub(crate) fn is_generated(id: &str) -> bool {
        Uuid::try_parse(id).is_ok_and(|id| id.get_version() == Some(Version::Custom))
    }

    /// Returns the current time as a *place* (a sort key) in a queue. The places of one client
    /// increase monotonically.
    pub(crate) fn next_place(&self) -> u64 {
        let next = &self.entries().shared.next_place;
        next.fetch_max(now_ms().saturating_mul(PLACES_PER_MS), Ordering::Relaxed);
        next.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the template for the tasks of this queue that have these fields, in any format
    /// version.
    pub(crate) fn tasks<const N: usize>(&self, fields: [(Position, Field); N]) -> Template {
        let kind = (Position::Kind, TASK.into());
        let queue = (Position::Queue, self.name.as_str().into());
        tuple::template([kind, queue].into_iter().chain(fields))
    }

    /// Returns the template for the tasks and runs of this queue that have these fields, and that
    /// this release understands.
    pub(crate) fn work(&self, fields: impl IntoIterator<Item = (Position, Field)>) -> Template {
        let version = (Position::Version, VERSION.into());
        let queue = (Position::Queue, self.name.as_str().into());
        tuple::template([version, queue].into_iter().chain(fields))
    }

    pub(crate) fn in_state(&self, state: TaskState) -> Template {
        self.tasks([(Position::State, state.name().into())])
    }

    pub(crate) fn with_id(&self, id: &str) -> Template {
        self.tasks([(Position::Id, id.into())])
    }

    /// Reads a matching task that passes `is_wanted`.
    pub(crate) async fn find_among(
        &self,
        template: Template,
        is_wanted: impl Fn(&Stored) -> bool,
    ) -> Result<Option<Stored>, Error> {
        let verify = |found: &FoundVersion| self.verify(found);
        Box::pin(validated::find(self.entries(), template, verify, is_wanted)).await
    }

    /// Reads the current version of a task or a run. An entry that now holds anything else is
    /// treated as removed.
    pub(crate) async fn current(&self, entry: &VersionId) -> Result<Option<Stored>, Error> {
        let found = self.entries().find_entry(entry, tuple::FIELDS).await?;
        Ok(found.and_then(|found| self.verify(&found).ok()))
    }

    /// Verifies a version from a listing or a [watch](reported_version). Watch events have no
    /// access lists, so a task with access lists is read again. Skips invalid entries.
    pub(crate) async fn verify_reported(
        &self,
        found: &FoundVersion,
    ) -> Result<Option<Stored>, Error> {
        match self.verify(found) {
            Err(InvalidEntry::OtherAccess) => self.current(&found.id).await,
            verified => Ok(Skipped::new(self.entries()).keep_valid(found.signer, verified)),
        }
    }

    /// Waits until a task or a run is in this phase, and returns it unless the entry became
    /// invalid. Waits forever if the entry is removed.
    pub(crate) async fn until_in(
        &self,
        entry: &VersionId,
        phase: Phase,
    ) -> Result<Option<Stored>, Error> {
        let template = tuple::template([(Position::Phase, phase.into())]);
        let template = template.with_origin(Origin::Entry(Box::new(entry.at(0))));
        let found = self.entries().find(template, true).await?;
        Ok(found.and_then(|found| self.verify(&found).ok()))
    }

    /// Lists tasks in rank order. Skips invalid entries.
    pub(crate) fn list(
        &self,
        template: Template,
    ) -> impl Stream<Item = Result<Stored, Error>> + Send + use<> {
        let queue = self.clone();
        validated::list(self.entries(), template, move |found| queue.verify(found))
    }

    pub(crate) async fn has_heartbeat(&self, entry: &VersionId) -> Result<bool, Error> {
        let found = self.entries().find_entry(entry, HEARTBEAT_FIELDS).await?;
        Ok(found.is_some())
    }

    /// Returns a match that this client may take.
    pub(crate) async fn find_takeable(
        &self,
        template: Template,
    ) -> Result<Option<FoundVersion>, Error> {
        let entries = self.entries();
        let found = entries.find(template.clone(), false).await?;
        if found.as_ref().is_none_or(|found| entries.may_take(found)) {
            return Ok(found);
        }
        let decline = TakeCallback::Check(Box::new(|_| false));
        Ok(match entries.take(template, false, decline).await? {
            TakeOutcome::Absent => None,
            TakeOutcome::Declined(found, _) | TakeOutcome::Won(found, _) => Some(found),
        })
    }

    /// Returns whether there is a matching task that this client may take.
    pub(crate) async fn may_take_a_task(&self, template: Template) -> Result<bool, Error> {
        match self.find_takeable(template.clone()).await? {
            None => Ok(false),
            Some(found) if self.verify(&found).is_ok() => Ok(true),
            Some(_) => {
                let may_take = |stored: Stored| ready(self.may_take(&stored));
                Box::pin(self.list(template).try_any(may_take)).await
            }
        }
    }

    /// Returns whether the access list of a task lets this client take it.
    pub(crate) fn may_take(&self, stored: &Stored) -> bool {
        stored.access.lets_take(self.me())
    }

    /// Computes the transition for an event that this client causes now.
    pub(crate) fn next_step(&self, stored: &Stored, event: &Event) -> Step {
        let mut next = step(&stored.task, event, now_ms(), host::random());
        if let Step::Next(task) = &mut next {
            task.history.is_passed_on |= event.passes_on() && stored.author != Some(self.me());
            if stored.has_signed_outcomes() && task.is_finished() && !stored.task.is_finished() {
                if stored.access.read.is_some() && task.owes_notice() {
                    // Every client can read the hash of the outcome in a latch. Earlier releases
                    // hash only the fields that they know, so the salt replaces an obsolete one.
                    task.history.decliners = host::random::<[u32; 3]>().into();
                }
                task.history.signature = self.sign_outcome(stored, task);
            }
        }
        next
    }

    /// Applies an event to one version, and updates `stored`.
    pub(crate) async fn apply(&self, stored: &mut Stored, event: &Event) -> Result<Applied, Error> {
        let next = match self.next_step(stored, event) {
            Step::Next(next) => Some(*next),
            Step::Remove => None,
            Step::Impossible => return Ok(Applied::Impossible),
        };
        let content = next.as_ref().map(|task| stored.next_content(task));
        let swap = self
            .entries()
            .compare_and_swap(&stored.version, stored.hash, content);
        Ok(match (swap.await?, next) {
            (None, _) => Applied::Stale,
            (Some(_), None) => Applied::Removed,
            (Some(hash), Some(next)) => {
                stored.task = next;
                stored.advance(hash, self.me());
                Applied::Replaced
            }
        })
    }

    /// Removes the matches that this client may take and that pass `qualifies`. Returns how many
    /// were removed.
    pub(crate) async fn remove_all(
        &self,
        template: Template,
        qualifies: impl Fn(&FoundVersion) -> bool,
    ) -> Result<u64, Error> {
        let entries = self.entries();
        let mut removed = 0;
        // A listing can miss a task whose rank changes, and a removal fails if the task is swapped
        // concurrently.
        let mut empty_rounds = 0;
        while empty_rounds < 2 {
            let listed = entries.list_including_partial(template.clone());
            let wanted =
                listed.try_filter(|found| ready(entries.may_take(found) && qualifies(found)));
            let removals = wanted.map(|found| async move { entries.remove_listed(found?).await });
            let outcomes: Vec<_> = removals
                .buffer_unordered(2 * CONCURRENT)
                .inspect_ok(|_| calls::note_progress())
                .try_collect()
                .await?;
            removed += outcomes.iter().filter(|has_won| **has_won).count() as u64;
            empty_rounds = if outcomes.is_empty() {
                empty_rounds + 1
            } else {
                0
            };
        }
        Ok(removed)
    }

    /// Returns the value of a field, and downloads the value if the field is a reference.
    pub(crate) async fn download(&self, field: &Field) -> Result<Field, Unusable> {
        let mut fields = [field.clone()];
        if is_reference(field)
            && let Err(unusable) = Box::pin(self.space.download(&mut fields)).await
        {
            let defect = unusable.into_defect()?;
            return Err(Unusable::Defect(defect.to_string()));
        }
        let [value] = fields;
        Ok(value)
    }

    /// Works like [`download`](Self::download) for a field that the submitter of the task in this
    /// entry chose. Reads only values that the submitter uploaded, because the submitter could
    /// otherwise obtain any value that a worker may read (a confused deputy attack).
    pub(crate) async fn download_submitted(
        &self,
        entry: &VersionId,
        field: &Field,
    ) -> Result<Field, Unusable> {
        check_author(entry, field).map_err(Unusable::Defect)?;
        self.download(field).await
    }
}

/// Fails if a field refers to a large value that the submitter of the task in this entry did not
/// upload.
pub(crate) fn check_author(entry: &VersionId, field: &Field) -> Result<(), String> {
    match Reference::parse(field) {
        Some(reference) if reference.author != *entry.origin() => {
            Err("it refers to a large value of another client".into())
        }
        _ => Ok(()),
    }
}

/// Returns the version in a watch event. The event has no hash, so the version is read-only: every
/// swap of the version fails as stale.
pub(crate) fn reported_version(event: JournalEvent) -> FoundVersion {
    let mut content = NewTuple {
        tuple: event.tuple,
        attributes: None,
    };
    if event.is_anonymous {
        content = content.anonymous();
    }
    FoundVersion {
        id: event.id,
        hash: ContentHash(Digest([0; 32])),
        signer: event.signer,
        tuple: content.tuple,
        attributes: content.attributes,
        partial_content: None,
    }
}

/// Returns whether an operation was aborted by a long pause of this client or of the cluster. The
/// operation can no longer take effect.
pub(crate) fn is_interrupted(error: &Error) -> bool {
    matches!(error.reason(), Error::Forgotten | Error::UploadStalled)
}

/// Returns whether an operation failed without effect for a transient reason. A client without a
/// timeout retries after these errors.
pub(crate) fn is_temporary(error: &Error) -> bool {
    matches!(error.reason(), Error::NoCapacityForFile(_)) || is_interrupted(error)
}

/// Retries an operation while its errors are [temporary](is_temporary). The operation must be safe
/// to repeat.
pub(crate) async fn with_retry<V, F: Future<Output = Result<V, Error>>>(
    mut operation: impl FnMut() -> F,
) -> Result<V, Error> {
    loop {
        match operation().await {
            Err(error) if is_temporary(&error) => {}
            result => return result,
        }
    }
}

/// Returns the polling interval after which a client that has waited for `waited` should check that
/// the awaited entry still exists.
pub(crate) fn recheck_after(waited: Duration) -> Duration {
    (waited / RECHECK_DIVISOR).clamp(RECHECK_MIN, RECHECK_MAX)
}
