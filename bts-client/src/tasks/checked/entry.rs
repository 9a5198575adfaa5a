//! Reads and replaces checked tasks.

use bts_core::client::Draft;
use bts_core::codec;
use bts_core::content::NewTuple;
use bts_core::ids::{ContentHash, PublicKey, VersionId};
use bts_core::message::FoundVersion;
use bts_core::template::{Origin, Pattern, Template};
use ed25519_dalek::SigningKey;
use futures_util::Stream;

use super::record::{AGREEMENT, Agreement, CHECKED, Checked, FIELDS, GROUP, PROPOSAL};
use crate::access::{Access, now_ms};
use crate::error::Error;
use crate::tasks::record::tuple::{InvalidEntry, Position, group_field, propose};
use crate::tasks::record::{Group, UNTIL_READ, check_queue};
use crate::tasks::store::{PushHash, Queue, Signed, hash_of_access, validated, verify_access};
use crate::tuple::Field;

/// The positions by which checked tasks are counted: the queue, the state, the group and the
/// agreement.
pub(crate) const COUNTED_BY: [u8; 4] = [
    Position::Queue as u8,
    Position::State as u8,
    GROUP as u8,
    AGREEMENT as u8,
];

/// One version of a checked task, written and signed by its submitter.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) version: VersionId,
    pub(crate) hash: ContentHash,
    pub(crate) access: Access,
    pub(crate) task: Checked,
}

/// Returns the template for the checked tasks that have these fields. Their positions must not
/// exceed [`Position::Phase`].
pub(crate) fn template(fields: impl IntoIterator<Item = (Position, Field)>) -> Template {
    let mut patterns = vec![Pattern::Any; FIELDS];
    for (position, field) in [(Position::Kind, CHECKED.into())].into_iter().chain(fields) {
        patterns[position as usize] = Pattern::Exact(field);
    }
    Template::new(patterns)
}

/// Returns the template for the checked tasks of a queue that have these fields.
pub(crate) fn in_queue<const N: usize>(queue: &Queue, fields: [(Position, Field); N]) -> Template {
    let name = (Position::Queue, queue.name.as_str().into());
    template([name].into_iter().chain(fields))
}

/// Works like [`in_queue`], for the tasks that this client key wrote.
pub(crate) fn own<const N: usize>(queue: &Queue, fields: [(Position, Field); N]) -> Template {
    in_queue(queue, fields).with_origin(Origin::Author(queue.me()))
}

pub(crate) fn own_in_group(queue: &Queue, group: &Group) -> Template {
    in_group(queue, group).with_origin(Origin::Author(queue.me()))
}

pub(crate) fn in_group(queue: &Queue, group: &Group) -> Template {
    let mut template = in_queue(queue, []);
    template.patterns[GROUP] = Pattern::Exact(group_field(Some(group)));
    template
}

/// Narrows a template to the tasks that still need attestations: the task is undecided, or a
/// missing answer may still differ.
pub(crate) fn only_open(mut template: Template) -> Template {
    template.patterns[AGREEMENT] = Pattern::Exact(Agreement::Open.into());
    template
}

/// Reads the checked task with this submitter and id.
pub(crate) async fn with_id(
    queue: &Queue,
    submitter: PublicKey,
    id: &str,
) -> Result<Option<Entry>, Error> {
    let template = in_queue(queue, [(Position::Id, id.into())]);
    find(queue, template.with_origin(Origin::Author(submitter))).await
}

/// Lists checked tasks. Skips invalid entries.
pub(crate) fn list(
    queue: &Queue,
    template: Template,
) -> impl Stream<Item = Result<Entry, Error>> + Send + use<> {
    let reader = queue.clone();
    validated::list(queue.entries(), template, move |found| {
        Entry::verify(&reader, found)
    })
}

/// Returns a matching task with a valid signature.
pub(crate) async fn find(queue: &Queue, template: Template) -> Result<Option<Entry>, Error> {
    let verify = |found: &FoundVersion| Entry::verify(queue, found);
    validated::find(queue.entries(), template, verify, |_| true).await
}

/// Reads the current version of a checked task.
pub(crate) async fn current(queue: &Queue, entry: &VersionId) -> Result<Option<Entry>, Error> {
    let found = queue.entries().find_entry(entry, FIELDS).await?;
    let found = found.filter(|found| in_queue(queue, []).matches(&found.tuple));
    Ok(found.and_then(|found| Entry::verify(queue, &found).ok()))
}

/// Returns the proposal of a task that this client submits. The proposal is signed once its entry
/// id is known.
pub(super) fn draft(queue: &Queue, mut task: Checked, access: Access) -> Draft {
    task.terms.access = hash_of_access(&access);
    let push_hash = hash_of_task(queue, &task);
    let key = queue.signing_key();
    let name = queue.name.clone();
    let now = now_ms();
    let proposal = move |task: &Checked| {
        let mut content = task.content(&name, &access, now);
        propose(&mut content, PROPOSAL, now);
        content
    };
    Draft {
        unfinished: proposal(&task),
        finish: Box::new(move |entry| {
            sign(&mut task, push_hash, entry, &key);
            proposal(&task)
        }),
    }
}

fn sign(task: &mut Checked, push_hash: PushHash, entry: &VersionId, key: &SigningKey) {
    let roster = codec::encode(&task.roster);
    task.signature = push_hash.in_entry(entry).sign(key, Signed::State(&roster));
}

fn hash_of_task(queue: &Queue, task: &Checked) -> PushHash {
    queue.push_hash(&task.id, &task.terms, [&task.input, &false.into()])
}

impl Entry {
    /// Works like [`Queue::verify`]. The submitter must also be the author, because no other client
    /// changes a checked task.
    pub(crate) fn verify(queue: &Queue, found: &FoundVersion) -> Result<Self, InvalidEntry> {
        let mut task = Checked::parse(&found.tuple)?;
        let timer = found
            .attributes
            .as_ref()
            .and_then(|all| all.expiry.as_ref());
        // An earlier release gives an unread task a timer that never ends.
        let timer =
            timer.filter(|timer| task.state().is_finished() && timer.ttl_ms < UNTIL_READ / 2);
        task.roster.round.kept_until =
            timer.map(|timer| timer.written_at_ms.saturating_add(timer.ttl_ms));
        let roster = codec::encode(&task.roster);
        hash_of_task(queue, &task).verify(&found.id, Signed::State(&roster), &task.signature)?;
        if found.author().as_ref() != found.id.creator() || check_queue(&queue.name).is_err() {
            return Err(InvalidEntry::Malformed);
        }
        let access = verify_access(found, &task.terms)?;
        Ok(Self {
            version: found.id.clone(),
            hash: found.hash,
            access,
            task,
        })
    }

    pub(crate) fn submitter(&self) -> PublicKey {
        *self.version.origin()
    }

    /// Returns whether this client may read the answers and decide the task. Always false without
    /// the feature `checked`.
    pub(crate) fn is_own(&self, queue: &Queue) -> bool {
        cfg!(feature = "checked") && self.submitter() == queue.me()
    }

    /// Returns the error for an operation that only the submitter may perform.
    pub(crate) fn not_submitter(&self, queue: &Queue) -> Error {
        if self.submitter() == queue.me() {
            let reason = super::NO_FEATURE.into();
            return Error::Refused { reason };
        }
        Error::NotSubmitter {
            id: self.task.id.clone(),
            submitter: queue.name_of(self.submitter()),
        }
    }

    /// Signs the next version of a task that this client submitted, and returns its content.
    pub(super) fn next_content(&self, queue: &Queue, next: &mut Checked) -> NewTuple {
        let push_hash = hash_of_task(queue, next);
        sign(next, push_hash, &self.version, &queue.signing_key());
        next.content(&queue.name, &self.access, now_ms())
    }

    /// Replaces or removes a version that this client submitted. Returns false if the version was
    /// stale.
    pub(crate) async fn replace(
        &mut self,
        queue: &Queue,
        mut next: Option<Checked>,
    ) -> Result<bool, Error> {
        let content = next.as_mut().map(|next| self.next_content(queue, next));
        let swap = queue
            .entries()
            .compare_and_swap(&self.version, self.hash, content);
        let Some(hash) = swap.await? else {
            return Ok(false);
        };
        if let Some(task) = next {
            self.version = self.version.next();
            self.hash = hash;
            self.task = task;
        }
        Ok(true)
    }
}
