//! The encrypted answers of attesters: how an attester writes an answer, and how the submitter
//! reads it (docs/wire.md).
//!
//! A successful run has two ciphertexts: the output, and a short ciphertext with the output's
//! fingerprint and the signature for the receipt. The submitter therefore needs to download only
//! one of the outputs.

use bts_core::codec;
use bts_core::ids::{PublicKey, VersionId};
use data_encoding::BASE64;
use serde::{Deserialize, Serialize};

use super::entry::Entry;
use super::lists::{Lists, StoredList};
use super::receipt::Statement;
use crate::error::{Error, Unusable};
use crate::tasks::record::bundle::{Bundle, Inventory};
use crate::tasks::record::{Fingerprint, Form, Status, batch};
use crate::tasks::store::{Queue, Stored};
use crate::tasks::work::Delivery;
use crate::tuple::Field;
#[cfg(feature = "checked")]
use crate::value::encryption;
use crate::value::shortened;
use encryption::{decrypt_large_with, decrypt_with, encrypt_for, encrypt_large_for};

/// The size limit for an attester's error, in bytes of JSON.
const ERROR_BYTES: usize = 280;

/// The outcome of an attester's run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Answer {
    pub(super) reply: Reply,
    /// Whether the answer was delivered after the deadline, by the attester's clock. A late answer
    /// does not affect the decision.
    pub(super) is_late: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Reply {
    Signed(Attestation),
    Failed(String),
}

/// An attester's signature of the statement about an output.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Attestation {
    pub(super) output: Fingerprint,
    /// `None` if the output has no files.
    pub(super) list: Option<StoredList>,
    pub(super) signature: Vec<u8>,
}

/// The purpose of a ciphertext, for domain separation.
#[derive(Clone, Copy, Serialize)]
pub(super) enum Secret {
    Signature,
    OutputKey,
    Answers,
    Log,
}

impl Secret {
    /// Encrypts bytes for the submitter, who created the entry. The ciphertext is bound to this
    /// entry and this purpose.
    pub(super) fn encrypt(self, entry: &VersionId, plain: &[u8]) -> Option<Vec<u8>> {
        encrypt_for(entry.origin(), &self.info(entry), plain)
    }

    pub(super) fn decrypt(self, queue: &Queue, entry: &VersionId, bytes: &[u8]) -> Option<Vec<u8>> {
        decrypt_with(&queue.signing_key(), &self.info(entry), bytes)
    }

    fn info(self, entry: &VersionId) -> Vec<u8> {
        codec::encode(&("BTS checked task 1", self, entry.at(0)))
    }
}

impl Answer {
    /// Returns the answer in one attester's run of this client's task, or `None` if the run is
    /// unfinished.
    pub(super) async fn read(
        queue: &Queue,
        entry: &Entry,
        run: &Stored,
        attester: PublicKey,
        lists: &mut Lists,
    ) -> Result<Option<Self>, Error> {
        let history = &run.task.history;
        let failed = |error: &str| Reply::Failed(shortened(error, ERROR_BYTES));
        let reply = match run.task.status {
            Status::Done if run.author != Some(attester) && !queue.admits(attester) => {
                failed("the cluster does not admit this attester")
            }
            Status::Done => match Box::pin(verify(queue, entry, run, attester, lists)).await? {
                Some(attestation) => Reply::Signed(attestation),
                None => failed("its answer has no valid signature for this task"),
            },
            _ if run.task.is_finished() => failed(history.errors.last().map_or("", String::as_str)),
            _ => return Ok(None),
        };
        let is_late = history
            .ended
            .is_none_or(|ended| ended > entry.task.deadline_ms());
        Ok(Some(Self { reply, is_late }))
    }

    pub(super) fn attestation(&self) -> Option<&Attestation> {
        match &self.reply {
            Reply::Signed(attestation) => Some(attestation),
            Reply::Failed(_) => None,
        }
    }

    pub(super) fn output(&self) -> Option<Fingerprint> {
        Some(self.attestation()?.output)
    }
}

/// Returns the attestation in a successful run, if the attestation is valid.
async fn verify(
    queue: &Queue,
    entry: &Entry,
    run: &Stored,
    attester: PublicKey,
    lists: &mut Lists,
) -> Result<Option<Attestation>, Error> {
    let decode = || {
        let bytes = BASE64.decode(run.task.history.signature.as_bytes()).ok()?;
        let bytes = Secret::Signature.decrypt(queue, &run.version, &bytes)?;
        codec::decode_payload::<Attestation>(&bytes).ok()
    };
    let Some(attestation) = decode() else {
        return Ok(None);
    };
    lists.read_input(queue, entry).await?;
    lists
        .read_output(queue, attester, attestation.output, attestation.list)
        .await?;
    let statement = Statement::of_own(queue, &entry.task, attestation.output, lists);
    let is_valid = statement
        .is_some_and(|statement| statement.is_signed_by(&attester, &attestation.signature));
    Ok(is_valid.then_some(attestation))
}

/// Signs and encrypts a result, and returns what the run stores.
pub(super) fn write(
    queue: &Queue,
    run: &Stored,
    input: &Inventory,
    result: Delivery,
) -> Option<Delivery> {
    let output = Bundle::open(run.task.terms.form, result.output.clone())
        .ok()?
        .inventory();
    let statement = Statement::new(queue, run.task.run_of()?, run.submitter(), input, &output);
    let mut attestation = Attestation {
        output: output.fingerprint,
        list: None,
        signature: statement.sign(&queue.signing_key()),
    };
    let mut list_file = None;
    if !output.files.is_empty() {
        let (list, file) = StoredList::of(&output.files)?;
        attestation.list = Some(list);
        list_file = Some(file);
    }
    let signed = Secret::Signature.encrypt(&run.version, &codec::encode(&attestation))?;
    let Field::Bytes(packed) = batch::pack([Ok(result.output)]) else {
        return None;
    };
    let info = Secret::OutputKey.info(&run.version);
    let bytes = encrypt_large_for(run.version.origin(), &info, packed)?;
    Some(Delivery {
        output: Field::Bytes(bytes),
        files: result.files,
        list: list_file,
        answer: Some(BASE64.encode(&signed)),
    })
}

/// Returns the result in a run, if it has this fingerprint.
pub(super) async fn read_output(
    queue: &Queue,
    run: &Stored,
    form: Form,
    wanted: Fingerprint,
) -> Result<Bundle, Unusable> {
    let open = |stored: Field| {
        let Field::Bytes(bytes) = stored else {
            return None;
        };
        let info = Secret::OutputKey.info(&run.version);
        let packed = decrypt_large_with(&queue.signing_key(), &info, bytes)?;
        let result = batch::unpack(&Field::Bytes(packed))?.pop()?.ok()?;
        let mut result = Bundle::open(form, result).ok()?;
        // The attesters did not agree on the file attributes.
        for file in result
            .manifest
            .iter_mut()
            .flat_map(|manifest| manifest.files.values_mut())
        {
            file.is_executable = false;
            file.modified_ns = None;
        }
        (result.fingerprint() == wanted).then_some(result)
    };
    let stored = queue.download(&run.task.output).await?;
    open(stored).ok_or_else(|| Unusable::Defect("it differs from what its attester signed".into()))
}

/// Stubs for builds without the feature `checked`. Nothing is encrypted or decrypted then, because
/// the client owns no checked task, and workers decline all runs.
#[cfg(not(feature = "checked"))]
mod encryption {
    use bts_core::ids::PublicKey;
    use ed25519_dalek::SigningKey;

    pub(super) fn encrypt_for(_: &PublicKey, _: &[u8], _: impl AsRef<[u8]>) -> Option<Vec<u8>> {
        None
    }

    pub(super) fn decrypt_with(_: &SigningKey, _: &[u8], _: impl AsRef<[u8]>) -> Option<Vec<u8>> {
        None
    }

    pub(super) use {decrypt_with as decrypt_large_with, encrypt_for as encrypt_large_for};
}
