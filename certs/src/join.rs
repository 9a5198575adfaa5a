//! The files of a host that joins or founds a cluster. The host's private key never leaves its
//! directory.
//!
//! A directory can hold one replica and one client of one cluster: `cluster.toml`, and the files
//! `replica.*` and `client.*`, with the extensions `key`, `crt`, `csr` (the certificate signing
//! request), `code` and `toml`.

use std::path::{Path, PathBuf};

use bts_core::configuration::Policy;
use bts_core::quorum::ClusterSize;
use bts_link::cluster::Cluster;
use bts_link::os::xdg;
use bts_link::toml_file::FileError;
use bts_link::{LoadError, LocalIdentity, Role};

use crate::code::{JoinCode, JoinCodeError, JoinRole};
use crate::deployment::{CLUSTER, settings_path};
use crate::directory::{
    DirectoryError, Existing, Visibility, certificate_path, identity_files, key_path,
    load_identity, prepare_first_start, read, replace_and_keep, write_files,
};
use crate::key::PrivateKey;
use crate::newcomers::{AdmissionError, Newcomers, check_is_new, knows_key};
use crate::settings;

/// The directories of the settings and the data of the packaged service.
const SERVICE_SETTINGS: &str = "/etc/bts";
const SERVICE_DATA: &str = "/var/lib/bts";

/// The replica or the client of a directory.
#[derive(Clone, Debug)]
pub struct Member {
    dir: PathBuf,
    pub code: JoinCode,
}

/// Whether a member founds a new cluster, or joins an existing cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinMode {
    /// The cluster has never run.
    Founding,
    Joining,
}

/// Why a host cannot join or found a cluster.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    #[error(transparent)]
    Code(#[from] JoinCodeError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Cluster(#[from] FileError),
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error("{} belongs to {other}: choose another directory with --dir. To correct a name or address instead, delete this file", file.display())]
    Occupied { file: PathBuf, other: String },
    #[error("{} belongs to another cluster: choose another directory with --dir. To leave that cluster instead, delete this file, the .transitions file beside it, and the data directory of a replica", .0.display())]
    OtherCluster(PathBuf),
    #[error("{} exists without a private key beside it, and was not modified: move it away, or choose another directory with --dir", .0.display())]
    Foreign(PathBuf),
    #[error(transparent)]
    Admission(#[from] AdmissionError),
    #[error("the join codes do not form a valid cluster: {0}")]
    Unusable(String),
    /// The authorities of the cluster do not accept the member's certificate.
    #[error("{why}\nthe signing request is {}; run this command again with --certificate FILE", request.display())]
    NeedsCertificate { why: String, request: PathBuf },
}

impl Member {
    /// Generates a private key in a directory, with a self-signed certificate, a signing request
    /// and the join code. Keeps an existing key. Once the member has [entered](Self::enter) a
    /// cluster, its name and role cannot change.
    pub fn create(dir: &Path, name: &str, role: JoinRole) -> Result<Self, JoinError> {
        let stem = role.kind().name();
        let file = key_path(dir, stem);
        let key = if file.exists() {
            PrivateKey::from_pem(&read(file.clone())?).map_err(|why| LoadError::Pem {
                file: file.display().to_string(),
                why,
            })?
        } else {
            PrivateKey::generate()
        };
        let member = Self {
            dir: dir.into(),
            code: JoinCode::new(role, name, key.public())?,
        };
        let earlier = Self::open(dir, member.code.role.kind())?.map(|member| member.code);
        if member.settings().exists() && earlier.as_ref() != Some(&member.code) {
            return Err(JoinError::Occupied {
                file: member.settings(),
                other: earlier.map_or("another member".into(), |code| code.to_string()),
            });
        }
        let request = member.signing_request();
        let is_generated = |code: &JoinCode| {
            read(request.clone()).is_ok_and(|text| text == key.signing_request(code))
        };
        // The user may have edited the request, or created it with other tools.
        let keeps_request = request.symlink_metadata().is_ok()
            && !earlier.iter().chain([&member.code]).any(is_generated);
        if keeps_request && !file.exists() {
            return Err(JoinError::Foreign(request));
        }
        let certificate = certificate_path(dir, stem);
        if certificate.exists() && !file.exists() {
            return Err(JoinError::Foreign(certificate));
        }
        let mut missing = Vec::from(identity_files(dir, stem, name, &key));
        missing.retain(|(path, ..)| !path.exists());
        write_files(dir, &missing, Existing::Keep)?;
        if !keeps_request {
            member.write("csr", key.signing_request(&member.code), Existing::Replace)?;
        }
        let existing = earlier.map_or(Existing::Keep, |_| Existing::Replace);
        member.write("code", format!("{}\n", member.code), existing)?;
        Ok(member)
    }

    /// Returns the member with this role that [`create`](Self::create) has created in a directory,
    /// if any.
    pub fn open(dir: &Path, role: Role) -> Result<Option<Self>, JoinError> {
        let file = dir.join(role.name()).with_extension("code");
        if !file.exists() {
            return Ok(None);
        }
        Ok(Some(Self {
            dir: dir.into(),
            code: read(file)?.trim().parse()?,
        }))
    }

    pub fn identity(&self) -> Result<LocalIdentity, JoinError> {
        Ok(load_identity(&self.dir, self.stem())?)
    }

    /// Returns the path of the settings, which exist once the member has entered a cluster.
    pub fn settings(&self) -> PathBuf {
        settings_path(&self.dir, self.stem())
    }

    /// Returns the path of the certificate signing request.
    pub fn signing_request(&self) -> PathBuf {
        self.file("csr")
    }

    /// Stores the cluster file, and the settings unless they exist. `certificate` is a PEM chain
    /// that replaces the member's current certificate. Changes nothing unless the cluster's
    /// certificate authorities accept the certificate. Returns the backups of the replaced files.
    ///
    /// A new replica's data directory is created only together with its settings, so that repeating
    /// the call never fills an empty mount point.
    pub fn enter(
        &self,
        cluster: &Cluster,
        entrance: JoinMode,
        certificate: Option<&str>,
    ) -> Result<Vec<PathBuf>, JoinError> {
        self.check_name(cluster)?;
        let file = settings_path(&self.dir, CLUSTER);
        let known = file.exists().then(|| Cluster::load(&file)).transpose()?;
        if known
            .as_ref()
            .is_some_and(|known| known.id() != cluster.id())
        {
            return Err(JoinError::OtherCluster(file));
        }
        self.check_certificate(cluster, certificate)?;
        let mut copies = Vec::new();
        if let Some(chain) = certificate
            && read(self.file("crt"))? != chain
        {
            copies.push(replace_and_keep(&self.file("crt"), chain)?);
        }
        let generation = |cluster: &Cluster| cluster.configuration().generation().number;
        match known {
            None => {
                let new = (file, cluster.to_toml(), Visibility::Public);
                write_files(&self.dir, &[new], Existing::Keep)?;
            }
            Some(known) if generation(&known) < generation(cluster) => {
                copies.push(replace_and_keep(&file, &cluster.to_toml())?);
            }
            Some(_) => {}
        }
        if !self.settings().exists() {
            let is_listed = cluster.configuration().replica_of(&self.code.key).is_some();
            let may_have_voted = is_listed && entrance == JoinMode::Joining;
            if self.code.role != JoinRole::Client && !may_have_voted {
                prepare_first_start(&self.dir.join(self.data_dir()))?;
            }
            self.write("toml", self.new_settings(), Existing::Keep)?;
        }
        Ok(copies)
    }

    /// Fails early for a client that the operators could not add. A new replica may reuse the name
    /// of the replica that it replaces.
    fn check_name(&self, cluster: &Cluster) -> Result<(), AdmissionError> {
        let current = cluster.unchanged();
        let is_member = knows_key(&self.code.key, &current.replicas, &current.policy);
        if is_member || self.code.role != JoinRole::Client {
            return Ok(());
        }
        check_is_new(&self.code, &current.replicas, &current.policy)
    }

    fn check_certificate(&self, cluster: &Cluster, given: Option<&str>) -> Result<(), JoinError> {
        let chain = match given {
            Some(chain) => chain.into(),
            None => read(certificate_path(&self.dir, self.stem()))?,
        };
        let key = read(key_path(&self.dir, self.stem()))?;
        let identity = LocalIdentity::from_pem(chain.as_bytes(), key.as_bytes());
        let identity = identity.map(|identity| identity.named(&self.code.name));
        let verified =
            identity.and_then(|identity| identity.verify(cluster, self.code.role.kind()));
        verified.map_err(|error| JoinError::NeedsCertificate {
            why: match error {
                LoadError::Untrusted { source, .. } => source.to_string(),
                LoadError::Mismatch { .. } => format!(
                    "no certificate in the file is for the key of {}",
                    self.code.name
                ),
                other => other.to_string(),
            },
            request: self.signing_request(),
        })
    }

    fn new_settings(&self) -> String {
        let JoinRole::Replica(address) = &self.code.role else {
            return settings::client(self.stem());
        };
        let data_dir = self.data_dir();
        settings::replica(
            self.stem(),
            address,
            None,
            &data_dir.to_string_lossy(),
            false,
        )
    }

    /// Returns the default data directory, relative to the settings.
    fn data_dir(&self) -> PathBuf {
        if self.dir == xdg::settings_dir() {
            xdg::data_dir().join("replica")
        } else if self.dir == Path::new(SERVICE_SETTINGS) {
            SERVICE_DATA.into()
        } else {
            "replica.data".into()
        }
    }

    fn write(&self, ending: &str, text: String, existing: Existing) -> Result<(), JoinError> {
        let file = (self.file(ending), text, Visibility::Public);
        Ok(write_files(&self.dir, &[file], existing)?)
    }

    fn file(&self, ending: &str) -> PathBuf {
        self.dir.join(self.stem()).with_extension(ending)
    }

    fn stem(&self) -> &'static str {
        self.code.role.kind().name()
    }
}

/// Returns the first configuration of the cluster with these members and authorities (in DER). The
/// result does not depend on their order, so each founder can compute it without a trusted party.
/// `faults` defaults to the maximum.
pub fn found(
    founders: &Newcomers,
    authorities: impl IntoIterator<Item = Vec<u8>>,
    faults: Option<usize>,
) -> Result<Cluster, JoinError> {
    let mut replicas = Vec::new();
    let mut policy = Policy {
        authorities: authorities.into_iter().map(Into::into).collect(),
        ..Policy::default()
    };
    founders.add_to(&mut replicas, &mut policy)?;
    replicas.sort_by(|one, other| one.name.cmp(&other.name));
    if replicas.is_empty() || policy.operators.is_empty() {
        let why = "it needs at least one replica (--add-replica) and one operator (--add-operator)";
        return Err(JoinError::Unusable(why.into()));
    }
    let faults = faults.unwrap_or(ClusterSize::faults_max(replicas.len()));
    Cluster::with_derived_id(faults, &replicas, &policy).map_err(|error| match error {
        FileError::Line { reason, .. } => JoinError::Unusable(reason),
        other => other.into(),
    })
}
