//! Receipts: an in-toto Statement v1 in a DSSE envelope, with an Ed25519 signature of each agreeing
//! attester (docs/wire.md).
//!
//! Domain separation: the signed bytes begin with `DSSEv1`. Everything else that a client key signs
//! begins with `BTS`, with the spaces of a TLS handshake, or with the first byte of a certificate
//! request, so that no signature is valid for another purpose.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bts_core::ids::PublicKey;
use bts_link::{from_hex, hex};
use data_encoding::BASE64;
use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::check::threshold;
use super::lists::Lists;
use super::record::Checked;
use crate::tasks::local::files::Files;
use crate::tasks::record::bundle::{FileList, Inventory};
use crate::tasks::record::manifest_entry::EMPTY_DIRECTORY;
use crate::tasks::record::names::{FileName, FilePattern};
use crate::tasks::record::{Fingerprint, Kind};
use crate::tasks::store::Queue;
use crate::tuple::Field;
use crate::value::{Value, to_field};

const PAYLOAD_TYPE: &str = "application/vnd.in-toto+json";
const STATEMENT_TYPE: &str = "https://in-toto.io/Statement/v1";
const PREDICATE_TYPE: &str = "urn:bts:checked-task:1";
/// The subject name for the output value itself. No file of a task can have this name.
const OUTPUT: &str = "/dev/stdout";

/// A signed attestation of the result of a [checked](crate::tasks::Tasks::checked) task. Anybody
/// who knows the attesters' public keys can verify a receipt offline. A receipt does not prove that
/// each attester computed the result independently.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Receipt {
    payload_type: String,
    payload: String,
    signatures: Vec<EnvelopeSignature>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct EnvelopeSignature {
    /// The attester's public key, in hexadecimal.
    keyid: String,
    sig: String,
}

/// The contents of a valid receipt, besides the input and the output.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verified {
    /// The attesters that signed the receipt.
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
    /// The input files that the call did not compare, each with its SHA-256 hash in hexadecimal.
    pub unchecked_inputs: BTreeMap<String, String>,
    /// The same for the returned files.
    pub unchecked_outputs: BTreeMap<String, String>,
    output: (Kind, DigestSet),
}

/// The required origin of a receipt. Restrict the origin because attesters may serve several
/// submitters, and several queues with different programs. `None` allows any value. The cluster and
/// the submitter are given in hexadecimal.
#[allow(missing_docs)]
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scope {
    pub cluster: Option<String>,
    pub space: Option<String>,
    pub queue: Option<String>,
    pub id: Option<String>,
    pub submitter: Option<String>,
}

/// Why the verification of a receipt failed.
#[allow(missing_docs)]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReceiptError {
    /// The caller's list of attesters, threshold, task or output is invalid.
    #[error("{0}")]
    InvalidCheck(String),
    /// The receipt is damaged, truncated or padded, or is not a receipt at all.
    #[error("the receipt is malformed: {0}")]
    Malformed(String),
    /// A signer is not among the caller's attesters.
    #[error("the receipt has a signature of {0}, which is not one of the attesters")]
    UnknownSigner(String),
    /// An attester signed more than once.
    #[error("the receipt repeats the signer {0}")]
    RepeatedSigner(String),
    /// A signature does not match the statement.
    #[error("the signature of {0} is invalid: the receipt is damaged or forged")]
    BadSignature(String),
    /// The signatures are valid, but too few.
    #[error("only {signed} of the attesters signed the receipt, but {agree} must agree")]
    TooFew { signed: usize, agree: usize },
    /// A value in the receipt differs from the expected value. `what` is a field of [`Scope`], or
    /// else "task" or "output", for which the values are SHA-256 hashes.
    #[error("{what} mismatch: the receipt has {signed:?}, but you gave {given:?}")]
    Mismatch {
        what: &'static str,
        signed: String,
        given: String,
    },
    /// A file's hash differs from the hash in the receipt, or only one side has the file. `what` is
    /// "input file" or "returned file".
    #[error(
        "{what} {name:?}: hash mismatch: the receipt has {}, but you gave {}",
        signed.as_deref().unwrap_or("no such file"),
        given.as_deref().unwrap_or("no such file")
    )]
    OtherFile {
        what: &'static str,
        name: String,
        signed: Option<String>,
        given: Option<String>,
    },
    /// The caller names a directory or a wildcard, but the submitter requested only some of the
    /// matching files from the attesters.
    #[error(
        "the attesters were not asked for all of {pattern:?}, so files may be missing: name the files one by one"
    )]
    Partial { pattern: String },
    /// The "task" or the "output" has the right bytes, but another type. The number 7 and the text
    /// "7" may have different results.
    #[error("{what} type mismatch: the receipt has {signed}, but you gave {given}")]
    OtherType {
        what: &'static str,
        signed: &'static str,
        given: &'static str,
    },
}

/// The statement that each attester signs. The statement names no attester and no time, so that
/// equal results give equal bytes.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Statement {
    #[serde(rename = "_type")]
    kind: String,
    /// The returned files and the output. An empty output is omitted if there are files.
    subject: Vec<Resource>,
    predicate_type: String,
    predicate: Predicate,
}

#[derive(Debug, Serialize, Deserialize)]
struct Resource {
    name: String,
    digest: DigestSet,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct DigestSet {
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
    input: DigestSet,
    input_type: Kind,
    output_type: Kind,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    input_files: Vec<Resource>,
    /// The empty directories, which have no digests.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    input_directories: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    output_directories: Vec<String>,
    /// The patterns that the submitter requested. The task may have created more files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    returns: Vec<FilePattern>,
}

/// The side of a task that a verifier compares.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Input,
    Output,
}

impl Receipt {
    /// The maximum size of a receipt. A program need not read more of a receipt file.
    pub const BYTES_MAX: usize = 8 << 20;

    pub(super) fn new(statement: &Statement, signatures: &[(PublicKey, &[u8])]) -> Self {
        let signed = |(key, signature): &(PublicKey, &[u8])| EnvelopeSignature {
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
    /// [`ReceiptError::Malformed`] if the bytes are not a receipt, or exceed
    /// [`BYTES_MAX`](Self::BYTES_MAX).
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

    /// Verifies that at least `agree` of these attesters, by default a majority, attest that this
    /// task has this output. Every signature must be valid, and come from a distinct listed
    /// attester. Types are compared too: `7` is not `"7"`. The receipt must come from `scope`,
    /// because the queue determines what the attesters did with the task.
    ///
    /// # Errors
    ///
    /// [`ReceiptError::InvalidCheck`] if the arguments are invalid: there must be 1 to 32 distinct
    /// attesters, and `agree` must be at least a majority and at most the number of attesters.
    /// Every other error means that the receipt does not prove this output.
    pub fn verify(
        &self,
        scope: &Scope,
        attesters: &[PublicKey],
        agree: Option<usize>,
        task: &(impl Serialize + ?Sized),
        output: &(impl Serialize + ?Sized),
    ) -> Result<Verified, ReceiptError> {
        self.verify_with_files(scope, attesters, agree, task, output, &Files::default())
    }

    /// Works like [`verify`](Self::verify), for a task with files. `files` must name exactly the
    /// task's input files and returned files, with the same names and contents. Blocks while
    /// reading the files.
    ///
    /// # Errors
    ///
    /// Fails like [`verify`](Self::verify). An unreadable file causes
    /// [`ReceiptError::InvalidCheck`], and different names or contents cause
    /// [`ReceiptError::OtherFile`].
    pub fn verify_with_files(
        &self,
        scope: &Scope,
        attesters: &[PublicKey],
        agree: Option<usize>,
        task: &(impl Serialize + ?Sized),
        output: &(impl Serialize + ?Sized),
        files: &Files,
    ) -> Result<Verified, ReceiptError> {
        let verified = self.compare(scope, attesters, agree, task, files)?;
        compare_files(Side::Input, &verified.unchecked_inputs, &BTreeMap::new())?;
        compare_files(Side::Output, &verified.unchecked_outputs, &BTreeMap::new())?;
        verified.with_output(output)
    }

    /// Works like [`verify_with_files`](Self::verify_with_files), but needs only some of the
    /// returned files, and no output. If `files` names any input file, it must name all input
    /// files, because an additional input could change the result. [`Verified`] lists the files
    /// that this call did not compare. Blocks while reading the files.
    ///
    /// # Errors
    ///
    /// Fails like [`verify_with_files`](Self::verify_with_files), or with
    /// [`ReceiptError::InvalidCheck`] if `files` names no returned file.
    pub fn verify_returned(
        &self,
        scope: &Scope,
        attesters: &[PublicKey],
        agree: Option<usize>,
        task: &(impl Serialize + ?Sized),
        files: &Files,
    ) -> Result<Verified, ReceiptError> {
        if !files.returns_any() {
            return Err(ReceiptError::InvalidCheck("name a returned file".into()));
        }
        self.compare(scope, attesters, agree, task, files)
    }

    fn compare(
        &self,
        scope: &Scope,
        attesters: &[PublicKey],
        agree: Option<usize>,
        task: &(impl Serialize + ?Sized),
        files: &Files,
    ) -> Result<Verified, ReceiptError> {
        let agree = threshold(attesters, agree).map_err(ReceiptError::InvalidCheck)?;
        let statement = self.statement()?;
        let signers = self.signers(&statement, attesters, agree)?;
        let mut subjects = statement.subject;
        let predicate = statement.predicate;
        scope.check(&predicate)?;
        let output = subjects
            .extract_if(.., |subject| subject.name == OUTPUT)
            .next();
        let output = output.map_or(DigestSet::of(Sha256::digest([]).into()), |subject| {
            subject.digest
        });
        let input = check_value(Side::Input, task, predicate.input_type, &predicate.input)?;

        let invalid = |error: crate::Error| ReceiptError::InvalidCheck(error.to_string());
        let [sent, returned] = files.hashes(&input).map_err(invalid)?;
        let mut unchecked_inputs = listed(predicate.input_files, predicate.input_directories);
        let outputs = listed(subjects, predicate.output_directories);
        let unreturned_inputs: Vec<_> = unchecked_inputs
            .keys()
            .filter(|name| !outputs.contains_key(*name))
            .filter_map(|name| name.clone().try_into().ok())
            .collect();
        if !sent.is_empty() {
            compare_files(
                Side::Input,
                &std::mem::take(&mut unchecked_inputs),
                &shown(&sent),
            )?;
        }
        let returns = files.returns(&input).map_err(invalid)?;
        let patterns: Vec<_> = returns.into_iter().map(|wanted| wanted.pattern).collect();
        let is_named = |(name, _): &(String, String)| {
            let name = name.clone().try_into();
            name.is_ok_and(|name| patterns.iter().any(|pattern| pattern.covers(&name)))
        };
        let (named, unchecked_outputs) = outputs.into_iter().partition(is_named);
        compare_files(Side::Output, &named, &shown(&returned))?;
        check_asked_for(&patterns, &predicate.returns, &unreturned_inputs)?;
        Ok(Verified {
            signers,
            cluster: predicate.cluster,
            space: predicate.space,
            queue: predicate.queue,
            id: predicate.id,
            submitter: predicate.submitter,
            unchecked_inputs,
            unchecked_outputs,
            output: (predicate.output_type, output),
        })
    }

    fn signers(
        &self,
        statement: &Statement,
        attesters: &[PublicKey],
        agree: usize,
    ) -> Result<Vec<PublicKey>, ReceiptError> {
        let mut signers = Vec::new();
        for EnvelopeSignature { keyid, sig } in &self.signatures {
            let key = from_hex(keyid).map(PublicKey);
            let key = key.ok_or_else(|| malformed("a keyid is not a public key"))?;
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
        Ok(signers)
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
        statement.ok_or_else(|| malformed("its payload is not a statement about a checked task"))
    }
}

impl Verified {
    /// Checks the output too, after [`Receipt::verify_returned`].
    ///
    /// # Errors
    ///
    /// [`ReceiptError::Mismatch`] or [`ReceiptError::OtherType`] if the attesters signed a
    /// different output.
    pub fn with_output(self, output: &(impl Serialize + ?Sized)) -> Result<Self, ReceiptError> {
        let (kind, digest) = &self.output;
        check_value(Side::Output, output, *kind, digest)?;
        Ok(self)
    }
}

impl Scope {
    /// Accepts only the receipts of this queue.
    pub fn of_queue(name: impl Into<String>) -> Self {
        Self {
            queue: Some(name.into()),
            ..Self::any_queue()
        }
    }

    /// Accepts all receipts, whichever program the attesters ran.
    pub fn any_queue() -> Self {
        Self {
            cluster: None,
            space: None,
            queue: None,
            id: None,
            submitter: None,
        }
    }

    fn check(&self, signed: &Predicate) -> Result<(), ReceiptError> {
        for (what, signed, given) in [
            ("cluster", &signed.cluster, &self.cluster),
            ("space", &signed.space, &self.space),
            ("queue", &signed.queue, &self.queue),
            ("id", &signed.id, &self.id),
            ("submitter", &signed.submitter, &self.submitter),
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
        Ok(())
    }
}

impl Statement {
    pub(super) fn new(
        queue: &Queue,
        id: &str,
        submitter: PublicKey,
        input: &Inventory,
        output: &Inventory,
    ) -> Self {
        let (input_files, input_directories) = resources(&input.files);
        let (mut subject, output_directories) = resources(&output.files);
        // Omit an empty output, because in-toto tools would otherwise accept an empty file in place
        // of a returned file.
        let is_empty = output.fingerprint.sha256[..] == Sha256::digest([])[..];
        if subject.is_empty() || !is_empty {
            subject.push(Resource {
                name: OUTPUT.into(),
                digest: DigestSet::of(output.fingerprint.sha256),
            });
        }
        Self {
            kind: STATEMENT_TYPE.into(),
            subject,
            predicate_type: PREDICATE_TYPE.into(),
            predicate: Predicate {
                cluster: hex(&queue.entries().shared.config.cluster.id().0),
                space: queue.entries().name.as_str().into(),
                queue: queue.name.clone(),
                id: id.into(),
                submitter: hex(&submitter.0),
                input: DigestSet::of(input.fingerprint.sha256),
                input_type: input.fingerprint.kind,
                output_type: output.fingerprint.kind,
                input_files,
                input_directories,
                output_directories,
                returns: input.returns.clone(),
            },
        }
    }

    /// Returns the statement that a task of this client key has this output, or `None` if a file
    /// list is unknown.
    pub(super) fn of_own(
        queue: &Queue,
        task: &Checked,
        output: Fingerprint,
        lists: &Lists,
    ) -> Option<Self> {
        let input = lists.input.as_ref()?;
        let output = lists.output(output)?;
        Some(Self::new(queue, &task.id, queue.me(), input, &output))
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

impl DigestSet {
    fn of(sha256: [u8; 32]) -> Self {
        Self {
            sha256: hex(&sha256),
        }
    }
}

/// Returns the names of files with their hashes in hexadecimal. The name of an empty directory ends
/// with `/`.
pub(super) fn shown(files: &FileList) -> BTreeMap<String, String> {
    let (files, directories) = resources(files);
    listed(files, directories)
}

/// Returns the regular files of a list, and its empty directories.
fn resources(list: &FileList) -> (Vec<Resource>, Vec<String>) {
    let mut files = Vec::new();
    let mut directories = Vec::new();
    for (name, hash) in list {
        let name = name.as_str().into();
        match *hash {
            EMPTY_DIRECTORY => directories.push(name),
            hash => files.push(Resource {
                name,
                digest: DigestSet::of(hash),
            }),
        }
    }
    (files, directories)
}

fn listed(files: Vec<Resource>, directories: Vec<String>) -> BTreeMap<String, String> {
    let files = files
        .into_iter()
        .map(|file| (file.name, file.digest.sha256));
    let directories = directories
        .into_iter()
        .map(|name| (name + "/", hex(&EMPTY_DIRECTORY)));
    files.chain(directories).collect()
}

/// Fails unless a value has the type and the hash that the attesters signed. Returns the value in
/// its stored form.
fn check_value(
    side: Side,
    value: &(impl Serialize + ?Sized),
    kind: Kind,
    digest: &DigestSet,
) -> Result<Field, ReceiptError> {
    let what = match side {
        Side::Input => "task",
        Side::Output => "output",
    };
    let invalid = |why| ReceiptError::InvalidCheck(format!("invalid {what}: {why}"));
    let stored = to_field(value, true).map_err(invalid)?;
    let given = Fingerprint::of(&stored);
    if hex(&given.sha256) != digest.sha256 {
        return Err(ReceiptError::Mismatch {
            what,
            signed: digest.sha256.clone(),
            given: hex(&given.sha256),
        });
    }
    let is_same = match typed_side(&stored, kind) {
        // A reader in another language receives an output in the untyped form. However, a worker
        // may distinguish the typed and untyped forms of an input.
        Some(typed) => side == Side::Output || !typed.needs_its_type(),
        None => given.kind == kind,
    };
    if !is_same {
        return Err(ReceiptError::OtherType {
            what,
            signed: kind.name(),
            given: given.kind.name(),
        });
    }
    Ok(stored)
}

/// Compares a stored value with the same bytes of the type `signed`. If one is a typed value and
/// the other is its untyped form, returns the typed value.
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

/// Fails if the submitter could have left out files that a pattern of the verifier covers.
fn check_asked_for(
    given: &[FilePattern],
    signed: &[FilePattern],
    unreturned_inputs: &[FileName],
) -> Result<(), ReceiptError> {
    let is_asked_for = |pattern: &&FilePattern| {
        // Wildcards skip unmodified input files.
        let needs_inputs =
            !pattern.has_wildcard() && unreturned_inputs.iter().any(|name| pattern.covers(name));
        let mut including = signed.iter().filter(|outer| outer.includes(pattern));
        including.any(|outer| !needs_inputs || !outer.has_wildcard())
    };
    match given.iter().find(|pattern| !is_asked_for(pattern)) {
        Some(pattern) => Err(ReceiptError::Partial {
            pattern: pattern.as_str().into(),
        }),
        None => Ok(()),
    }
}

/// Fails unless both lists have the same files.
fn compare_files(
    side: Side,
    signed: &BTreeMap<String, String>,
    given: &BTreeMap<String, String>,
) -> Result<(), ReceiptError> {
    let mut names = given.keys().chain(signed.keys());
    let Some(name) = names.find(|name| signed.get(*name) != given.get(*name)) else {
        return Ok(());
    };
    Err(ReceiptError::OtherFile {
        what: match side {
            Side::Input => "input file",
            Side::Output => "returned file",
        },
        name: name.clone(),
        signed: signed.get(name).cloned(),
        given: given.get(name).cloned(),
    })
}

fn malformed(why: impl ToString) -> ReceiptError {
    ReceiptError::Malformed(why.to_string())
}
