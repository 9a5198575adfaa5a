//! Reads and replaces checked tasks.

use std::future::ready;

use bts_core::codec;
use bts_core::content::NewTuple;
use bts_core::ids::{ContentHash, PublicKey, VersionId};
use bts_core::message::FoundVersion;
use bts_core::template::{Origin, Pattern, Template};
use futures_util::{Stream, TryStreamExt};

use super::record::{CHECKED, Checked, FIELDS, GROUP};
use crate::access::{Access, now_ms};
use crate::error::Error;
use crate::tasks::record::Group;
use crate::tasks::record::tuple::{Position, Unusable, group_field};
use crate::tasks::store::{Digest, Queue, Signed, access_of, hash_of_access};
use crate::tuple::Field;

/// The positions by which checked tasks are counted: the queue, the state and the group.
pub(crate) const COUNTED_BY: [u8; 3] = [Position::Queue as u8, Position::State as u8, GROUP as u8];

/// One version of a checked task.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) version: VersionId,
    pub(super) hash: ContentHash,
    pub(crate) signer: PublicKey,
    pub(super) author: Option<PublicKey>,
    pub(super) access: Access,
    pub(crate) task: Checked,
}

/// Returns the template for the checked tasks that have these fields. Their positions must not exceed [`Position::Phase`].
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

/// Works like [`in_queue`], for the tasks that this client key has written.
pub(crate) fn own<const N: usize>(queue: &Queue, fields: [(Position, Field); N]) -> Template {
    in_queue(queue, fields).with_origin(Origin::Author(queue.me()))
}

pub(crate) fn own_in_group(queue: &Queue, group: &Group) -> Template {
    let mut template = own(queue, []);
    template.patterns[GROUP] = Pattern::Exact(group_field(Some(group)));
    template
}

/// Lists checked tasks. Skips the tuples that it cannot read.
pub(crate) fn list(
    queue: &Queue,
    template: Template,
) -> impl Stream<Item = Result<Entry, Error>> + Send + use<> {
    let all = queue.entries().list(template);
    all.try_filter_map(|found| ready(Ok(Entry::of(&found).ok())))
}

/// Returns a match that this client key has submitted. `template` must name it as the author.
pub(crate) async fn find_own(
    queue: &Queue,
    template: Template,
) -> Result<Option<(FoundVersion, Entry)>, Error> {
    let genuine = |found: FoundVersion| {
        let entry = Entry::of(&found).ok().filter(|it| it.is_own(queue))?;
        Some((found, entry))
    };
    let Some(first) = queue.entries().find(template.clone(), false).await? else {
        return Ok(None);
    };
    if let Some(own) = genuine(first) {
        return Ok(Some(own));
    }
    // This client has written a tuple that it has not submitted, for example from a dump.
    let all = queue.entries().list(template);
    Box::pin(all.try_filter_map(|it| ready(Ok(genuine(it)))))
        .try_next()
        .await
}

/// Reads the current version of a checked task.
pub(crate) async fn current(queue: &Queue, entry: &VersionId) -> Result<Option<Entry>, Error> {
    let found = queue.entries().find_entry(entry, FIELDS).await?;
    let found = found.filter(|it| in_queue(queue, []).matches(&it.tuple));
    Ok(found.and_then(|it| Entry::of(&it).ok()))
}

/// Signs a task, and returns its content.
pub(super) fn signed_content(queue: &Queue, task: &mut Checked, access: &Access) -> NewTuple {
    task.terms.access = hash_of_access(access);
    let roster = codec::encode(&task.roster);
    task.signature = queue.sign(digest_of(queue, task), Signed::State(&roster));
    task.content(&queue.name, access, now_ms())
}

fn digest_of(queue: &Queue, task: &Checked) -> Digest {
    queue.digest(&task.id, &task.terms, [&task.input, &false.into()])
}

impl Entry {
    /// Fails with [`Error::Unreadable`] if the tuple is malformed, or has another version.
    pub(crate) fn of(found: &FoundVersion) -> Result<Self, Error> {
        let unreadable = |why: Unusable| Error::Unreadable {
            signer: found.signer,
            reason: why.to_string(),
        };
        Ok(Self {
            version: found.id.clone(),
            hash: found.hash,
            signer: found.signer,
            author: found.author(),
            access: access_of(found),
            task: Checked::parse(&found.tuple).map_err(unreadable)?,
        })
    }

    /// Returns whether this client has written and signed this version.
    pub(super) fn is_submitted_by(&self, queue: &Queue, client: PublicKey) -> bool {
        let task = &self.task;
        let signer = || {
            let roster = codec::encode(&task.roster);
            digest_of(queue, task).signer(Signed::State(&roster), &task.signature)
        };
        // A copy that the submitter has loaded from a dump has the signature, but not the access lists.
        self.author == Some(client)
            && task.terms.access == hash_of_access(&self.access)
            && signer() == Some(client)
    }

    /// Returns whether this client may read the answers and decide the task. That needs the feature.
    pub(crate) fn is_own(&self, queue: &Queue) -> bool {
        cfg!(feature = "checked") && self.is_submitted_by(queue, queue.me())
    }

    /// Returns the error for a caller that would need to be the submitter.
    pub(crate) fn not_submitter(&self, queue: &Queue) -> Error {
        match self.author == Some(queue.me()) {
            true if !cfg!(feature = "checked") => Error::Refused {
                reason: super::NO_FEATURE.into(),
            },
            true => Error::Unreadable {
                signer: self.signer,
                reason: Unusable::Malformed.to_string(),
            },
            false => Error::NotSubmitter {
                id: self.task.id.clone(),
                submitter: queue.name_of(self.signer),
            },
        }
    }

    /// Replaces or removes a version that this client has submitted. Returns false if the version was gone.
    pub(crate) async fn replace(
        &mut self,
        queue: &Queue,
        mut next: Option<Checked>,
    ) -> Result<bool, Error> {
        let content = next
            .as_mut()
            .map(|it| signed_content(queue, it, &self.access));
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
