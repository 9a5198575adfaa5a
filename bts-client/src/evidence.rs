//! Evidence of equivocation: two conflicting statements that the same replica has signed.
//!
//! ```
//! use std::time::Duration;
//! use bts_client::evidence::VerifiedEvidence;
//!
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let lab = bts_cluster::Cluster::start(4, &["alice"])?;
//! # let client = bts_client::Client::connect(bts_client::Config::load(lab.settings("alice"))?).await?;
//! for evidence in client.evidence(Duration::from_secs(5)).await? {
//!     let saved = evidence.to_text();
//!     // Anybody who has the cluster file can check the text, without a connection.
//!     println!("{}", VerifiedEvidence::check(&saved, &client.cluster_file())?[0]);
//! }
//! # Ok(()) }
//! ```

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bts_core::codec::{self, DATA_VERSION};
use bts_core::evidence::{Equivocation, Evidence};
use bts_core::ids::PublicKey;
use bts_link::cluster::Cluster;
use bts_link::toml_file::TomlFile;
use data_encoding::HEXLOWER;

use crate::client::Client;
use crate::error::{Effect, Error};

/// Verified evidence that a replica has equivocated. Displayed as one sentence.
#[derive(Clone, Debug)]
pub struct VerifiedEvidence {
    replica: String,
    equivocation: Equivocation,
    evidence: Evidence,
}

/// Why a text is not valid evidence.
#[allow(missing_docs)]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EvidenceError {
    /// The cluster file is invalid.
    #[error("{0}")]
    ClusterFile(String),
    /// The text has only comments and empty lines.
    #[error("the text contains no evidence")]
    Empty,
    /// A line cannot be decoded.
    #[error("line {line} is not evidence, or is damaged")]
    Malformed { line: usize },
    /// Another release wrote the line.
    #[error(
        "line {line} has data version {version}, but this program reads version {DATA_VERSION}: check it with the release of BTS that wrote it"
    )]
    OtherVersion { line: usize, version: u16 },
    /// A signature is invalid, or the statements do not conflict.
    #[error("line {line} proves nothing: {reason}")]
    Invalid { line: usize, reason: String },
    /// The signer is not in the cluster file.
    #[error(
        "line {line} accuses the public key {signer}, which belongs to no replica: if the replica was removed, use an older cluster file"
    )]
    NotAReplica { line: usize, signer: PublicKey },
}

impl Client {
    /// Asks all replicas for their evidence, with the timeout `within`. Returns one piece of
    /// evidence for each accused replica. Ignores evidence that does not verify, so that a faulty
    /// replica cannot accuse a correct replica.
    ///
    /// Replicas keep evidence only until a restart, a checkpoint or a full change.
    ///
    /// # Errors
    ///
    /// [`Error::NoQuorum`] only if no replica answers at all, and [`Error::Closed`] if the client
    /// is closed.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn evidence(&self, within: Duration) -> Result<Vec<VerifiedEvidence>, Error> {
        let reports = self
            .inspect(within)
            .await?
            .into_iter()
            .filter_map(|replica| replica.report);
        let (reports, cluster): (Vec<_>, _) = (reports.collect(), self.cluster());
        if reports.is_empty() {
            return Err(Error::NoQuorum {
                answers: self.shared.connections.answers(Vec::new()),
                effect: Effect::None,
            });
        }
        let all = reports.into_iter().flat_map(|report| report.evidence);
        let valid = all.filter_map(|evidence| VerifiedEvidence::verify(evidence, &cluster, 0).ok());
        let by_key: BTreeMap<_, _> = valid.map(|evidence| (evidence.key(), evidence)).collect();
        Ok(by_key.into_values().collect())
    }
}

impl VerifiedEvidence {
    /// Verifies a text that contains one or more results of [`to_text`](Self::to_text). Ignores
    /// comments. `cluster_file` is the text of a cluster file that lists the accused replicas.
    ///
    /// # Errors
    ///
    /// Fails at the first line that is malformed or does not verify, and names that line. Also
    /// fails with [`EvidenceError::Empty`] if the text has no evidence, and with
    /// [`EvidenceError::ClusterFile`] if the cluster file is invalid.
    pub fn check(text: &str, cluster_file: &str) -> Result<Vec<Self>, EvidenceError> {
        let cluster = Cluster::parse(&TomlFile::given("the cluster file", cluster_file));
        let cluster = &cluster.map_err(|error| EvidenceError::ClusterFile(error.to_string()))?;
        let lines = (1..).zip(text.lines().map(str::trim));
        let lines = lines.filter(|(_, hex)| !hex.is_empty() && !hex.starts_with('#'));
        let verified = lines.map(|(line, hex)| {
            let (version, hex) = hex
                .split_once(':')
                .ok_or(EvidenceError::Malformed { line })?;
            let version = version.parse().or(Err(EvidenceError::Malformed { line }))?;
            // Signed statements have not changed since format 23.
            if ![DATA_VERSION, bts_core::format23::VERSION].contains(&version) {
                return Err(EvidenceError::OtherVersion { line, version });
            }
            let bytes = HEXLOWER.decode(hex.as_bytes()).ok();
            let evidence = bytes.and_then(|bytes| codec::decode_payload(&bytes).ok());
            Self::verify(
                evidence.ok_or(EvidenceError::Malformed { line })?,
                cluster,
                line,
            )
        });
        let verified: Vec<_> = verified.collect::<Result<_, _>>()?;
        if verified.is_empty() {
            Err(EvidenceError::Empty)
        } else {
            Ok(verified)
        }
    }

    /// Returns two lines: a comment that describes the evidence, and the format version followed by
    /// both signed statements.
    pub fn to_text(&self) -> String {
        let hex = bts_link::hex(&codec::encode(&self.evidence));
        format!(
            "# {}\n{DATA_VERSION}:{hex}\n",
            self.to_string().replace('\n', " ")
        )
    }

    /// Returns the name of the replica in the cluster file.
    pub fn replica(&self) -> &str {
        &self.replica
    }

    /// Returns the public key of the replica.
    pub fn key(&self) -> PublicKey {
        self.equivocation.signer
    }

    /// Returns the Ed25519 signatures of the two statements.
    #[doc(hidden)]
    pub fn signatures(&self) -> [[u8; 64]; 2] {
        self.evidence
            .statements
            .each_ref()
            .map(|statement| statement.signature.of_root)
    }

    fn verify(evidence: Evidence, cluster: &Cluster, line: usize) -> Result<Self, EvidenceError> {
        let equivocation = evidence.verify(cluster.id());
        let equivocation = equivocation.map_err(|reason| EvidenceError::Invalid {
            line,
            reason: reason.to_string(),
        })?;
        let signer = equivocation.signer;
        let found = cluster.replicas().find(|(_, info)| info.key == signer);
        let (_, info) = found.ok_or(EvidenceError::NotAReplica { line, signer })?;
        Ok(Self {
            replica: info.name.clone(),
            equivocation,
            evidence,
        })
    }
}

impl fmt::Display for VerifiedEvidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} (key {}) {}",
            self.replica,
            self.key(),
            self.equivocation
        )
    }
}
