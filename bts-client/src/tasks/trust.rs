//! Signed tasks and results. Each step of a task is a swap by another client, so the author of a version says nothing about the
//! input. The submitter and the worker therefore sign their parts themselves (docs/wire.md).

use std::sync::Mutex;
use std::time::{Duration, Instant};

use bts_core::codec;
use bts_core::ids::{PublicKey, VersionId};
use bts_core::message::FoundVersion;
use bts_core::template::Template;
use data_encoding::BASE64;
use ed25519_dalek::{Signature, Signer, VerifyingKey};
use sha2::{Digest, Sha256};

use super::Tasks;
use super::push::OWNER;
use super::queue::Queue;
use super::task::{Owner, Task};
use crate::error::Error;
use crate::mutex::lock;
use crate::tuple::{Field, Tuple};

/// How long a worker relies on having seen the lease of an owner.
const OWNER_SEEN_FOR: Duration = Duration::from_secs(5);

/// The owners whose leases a worker has seen lately.
#[derive(Debug, Default)]
pub(super) struct SeenOwners(Mutex<Vec<(VersionId, Instant)>>);

impl<T, R> Tasks<T, R> {
    /// Returns a handle that accepts only tasks and results that these clients or its own client key have signed. All handles sign
    /// their tasks, but only such a handle signs its results. So workers can choose whom they serve, but a submitter who calls this
    /// needs workers that call it too.
    ///
    /// Its workers decline all other tasks. A result counts as a failure unless both it and its task have such a signature, and
    /// [`results`](Self::results) omits foreign tasks. A signature holds only for one id in one queue, space and cluster.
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
    /// Returns the signature of a task, or with `output` that of its result. It is empty for a checked task, which must not be
    /// replayed as an ordinary one with a readable result.
    pub(super) fn sign(&self, task: &Task, output: Option<&Field>) -> String {
        if task.is_checked() || (output.is_some() && self.trusted.is_none()) {
            return String::new();
        }
        let key = self.signing_key();
        let signature = key.sign(&self.message(task, output)).to_bytes();
        BASE64.encode(&[key.verifying_key().as_bytes(), &signature[..]].concat())
    }

    /// Returns why this handle must not use the input of a task.
    pub(super) fn check_task(&self, task: &Task) -> Result<(), String> {
        let checked = self.check(&task.spec.signature, task, None);
        checked.map_err(|why| format!("the task {why}"))
    }

    /// Returns why this handle must not use the output of a task that is done.
    pub(super) fn check_result(&self, task: &Task) -> Result<(), String> {
        self.check_task(task)?;
        let checked = self.check(&task.notes.signature, task, Some(&task.output));
        checked.map_err(|why| format!("the result {why}"))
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
        if self.trusted.as_ref().is_none_or(|it| it.contains(&signer)) {
            return Ok(());
        }
        let (name, own) = (self.name_of(signer), self.entries().shared.name());
        Err(format!(
            "is signed by {name}, but {own} has not named this client as trusted"
        ))
    }

    fn check(&self, signature: &str, task: &Task, output: Option<&Field>) -> Result<(), String> {
        if self.trusted.is_none() {
            return Ok(());
        }
        let signer = signer_of(signature, &self.message(task, output));
        self.check_trusted(signer.ok_or("has no valid signature")?)
    }

    /// Returns the bytes to sign. They differ from everything else that a client key signs. A reference to a large value contains
    /// the hash of this value.
    fn message(&self, task: &Task, output: Option<&Field>) -> Vec<u8> {
        let (entries, spec) = (self.entries(), &task.spec);
        let place = (
            entries.shared.config.cluster.id(),
            &entries.name,
            &self.name,
        );
        let input = (
            &task.id,
            &spec.owner,
            spec.batch,
            spec.has_parts,
            &task.input,
        );
        let hash = Sha256::digest(codec::encode(&(place, input, output)));
        [b"BTS signed task 1", &hash[..]].concat()
    }
}

fn signer_of(signature: &str, message: &[u8]) -> Option<PublicKey> {
    let bytes = BASE64.decode(signature.as_bytes()).ok()?;
    let (key, signature) = bytes.split_first_chunk()?;
    let signature = Signature::from_slice(signature).ok()?;
    let verified = (VerifyingKey::from_bytes(key).ok()?).verify_strict(message, &signature);
    verified.is_ok().then_some(PublicKey(*key))
}
