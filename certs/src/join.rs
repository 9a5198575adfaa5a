//! Creates a cluster without an authority, so that no owner holds a private key of another one.
//!
//! Each owner calls [`join`], and publishes its join codes. Anybody calls [`combine`]. Each owner then calls [`check`], and
//! compares the hash with those of the others. Nobody has to trust the caller of `combine`:
//!
//! - If it alters or omits a code, the check of that code's owner fails.
//! - If it adds a replica or client, every check lists the addition.
//! - It cannot choose the id of the cluster, and so cannot make the signatures of another cluster valid.
//! - If it gives the owners different files, their hashes differ.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use bts_core::configuration::SpacePolicy;
use bts_core::quorum::ClusterSize;
use bts_link::cluster::Cluster;
use bts_link::hex;
use bts_link::toml_file::{FileError, TomlFile};
use sha2::{Digest, Sha256};

use crate::authority::Issued;
use crate::code::{JoinCode, JoinCodeError, JoinRole, policy_of, replicas_of};
use crate::deployment::settings_path;
use crate::directory::{DirectoryError, Existing, Visibility, identity_files, read, write_files};
use crate::settings;

/// Begins the comments that list the codes in a cluster file.
const CODE_COMMENT: &str = "# code: ";

/// Why [`join`], [`combine`] or [`check`] failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    #[error(transparent)]
    Code(#[from] JoinCodeError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Cluster(#[from] FileError),
    #[error("{} has no join code: use the directory of `bts-certs join`", .0.display())]
    NotJoined(PathBuf),
    #[error("the codes do not make a cluster: {0}")]
    Unusable(String),
    #[error("do not start this cluster: {0}. Ask for a new cluster.toml")]
    Altered(String),
    #[error(
        "cluster.toml continues an existing cluster, and this command checks only new ones: compare the file with those of the other owners"
    )]
    NotNew,
    #[error(
        "do not start this cluster: it tolerates {found} faulty replicas instead of {expected}. If all owners want this, pass \
         --faults {found}"
    )]
    Faults { found: usize, expected: usize },
}

/// A cluster file that has passed the check.
#[derive(Debug)]
pub struct ClusterSummary {
    /// The join codes of all replicas and clients.
    pub codes: Vec<JoinCode>,
    pub faults: usize,
    /// Whether the policy restricts the rights of clients in some spaces.
    pub has_restrictions: bool,
    /// The SHA-256 of the file, in hexadecimal.
    pub hash: String,
}

/// Makes the private key, a self-signed certificate, the settings and the join code of a replica or client. Replaces no file.
pub fn join(dir: &Path, name: &str, role: JoinRole) -> Result<JoinCode, JoinError> {
    let subject = role.subject(name)?;
    let (issued, key) = Issued::self_signed(&subject).map_err(DirectoryError::from)?;
    let name = name.to_owned();
    let code = JoinCode { role, name, key };
    let settings = settings::of(&code, false);
    let mut files = Vec::from(identity_files(dir, &subject.name, issued));
    files.push((settings_path(dir, &code.name), settings, Visibility::Public));
    let path = dir.join(format!("{}.code", code.name));
    files.push((path, format!("{code}\n"), Visibility::Public));
    write_files(dir, &files, Existing::Keep)?;
    Ok(code)
}

/// Writes `cluster.toml` from these join codes. Unless `faults` is given, as many replicas as possible may be faulty.
pub fn combine(
    dir: &Path,
    codes: &[JoinCode],
    faults: Option<usize>,
) -> Result<PathBuf, JoinError> {
    if let Some(name) = repeated(codes) {
        return Err(JoinError::Unusable(name));
    }
    let (replicas, policy) = (replicas_of(codes), policy_of(codes));
    let faults = faults.unwrap_or(ClusterSize::faults_max(replicas.len()));
    if replicas.is_empty() || policy.operators.is_empty() {
        let why = "it needs at least one replica and one operator. `bts-certs join --operator` makes the code of an operator";
        return Err(JoinError::Unusable(why.into()));
    }
    let text = Cluster::toml_without_id(faults, &replicas, &policy);
    Cluster::parse(&TomlFile::given("cluster.toml", &text)).map_err(|error| match error {
        FileError::Line { reason, .. } => JoinError::Unusable(reason),
        other => other.into(),
    })?;
    let comments = codes.iter().map(|code| format!("{CODE_COMMENT}{code}\n"));
    let text = text + "\n" + &comments.collect::<String>();
    let path = settings_path(dir, "cluster");
    write_files(
        dir,
        &[(path.clone(), text, Visibility::Public)],
        Existing::Keep,
    )?;
    Ok(path)
}

/// Checks that `cluster.toml` has the replicas and clients that its join codes name, and that no code of this directory is missing.
/// The file must tolerate `faults` faulty replicas or, by default, as many as possible.
pub fn check(dir: &Path, faults: Option<usize>) -> Result<ClusterSummary, JoinError> {
    let (own, path) = (own_codes(dir)?, settings_path(dir, "cluster"));
    let text = read(path.clone())?;
    let cluster = Cluster::parse(&TomlFile::given(path, text.clone()))?;
    if cluster.configuration().generation().number > 0 {
        return Err(JoinError::NotNew);
    }
    if !cluster.has_derived_id() {
        let why = "the file sets an id, so entries of another cluster could be valid in this one";
        return Err(JoinError::Altered(why.into()));
    }
    let comments = text.lines().filter_map(|it| it.strip_prefix(CODE_COMMENT));
    let codes: Result<Vec<JoinCode>, _> = comments.map(str::parse).collect();
    let codes = codes.map_err(|_| JoinError::Altered("the file has a damaged code".into()))?;
    if let Some(missing) = own.iter().find(|code| !codes.contains(code)) {
        let why = format!(
            "the join code of {} is missing or was altered",
            missing.name
        );
        return Err(JoinError::Altered(why));
    }
    if let Some(why) = repeated(&codes) {
        return Err(JoinError::Altered(why));
    }
    let (policy, expected) = (cluster.configuration().policy(), policy_of(&codes));
    let replicas = cluster.replicas().map(|(_, replica)| replica);
    if !replicas.eq(&replicas_of(&codes))
        || policy.names != expected.names
        || (&policy.clients, &policy.operators) != (&expected.clients, &expected.operators)
    {
        let why = "the replicas and clients in the file do not match its join codes";
        return Err(JoinError::Altered(why.into()));
    }
    if policy.approvals_needed() < expected.approvals_needed() {
        let why = "the file lets a minority of the operators change the cluster";
        return Err(JoinError::Altered(why.into()));
    }
    let size = cluster.configuration().size();
    let faults = faults.unwrap_or(ClusterSize::faults_max(size.replicas()));
    if size.faults() != faults {
        let (found, expected) = (size.faults(), faults);
        return Err(JoinError::Faults { found, expected });
    }
    Ok(ClusterSummary {
        codes,
        faults,
        has_restrictions: !policy.spaces.is_empty() || policy.others != SpacePolicy::default(),
        hash: hex(&Sha256::digest(text)),
    })
}

/// Returns the join codes that [`join`] has stored in this directory.
fn own_codes(dir: &Path) -> Result<Vec<JoinCode>, JoinError> {
    let files = fs::read_dir(dir).into_iter().flatten().flatten();
    let files = files.map(|file| file.path());
    let mut codes = Vec::new();
    for file in files.filter(|file| file.extension().is_some_and(|it| it == "code")) {
        codes.push(read(file)?.trim().parse()?);
    }
    match codes.is_empty() {
        true => Err(JoinError::NotJoined(dir.into())),
        false => Ok(codes),
    }
}

/// Describes the first name or key that two join codes share.
fn repeated(codes: &[JoinCode]) -> Option<String> {
    let (mut names, mut keys) = (BTreeSet::new(), BTreeSet::new());
    let is_repeated =
        |code: &&JoinCode| !names.insert(code.name.to_ascii_lowercase()) || !keys.insert(code.key);
    let name = &codes.iter().find(is_repeated)?.name;
    Some(format!(
        "{name} has the name or the key of another replica or client"
    ))
}
