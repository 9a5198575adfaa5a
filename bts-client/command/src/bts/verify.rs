//! `bts verify`: checks the receipt of a checked task, without a cluster.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use bts_client::PublicKey;
use bts_client::tasks::{Receipt, ReceiptError, Scope};
use serde_json::json;

use crate::exit::{Exit, Failure};
use crate::load::read;
use crate::output::Output;

pub(crate) const EXAMPLE: &str = r#"Example:
  bts verify hello.json --workers owners.toml --agree 3 --task hello.tar.gz --output hello.deb --queue builds

owners.toml has a line for each owner, like [policy.names] in the cluster file:
  paris = "PUBLIC KEY IN HEXADECIMAL"
Get the keys from the owners themselves: `bts certs show paris.crt` prints one.

With --space, the receipt must come from this space. The exit code is 1 if the receipt does not prove this output."#;

#[derive(Debug, clap::Args)]
pub(crate) struct Verify {
    /// The file that `bts tasks wait --receipt` has written
    receipt: PathBuf,
    /// A file with the names and public keys of the owners
    #[arg(long, value_name = "FILE")]
    workers: PathBuf,
    /// How many of the owners must have signed [default and minimum: a majority]
    #[arg(long, value_name = "NUMBER")]
    agree: Option<usize>,
    /// The task itself: the line that was pushed, not its id
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    task: OsString,
    /// The file with the result (- is stdin)
    #[arg(long, value_name = "FILE")]
    output: PathBuf,
    /// Refuse a receipt from another queue, where the owners may run another program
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

impl Verify {
    pub(crate) fn run(&self, space: Option<String>, output: &Output) -> Result<Exit, Failure> {
        let (owners, result) = (read_owners(&self.workers)?, read(&self.output)?);
        let mut json = Vec::new();
        let file = File::open(&self.receipt).map(|it| it.take(Receipt::BYTES_MAX as u64 + 1));
        let was_read = file.and_then(|mut it| it.read_to_end(&mut json));
        was_read.map_err(|error| Failure::cannot("read", &self.receipt, error))?;
        let (keys, task) = (
            Vec::from_iter(owners.values().copied()),
            self.task.as_encoded_bytes(),
        );
        let verified =
            Receipt::from_json(&json).and_then(|it| it.verify(&keys, self.agree, task, &result));
        let scope = Scope {
            cluster: self.cluster.clone(),
            space,
            queue: self.queue.clone(),
            id: self.id.clone(),
            submitter: self.submitter.clone(),
        };
        let verified = verified
            .and_then(|it| it.within(&scope))
            .map_err(|error| match error {
                ReceiptError::InvalidCheck(_) => Failure::new(Exit::Usage, error),
                ReceiptError::Mismatch { what: "task", .. } => Failure::new(
                    Exit::NotFound,
                    format!("refused: {error}\n--task is the line that was pushed, not the id"),
                ),
                _ => Failure::new(Exit::NotFound, format!("refused: {error}")),
            })?;
        let signers = owners
            .iter()
            .filter(|(_, key)| verified.signers.contains(key));
        let signers = Vec::from_iter(signers.map(|(name, _)| name.as_str()));
        let (id, queue, space) = (verified.id, verified.queue, verified.space);
        let (submitter, cluster) = (verified.submitter, verified.cluster);
        output.lines(match output.json {
            true => vec![
                json!({ "signers": signers, "id": id, "queue": queue, "space": space, "submitter": submitter, "cluster": cluster })
                    .to_string(),
            ],
            false => vec![
                format!("verified: {} of {} owners vouch for this output: {}", signers.len(), keys.len(), signers.join(", ")),
                format!("task       {id}, in the queue {queue:?} of the space {space}"),
                format!("submitter  {submitter}"),
                format!("cluster    {cluster}"),
            ],
        })?;
        if scope.queue.is_none() {
            output.message("the owners may run other programs for other queues: check the queue above, or give --queue");
        }
        Ok(Exit::Done)
    }
}

fn read_owners(path: &Path) -> Result<BTreeMap<String, PublicKey>, Failure> {
    const FORM: &str =
        r#"each line must have the form NAME = "PUBLIC KEY", with 64 hexadecimal digits"#;
    let unusable = |why: String| Failure::cannot("read", path, format!("{why}; {FORM}"));
    let text = String::from_utf8_lossy(&read(path)?).into_owned();
    let owners = toml::from_str::<BTreeMap<String, String>>(&text);
    let owners = owners.map_err(|error| unusable(error.message().into()))?;
    let with_key = |(name, key): (String, String)| match bts_link::from_hex(&key) {
        Some(key) => Ok((name, PublicKey(key))),
        None => Err(unusable(format!("the key of {name} is invalid"))),
    };
    owners.into_iter().map(with_key).collect()
}
