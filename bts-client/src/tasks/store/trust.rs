//! Signed tasks and results. Each step of a task is a swap by another client, so the author of a
//! version says nothing about the input. The submitter and the worker therefore sign their parts
//! themselves (docs/wire.md).
//!
//! The *submitter* of a task is the client that has created its entry, and has signed the task for
//! this entry, with its access lists. Every other tuple is [junk](super::junk). Neither half
//! suffices: any client can copy a signature into a new entry, and can swap a tuple that another
//! client has created. An entry holds only one push, so no copy of a task is ever a task.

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
use crate::tasks::record::tuple::{Junk, Storage, json};
use crate::tasks::record::{Status, Task, Terms};
use crate::tuple::{Field, Tuple};

/// The hash of all that one push has decided. A reference to a large value contains the hash of
/// this value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Decided([u8; 32]);

/// The hash of one push, and of its entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PushDigest(pub(crate) [u8; 32]);

/// What a signature says about one push.
#[derive(Clone, Copy, Serialize)]
pub(crate) enum Signed<'a> {
    /// The signer has pushed it as a task.
    Task,
    /// The signer has pushed it as an entry that only the signer changes, and this is its encoded
    /// state.
    State(&'a [u8]),
    /// It has succeeded, and its output has this hash, unless it was discarded.
    Result(Option<[u8; 32]>),
}

/// Shows that a task has succeeded, without the task and its result.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Proof {
    output: Option<[u8; 32]>,
    signature: String,
}

impl Proof {
    /// `task` must be done.
    pub(super) fn of(task: &Task) -> Self {
        let output = (task.status == Status::Done).then_some(&task.output);
        Self {
            output: output.map(hash),
            signature: task.history.signature.clone(),
        }
    }
}

impl Queue {
    /// Reads a task, a run or a proposal of this queue, if a client has submitted it.
    pub(crate) fn verify(&self, found: &FoundVersion) -> Result<Stored, Junk> {
        let task = self.verify_tuple(&found.id, &found.tuple)?;
        let access = verify_access(found, &task.terms)?;
        Ok(Stored {
            version: found.id.clone(),
            hash: found.hash,
            author: found.author(),
            access,
            extra_bytes: 0,
            task,
        })
    }

    /// Works like [`verify`](Self::verify) for the event of a watch, which lacks the access lists.
    /// So nobody may run this task.
    pub(crate) fn verify_tuple(&self, entry: &VersionId, tuple: &Tuple) -> Result<Task, Junk> {
        let task = Task::parse(tuple)?;
        if task.queue != self.name {
            return Err(Junk::Malformed);
        }
        let decided = self.decided_by(&task);
        // All versions of a task have the same signature.
        let known = &self.entries().shared.signatures;
        let key = hash(&(decided.in_entry(entry), &task.signature));
        if known.get(&key).is_none() {
            decided.verify(entry, Signed::Task, &task.signature)?;
            known.set(key, ());
        }
        Ok(task)
    }

    /// Returns the content of a task that this client submits with these access lists. It is signed
    /// once it has an entry.
    pub(crate) fn draft(
        &self,
        mut task: Task,
        access: Access,
        content_of: fn(&Task, Storage<'_>) -> NewTuple,
    ) -> Draft {
        task.terms.access = hash_of_access(&access);
        let decided = self.decided_by(&task);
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
                let digest = decided.in_entry(entry);
                task.signature = digest.sign(&key, Signed::Task);
                known.set(hash(&(digest, &task.signature)), ());
                content(&task)
            }),
        }
    }

    pub(crate) fn digest_of(&self, entry: &VersionId, task: &Task) -> PushDigest {
        self.decided_by(task).in_entry(entry)
    }

    pub(crate) fn decided(&self, id: &str, terms: &Terms, fields: [&Field; 2]) -> Decided {
        let cluster = self.entries().shared.config.cluster.id();
        // The terms omit their default values, so their encoding must name the others.
        Decided(hash(&(cluster, &self.name, id, json(terms), fields)))
    }

    /// Returns a worker's signature. It is empty unless this handle names its submitters, because
    /// any client could otherwise choose what it signs.
    pub(crate) fn sign_result(&self, claimed: &Stored, output: Option<&Field>) -> String {
        if self.trusted.is_none() {
            return String::new();
        }
        let digest = self.digest_of(&claimed.version, &claimed.task);
        digest.sign(&self.signing_key(), Signed::Result(output.map(hash)))
    }

    /// Returns why this handle must not use the input of the task in this entry.
    pub(crate) fn check_task(&self, entry: &VersionId) -> Result<(), String> {
        let checked = self.check(|| Some(*entry.origin()));
        checked.map_err(|why| format!("the task {why}"))
    }

    /// Returns why this handle must not use the output of a task that is done.
    pub(crate) fn check_result(&self, entry: &VersionId, task: &Task) -> Result<(), String> {
        if self.trusted.is_none() {
            return Ok(());
        }
        self.check_task(entry)?;
        self.check_proof(self.digest_of(entry, task), &Proof::of(task))
    }

    /// Returns why this handle must not believe that a push has succeeded.
    pub(super) fn check_proof(&self, digest: PushDigest, proof: &Proof) -> Result<(), String> {
        let checked = self.check(|| digest.signer(Signed::Result(proof.output), &proof.signature));
        checked.map_err(|why| format!("the result {why}"))
    }

    /// Returns why this handle must not use what a client has signed.
    pub(crate) fn check_trusted(&self, signer: PublicKey) -> Result<(), String> {
        let name = || self.name_of(signer);
        // Any admitted client can carry the signature of an excluded one.
        if !self.admits(signer) {
            return Err(format!(
                "is signed by {}, but the cluster does not admit this client",
                name()
            ));
        }
        if self
            .trusted
            .as_ref()
            .is_none_or(|trusted| trusted.contains(&signer))
        {
            return Ok(());
        }
        let own = self.entries().shared.name();
        Err(format!(
            "is signed by {}, but {own} has not named this client as trusted",
            name()
        ))
    }

    /// A client that fills the directory of a task can often run code there. So the user must have
    /// named it.
    pub(crate) fn accepts_files_of(&self, client: PublicKey) -> bool {
        let is_named = |trusted: &Arc<[PublicKey]>| trusted.contains(&client);
        client == self.me() || self.trusted.as_ref().is_some_and(is_named)
    }

    pub(crate) fn admits(&self, client: PublicKey) -> bool {
        let cluster = self.entries().shared.cluster();
        cluster.configuration().policy().admits(&client)
    }

    fn decided_by(&self, task: &Task) -> Decided {
        self.decided(&task.id, &task.terms, [&task.input, &task.dependencies])
    }

    fn check(&self, signer: impl FnOnce() -> Option<PublicKey>) -> Result<(), String> {
        if self.trusted.is_none() {
            return Ok(());
        }
        self.check_trusted(signer().ok_or("has no valid signature")?)
    }
}

impl Decided {
    /// The id of an entry contains its space.
    pub(crate) fn in_entry(self, entry: &VersionId) -> PushDigest {
        PushDigest(hash(&(self.0, entry.at(0))))
    }

    /// Checks that the creator of an entry has signed this push for it.
    pub(crate) fn verify(
        self,
        entry: &VersionId,
        signed: Signed<'_>,
        signature: &str,
    ) -> Result<(), Junk> {
        match self.in_entry(entry).signer(signed, signature) {
            Some(signer) if entry.creator() == Some(&signer) => Ok(()),
            _ => Err(Junk::Unsigned),
        }
    }
}

impl PushDigest {
    pub(crate) fn sign(self, key: &SigningKey, signed: Signed<'_>) -> String {
        let signature = key.sign(&message(self, signed)).to_bytes();
        BASE64.encode(&[key.verifying_key().as_bytes(), &signature[..]].concat())
    }

    /// Returns the client that has signed this about the push, if the signature is valid.
    fn signer(self, signed: Signed<'_>, signature: &str) -> Option<PublicKey> {
        let bytes = BASE64.decode(signature.as_bytes()).ok()?;
        let (key, signature) = bytes.split_first_chunk()?;
        let signature = Signature::from_slice(signature).ok()?;
        let verifier = VerifyingKey::from_bytes(key).ok()?;
        let verified = verifier.verify_strict(&message(self, signed), &signature);
        verified.is_ok().then_some(PublicKey(*key))
    }
}

/// Returns the access lists of a version, if they are those that its terms name.
pub(crate) fn verify_access(found: &FoundVersion, terms: &Terms) -> Result<Access, Junk> {
    let attributes = found.attributes.as_ref();
    let access = Access {
        read: attributes.and_then(|attributes| attributes.read.clone()),
        take: attributes.and_then(|attributes| attributes.take.clone()),
    };
    if terms.access != hash_of_access(&access) {
        return Err(Junk::OtherAccess);
    }
    Ok(access)
}

/// Returns the value for [`Terms::access`].
pub(crate) fn hash_of_access(access: &Access) -> Option<String> {
    let encoded = || BASE64.encode(&hash(&(&access.read, &access.take)));
    (*access != Access::default()).then(encoded)
}

/// Returns the bytes to sign. They differ from everything else that a client key signs.
fn message(digest: PushDigest, signed: Signed<'_>) -> Vec<u8> {
    [b"BTS signed task 4", &hash(&(digest, signed))[..]].concat()
}

fn hash(value: &impl Serialize) -> [u8; 32] {
    Sha256::digest(codec::encode(value)).into()
}
