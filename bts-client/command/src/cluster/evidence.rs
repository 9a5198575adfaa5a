//! `bts cluster evidence`: saves proofs of equivocation by replicas, and verifies the proofs
//! offline.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bts_client::evidence::VerifiedEvidence;
use bts_client::{Client, Config};
use bts_link::cluster::Cluster;
use bts_link::hex;
use bts_link::os::durable;
use clap::Subcommand;

use crate::exit::{Exit, Failure};
use crate::input::read_text;
use crate::output::Output;

#[derive(Debug, clap::Args)]
pub(crate) struct Evidence {
    /// The file to append the evidence to. It must not contain anything else
    #[arg(long, short, value_name = "FILE", default_value = "evidence.txt")]
    output: PathBuf,
    #[command(subcommand)]
    pub(crate) check: Option<Check>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Check {
    /// Verify saved evidence offline. Needs no certificate
    Check {
        /// The file that `bts cluster evidence` wrote (- is stdin)
        file: PathBuf,
        /// The cluster file, which has the public keys of the replicas [default: the cluster file
        /// of --config, or cluster.toml]
        #[arg(long, value_name = "FILE")]
        cluster: Option<PathBuf>,
    },
}

pub(crate) async fn save(
    client: &Client,
    options: &Evidence,
    within: Duration,
    output: &Output,
) -> Result<Exit, Failure> {
    // Reading a pipe or a terminal could block.
    if options.output.is_file() {
        let earlier = fs::read(&options.output);
        let earlier = earlier.map_err(|error| Failure::cannot("read", &options.output, error))?;
        if !has_only_evidence(&String::from_utf8_lossy(&earlier)) {
            let why = "it is not an evidence file. Name another file with --output";
            return Err(Failure::cannot("append to", &options.output, why));
        }
    }
    let proofs = client.evidence(within).await?;
    if proofs.is_empty() {
        output.message("the replicas that answered have no evidence against any replica");
        return Ok(Exit::NotFound);
    }
    let (text, path): (String, _) = (
        proofs.iter().map(VerifiedEvidence::to_text).collect(),
        options.output.display(),
    );
    // The file may have older evidence, which the replicas have lost.
    let written = durable::append(&options.output, text.as_bytes());
    written.map_err(|error| Failure::cannot("write", &options.output, error))?;
    print(&proofs, output)?;
    output.message(&format!(
        "saved in {path}; anybody can verify it with `bts cluster evidence check {path}`"
    ));
    Ok(Exit::Done)
}

pub(crate) fn check(
    Check::Check { file, cluster }: &Check,
    settings: &Path,
    output: &Output,
) -> Result<Exit, Failure> {
    let cluster = match (cluster, Config::load(settings)) {
        (Some(file), _) => Cluster::load(file),
        (None, Ok(config)) => Ok(config.cluster().clone()),
        (None, Err(_)) => Cluster::load(Path::new("cluster.toml")),
    };
    let cluster = cluster.map_err(|error| {
        Failure::new(
            Exit::Usage,
            format!("{error}\nname the cluster file with --cluster"),
        )
    })?;
    let proofs = VerifiedEvidence::check(&read_text(file)?, &cluster.to_toml());
    let proofs = proofs
        .map_err(|error| Failure::new(Exit::NotFound, format!("{}: {error}", file.display())))?;
    print(&proofs, output)?;
    Ok(Exit::Done)
}

/// Returns whether a text is empty, or has the form of saved evidence of any release: comments, and
/// lines `VERSION:HEX`.
fn has_only_evidence(text: &str) -> bool {
    let is_evidence = |line: &str| {
        line.split_once(':').is_some_and(|(version, hex)| {
            version.parse::<u16>().is_ok() && hex.bytes().all(|byte| byte.is_ascii_hexdigit())
        })
    };
    let is_comment = |line: &str| line.is_empty() || line.starts_with('#');
    let lines = || text.lines().map(str::trim);
    text.is_empty()
        || (lines().any(is_evidence) && lines().all(|line| is_evidence(line) || is_comment(line)))
}

fn print(proofs: &[VerifiedEvidence], output: &Output) -> Result<(), Failure> {
    proofs.iter().try_for_each(|proof| {
        let (replica, key, proven) = (proof.replica(), hex(&proof.key().0), proof.to_string());
        output.line(&if output.json {
            serde_json::json!({ "replica": replica, "key": key, "proven": proven }).to_string()
        } else {
            format!("proven: {proven}")
        })
    })
}
