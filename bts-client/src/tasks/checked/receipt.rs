//! Receipts: an in-toto Statement v1 in a DSSE envelope, with an Ed25519 signature of each agreeing attester (docs/wire.md).
//!
//! The signed bytes begin with `DSSEv1`. Everything else that a client key signs begins with `BTS`, with the spaces of a TLS
//! handshake, or with the first byte of a certificate request. So no signature can pass for another kind.

use std::borrow::Cow;

use std::collections::BTreeMap;

use bts_core::ids::PublicKey;
use bts_link::{from_hex, hex};
use data_encoding::BASE64;
use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};
use serde::{Deserialize, Serialize};

use super::check::threshold;
use crate::tasks::record::names::FileName;
use crate::tasks::record::parcel::hash_of_list;
use crate::tasks::record::{Fingerprint, Kind};
use crate::tasks::store::Queue;
use crate::tasks::store::files::Files;
use crate::tuple::Field;
use crate::value::{Value, to_field};

const PAYLOAD_TYPE: &str = "application/vnd.in-toto+json";
const STATEMENT_TYPE: &str = "https://in-toto.io/Statement/v1";
const PREDICATE_TYPE: &str = "urn:bts:checked-task:1";

/// The signatures by which attesters vouch for the result of a [checked](crate::tasks::Tasks::checked) task. Anybody who knows their
/// public keys can verify it, without a cluster. It does not prove that each attester has computed the result itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Receipt {
    payload_type: String,
    payload: String,
    signatures: Vec<Signed>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Signed {
    /// The attester's public key, in hexadecimal.
    keyid: String,
    sig: String,
}

/// What a valid receipt says besides the input and the output.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verified {
    /// The attesters that have signed it.
    pub signers: Vec<PublicKey>,
    /// The id of the cluster, in hexadecimal.
    pub cluster: String,
    /// The name of the space.
    pub space: String,
    /// The name of the queue.
    pub queue: String,
    /// The id of the task.
    pub id: String,
    /// The public key of the submitter, in hexadecimal.
    pub submitter: String,
}

/// Where a receipt must come from. Attesters may serve several queues with different programs, and several submitters. `None` allows
/// anything. The cluster and the submitter are given in hexadecimal.
#[allow(missing_docs)]
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scope {
    pub cluster: Option<String>,
    pub space: Option<String>,
    pub queue: Option<String>,
    pub id: Option<String>,
    pub submitter: Option<String>,
}

/// Why a receipt proves nothing.
#[allow(missing_docs)]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReceiptError {
    /// The caller's list of attesters, threshold, task or output is not allowed.
    #[error("{0}")]
    InvalidCheck(String),
    /// The receipt is damaged, truncated or padded, or is no receipt at all.
    #[error("the receipt is malformed: {0}")]
    Malformed(String),
    /// A signer is not among the caller's attesters.
    #[error("the receipt has a signature of {0}, which is not one of the attesters")]
    UnknownSigner(String),
    /// An attester has signed more than once.
    #[error("the receipt repeats the signer {0}")]
    RepeatedSigner(String),
    /// A signature does not fit the statement.
    #[error("the signature of {0} is invalid: the receipt is damaged or forged")]
    BadSignature(String),
    /// The signatures are valid, but too few.
    #[error("only {signed} of the attesters have signed the receipt, but {agree} must agree")]
    TooFew { signed: usize, agree: usize },
    /// The receipt is about something else. `what` is a field of [`Scope`], or else the task, the output or a list of files, with
    /// SHA-256 hashes.
    #[error("the receipt is for another {what}: it has {signed:?}, but you gave {given:?}")]
    Mismatch {
        what: &'static str,
        signed: String,
        given: String,
    },
    /// The "task" or the "output" has the right bytes, but another type. The number 7 and the text "7" may have different results.
    #[error("the receipt is for another {what}: its type is {signed}, but you gave {given}")]
    OtherType {
        what: &'static str,
        signed: &'static str,
        given: &'static str,
    },
}

/// What each attester signs. It names no attester and no time, so equal results give equal bytes.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Statement {
    #[serde(rename = "_type")]
    kind: String,
    subject: [Resource; 1],
    predicate_type: String,
    predicate: Predicate,
}

#[derive(Debug, Serialize, Deserialize)]
struct Resource {
    name: String,
    digest: Digests,
}

#[derive(Debug, Serialize, Deserialize)]
struct Digests {
    sha256: String,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Predicate {
    cluster: String,
    space: String,
    queue: String,
    id: String,
    submitter: String,
    input: Digests,
    input_type: Kind,
    output_type: Kind,
    /// The hashes of the lists of files, in the format of `sha256sum`.
    #[serde(skip_serializing_if = "Option::is_none")]
    input_files: Option<Digests>,
    #[serde(skip_serializing_if = "Option::is_none")]
    output_files: Option<Digests>,
}

impl Receipt {
    /// No receipt is nearly this long, so a program need not read more of a file.
    pub const BYTES_MAX: usize = 64 * 1024;

    pub(super) fn new(statement: &Statement, signatures: &[(PublicKey, &[u8])]) -> Self {
        let signed = |(key, signature): &(PublicKey, &[u8])| Signed {
            keyid: key.to_string(),
            sig: BASE64.encode(signature),
        };
        Self {
            payload_type: PAYLOAD_TYPE.into(),
            payload: BASE64.encode(&statement.payload()),
            signatures: signatures.iter().map(signed).collect(),
        }
    }

    /// Reads a receipt, without verifying it.
    ///
    /// # Errors
    ///
    /// [`ReceiptError::Malformed`] if the bytes are not a receipt, or exceed [`BYTES_MAX`](Self::BYTES_MAX).
    pub fn from_json(json: &[u8]) -> Result<Self, ReceiptError> {
        if json.len() <= Self::BYTES_MAX {
            serde_json::from_slice(json).map_err(malformed)
        } else {
            Err(malformed("it is too long"))
        }
    }

    /// Returns the contents of a receipt file.
    pub fn to_json(&self) -> String {
        serde_json::to_string_pretty(self).expect("it has no maps") + "\n"
    }

    /// Checks that at least `agree` of these attesters, by default a majority, vouch that this task has this output. Every signature
    /// must be valid, and come from another one of the attesters. The types count too: `7` is not `"7"`. Also
    /// [check the queue](Verified::within), which says what the attesters have done with the task.
    ///
    /// # Errors
    ///
    /// [`ReceiptError::InvalidCheck`] if the arguments are unusable: there must be 1 to 32 distinct attesters, and `agree` must be at
    /// least a majority and at most all of them. Every other error means that the receipt does not prove this output.
    pub fn verify(
        &self,
        attesters: &[PublicKey],
        agree: Option<usize>,
        task: &(impl Serialize + ?Sized),
        output: &(impl Serialize + ?Sized),
    ) -> Result<Verified, ReceiptError> {
        self.verify_with_files(attesters, agree, (task, output), &Files::default())
    }

    /// Works like [`verify`](Self::verify), for a task with files. They must be exactly those that the task has brought and
    /// returned, with the same names and bytes. Blocks while it reads them.
    ///
    /// # Errors
    ///
    /// Fails like [`verify`](Self::verify). A file that cannot be read causes [`ReceiptError::InvalidCheck`], and other names or bytes
    /// cause [`ReceiptError::Mismatch`].
    pub fn verify_with_files(
        &self,
        attesters: &[PublicKey],
        agree: Option<usize>,
        (task, output): (&(impl Serialize + ?Sized), &(impl Serialize + ?Sized)),
        files: &Files,
    ) -> Result<Verified, ReceiptError> {
        let agree = threshold(attesters, agree).map_err(ReceiptError::InvalidCheck)?;
        let statement = self.statement()?;
        let mut signers = Vec::new();
        for Signed { keyid, sig } in &self.signatures {
            let key = from_hex(keyid).map(PublicKey);
            let key = key.ok_or_else(|| malformed("a keyid is no public key"))?;
            let signature = BASE64.decode(sig.as_bytes()).unwrap_or_default();
            if !attesters.contains(&key) {
                return Err(ReceiptError::UnknownSigner(key.to_string()));
            } else if signers.contains(&key) {
                return Err(ReceiptError::RepeatedSigner(key.to_string()));
            } else if !statement.is_signed_by(&key, &signature) {
                return Err(ReceiptError::BadSignature(key.to_string()));
            }
            signers.push(key);
        }
        if signers.len() < agree {
            let signed = signers.len();
            return Err(ReceiptError::TooFew { signed, agree });
        }
        let [subject] = statement.subject;
        let predicate = statement.predicate;
        check_value("task", task, predicate.input_type, predicate.input)?;
        check_value("output", output, predicate.output_type, subject.digest)?;
        let input = to_field(task, true).map_err(ReceiptError::InvalidCheck)?;
        let hashes = files.hashes(&input);
        let [sent, returned] =
            hashes.map_err(|error| ReceiptError::InvalidCheck(error.to_string()))?;
        check_files("list of input files", &sent, predicate.input_files)?;
        check_files("list of returned files", &returned, predicate.output_files)?;
        Ok(Verified {
            signers,
            cluster: predicate.cluster,
            space: predicate.space,
            queue: predicate.queue,
            id: predicate.id,
            submitter: predicate.submitter,
        })
    }

    /// Returns the statement, if the payload has exactly the bytes that a worker would sign.
    fn statement(&self) -> Result<Statement, ReceiptError> {
        let payload = BASE64.decode(self.payload.as_bytes());
        let payload = payload.map_err(|_| malformed("its payload is not Base64"))?;
        let statement = serde_json::from_slice(&payload).ok();
        let is_ours = |statement: &Statement| {
            let types = [
                &self.payload_type,
                &statement.kind,
                &statement.predicate_type,
            ];
            types == [PAYLOAD_TYPE, STATEMENT_TYPE, PREDICATE_TYPE]
                && statement.payload() == payload
        };
        let statement = statement.filter(is_ours);
        statement.ok_or_else(|| malformed("its payload is no statement about a checked task"))
    }
}

impl Verified {
    /// Checks that the receipt comes from this scope.
    ///
    /// # Errors
    ///
    /// [`ReceiptError::Mismatch`] names the first field of the scope that differs.
    pub fn within(self, scope: &Scope) -> Result<Self, ReceiptError> {
        for (what, signed, given) in [
            ("cluster", &self.cluster, &scope.cluster),
            ("space", &self.space, &scope.space),
            ("queue", &self.queue, &scope.queue),
            ("id", &self.id, &scope.id),
            ("submitter", &self.submitter, &scope.submitter),
        ] {
            if let Some(given) = given.clone().filter(|given| given != signed) {
                let signed = signed.clone();
                return Err(ReceiptError::Mismatch {
                    what,
                    signed,
                    given,
                });
            }
        }
        Ok(self)
    }
}

impl Statement {
    pub(super) fn new(
        queue: &Queue,
        id: &str,
        submitter: PublicKey,
        input: Fingerprint,
        output: Fingerprint,
    ) -> Self {
        let digests = |hash: [u8; 32]| Digests { sha256: hex(&hash) };
        Self {
            kind: STATEMENT_TYPE.into(),
            subject: [Resource {
                name: id.into(),
                digest: digests(output.sha256),
            }],
            predicate_type: PREDICATE_TYPE.into(),
            predicate: Predicate {
                cluster: hex(&queue.entries().shared.config.cluster.id().0),
                space: queue.entries().name.as_str().into(),
                queue: queue.name.clone(),
                id: id.into(),
                submitter: hex(&submitter.0),
                input: digests(input.sha256),
                input_type: input.kind,
                output_type: output.kind,
                input_files: input.files.map(digests),
                output_files: output.files.map(digests),
            },
        }
    }

    pub(super) fn sign(&self, key: &SigningKey) -> Vec<u8> {
        key.sign(&self.signed_bytes()).to_vec()
    }

    pub(super) fn is_signed_by(&self, attester: &PublicKey, signature: &[u8]) -> bool {
        let verify = |key: VerifyingKey| {
            key.verify_strict(&self.signed_bytes(), &Signature::from_slice(signature)?)
        };
        VerifyingKey::from_bytes(&attester.0)
            .and_then(verify)
            .is_ok()
    }

    fn payload(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("it has no maps")
    }

    /// Returns the pre-authentication encoding of DSSE 1.0.
    fn signed_bytes(&self) -> Vec<u8> {
        let payload = self.payload();
        let head = format!(
            "DSSEv1 {} {PAYLOAD_TYPE} {} ",
            PAYLOAD_TYPE.len(),
            payload.len()
        );
        [head.as_bytes(), &payload].concat()
    }
}

/// Fails unless a value has the type and the hash that the attesters have signed.
fn check_value(
    what: &'static str,
    value: &(impl Serialize + ?Sized),
    kind: Kind,
    digest: Digests,
) -> Result<(), ReceiptError> {
    let invalid = |why| ReceiptError::InvalidCheck(format!("invalid {what}: {why}"));
    let stored = to_field(value, true).map_err(invalid)?;
    let given = Fingerprint::of(&stored);
    if hex(&given.sha256) != digest.sha256 {
        return Err(ReceiptError::Mismatch {
            what,
            signed: digest.sha256,
            given: hex(&given.sha256),
        });
    }
    let is_same = match typed_side(&stored, kind) {
        // A reader in another language gets an output in this form. But a worker may tell the two forms of a task apart.
        Some(typed) => what == "output" || !typed.needs_its_type(),
        None => given.kind == kind,
    };
    if !is_same {
        return Err(ReceiptError::OtherType {
            what,
            signed: kind.name(),
            given: given.kind.name(),
        });
    }
    Ok(())
}

/// If a stored value and the same bytes with the `signed` type are a typed value and its untyped form, returns the typed one.
fn typed_side(stored: &Field, signed: Kind) -> Option<Value<'_>> {
    match (Value::parse(stored), signed) {
        (typed @ (Value::String(_) | Value::Json(_)), Kind::Text)
        | (typed @ Value::Bytes(_), Kind::Bytes) => Some(typed),
        (Value::Plain(Cow::Borrowed(Field::Text(text))), Kind::String) => Some(Value::String(text)),
        (Value::Plain(Cow::Borrowed(Field::Text(text))), Kind::Json) => {
            Some(Value::Json(text.into()))
        }
        (Value::Plain(Cow::Borrowed(Field::Bytes(bytes))), Kind::List) => Some(Value::Bytes(bytes)),
        _ => None,
    }
}

/// Fails unless these are the files whose list the attesters have signed.
fn check_files(
    what: &'static str,
    files: &BTreeMap<FileName, [u8; 32]>,
    signed: Option<Digests>,
) -> Result<(), ReceiptError> {
    let given = hash_of_list(files.iter().map(|(name, hash)| (name, *hash)));
    let hashes = [
        signed.map(|digests| digests.sha256),
        given.map(|hash| hex(&hash)),
    ];
    match hashes.map(|hash| hash.unwrap_or("no files".into())) {
        [signed, given] if signed != given => Err(ReceiptError::Mismatch {
            what,
            signed,
            given,
        }),
        _ => Ok(()),
    }
}

fn malformed(why: impl ToString) -> ReceiptError {
    ReceiptError::Malformed(why.to_string())
}
