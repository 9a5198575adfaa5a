//! `bts verify`: checks the receipt of a checked task, without a cluster.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use bts_client::tasks::{Receipt, ReceiptError, Scope, Verified};
use bts_client::{Field, PublicKey};
use serde_json::json;
use serde_json::value::RawValue;

use crate::exit::{Exit, Failure};
use crate::input::read;
use crate::output::Output;
use crate::tasks::args::FileOptions;
use crate::value;

pub(crate) const EXAMPLE: &str = r#"Example:
  bts verify hello.json --attesters attesters.toml --agree 3 --task hello.tar.gz --output hello.deb --queue builds

attesters.toml has a line for each attester, like [policy.names] in the cluster file:
  paris = "PUBLIC KEY IN HEXADECIMAL"
Get the keys from the attesters themselves: `bts certs show paris.crt` prints one.

With --space, the receipt must come from this space. The exit code is 1 if the receipt does not prove this output."#;

#[derive(Debug, clap::Args)]
pub(crate) struct Verify {
    /// The file that `bts tasks wait --receipt` has written
    receipt: PathBuf,
    /// A file with the names and public keys of the attesters
    #[arg(long, value_name = "FILE")]
    attesters: PathBuf,
    /// How many of the attesters must have signed [default and minimum: a majority]
    #[arg(long, value_name = "NUMBER")]
    agree: Option<usize>,
    /// The task itself: the line that was pushed, not its id
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    task: OsString,
    /// The file with the result (- is stdin). With --return, the default is an empty result
    #[arg(long, value_name = "FILE", required_unless_present = "returned")]
    output: Option<PathBuf>,
    #[command(flatten)]
    files: FileOptions,
    /// The type of the task, if a program has pushed it [default: text if it is UTF-8, or else bytes]
    #[arg(long, value_name = "TYPE")]
    task_type: Option<Type>,
    /// The type of the result [default: text if it is UTF-8, or else bytes]
    #[arg(long, value_name = "TYPE")]
    output_type: Option<Type>,
    /// Refuse a receipt from another queue, where the attesters may run another program
    #[arg(long, value_name = "NAME")]
    queue: Option<String>,
    /// Refuse the receipt of a task with another id
    #[arg(long)]
    id: Option<String>,
    /// Refuse the receipt of another submitter
    #[arg(long, value_name = "PUBLIC_KEY")]
    submitter: Option<String>,
    /// Refuse a receipt from another cluster
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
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
        let result = typed("output", result.unwrap_or_default(), self.output_type)?;
        let mut json = Vec::new();
        let file = File::open(&self.receipt).map(|file| file.take(Receipt::BYTES_MAX as u64 + 1));
        let was_read = file.and_then(|mut file| file.read_to_end(&mut json));
        was_read.map_err(|error| Failure::cannot("read", &self.receipt, error))?;
        let keys = Vec::from_iter(attesters.values().copied());
        let verify = |receipt| self.check(&receipt, &keys, &task, &result);
        let verified = Receipt::from_json(&json).and_then(verify);
        let scope = Scope {
            cluster: self.cluster.clone(),
            space,
            queue: self.queue.clone(),
            id: self.id.clone(),
            submitter: self.submitter.clone(),
        };
        let verified = verified
            .and_then(|verified| verified.within(&scope))
            .map_err(|error| match error {
                ReceiptError::InvalidCheck(_) => Failure::new(Exit::Usage, error),
                ReceiptError::Mismatch { what: "task", .. } => Failure::new(
                    Exit::NotFound,
                    format!("refused: {error}\n--task is the line that was pushed, not the id"),
                ),
                ReceiptError::Mismatch { what, .. } if what.ends_with("files") => Failure::new(
                    Exit::NotFound,
                    format!("refused: {error}\ngive the same --file and --return as the push, with the same bytes in these files"),
                ),
                ReceiptError::Mismatch { what: "output", .. } => Failure::new(
                    Exit::NotFound,
                    format!("refused: {error}\n--output is the standard output of the task; name the files that it has returned with --return"),
                ),
                ReceiptError::OtherType { what, signed, .. } => Failure::new(
                    Exit::NotFound,
                    format!(
                        "refused: {error}\nif you expect this type, give --{what}-type {signed}"
                    ),
                ),
                _ => Failure::new(Exit::NotFound, format!("refused: {error}")),
            })?;
        let signers = attesters
            .iter()
            .filter(|(_, key)| verified.signers.contains(key));
        let signers = Vec::from_iter(signers.map(|(name, _)| name.as_str()));
        let (id, queue, space) = (verified.id, verified.queue, verified.space);
        let (submitter, cluster) = (verified.submitter, verified.cluster);
        output.lines(if output.json { vec![
                json!({ "signers": signers, "id": id, "queue": queue, "space": space, "submitter": submitter, "cluster": cluster })
                    .to_string(),
            ] } else { vec![
                format!("verified: {} of {} attesters vouch for this output: {}", signers.len(), keys.len(), signers.join(", ")),
                format!("task       {id}, in the queue {queue:?} of the space {space}"),
                format!("submitter  {submitter}"),
                format!("cluster    {cluster}"),
            ] })?;
        if scope.queue.is_none() {
            output.message("the attesters may run other programs for other queues: check the queue above, or give --queue");
        }
        Ok(Exit::Done)
    }

    /// Only the type of a task can change its meaning, so the result stays untyped.
    fn check(
        &self,
        receipt: &Receipt,
        keys: &[PublicKey],
        task: &Field,
        result: &Field,
    ) -> Result<Verified, ReceiptError> {
        let files = self.files.files();
        match (self.task_type, task) {
            (Some(Type::String), Field::Text(text)) => {
                receipt.verify_with_files(keys, self.agree, (text, result), &files)
            }
            (Some(Type::Json), Field::Text(text)) => {
                let invalid = |_| ReceiptError::InvalidCheck("--task is not JSON".into());
                let json = RawValue::from_string(text.clone()).map_err(invalid)?;
                receipt.verify_with_files(keys, self.agree, (&json, result), &files)
            }
            _ => receipt.verify_with_files(keys, self.agree, (task, result), &files),
        }
    }
}

/// Returns the value that the option `what` stands for. The receipt must not choose the type, because its sender may be lying.
fn typed(what: &str, bytes: Vec<u8>, wanted: Option<Type>) -> Result<Field, Failure> {
    let invalid = || Failure::new(Exit::Usage, format!("--{what} does not fit --{what}-type"));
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
    let text = String::from_utf8_lossy(&read(path)?).into_owned();
    let attesters = toml::from_str::<BTreeMap<String, String>>(&text);
    let attesters = attesters.map_err(|error| unusable(error.message().into()))?;
    let with_key = |(name, key): (String, String)| match bts_link::from_hex(&key) {
        Some(key) => Ok((name, PublicKey(key))),
        None => Err(unusable(format!("the key of {name} is invalid"))),
    };
    attesters.into_iter().map(with_key).collect()
}
