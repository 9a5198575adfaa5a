//! Reads and replaces the entries of a queue.

use std::future::ready;
use std::sync::Arc;

use bts_core::client::TakeCallback;
use bts_core::codec::encoded_len;
use bts_core::content::NewTuple;
use bts_core::ids::{ContentHash, PublicKey, VersionId};
use bts_core::message::FoundVersion;
use bts_core::template::Template;
use ed25519_dalek::SigningKey;
use futures_util::{Stream, StreamExt, TryStreamExt};

use super::error::TaskError;
use super::task::{self, DECLINED_TIER, Phase, Position, Task, TaskState};
use crate::access::Access;
use crate::entries::{Entries, TakeOutcome};
use crate::error::Error;
use crate::large::reference::is_reference;
use crate::large::{self, Upload};
use crate::space::Space;
use crate::tuple::Field;

/// Number of tasks that an operation on many tasks handles at the same time.
pub(super) const CONCURRENT: usize = 64;

#[derive(Clone, Debug)]
pub(super) struct Queue {
    pub(super) space: Space,
    pub(super) name: String,
    /// The only clients whose signatures count. With `None`, nothing is checked, and results are not signed.
    pub(super) trusted: Option<Arc<[PublicKey]>>,
    /// Whether readers see only the checked tasks of this client.
    pub(super) is_only_checked: bool,
    /// The nonce of the only push that a [`Handle`](super::Handle) sees. With `None`, it sees any task that has its id.
    pub(super) only_push: Option<u64>,
    /// Whether the inputs of new tasks are lines.
    pub(super) pushes_lines: bool,
    /// The token of the only owner that the workers serve, if they are local.
    pub(super) local_token: Option<u64>,
    /// The hash of the command that the workers run, and that `map` expects.
    pub(super) command: Option<u32>,
}

/// One version of a task.
#[derive(Clone, Debug)]
pub(super) struct Stored {
    pub(super) version: VersionId,
    pub(super) hash: ContentHash,
    pub(super) signer: PublicKey,
    pub(super) author: Option<PublicKey>,
    /// The submitter's access lists, which all steps keep.
    pub(super) access: Access,
    /// Whether it waited behind all others, because a worker had declined it.
    pub(super) was_declined: bool,
    pub(super) task: Task,
}

impl Stored {
    /// Returns `None` if the tuple is malformed.
    pub(super) fn of(found: &FoundVersion) -> Option<Self> {
        Some(Self::with(found, Task::parse(&found.tuple)?))
    }

    pub(super) fn with(found: &FoundVersion, task: Task) -> Self {
        let attributes = found.attributes.as_ref();
        Self {
            version: found.id.clone(),
            hash: found.hash,
            signer: found.signer,
            author: found.author(),
            access: Access {
                read: attributes.and_then(|it| it.read.clone()),
                take: attributes.and_then(|it| it.take.clone()),
            },
            was_declined: attributes
                .and_then(|it| it.rank)
                .is_some_and(|it| it.tier == DECLINED_TIER),
            task,
        }
    }

    /// Returns the content of the next version. Only claims and results have an author, because other steps pass the task on.
    pub(super) fn next_content(&self, next: &Task) -> NewTuple {
        let content = next.content(&self.access);
        match next.state {
            TaskState::Running | TaskState::Done if !next.is_checked() => content,
            _ => content.anonymous(),
        }
    }

    pub(super) fn malformed(&self) -> Error {
        malformed(self.signer)
    }
}

impl Queue {
    pub(super) fn new(space: &Space, name: &str) -> Self {
        let (space, name) = (space.clone(), name.into());
        Self {
            space,
            name,
            trusted: None,
            is_only_checked: false,
            only_push: None,
            pushes_lines: false,
            local_token: None,
            command: None,
        }
    }

    pub(super) fn without_timeout(&self) -> Self {
        Self {
            space: self.space.without_timeout(),
            ..self.clone()
        }
    }

    pub(super) fn entries(&self) -> &Entries {
        &self.space.entries
    }

    pub(super) fn me(&self) -> PublicKey {
        self.entries().shared.public_key()
    }

    pub(super) fn signing_key(&self) -> SigningKey {
        self.entries().shared.config.identity.signing_key().clone()
    }

    /// Returns the name of a client in the cluster file, or else its public key.
    pub(super) fn name_of(&self, key: PublicKey) -> String {
        let name = self.entries().shared.name_of(key);
        name.unwrap_or_else(|| bts_link::hex(&key.0))
    }

    /// Returns the template for the tasks of this queue that have these fields.
    pub(super) fn template<const N: usize>(&self, fields: [(Position, Field); N]) -> Template {
        let queue = (Position::Queue, self.name.as_str().into());
        task::template([queue].into_iter().chain(fields))
    }

    pub(super) fn in_state(&self, state: TaskState) -> Template {
        self.template([(Position::State, state.name().into())])
    }

    pub(super) fn in_phase(&self, phase: Phase) -> Template {
        self.template([(Position::Phase, phase.into())])
    }

    pub(super) fn with_id(&self, id: &str) -> Template {
        self.template([(Position::Id, id.into())])
    }

    /// Reads a task. Fails with [`Error::Unreadable`] if its tuple is malformed.
    pub(super) async fn find(&self, id: &str) -> Result<Option<Stored>, Error> {
        let found = self.entries().find(self.with_id(id), false).await?;
        found.as_ref().map(readable).transpose()
    }

    /// Reads a task for a caller who knows only its id. A checked task comes first, because any client can write an ordinary one
    /// with the same id, and with any result.
    pub(super) async fn look_up(&self, id: &str) -> Result<Option<Stored>, Error> {
        let any = self.entries().find(self.with_id(id), false);
        let (checked, any) = tokio::try_join!(self.find_checked(id, self.me()), any)?;
        let any = any.filter(|_| !self.is_only_checked);
        let Some(found) = checked.or(any).as_ref().map(readable).transpose()? else {
            return Ok(None);
        };
        let found = match self.has_submitted(&found) {
            true => Box::pin(self.settle(found)).await?.map(|it| it.stored),
            false => Some(found),
        };
        Ok(found.filter(|it| self.sees(it)))
    }

    /// Returns false if a task comes from another push than this handle.
    pub(super) fn sees(&self, stored: &Stored) -> bool {
        self.only_push.is_none_or(|it| it == stored.task.spec.nonce)
    }

    /// Returns whether there is a match that this client may take.
    pub(super) async fn may_take_any(&self, template: Template) -> Result<bool, Error> {
        let (entries, decline) = (self.entries(), TakeCallback::Check(Box::new(|_| false)));
        Ok(match entries.find(template.clone(), false).await? {
            Some(found) if entries.may_take(&found) => true,
            Some(_) => !matches!(
                entries.take(template, false, decline).await?,
                TakeOutcome::Absent
            ),
            None => false,
        })
    }

    /// Returns a match that is genuine, or else any match.
    pub(super) async fn find_preferring(
        &self,
        template: Template,
        is_genuine: impl Fn(&FoundVersion) -> bool,
    ) -> Result<Option<FoundVersion>, Error> {
        let first = self.entries().find(template.clone(), false).await?;
        if first.as_ref().is_none_or(&is_genuine) {
            return Ok(first);
        }
        // One listing can miss an entry that is being swapped.
        let [once, again] = [template.clone(), template].map(|it| self.entries().list(it));
        let mut genuine = Box::pin(once.chain(again).try_filter(|it| ready(is_genuine(it))));
        Ok(genuine.try_next().await?.or(first))
    }

    /// Lists tasks in the order of their ranks. Skips malformed tuples.
    pub(super) fn list(
        &self,
        template: Template,
    ) -> impl Stream<Item = Result<Stored, Error>> + Send + use<> {
        let all = self.entries().list(template);
        all.try_filter_map(|found| ready(Ok(Stored::of(&found))))
    }

    /// Replaces or removes a version, and updates `stored`. Returns false if the version was gone.
    pub(super) async fn replace(
        &self,
        stored: &mut Stored,
        mut next: Option<Task>,
    ) -> Result<bool, Error> {
        let content = next.as_mut().map(|next| match self.has_submitted(stored) {
            true => {
                self.sign_task(next, &stored.access);
                next.content(&stored.access)
            }
            false => stored.next_content(next),
        });
        let swap = (self.entries()).compare_and_swap(&stored.version, stored.hash, content);
        let Some(hash) = swap.await? else {
            return Ok(false);
        };
        if let Some(task) = next {
            (stored.version, stored.hash, stored.task) = (stored.version.next(), hash, task);
        }
        Ok(true)
    }

    /// Applies a step to a task if its state qualifies. Returns whether it did, or `None` if there is no such task.
    pub(super) async fn change(
        &self,
        id: &str,
        qualifies: impl Fn(TaskState) -> bool,
        step: impl Fn(Task) -> Option<Task>,
    ) -> Result<Option<bool>, TaskError> {
        while let Some(mut stored) = self.look_up(id).await? {
            self.check_submitter(&stored)?;
            if !qualifies(stored.task.state) {
                return Ok(Some(false));
            }
            let next = step(stored.task.clone());
            if self.replace(&mut stored, next).await? {
                return Ok(Some(true));
            }
        }
        Ok(None)
    }

    /// Moves a field into pieces if it exceeds `bytes_max`, or if it looks like a reference.
    pub(super) async fn upload(
        &self,
        field: &mut Field,
        bytes_max: usize,
        access: &Access,
    ) -> Result<Option<Upload>, Error> {
        if encoded_len(field) <= bytes_max && !is_reference(field) {
            return Ok(None);
        }
        let upload = large::upload(self.entries(), field, access.read.clone());
        Box::pin(upload).await.map(Some)
    }

    /// Returns the value of a field that may be a reference. The inner error says why the value cannot be read.
    pub(super) async fn download(&self, field: &Field) -> Result<Result<Field, String>, Error> {
        let mut fields = [field.clone()];
        let downloaded = match is_reference(field) {
            true => Box::pin(self.space.download(&mut fields)).await?,
            false => Ok(()),
        };
        let [value] = fields;
        Ok(downloaded.map(|()| value))
    }
}

pub(super) fn readable(found: &FoundVersion) -> Result<Stored, Error> {
    Stored::of(found).ok_or_else(|| malformed(found.signer))
}

fn malformed(signer: PublicKey) -> Error {
    let reason = "it is not a well-formed task".into();
    Error::Unreadable { signer, reason }
}
