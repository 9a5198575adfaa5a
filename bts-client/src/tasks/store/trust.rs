//! End-to-end signatures for tasks and outcomes. Each transition of a task is a swap by another
//! client, so the author of a version does not authenticate the input. The submitter and the worker
//! therefore each sign their own part (docs/wire.md).
//!
//! The *submitter* of a task is the client that created the task's entry, and signed the task
//! together with that entry and the access lists. Every other tuple is [invalid](super::validated). Both
//! conditions are needed: any client can copy a signature into a new entry, and can swap a tuple
//! that another client created. An entry holds only one push, so a replayed copy of a task is never
//! valid.
//!
//! The take list of a task names its *workers*. Replicas let only these clients change the task.
//! [`Queue::verify`] trusts neither the replicas nor the workers to preserve the list: the
//! submitter signed the list, and a worker on the list must have signed the outcome.

use std::sync::Arc;

use bts_core::client::Draft;
use bts_core::codec;
use bts_core::content::NewTuple;
use bts_core::ids::{PublicKey, VersionId};
use bts_core::message::FoundVersion;
use data_encoding::BASE64;
use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::queue::{Queue, Stored};
use crate::access::{Access, now_ms};
use crate::tasks::record::log::Page;
use crate::tasks::record::tuple::{InvalidEntry, Storage, json};
use crate::tasks::record::{Form, History, Notice, Task, TaskState, Terms};
use crate::tuple::Field;

/// The hash of everything that the submitter specified in one push. Covers large values too,
/// because a reference contains the hash of its value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PushHash([u8; 32]);

/// The hash of one push, bound to its entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PushDigest(pub(crate) [u8; 32]);

/// The statement that a signature makes about one push.
#[derive(Clone, Copy, Serialize)]
pub(crate) enum Signed<'a> {
    /// The signer pushed an ordinary task.
    Task,
    /// The signer pushed an entry that only the signer changes, and this is the entry's encoded
    /// state.
    State(&'a [u8]),
    /// The task succeeded, and its outcome has this hash.
    Success([u8; 32]),
    /// The task failed or was cancelled, and its outcome has this hash.
    Failure([u8; 32]),
    /// An attempt logged this page.
    Log(&'a Page),
}

/// A proof that a task succeeded, which can be verified without the task and its result.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Proof {
    outcome: [u8; 32],
    signature: String,
}

impl Proof {
    /// `task` must be done.
    pub(super) fn of(task: &Task) -> Self {
        Self {
            outcome: hash_of_outcome(task),
            signature: task.history.signature.clone(),
        }
    }

    /// Returns the client that signed the success of this push.
    pub(super) fn signer(&self, digest: PushDigest) -> Option<PublicKey> {
        digest.signer(Signed::Success(self.outcome), &self.signature)
    }
}

impl Queue {
    /// Parses and authenticates a task, a run or a proposal of this queue. If the task names its
    /// workers, a named worker must have written this version, and signed the outcome.
    pub(crate) fn verify(&self, found: &FoundVersion) -> Result<Stored, InvalidEntry> {
        let task = Task::parse(&found.tuple)?;
        if task.queue != self.name {
            return Err(InvalidEntry::Malformed);
        }
        let push_hash = self.hash_of_task(&task);
        let digest = push_hash.in_entry(&found.id);
        // All versions of a task have the same signature.
        let known = &self.entries().shared.signatures;
        let key = hash(&(digest, &task.signature));
        if known.get(&key).is_none() {
            push_hash.verify(&found.id, Signed::Task, &task.signature)?;
            known.set(key, ());
        }
        let mut stored = Stored {
            version: found.id.clone(),
            hash: found.hash,
            author: found.author(),
            finisher: None,
            access: verify_access(found, &task.terms)?,
            extra_bytes: 0,
            task,
        };
        // A worker could remove the take list, and an untrusted client could then restore it.
        if !stored.may_change(found.signer) {
            return Err(InvalidEntry::UnnamedWorker);
        }
        if stored.has_signed_outcomes() && stored.task.is_finished() {
            let signature = &stored.task.history.signature;
            let signer = digest.signer(outcome_of(&stored.task), signature);
            let named = signer.filter(|signer| stored.may_change(*signer));
            stored.finisher = Some(named.ok_or(InvalidEntry::UnnamedWorker)?);
        }
        Ok(stored)
    }

    /// Returns the content of a task that this client submits with these access lists. The task is
    /// signed once its entry id is known.
    pub(crate) fn draft(
        &self,
        mut task: Task,
        access: Access,
        content_of: fn(&Task, Storage<'_>) -> NewTuple,
    ) -> Draft {
        task.terms.access = hash_of_access(&access);
        task.history.accepts_packs = task.terms.form == Form::Files;
        let push_hash = self.hash_of_task(&task);
        let key = self.signing_key();
        let submitter = self.me();
        let known = Arc::clone(&self.entries().shared.signatures);
        let now = now_ms();
        let content = move |task: &Task| {
            let storage = Storage {
                access: &access,
                submitter,
                size: 0,
                now,
            };
            content_of(task, storage)
        };
        Draft {
            unfinished: content(&task),
            finish: Box::new(move |entry| {
                let digest = push_hash.in_entry(entry);
                task.signature = digest.sign(&key, Signed::Task);
                known.set(hash(&(digest, &task.signature)), ());
                content(&task)
            }),
        }
    }

    pub(crate) fn digest_of(&self, entry: &VersionId, task: &Task) -> PushDigest {
        self.hash_of_task(task).in_entry(entry)
    }

    pub(crate) fn push_hash(&self, id: &str, terms: &Terms, fields: [&Field; 2]) -> PushHash {
        let cluster = self.entries().shared.config.cluster.id();
        // The terms omit default values, so their encoding must include the field names.
        PushHash(hash(&(cluster, &self.name, id, json(terms), fields)))
    }

    /// Signs a statement about a push.
    pub(crate) fn sign(&self, pushed: &Stored, signed: Signed<'_>) -> String {
        let digest = self.digest_of(&pushed.version, &pushed.task);
        digest.sign(&self.signing_key(), signed)
    }

    /// Signs the outcome with which this client finishes a task.
    pub(crate) fn sign_outcome(&self, pushed: &Stored, finished: &Task) -> String {
        self.sign(pushed, outcome_of(finished))
    }

    /// Returns whether this handle accepts the tasks of a submitter. Does not check that the
    /// cluster admits the submitter.
    pub(crate) fn serves(&self, submitter: PublicKey) -> bool {
        let trusted = self.trusted.as_ref();
        trusted.is_none_or(|trusted| trusted.contains(&submitter))
    }

    /// Fails with the reason if a worker must not run the tasks of a submitter.
    pub(crate) fn check_submitter(&self, submitter: PublicKey) -> Result<(), String> {
        self.check_admitted("the task", submitter)?;
        if self.serves(submitter) {
            return Ok(());
        }
        let name = self.name_of(submitter);
        let own = self.entries().shared.name();
        Err(format!(
            "the task is signed by {name}, but {own} has not named this client as trusted"
        ))
    }

    /// Fails with the reason if a reader must not use the outcome of a task.
    /// [`verify`](Self::verify) cannot check this, because workers would then remove the tasks of
    /// an excluded worker as invalid.
    pub(crate) fn check_finisher(&self, finished: &Stored) -> Result<(), String> {
        // The replicas have stored this version while its author was admitted.
        let mut finisher = finished
            .finisher
            .iter()
            .filter(|key| finished.author != Some(**key));
        finisher.try_for_each(|finisher| self.check_admitted("the outcome", *finisher))
    }

    /// Returns whether this handle accepts input files from a client. The user must have named the
    /// client, because whoever fills the directory of a task can often run code there.
    pub(crate) fn accepts_files_of(&self, client: PublicKey) -> bool {
        let is_named = |trusted: &Arc<[PublicKey]>| trusted.contains(&client);
        client == self.me() || self.trusted.as_ref().is_some_and(is_named)
    }

    pub(crate) fn admits(&self, client: PublicKey) -> bool {
        let cluster = self.entries().shared.cluster();
        cluster.configuration().policy().admits(&client)
    }

    fn hash_of_task(&self, task: &Task) -> PushHash {
        self.push_hash(&task.id, &task.terms, [&task.input, &task.dependencies])
    }

    /// Checks the signer, because any admitted client can relay the signature of an excluded
    /// client.
    fn check_admitted(&self, what: &str, signer: PublicKey) -> Result<(), String> {
        if self.admits(signer) {
            return Ok(());
        }
        let name = self.name_of(signer);
        Err(format!(
            "{what} is signed by {name}, but the cluster does not admit this client"
        ))
    }
}

impl PushHash {
    /// Binds the hash to an entry, and thus to the space, which is part of the entry's id.
    pub(crate) fn in_entry(self, entry: &VersionId) -> PushDigest {
        PushDigest(hash(&(self.0, entry.at(0))))
    }

    /// Checks that the creator of an entry signed this push for that entry.
    pub(crate) fn verify(
        self,
        entry: &VersionId,
        signed: Signed<'_>,
        signature: &str,
    ) -> Result<(), InvalidEntry> {
        match self.in_entry(entry).signer(signed, signature) {
            Some(signer) if entry.creator() == Some(&signer) => Ok(()),
            _ => Err(InvalidEntry::Unsigned),
        }
    }
}

impl PushDigest {
    pub(crate) fn sign(self, key: &SigningKey, signed: Signed<'_>) -> String {
        let signature = key.sign(&message(self, signed)).to_bytes();
        BASE64.encode(&[key.verifying_key().as_bytes(), &signature[..]].concat())
    }

    /// Returns the client that signed this statement about the push, if the signature is valid.
    pub(crate) fn signer(self, signed: Signed<'_>, signature: &str) -> Option<PublicKey> {
        signer_of(&message(self, signed), signature)
    }
}

/// Returns the client that signed a message, if the signature is valid.
pub(crate) fn signer_of(message: &[u8], signature: &str) -> Option<PublicKey> {
    let bytes = BASE64.decode(signature.as_bytes()).ok()?;
    let (key, signature) = bytes.split_first_chunk()?;
    let signature = Signature::from_slice(signature).ok()?;
    let verifier = VerifyingKey::from_bytes(key).ok()?;
    let verified = verifier.verify_strict(message, &signature);
    verified.is_ok().then_some(PublicKey(*key))
}

/// Returns the access lists of a version, if they match the hash in the signed terms.
pub(crate) fn verify_access(found: &FoundVersion, terms: &Terms) -> Result<Access, InvalidEntry> {
    let attributes = found.attributes.as_ref();
    let access = Access {
        read: attributes.and_then(|attributes| attributes.read.clone()),
        take: attributes.and_then(|attributes| attributes.take.clone()),
    };
    if terms.access != hash_of_access(&access) {
        return Err(InvalidEntry::OtherAccess);
    }
    Ok(access)
}

/// Returns the value for [`Terms::access`].
pub(crate) fn hash_of_access(access: &Access) -> Option<String> {
    let encoded = || BASE64.encode(&hash(&(&access.read, &access.take)));
    (*access != Access::default()).then(encoded)
}

/// Returns the statement that a client signs when it finishes a task.
fn outcome_of(finished: &Task) -> Signed<'static> {
    match finished.state() {
        TaskState::Done => Signed::Success(hash_of_outcome(finished)),
        _ => Signed::Failure(hash_of_outcome(finished)),
    }
}

/// Covers the status, the output with the hashes of its files, and the history, except for the
/// fields that change while the dependants are notified, or that older readers do not know.
fn hash_of_outcome(finished: &Task) -> [u8; 32] {
    let history = History {
        notice: Notice::Unneeded,
        signature: String::new(),
        is_passed_on: false,
        forgiven: 0,
        accepts_packs: false,
        ..finished.history.clone()
    };
    hash(&(json(&(&finished.status, history)), &finished.output))
}

/// Returns the bytes to sign, with a domain separator that distinguishes them from everything else
/// that a client key signs.
fn message(digest: PushDigest, signed: Signed<'_>) -> Vec<u8> {
    [b"BTS signed task 5", &hash(&(digest, signed))[..]].concat()
}

pub(crate) fn hash(value: &impl Serialize) -> [u8; 32] {
    Sha256::digest(codec::encode(value)).into()
}
