//! `bts receipt verify` verifies the receipt (the attesters' signatures) of a checked task offline.
//! `bts receipt pem` exports the public keys, so that other tools can verify a receipt.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use bts_client::tasks::{Receipt, ReceiptError, Scope, Verified};
use bts_client::{Field, PublicKey};
use ed25519_dalek::VerifyingKey;
use ed25519_dalek::pkcs8::EncodePublicKey;
use ed25519_dalek::pkcs8::spki::der::pem::LineEnding;
use serde::Serialize;
use serde_json::json;
use serde_json::value::RawValue;

use crate::exit::{Exit, Failure};
use crate::input::{read, read_text};
use crate::output::Output;
use crate::tasks::args::FileOptions;
use crate::value;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ReceiptCommand {
    /// Verify offline that enough attesters signed the output of a checked task
    ///
    /// For a task with files, --return names the outputs to verify, and --file all uploaded files.
    /// With --space, the receipt must come from that space. The exit code is 1 if the receipt does
    /// not prove this output.
    ///
    /// The file of --attesters has one line for each attester, like the names in the cluster file:
    /// paris = "PUBLIC KEY IN HEXADECIMAL". Get the keys from the attesters themselves:
    /// `bts certs show paris.crt` prints a key.
    Verify(Box<Verify>),
    /// Print the attesters' public keys as PEM, so that tools such as cosign can verify a receipt
    Pem(Pem),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Verify {
    /// The file that `bts tasks wait --receipt` wrote
    receipt: PathBuf,
    /// A file with the names and public keys of the attesters
    #[arg(long, value_name = "FILE")]
    attesters: PathBuf,
    /// Number of attesters that must have signed [default and minimum: a majority]
    #[arg(long, value_name = "NUMBER")]
    agree: Option<usize>,
    /// The task's input: the line that was pushed, not the task id
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    task: OsString,
    /// The file with the result (- is stdin). Optional with --return
    #[arg(long, value_name = "FILE", required_unless_present = "returned")]
    output: Option<PathBuf>,
    #[command(flatten)]
    files: FileOptions,
    /// The type of the task, if a program pushed it [default: text if it is UTF-8, or else bytes]
    #[arg(long, value_name = "TYPE")]
    task_type: Option<Type>,
    /// The type of the result [default: text if it is UTF-8, or else bytes]
    #[arg(long, value_name = "TYPE")]
    output_type: Option<Type>,
    /// The queue of the task. The attesters may run a different program for another queue
    #[arg(long, value_name = "NAME", required_unless_present = "any_queue")]
    queue: Option<String>,
    /// Accept a receipt of any queue, whichever program the attesters ran
    #[arg(long, conflicts_with = "queue")]
    any_queue: bool,
    /// Require this task id
    #[arg(long)]
    id: Option<String>,
    /// Require this submitter
    #[arg(long, value_name = "PUBLIC_KEY")]
    submitter: Option<String>,
    /// Require this cluster
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Pem {
    /// A file with the names and public keys of the attesters, as for `bts receipt verify`
    #[arg(value_name = "FILE")]
    attesters: PathBuf,
    /// The attester whose key to print [default: all, each below its name]
    name: Option<String>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Type {
    Text,
    Bytes,
    Int,
    Float,
    Bool,
    String,
    Json,
    List,
}

impl Verify {
    pub(crate) fn run(&self, space: Option<String>, output: &Output) -> Result<Exit, Failure> {
        let attesters = read_attesters(&self.attesters)?;
        let task = typed("task", self.task.as_encoded_bytes().into(), self.task_type)?;
        let result = self.output.as_deref().map(read).transpose()?;
        let result = result.map(|bytes| typed("output", bytes, self.output_type));
        let result = result.transpose()?;
        let mut json = Vec::new();
        let file = File::open(&self.receipt).map(|file| file.take(Receipt::BYTES_MAX as u64 + 1));
        let was_read = file.and_then(|mut file| file.read_to_end(&mut json));
        was_read.map_err(|error| Failure::cannot("read", &self.receipt, error))?;
        let keys: Vec<_> = attesters.values().copied().collect();
        let scope = Scope {
            cluster: self.cluster.clone(),
            space,
            queue: self.queue.clone(),
            id: self.id.clone(),
            submitter: self.submitter.clone(),
        };
        let verify = |receipt| self.check(&receipt, (&scope, &keys), &task, result.as_ref());
        let verified = Receipt::from_json(&json)
            .and_then(verify)
            .map_err(refusal)?;
        let signers = attesters
            .iter()
            .filter(|(_, key)| verified.signers.contains(key));
        let signers: Vec<_> = signers.map(|(name, _)| name.as_str()).collect();
        let unchecked = unchecked(&verified);
        let (id, queue, space) = (verified.id, verified.queue, verified.space);
        let (submitter, cluster) = (verified.submitter, verified.cluster);
        let mut lines = Vec::new();
        if output.json {
            let object = json!({
                "signers": signers, "id": id, "queue": queue, "space": space, "submitter": submitter, "cluster": cluster,
                "unchecked_inputs": verified.unchecked_inputs, "unchecked_outputs": verified.unchecked_outputs,
            });
            lines.push(object.to_string());
        } else {
            lines.extend([
                format!(
                    "verified: {} of {} attesters vouch for this output: {}",
                    signers.len(),
                    keys.len(),
                    signers.join(", ")
                ),
                format!("task       {id}, in the queue {queue:?} of the space {space}"),
                format!("submitter  {submitter}"),
                format!("cluster    {cluster}"),
            ]);
            lines.extend(unchecked);
        }
        output.lines(lines)?;
        if !verified.unchecked_inputs.is_empty() {
            output.message("the task has input files, which determine its result: check their hashes above, or give them with --file");
        }
        Ok(Exit::Done)
    }

    /// Only the type of a task can change its meaning, so the result stays untyped.
    fn check(
        &self,
        receipt: &Receipt,
        expected: (&Scope, &[PublicKey]),
        task: &Field,
        result: Option<&Field>,
    ) -> Result<Verified, ReceiptError> {
        match (self.task_type, task) {
            (Some(Type::String), Field::Text(text)) => {
                self.check_typed(receipt, expected, text, result)
            }
            (Some(Type::Json), Field::Text(text)) => {
                let invalid = |_| ReceiptError::InvalidCheck("--task is not JSON".into());
                let json = RawValue::from_string(text.clone()).map_err(invalid)?;
                self.check_typed(receipt, expected, &json, result)
            }
            _ => self.check_typed(receipt, expected, task, result),
        }
    }

    fn check_typed(
        &self,
        receipt: &Receipt,
        (scope, keys): (&Scope, &[PublicKey]),
        task: &impl Serialize,
        result: Option<&Field>,
    ) -> Result<Verified, ReceiptError> {
        let files = self.files.files();
        match result {
            Some(result) if !self.files.returns_any() => {
                receipt.verify_with_files(scope, keys, self.agree, task, result, &files)
            }
            Some(result) => receipt
                .verify_returned(scope, keys, self.agree, task, &files)?
                .with_output(result),
            None => receipt.verify_returned(scope, keys, self.agree, task, &files),
        }
    }
}

impl Pem {
    pub(crate) fn run(&self, output: &Output) -> Result<Exit, Failure> {
        let mut attesters = read_attesters(&self.attesters)?;
        if let Some(wanted) = &self.name {
            attesters.retain(|name, _| name == wanted);
        }
        if attesters.is_empty() {
            return Err(Failure::cannot(
                "use",
                &self.attesters,
                "it has no such attester",
            ));
        }
        for (name, key) in attesters {
            let key = VerifyingKey::from_bytes(&key.0).ok();
            let pem = key.and_then(|key| key.to_public_key_pem(LineEnding::LF).ok());
            let pem = pem.ok_or_else(|| {
                Failure::cannot(
                    "use",
                    &self.attesters,
                    format!("the key of {name} is invalid"),
                )
            })?;
            if output.json {
                output.line(&json!({ "name": name, "pem": pem }).to_string())?;
            } else {
                let title = self.name.is_none().then_some(name.as_str());
                output.lines(title.into_iter().chain(pem.lines()))?;
            }
        }
        Ok(Exit::Done)
    }
}

/// Returns a line for each file in a receipt that the user did not supply for verification.
fn unchecked(verified: &Verified) -> Vec<String> {
    let inputs = verified
        .unchecked_inputs
        .iter()
        .map(|file| ("input ", file));
    let outputs = verified
        .unchecked_outputs
        .iter()
        .map(|file| ("output", file));
    let line = |(side, (name, hash))| format!("unchecked  {side}  {hash}  {name}");
    inputs.chain(outputs).map(line).collect()
}

fn refusal(error: ReceiptError) -> Failure {
    let advice = match &error {
        ReceiptError::InvalidCheck(_) => return Failure::new(Exit::Usage, error),
        ReceiptError::Mismatch { what: "task", .. } => "\n--task is the line that was pushed, not the id".into(),
        ReceiptError::Mismatch { what: "output", .. } => {
            "\n--output is the standard output of the task; name its output files with --return".into()
        }
        ReceiptError::OtherFile { given: None, .. } | ReceiptError::OtherFile { signed: None, .. } => {
            "\ngive --file and --return with the names of the push; --file must name all input files of the task".into()
        }
        ReceiptError::OtherType { what, signed, .. } => format!("\nif you expect this type, give --{what}-type {signed}"),
        _ => String::new(),
    };
    Failure::new(Exit::NotFound, format!("refused: {error}{advice}"))
}

/// Parses the value of the option `what`. The type must not come from the receipt, because the
/// receipt's sender is untrusted.
fn typed(what: &str, bytes: Vec<u8>, wanted: Option<Type>) -> Result<Field, Failure> {
    let invalid = || {
        Failure::new(
            Exit::Usage,
            format!("--{what} does not match --{what}-type"),
        )
    };
    match (wanted, String::from_utf8(bytes)) {
        (None | Some(Type::Text | Type::String | Type::Json), Ok(text)) => Ok(text.into()),
        (None | Some(Type::Bytes | Type::List), Err(error)) => Ok(error.into_bytes().into()),
        (Some(Type::Bytes | Type::List), Ok(text)) => Ok(text.into_bytes().into()),
        (Some(wanted), Ok(text)) => match (wanted, value::parse(text.trim_end())) {
            (Type::Int, Ok(field @ Field::Int(_)))
            | (Type::Float, Ok(field @ Field::Float(_)))
            | (Type::Bool, Ok(field @ Field::Bool(_))) => Ok(field),
            _ => Err(invalid()),
        },
        (Some(_), Err(_)) => Err(invalid()),
    }
}

fn read_attesters(path: &Path) -> Result<BTreeMap<String, PublicKey>, Failure> {
    const FORM: &str =
        r#"each line must have the form NAME = "PUBLIC KEY", with 64 hexadecimal digits"#;
    let unusable = |why: String| Failure::cannot("read", path, format!("{why}; {FORM}"));
    let text = read_text(path)?;
    let attesters = toml::from_str::<BTreeMap<String, String>>(&text);
    let attesters = attesters.map_err(|error| unusable(error.message().into()))?;
    let with_key = |(name, key): (String, String)| match bts_link::from_hex(&key) {
        Some(key) => Ok((name, PublicKey(key))),
        None => Err(unusable(format!("the key of {name} is invalid"))),
    };
    attesters.into_iter().map(with_key).collect()
}
