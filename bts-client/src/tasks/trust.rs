//! Signed tasks and results. Each step of a task is a swap by another client, so the author of a version says nothing about the
//! input. The submitter and the worker therefore sign their parts themselves (docs/wire.md).
//!
//! Authorship never replaces a signature: a client also writes tuples that it has not chosen, for example when it loads a dump.

use std::sync::Mutex;
use std::time::Duration;

use bts_core::codec;
use bts_core::ids::{PublicKey, VersionId};
use bts_core::message::FoundVersion;
use bts_core::template::Template;
use data_encoding::BASE64;
use ed25519_dalek::{Signature, Signer, VerifyingKey};
use serde::Serialize;
use sha2::{Digest, Sha256};
use tokio::time::Instant;

use super::Tasks;
use super::queue::{Queue, Stored};
use super::task::{OWNER, Owner, Spec, Task};
use crate::access::Access;
use crate::error::Error;
use crate::mutex::lock;
use crate::tuple::{Field, Tuple};

/// How long a worker relies on having seen the lease of an owner.
const OWNER_SEEN_FOR: Duration = Duration::from_secs(5);

/// The owners whose leases a worker has seen lately.
#[derive(Debug, Default)]
pub(super) struct SeenOwners(Mutex<Vec<(VersionId, Instant)>>);

/// What a signature says about one push of a task.
#[derive(Clone, Copy, Serialize)]
pub(super) enum Signed<'a> {
    /// The signer has pushed it.
    Task,
    /// The signer has pushed it as a checked task, which now has this state and this roster.
    Checked(&'a str, &'a Field),
    /// All its dependencies are done, except for this window and this number of unseen ones.
    Progress(&'a [String], usize),
    /// It has this result.
    Result(&'a Field),
}

impl<'a> Signed<'a> {
    pub(super) fn progress(task: &'a Task) -> Self {
        Self::Progress(&task.notes.window, task.notes.unseen)
    }

    fn submission(task: &'a Task) -> Self {
        match task.is_checked() {
            true => Self::Checked(task.state.name(), &task.output),
            false => Self::Task,
        }
    }
}

impl<T, R> Tasks<T, R> {
    /// Returns a handle that accepts only tasks and results that these clients or its own client key have signed. All handles sign
    /// their tasks, but only such a handle signs its results. So workers can choose whom they serve, but a submitter who calls this
    /// needs workers that call it too.
    ///
    /// Its workers decline all other tasks. A result counts as a failure unless both it and its task have such a signature, and
    /// [`results`](Self::results) omits foreign tasks. A signature holds only for one push to one queue, space and cluster, and
    /// only while the cluster admits its signer. It covers the input, the delay, the dependencies, the access lists and all settings.
    /// The dependencies of this handle's tasks count as done only with a result that this handle would accept.
    ///
    /// Other clients of the space can still read, delay, cancel and remove a task, forge its errors, and let it run again. An
    /// [owned](Self::owned) task cannot run again once its owner has been gone for a few seconds. Because its owner waits for it,
    /// such a task fails when all workers of the queue have declined it.
    #[must_use]
    pub fn trusting(mut self, clients: impl IntoIterator<Item = PublicKey>) -> Self {
        let own = self.queue.entries().shared.public_key();
        self.queue.trusted = Some(clients.into_iter().chain([own]).collect());
        self
    }
}

impl Queue {
    /// Signs a task that this client submits with these access lists.
    pub(super) fn sign_task(&self, task: &mut Task, access: &Access) {
        task.spec.access = hash_of(access);
        task.spec.signature = self.sign(task, Signed::submission(task));
    }

    /// Returns a worker's signature. It is empty if this handle verifies nothing, because any client could then choose what it signs.
    pub(super) fn sign_work(&self, task: &Task, signed: Signed<'_>) -> String {
        match self.trusted {
            Some(_) => self.sign(task, signed),
            None => String::new(),
        }
    }

    /// Returns the client that has signed a task, if the signature is valid.
    pub(super) fn submitter_of(&self, task: &Task) -> Option<PublicKey> {
        let message = self.message(task, Signed::submission(task));
        signer_of(&task.spec.signature, &message)
    }

    /// Returns the worker that has signed this about a task, if the signature is valid.
    pub(super) fn worker_of(&self, task: &Task, signed: Signed<'_>) -> Option<PublicKey> {
        signer_of(&task.notes.signature, &self.message(task, signed))
    }

    /// Returns why this handle must not use the input of a task.
    pub(super) fn check_task(&self, task: &Task) -> Result<(), String> {
        let checked = self.check(|| self.submitter_of(task));
        checked.map_err(|why| format!("the task {why}"))
    }

    /// Returns why this handle must not run a task that it has claimed.
    pub(super) fn check_claimed(&self, claimed: &Stored) -> Result<(), String> {
        self.check_task(&claimed.task)?;
        if self.trusted.is_some() && !claimed.has_signed_access() {
            return Err("the task has other access lists than its submitter has signed".into());
        }
        Ok(())
    }

    /// Returns why this handle must not use the output of a task that is done.
    pub(super) fn check_result(&self, task: &Task) -> Result<(), String> {
        self.check_task(task)?;
        let checked = self.check(|| self.worker_of(task, Signed::Result(&task.output)));
        checked.map_err(|why| format!("the result {why}"))
    }

    /// Returns a claimed task as a scheduled one, if its signed delay has not passed. Any client could have ended its timer.
    pub(super) fn check_delay(&self, task: &Task) -> Option<Task> {
        let end = task.pending_delay().filter(|_| self.trusted.is_some())?;
        let mut task = task.clone().released();
        task.notes.due = Some(end);
        Some(task.queued())
    }

    /// Returns whether a signed task belongs to a process that has ended. Any client could have kept a copy of such a task.
    pub(super) async fn is_orphan(&self, task: &Task, seen: &SeenOwners) -> Result<bool, Error> {
        let Some(owner) = task
            .spec
            .owner
            .as_ref()
            .filter(|_| self.trusted.is_some() && task.run_of().is_none())
        else {
            return Ok(false);
        };
        lock(&seen.0).retain(|(_, at)| at.elapsed() < OWNER_SEEN_FOR);
        if lock(&seen.0).iter().any(|(entry, _)| *entry == owner.entry) {
            return Ok(false);
        }
        let (asked_at, exists) = (Instant::now(), self.has_owner(owner).await?);
        lock(&seen.0).extend(exists.then(|| (owner.entry.clone(), asked_at)));
        Ok(!exists)
    }

    /// Returns whether the lease of an owner exists. Other clients can write its tuple, but not under its id.
    pub(super) async fn has_owner(&self, owner: &Owner) -> Result<bool, Error> {
        let lease = Template::from(Tuple(vec![OWNER.into(), owner.token.into()]));
        let is_genuine = |it: &FoundVersion| it.id.at(0) == owner.entry.at(0);
        let found = self.find_preferring(lease, is_genuine).await?;
        Ok(found.as_ref().is_some_and(is_genuine))
    }

    /// Returns why this handle must not use what a client has signed.
    pub(super) fn check_trusted(&self, signer: PublicKey) -> Result<(), String> {
        // Any admitted client can carry the signature of an excluded one.
        let cluster = self.entries().shared.cluster();
        if !cluster.configuration().policy().admits(&signer) {
            let name = self.name_of(signer);
            return Err(format!(
                "is signed by {name}, but the cluster does not admit this client"
            ));
        }
        if self.trusted.as_ref().is_none_or(|it| it.contains(&signer)) {
            return Ok(());
        }
        let (name, own) = (self.name_of(signer), self.entries().shared.name());
        Err(format!(
            "is signed by {name}, but {own} has not named this client as trusted"
        ))
    }

    fn check(&self, signer: impl FnOnce() -> Option<PublicKey>) -> Result<(), String> {
        if self.trusted.is_none() {
            return Ok(());
        }
        self.check_trusted(signer().ok_or("has no valid signature")?)
    }

    fn sign(&self, task: &Task, signed: Signed<'_>) -> String {
        let key = self.signing_key();
        let signature = key.sign(&self.message(task, signed)).to_bytes();
        BASE64.encode(&[key.verifying_key().as_bytes(), &signature[..]].concat())
    }

    /// Returns the bytes to sign. They differ from everything else that a client key signs. A reference to a large value contains
    /// the hash of this value.
    fn message(&self, task: &Task, signed: Signed<'_>) -> Vec<u8> {
        let entries = self.entries();
        let cluster = entries.shared.config.cluster.id();
        let queue = (cluster, &entries.name, &self.name);
        // The place only orders the tasks that may run, and any client may renew it by a retry.
        let spec = Spec {
            place: 0,
            signature: String::new(),
            ..task.spec.clone()
        };
        // The spec omits its default values, so its encoding must name the others.
        let spec = serde_json::to_string(&spec).expect("it has no maps");
        let push = (&task.id, spec, &task.input, &task.after);
        let hash = Sha256::digest(codec::encode(&(queue, push, signed)));
        [b"BTS signed task 2", &hash[..]].concat()
    }
}

impl Stored {
    pub(super) fn has_signed_access(&self) -> bool {
        self.task.spec.access == hash_of(&self.access)
    }
}

fn hash_of(access: &Access) -> Option<String> {
    let hash = || Sha256::digest(codec::encode(&(&access.read, &access.take)));
    (*access != Access::default()).then(|| BASE64.encode(&hash()))
}

fn signer_of(signature: &str, message: &[u8]) -> Option<PublicKey> {
    let bytes = BASE64.decode(signature.as_bytes()).ok()?;
    let (key, signature) = bytes.split_first_chunk()?;
    let signature = Signature::from_slice(signature).ok()?;
    let verified = (VerifyingKey::from_bytes(key).ok()?).verify_strict(message, &signature);
    verified.is_ok().then_some(PublicKey(*key))
}
