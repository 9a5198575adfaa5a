//! Signed tasks and results. Each step of a task is a swap by another client, so the author of a version says nothing about the
//! input. The submitter and the worker therefore sign their parts themselves (docs/wire.md).
//!
//! Authorship never replaces a signature: a client also writes tuples that it has not chosen, for example when it loads a dump.

use bts_core::codec;
use bts_core::ids::PublicKey;
use data_encoding::BASE64;
use ed25519_dalek::{Signature, Signer, VerifyingKey};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::queue::{Queue, Stored};
use crate::access::Access;
use crate::tasks::record::tuple::json;
use crate::tasks::record::{Status, Task, Terms};
use crate::tuple::Field;

/// The hash of all that one push has decided. A reference to a large value contains the hash of this value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Digest(pub(crate) [u8; 32]);

/// What a signature says about one push.
#[derive(Clone, Copy, Serialize)]
pub(crate) enum Signed<'a> {
    /// The signer has pushed it as a task.
    Task,
    /// The signer has pushed it as an entry that only the signer changes, and this is its encoded state.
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
    pub(crate) fn digest_of(&self, task: &Task) -> Digest {
        self.digest(&task.id, &task.terms, [&task.input, &task.dependencies])
    }

    pub(crate) fn digest(&self, id: &str, terms: &Terms, fields: [&Field; 2]) -> Digest {
        let entries = self.entries();
        let queue = (
            entries.shared.config.cluster.id(),
            &entries.name,
            &self.name,
        );
        // The terms omit their default values, so their encoding must name the others.
        Digest(hash(&(queue, id, json(terms), fields)))
    }

    /// Signs a task that this client submits with these access lists.
    pub(crate) fn sign_task(&self, task: &mut Task, access: &Access) {
        task.terms.access = hash_of_access(access);
        task.signature = self.sign(self.digest_of(task), Signed::Task);
    }

    /// Returns a worker's signature. It is empty if this handle verifies nothing, because any client could then choose what it signs.
    pub(crate) fn sign_result(&self, task: &Task, output: Option<&Field>) -> String {
        match self.trusted {
            Some(_) => self.sign(self.digest_of(task), Signed::Result(output.map(hash))),
            None => String::new(),
        }
    }

    pub(crate) fn sign(&self, digest: Digest, signed: Signed<'_>) -> String {
        let key = self.signing_key();
        let signature = key.sign(&message(digest, signed)).to_bytes();
        BASE64.encode(&[key.verifying_key().as_bytes(), &signature[..]].concat())
    }

    /// Returns the client that has signed a task, if the signature is valid.
    pub(crate) fn submitter_of(&self, task: &Task) -> Option<PublicKey> {
        self.digest_of(task).signer(Signed::Task, &task.signature)
    }

    /// Returns why this handle must not use the input of a task.
    pub(crate) fn check_task(&self, task: &Task) -> Result<(), String> {
        let checked = self.check(|| self.submitter_of(task));
        checked.map_err(|why| format!("the task {why}"))
    }

    /// Returns why this handle must not run a task that it has claimed.
    pub(crate) fn check_claimed(&self, claimed: &Stored) -> Result<(), String> {
        self.check_task(&claimed.task)?;
        if self.trusted.is_some() && claimed.task.terms.access != hash_of_access(&claimed.access) {
            return Err("the task has other access lists than its submitter has signed".into());
        }
        Ok(())
    }

    /// Returns why this handle must not use the output of a task that is done.
    pub(crate) fn check_result(&self, task: &Task) -> Result<(), String> {
        if self.trusted.is_none() {
            return Ok(());
        }
        self.check_task(task)?;
        self.check_proof(self.digest_of(task), &Proof::of(task))
    }

    /// Returns why this handle must not believe that a push has succeeded.
    pub(super) fn check_proof(&self, digest: Digest, proof: &Proof) -> Result<(), String> {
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
        if self.trusted.as_ref().is_none_or(|it| it.contains(&signer)) {
            return Ok(());
        }
        let own = self.entries().shared.name();
        Err(format!(
            "is signed by {}, but {own} has not named this client as trusted",
            name()
        ))
    }

    pub(crate) fn admits(&self, client: PublicKey) -> bool {
        let cluster = self.entries().shared.cluster();
        cluster.configuration().policy().admits(&client)
    }

    fn check(&self, signer: impl FnOnce() -> Option<PublicKey>) -> Result<(), String> {
        if self.trusted.is_none() {
            return Ok(());
        }
        self.check_trusted(signer().ok_or("has no valid signature")?)
    }
}

impl Digest {
    /// Returns the client that has signed this about the push, if the signature is valid.
    pub(crate) fn signer(self, signed: Signed<'_>, signature: &str) -> Option<PublicKey> {
        let bytes = BASE64.decode(signature.as_bytes()).ok()?;
        let (key, signature) = bytes.split_first_chunk()?;
        let signature = Signature::from_slice(signature).ok()?;
        let verifier = VerifyingKey::from_bytes(key).ok()?;
        let verified = verifier.verify_strict(&message(self, signed), &signature);
        verified.is_ok().then_some(PublicKey(*key))
    }
}

/// Returns the value for [`Terms::access`].
pub(crate) fn hash_of_access(access: &Access) -> Option<String> {
    let encoded = || BASE64.encode(&hash(&(&access.read, &access.take)));
    (*access != Access::default()).then(encoded)
}

/// Returns the bytes to sign. They differ from everything else that a client key signs.
fn message(digest: Digest, signed: Signed<'_>) -> Vec<u8> {
    [b"BTS signed task 3", &hash(&(digest, signed))[..]].concat()
}

fn hash(value: &impl Serialize) -> [u8; 32] {
    Sha256::digest(codec::encode(value)).into()
}
