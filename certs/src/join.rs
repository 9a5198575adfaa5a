//! Creates a cluster without an authority, so that no party holds a private key of another one.
//!
//! Each party calls [`join`], and publishes its codes. Anybody calls [`combine`]. Each party then calls [`check`], and compares the
//! hash with those of the others. The party that combines need not be trusted: it cannot alter or omit a code without failing the
//! check of its owner, nor give the parties different files with the same hash. Members that it adds appear in every check.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use bts_core::configuration::{Allow, Policy, SpacePolicy};
use bts_core::ids::{ClusterId, PublicKey};
use bts_link::cluster::{Cluster, Member};
use bts_link::hex;
use bts_link::toml_file::{FileError, TomlFile};
use sha2::{Digest, Sha256};

use crate::authority::Issued;
use crate::code::{Code, CodeError, JoinRole};
use crate::deployment::settings_path;
use crate::directory::{DirectoryError, Existing, Kind, member_files, read, write_files};
use crate::settings;

/// Begins the comments that list the codes in a cluster file.
const CODE_COMMENT: &str = "# code: ";

/// Why a step failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    #[error(transparent)]
    Code(#[from] CodeError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Cluster(#[from] FileError),
    #[error("{} has no code of a member: use the directory of `bts-certs join`", .0.display())]
    NotJoined(PathBuf),
    #[error("the codes do not make a cluster: {0}")]
    Unusable(String),
    #[error("do not start this cluster: {0}. Ask for a new cluster.toml")]
    Altered(String),
}

/// A cluster file that has passed the check.
#[derive(Debug)]
pub struct Checked {
    /// All members.
    pub codes: Vec<Code>,
    pub faults: usize,
    /// Whether the policy restricts the rights of clients in some spaces.
    pub has_restrictions: bool,
    /// The SHA-256 of the file, in hexadecimal.
    pub hash: String,
}

/// Makes the private key, a self-signed certificate, the settings and the code of a member. Replaces no file.
pub fn join(dir: &Path, name: &str, role: JoinRole) -> Result<Code, JoinError> {
    let subject = role.subject(name)?;
    let (issued, key) = Issued::self_signed(&subject).map_err(DirectoryError::from)?;
    let settings = match &role {
        JoinRole::Replica(address) => settings::replica(name, address, None, false),
        JoinRole::Client | JoinRole::Operator => settings::client(name, false),
    };
    let name = name.to_owned();
    let code = Code { role, name, key };
    let mut files = Vec::from(member_files(dir, &subject, issued));
    files.push((settings_path(dir, &code.name), settings, Kind::Public));
    let path = dir.join(format!("{}.code", code.name));
    files.push((path, format!("{code}\n"), Kind::Public));
    write_files(dir, &files, Existing::Keep)?;
    Ok(code)
}

/// Writes `cluster.toml` with these members. Unless `faults` is given, as many replicas as possible may be faulty.
pub fn combine(dir: &Path, codes: &[Code], faults: Option<usize>) -> Result<PathBuf, JoinError> {
    if let Some(name) = repeated(codes) {
        return Err(JoinError::Unusable(name));
    }
    let (replicas, policy) = (replicas_of(codes), policy_of(codes));
    let faults = faults.unwrap_or(replicas.len().saturating_sub(1) / 3);
    if replicas.is_empty() || replicas.len() == codes.len() {
        let why = "it needs at least one replica and one client";
        return Err(JoinError::Unusable(why.into()));
    }
    let cluster = Cluster::new(ClusterId(rand::random()), faults, &replicas, &policy);
    let cluster = cluster.map_err(|error| match error {
        FileError::Line { reason, .. } => JoinError::Unusable(reason),
        other => other.into(),
    })?;
    let comments = codes.iter().map(|code| format!("{CODE_COMMENT}{code}\n"));
    let text = cluster.to_toml() + "\n" + &comments.collect::<String>();
    let path = settings_path(dir, "cluster");
    write_files(dir, &[(path.clone(), text, Kind::Public)], Existing::Keep)?;
    Ok(path)
}

/// Checks that `cluster.toml` has exactly the members that its comments list, and among them all that joined in this directory.
pub fn check(dir: &Path) -> Result<Checked, JoinError> {
    let (own, path) = (own_codes(dir)?, settings_path(dir, "cluster"));
    let text = read(path.clone())?;
    let cluster = Cluster::parse(&TomlFile::given(path, text.clone()))?;
    let comments = text.lines().filter_map(|it| it.strip_prefix(CODE_COMMENT));
    let codes: Result<Vec<Code>, _> = comments.map(str::parse).collect();
    let codes = codes.map_err(|_| JoinError::Altered("the file has a damaged code".into()))?;
    if let Some(missing) = own.iter().find(|code| !codes.contains(code)) {
        let why = format!("the code of {} is missing or was altered", missing.name);
        return Err(JoinError::Altered(why));
    }
    if let Some(why) = repeated(&codes) {
        return Err(JoinError::Altered(why));
    }
    let (policy, expected) = (cluster.configuration().policy(), policy_of(&codes));
    let replicas = cluster.members().map(|(_, member)| member);
    if !replicas.eq(&replicas_of(&codes))
        || (&policy.clients, &policy.operators) != (&expected.clients, &expected.operators)
        || cluster.genesis().is_some()
    {
        let why = "the file describes other members than its codes";
        return Err(JoinError::Altered(why.into()));
    }
    Ok(Checked {
        codes,
        faults: cluster.configuration().size().faults(),
        has_restrictions: !policy.spaces.is_empty() || policy.others != SpacePolicy::default(),
        hash: hex(&Sha256::digest(text)),
    })
}

/// Returns the codes of the members that have joined in this directory.
fn own_codes(dir: &Path) -> Result<Vec<Code>, JoinError> {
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

/// Describes the first name or key that two members share.
fn repeated(codes: &[Code]) -> Option<String> {
    let (mut names, mut keys) = (BTreeSet::new(), BTreeSet::new());
    let is_repeated =
        |code: &&Code| !names.insert(code.name.to_ascii_lowercase()) || !keys.insert(code.key);
    let name = &codes.iter().find(is_repeated)?.name;
    Some(format!("{name} has the name or the key of another member"))
}

fn replicas_of(codes: &[Code]) -> Vec<Member> {
    let member = |code: &Code| match &code.role {
        JoinRole::Replica(address) => Some(Member {
            name: code.name.clone(),
            address: address.clone(),
            key: code.key,
        }),
        JoinRole::Client | JoinRole::Operator => None,
    };
    codes.iter().filter_map(member).collect()
}

fn policy_of(codes: &[Code]) -> Policy {
    let keys = |roles: &[JoinRole]| -> BTreeSet<PublicKey> {
        let members = codes.iter().filter(|code| roles.contains(&code.role));
        members.map(|code| code.key).collect()
    };
    Policy {
        clients: Allow::Keys(keys(&[JoinRole::Client, JoinRole::Operator])),
        operators: keys(&[JoinRole::Operator]),
        ..Policy::default()
    }
}
