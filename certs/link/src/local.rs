//! The identity of this process: its private key, and its certificate chain.
//!
//! Invariant: the private key matches the certificate, so that peers can verify signatures of
//! [`LocalIdentity::signing_key`] with the key that TLS has authenticated.

use std::fmt;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;
use std::time::SystemTime;

use bts_core::ids::PublicKey;
use ed25519_dalek::SigningKey;
use ed25519_dalek::pkcs8::EncodePrivateKey;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::cluster::Cluster;
use crate::identity::authority::{self, ChainError};
use crate::identity::{CertificateError, ISSUER_WARNING_DAYS, Identity, Role, Validity, pem};
use crate::text::read_at_most;

/// Maximum size of a PEM file, in bytes.
const PEM_BYTES_MAX: u64 = 1 << 20;
/// The name in error messages for a certificate without a file.
const GIVEN: &str = "the given certificate";

/// The identity of this process.
#[derive(Clone)]
pub struct LocalIdentity {
    identity: Identity,
    chain: Vec<CertificateDer<'static>>,
    signing_key: SigningKey,
    /// The file of the certificate, if it has one.
    file: Option<Arc<PathBuf>>,
}

/// Why an identity could not be loaded. Each error names the file or the part at fault.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LoadError {
    #[error("cannot read {file}: {source}")]
    Read { file: String, source: io::Error },
    #[error("{file} is too large to be a certificate or key")]
    TooLarge { file: String },
    #[error("{file} cannot be used: {why}")]
    Pem { file: String, why: String },
    #[error("{file} cannot be used: {source}")]
    Certificate {
        file: String,
        source: CertificateError,
    },
    #[error("the key in {key} does not match the certificate in {certificate}")]
    Mismatch { certificate: String, key: String },
    #[error("{file} now contains a certificate for another key")]
    OtherSubject { file: String },
    #[error("{file}: {source}")]
    Untrusted { file: String, source: ChainError },
}

impl LocalIdentity {
    /// Loads a certificate chain and a private key from PEM files. Checks only that the key matches
    /// the certificate.
    pub fn load(certificate: &Path, key: &Path) -> Result<Self, LoadError> {
        warn_if_readable_by_others(key);
        let mut local = Self::assemble(&Source::read(certificate)?, &Source::read(key)?)?;
        // The process may change its working directory.
        let lasting = absolute(certificate).unwrap_or_else(|_| certificate.into());
        local.file = Some(Arc::new(lasting));
        Ok(local)
    }

    /// Works like [`load`](Self::load), with PEM texts instead of files.
    pub fn from_pem(certificate: &[u8], key: &[u8]) -> Result<Self, LoadError> {
        let certificate = Source::given(GIVEN, certificate);
        Self::assemble(&certificate, &Source::given("the given key", key))
    }

    /// Returns this identity with a name for messages.
    #[must_use]
    pub fn named(mut self, name: &str) -> Self {
        self.identity.name = name.into();
        self
    }

    /// Returns this identity with the name that a cluster gives to its key, if any.
    #[must_use]
    pub fn named_by(self, cluster: &Cluster) -> Self {
        match cluster.name_of(&PublicKey(self.identity.key)) {
            Some(name) => self.named(name),
            None => self,
        }
    }

    /// Checks that the certificate satisfies the authorities of a cluster now.
    pub fn verify(&self, cluster: &Cluster, role: Role) -> Result<(), LoadError> {
        let policy = cluster.configuration().policy();
        let verified = authority::verify(policy, &self.chain, &self.identity, role);
        let file = self.file.as_ref().map(|path| path.display().to_string());
        let file = file.unwrap_or(GIVEN.into());
        verified.map_err(|source| LoadError::Untrusted { file, source })
    }

    /// Reloads the certificate file. Returns whether the identity has changed. Fails, and leaves
    /// the identity unchanged, unless the new certificate has the same key, and satisfies the
    /// authorities of the cluster.
    pub fn renew(&mut self, cluster: &Cluster, role: Role) -> Result<bool, LoadError> {
        let Some(file) = &self.file else {
            return Ok(false);
        };
        let source = Source::read(file)?;
        let (chain, subject) = source.subject(Some(&self.identity.key))?;
        if chain == self.chain {
            return Ok(false);
        }
        if subject.key != self.identity.key {
            return Err(LoadError::OtherSubject { file: source.name });
        }
        let renewed = Self {
            identity: subject.named(Some(&self.identity.name)),
            chain,
            ..self.clone()
        };
        renewed.verify(cluster, role)?;
        *self = renewed;
        Ok(true)
    }

    /// Returns a warning if the certificate, or an intermediate certificate, expires soon or has
    /// expired.
    pub fn expiry_warning(&self) -> Option<String> {
        let name = &self.identity.name;
        let own = self
            .identity
            .ending()
            .map(|ending| format!("the certificate of {name} {ending}"));
        let of_issuer = |der: &CertificateDer<'_>| {
            let ending = Validity::of(der)?.ending(ISSUER_WARNING_DAYS)?;
            let subject = authority::subject_of(der);
            Some(format!(
                "the intermediate certificate {subject} of {name} {ending}"
            ))
        };
        let fact = own.or_else(|| self.chain.iter().skip(1).find_map(of_issuer))?;
        Some(format!(
            "{fact}: have the signing request (.csr) signed again, and replace the certificate's file. No restart is needed"
        ))
    }

    /// Returns the earliest expiry of the certificate, its intermediate certificates, and the
    /// cluster's authorities.
    pub fn first_expiry(&self, cluster: &Cluster) -> SystemTime {
        let roots = cluster.configuration().policy().authorities.iter();
        let all = roots
            .map(|der| der.as_slice())
            .chain(self.chain.iter().map(|der| der.as_ref()));
        let ends = all.filter_map(Validity::of).map(|validity| validity.end);
        ends.fold(self.identity.not_after, SystemTime::min)
    }

    /// Returns name and public key.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns the private key, which signs protocol messages and authenticates TLS connections.
    pub fn signing_key(&self) -> &SigningKey {
        &self.signing_key
    }

    pub(crate) fn chain(&self) -> Vec<CertificateDer<'static>> {
        self.chain.clone()
    }

    pub(crate) fn tls_key(&self) -> PrivateKeyDer<'static> {
        let der = self
            .signing_key
            .to_pkcs8_der()
            .expect("an Ed25519 key always has a PKCS#8 form");
        PrivatePkcs8KeyDer::from(der.as_bytes().to_vec()).into()
    }

    fn assemble(certificate: &Source, key: &Source) -> Result<Self, LoadError> {
        let signing_key = pem::signing_key(&key.text).map_err(|why| key.invalid(why))?;
        let public = signing_key.verifying_key().to_bytes();
        let (chain, identity) = certificate.subject(Some(&public))?;
        if public != identity.key {
            return Err(LoadError::Mismatch {
                certificate: certificate.name.clone(),
                key: key.name.clone(),
            });
        }
        Ok(Self {
            identity,
            chain,
            signing_key,
            file: None,
        })
    }
}

impl Identity {
    /// Works like [`load`](Self::load), with a text instead of a file.
    pub fn from_pem(pem: &str) -> Result<Self, LoadError> {
        let subject = Source::given(GIVEN, pem.as_bytes()).subject(None);
        subject.map(|(_, identity)| identity)
    }

    /// Reads the subject of the certificate in a PEM file. Checks neither issuer nor validity.
    pub fn load(path: &Path) -> Result<Self, LoadError> {
        Source::read(path)?
            .subject(None)
            .map(|(_, identity)| identity)
    }
}

impl fmt::Debug for LocalIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalIdentity")
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
}

/// A PEM text, and its name in errors.
struct Source {
    name: String,
    text: Vec<u8>,
}

impl Source {
    fn given(name: &str, text: &[u8]) -> Self {
        Self {
            name: name.into(),
            text: text.into(),
        }
    }

    fn read(path: &Path) -> Result<Self, LoadError> {
        let file = path.display().to_string();
        match File::open(path).and_then(|opened| read_at_most(opened, PEM_BYTES_MAX)) {
            Ok(text) => Ok(Self { name: file, text }),
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                Err(LoadError::TooLarge { file })
            }
            Err(source) => Err(LoadError::Read { file, source }),
        }
    }

    /// Returns the certificate chain and its subject, which is `key` if the chain has this key.
    fn subject(
        &self,
        key: Option<&[u8; 32]>,
    ) -> Result<(Vec<CertificateDer<'static>>, Identity), LoadError> {
        let chain = pem::certificates(&self.text, key).map_err(|why| self.invalid(why))?;
        let identity = Identity::from_der(&chain[0]).map_err(|source| LoadError::Certificate {
            file: self.name.clone(),
            source,
        })?;
        Ok((chain, identity))
    }

    fn invalid(&self, why: String) -> LoadError {
        let file = self.name.clone();
        LoadError::Pem { file, why }
    }
}

/// Warns if every user of this host can read the private key. This is not an error, because
/// containers often mount secrets this way.
fn warn_if_readable_by_others(key: &Path) {
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt;
        let mode = fs::metadata(key).map_or(0, |m| m.permissions().mode());
        if mode & 0o007 != 0 {
            tracing::warn!(file = %key.display(), "the private key is readable by every user of this host");
        }
    }
    #[cfg(not(unix))]
    let _ = key;
}
