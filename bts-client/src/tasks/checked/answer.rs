//! How an owner answers, and how the submitter reads the answer (docs/wire.md).
//!
//! A run that is done has two ciphertexts: the output, and a short one with its fingerprint and the signature for the receipt. So the
//! submitter reads only one of the outputs. The output may be huge, so HPKE encrypts only a random key for it.

use bts_core::codec;
use bts_core::ids::{PublicKey, VersionId};
use data_encoding::BASE64;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};

use super::receipt::{Fingerprint, Statement};
use crate::error::Error;
use crate::seal::for_client::{decrypt_with, encrypt_for};
use crate::tasks::batch;
use crate::tasks::queue::{Queue, Stored};
use crate::tasks::task::TaskState;
use crate::tuple::Field;
use crate::value::shortened;

/// The encapsulated key of HPKE, the key for the output, and a tag.
const ENCRYPTED_KEY_BYTES: usize = 32 + 32 + 16;
/// The length as JSON of the error of an owner.
const ERROR_BYTES: usize = 280;

/// How the run of an owner has ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Answer {
    /// The fingerprint of the output, and the owner's signature of the statement.
    Signed(Fingerprint, Vec<u8>),
    Failed(String),
}

/// The purpose of a ciphertext.
#[derive(Clone, Copy, Serialize)]
pub(super) enum Secret {
    Signature,
    OutputKey,
    Answers,
}

impl Secret {
    /// Encrypts bytes for the submitter, who has created the entry. They are useless in another entry or for another purpose.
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
    pub(super) fn output(&self) -> Option<Fingerprint> {
        match self {
            Self::Signed(output, _) => Some(*output),
            Self::Failed(_) => None,
        }
    }
}

impl Queue {
    /// Returns the output and the signature that a run of the task `id` stores for this result.
    pub(in crate::tasks) fn answer(
        &self,
        (id, run): (&str, &VersionId),
        input: Fingerprint,
        result: Field,
    ) -> Option<(Field, String)> {
        let output = Fingerprint::of(&result);
        let statement = Statement::new(self, id, *run.origin(), input, output);
        let signed = codec::encode(&(output, statement.sign(&self.signing_key())));
        let signed = Secret::Signature.encrypt(run, &signed)?;
        let key: [u8; 32] = crate::host::random();
        let Field::Bytes(mut bytes) = batch::pack([Ok(result)]) else {
            return None;
        };
        let (cipher, nonce) = cipher(&key)?;
        cipher
            .seal_in_place_append_tag(nonce, Aad::empty(), &mut bytes)
            .ok()?;
        bytes.extend(Secret::OutputKey.encrypt(run, &key)?);
        Some((Field::Bytes(bytes), BASE64.encode(&signed)))
    }

    /// Returns the answer in a run of this client's task `id`, unless the run is unfinished.
    pub(super) fn read_answer(
        &self,
        (id, run): (&str, &Stored),
        input: Fingerprint,
        owner: &PublicKey,
    ) -> Option<Answer> {
        let signed = || {
            let bytes = BASE64.decode(run.task.notes.signature.as_bytes()).ok()?;
            let bytes = Secret::Signature.decrypt(self, &run.version, &bytes)?;
            let (output, signature): (_, Vec<u8>) = codec::decode_payload(&bytes).ok()?;
            let statement = Statement::new(self, id, self.me(), input, output);
            let is_valid = statement.is_signed_by(owner, &signature);
            is_valid.then_some(Answer::Signed(output, signature))
        };
        let invalid = || Answer::Failed("its answer has no valid signature for this task".into());
        let is_admitted = self
            .entries()
            .shared
            .cluster()
            .configuration()
            .policy()
            .admits(owner);
        match run.task.state {
            TaskState::Done if !is_admitted => Some(Answer::Failed(
                "the cluster does not admit this owner".into(),
            )),
            TaskState::Done => Some(signed().unwrap_or_else(invalid)),
            TaskState::Failed => Some(Answer::Failed(shortened(
                &run.task.failure().to_string(),
                ERROR_BYTES,
            ))),
            _ => None,
        }
    }

    /// Returns the result in a run, if it has this fingerprint. The inner error says why not.
    pub(super) async fn read_output(
        &self,
        run: &Stored,
        wanted: Fingerprint,
    ) -> Result<Result<Field, String>, Error> {
        let open = |stored: Field| {
            let Field::Bytes(mut packed) = stored else {
                return None;
            };
            let key = packed.split_off(packed.len().checked_sub(ENCRYPTED_KEY_BYTES)?);
            let (cipher, nonce) = cipher(&Secret::OutputKey.decrypt(self, &run.version, &key)?)?;
            let length = cipher
                .open_in_place(nonce, Aad::empty(), &mut packed)
                .ok()?
                .len();
            packed.truncate(length);
            let result = batch::unpack(&Field::Bytes(packed))?.pop()?.ok()?;
            (Fingerprint::of(&result) == wanted).then_some(result)
        };
        let stored = self.download(&run.task.output).await?;
        Ok(stored.and_then(|it| open(it).ok_or("it is not what its owner has signed".into())))
    }
}

/// Each key encrypts one output, so the nonce is constant.
fn cipher(key: &[u8]) -> Option<(LessSafeKey, Nonce)> {
    let key = UnboundKey::new(&CHACHA20_POLY1305, key).ok()?;
    Some((LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12])))
}
