//! The identity of this process: its certificate and private key, and whom it trusts.
//!
//! Invariant: the private key belongs to the certificate. So peers can verify signatures of [`LocalIdentity::signing_key`] with
//! the key that TLS has authenticated.

use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;

use ed25519_dalek::SigningKey;
use ed25519_dalek::pkcs8::{DecodePrivateKey, EncodePrivateKey};
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, UnixTime};

use crate::cluster::Cluster;
use crate::identity::{CertificateError, Identity, ending};
use crate::pinned::PinnedKeys;

/// Maximum size of a PEM file, in bytes.
const PEM_BYTES_MAX: u64 = 1 << 20;

/// The identity of this process, and whom it trusts.
#[derive(Clone)]
pub struct LocalIdentity {
    identity: Identity,
    chain: Vec<CertificateDer<'static>>,
    signing_key: SigningKey,
    trust: Trust,
    /// The files of the certificate and of the authority, each with the text that this identity comes from. `None` if the identity
    /// has no files, or no authority. Without an authority, certificates never expire.
    files: Option<Arc<[ReadFile; 2]>>,
}

type ReadFile = (PathBuf, Vec<u8>);

/// The peers that a process accepts.
#[derive(Clone)]
pub(crate) enum Trust {
    /// Peers with a certificate of one of these authorities.
    Authorities(Arc<RootCertStore>),
    /// Peers whose key is in the cluster file.
    Pinned(Arc<PinnedKeys>),
}

/// Why an identity could not be loaded. Each error names the file or the part at fault.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LoadError {
    #[error("cannot read {file}: {source}")]
    Read { file: String, source: io::Error },
    #[error("{file} is too large to be a certificate or key")]
    TooLarge { file: String },
    #[error("{file} holds no certificate in PEM (-----BEGIN CERTIFICATE-----)")]
    NoCertificate { file: String },
    #[error("{file} holds no Ed25519 private key in PEM (-----BEGIN PRIVATE KEY-----)")]
    NoKey { file: String },
    #[error("{file} cannot be used: {source}")]
    Certificate {
        file: String,
        source: CertificateError,
    },
    #[error("{file} is not the certificate of an authority")]
    NotAnAuthority { file: String },
    #[error("the key in {key} is not the key of the certificate in {certificate}")]
    Mismatch { certificate: String, key: String },
    #[error("{file} now holds the certificate of {holder}")]
    OtherHolder { file: String, holder: String },
    #[error("the certificate in {certificate} {reason} (authority: {authority})")]
    Untrusted {
        certificate: String,
        authority: String,
        reason: String,
    },
}

impl LocalIdentity {
    /// Loads certificate, private key and trusted authorities from PEM files. Checks that they belong together, and that the
    /// certificate is valid now.
    pub fn load(certificate: &Path, key: &Path, authority: &Path) -> Result<Self, LoadError> {
        warn_if_readable_by_others(key);
        let (certificate_text, key) = (Source::read(certificate)?, Source::read(key)?);
        let files = [
            (certificate, certificate_text),
            (authority, Source::read(authority)?),
        ];
        Self::issued(files, &key)
    }

    /// Checks an identity whose certificate and authority come from these files.
    fn issued(files: [(&Path, Source); 2], key: &Source) -> Result<Self, LoadError> {
        let [(_, certificate), (_, authority)] = &files;
        let mut local = Self::assemble_trusted(certificate, key, authority)?;
        // The process may change its working directory.
        let lasting = |path: &Path| absolute(path).unwrap_or_else(|_| path.into());
        local.files = Some(Arc::new(
            files.map(|(path, source)| (lasting(path), source.text)),
        ));
        Ok(local)
    }

    /// Reads the files of the certificate and of the authority again. Returns whether the identity has changed. Fails, and leaves it
    /// unchanged, unless new files contain a valid certificate with the same key, name and role.
    pub fn renew(&mut self) -> Result<bool, LoadError> {
        let Some([(certificate, old_certificate), (authority, old_authority)]) =
            self.files.as_deref()
        else {
            return Ok(false);
        };
        let files = [
            (&**certificate, Source::read(certificate)?),
            (&**authority, Source::read(authority)?),
        ];
        if (&files[0].1.text, &files[1].1.text) == (old_certificate, old_authority) {
            return Ok(false);
        }
        let (old, (_, new)) = (&self.identity, files[0].1.holder()?);
        if (old.key, &old.name, old.role) != (new.key, &new.name, new.role) {
            let file = files[0].1.name.clone();
            return Err(LoadError::OtherHolder {
                file,
                holder: new.to_string(),
            });
        }
        let key = self.signing_key.to_pkcs8_pem(Default::default());
        let key = key.expect("an Ed25519 key always has a PKCS#8 form");
        *self = Self::issued(files, &Source::given("the key", key.as_bytes()))?;
        Ok(true)
    }

    /// Returns a warning if the certificate, or one that has issued it, is near its end or has expired.
    pub fn expiry_warning(&self) -> Option<String> {
        let of = |der: &CertificateDer<'_>| {
            let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
            let validity = certificate.validity();
            ending(
                validity.not_before.to_datetime().into(),
                validity.not_after.to_datetime().into(),
            )
        };
        let ending = self
            .chain
            .iter()
            .filter(|_| self.has_authority())
            .find_map(of)?;
        Some(format!(
            "the certificate of {} {ending}: run `bts-certs renew`, and replace its file. No restart is needed",
            self.identity.name
        ))
    }

    /// Loads the identity of a replica or client of `cluster`. Without an authority, the process trusts the keys in the cluster
    /// file.
    pub fn load_for_cluster(
        certificate: &Path,
        key: &Path,
        authority: Option<&Path>,
        cluster: &Cluster,
    ) -> Result<Self, LoadError> {
        if let Some(authority) = authority {
            return Self::load(certificate, key, authority);
        }
        warn_if_readable_by_others(key);
        let trust = Trust::Pinned(Arc::new(PinnedKeys::of(cluster)));
        Self::assemble(&Source::read(certificate)?, &Source::read(key)?, trust)
    }

    /// Returns this identity for the next configuration of its cluster. Without an authority, it trusts the public keys of `next`.
    /// It also keeps trusting those of the current configuration, so that removed replicas and clients can learn of their removal.
    #[must_use]
    pub fn also_trusting(mut self, next: &Cluster) -> Self {
        if let Trust::Pinned(keys) = &mut self.trust {
            *keys = Arc::new(keys.followed_by(next));
        }
        self
    }

    /// Returns whether the process trusts an authority, instead of the keys in the cluster file.
    pub fn has_authority(&self) -> bool {
        matches!(self.trust, Trust::Authorities(_))
    }

    /// Loads an identity from PEM texts. Checks that the key belongs to the certificate, but neither the issuer nor the validity,
    /// because peers check these.
    pub fn from_pem(certificate: &[u8], key: &[u8], authority: &[u8]) -> Result<Self, LoadError> {
        let roots = Source::given("the authority's certificate", authority).roots()?;
        Self::assemble(
            &Source::given("the certificate", certificate),
            &Source::given("the key", key),
            Trust::Authorities(Arc::new(roots)),
        )
    }

    /// Works like [`load_for_cluster`](Self::load_for_cluster), with PEM texts instead of files.
    pub fn from_pem_for_cluster(
        certificate: &[u8],
        key: &[u8],
        authority: Option<&[u8]>,
        cluster: &Cluster,
    ) -> Result<Self, LoadError> {
        let certificate = Source::given("the given certificate", certificate);
        let key = Source::given("the given key", key);
        let Some(authority) = authority else {
            let trust = Trust::Pinned(Arc::new(PinnedKeys::of(cluster)));
            return Self::assemble(&certificate, &key, trust);
        };
        let authority = Source::given("the given authority", authority);
        Self::assemble_trusted(&certificate, &key, &authority)
    }

    /// Returns role, name and public key.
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

    pub(crate) fn trust(&self) -> Trust {
        self.trust.clone()
    }

    pub(crate) fn tls_key(&self) -> PrivateKeyDer<'static> {
        let der = self
            .signing_key
            .to_pkcs8_der()
            .expect("an Ed25519 key always has a PKCS#8 form");
        PrivatePkcs8KeyDer::from(der.as_bytes().to_vec()).into()
    }

    /// Also checks that the authority has issued the certificate, and that it is valid now.
    fn assemble_trusted(
        certificate: &Source,
        key: &Source,
        authority: &Source,
    ) -> Result<Self, LoadError> {
        let roots = Arc::new(authority.roots()?);
        let local = Self::assemble(certificate, key, Trust::Authorities(roots.clone()))?;
        local.check_trusted(certificate, authority, &roots)?;
        Ok(local)
    }

    fn assemble(certificate: &Source, key: &Source, trust: Trust) -> Result<Self, LoadError> {
        let (chain, identity) = certificate.holder()?;
        let signing_key = key.signing_key()?;
        if signing_key.verifying_key().to_bytes() != identity.key {
            return Err(LoadError::Mismatch {
                certificate: certificate.name.clone(),
                key: key.name.clone(),
            });
        }
        Ok(Self {
            identity,
            chain,
            signing_key,
            trust,
            files: None,
        })
    }

    /// Checks that peers with the same trusted authorities accept this certificate now.
    fn check_trusted(
        &self,
        certificate: &Source,
        authority: &Source,
        roots: &RootCertStore,
    ) -> Result<(), LoadError> {
        let untrusted = |error: webpki::Error| LoadError::Untrusted {
            certificate: certificate.name.clone(),
            authority: authority.name.clone(),
            reason: match error {
                webpki::Error::CertExpired { .. } => "has expired: issue a new one".into(),
                webpki::Error::CertNotValidYet { .. } => {
                    "is not valid yet: check the clock of this host".into()
                }
                webpki::Error::UnknownIssuer => "was issued by another authority".into(),
                other => format!("would be refused by every peer: {other}"),
            },
        };
        let Some((leaf, intermediates)) = self.chain.split_first() else {
            return Err(LoadError::NoCertificate {
                file: certificate.name.clone(),
            });
        };
        webpki::EndEntityCert::try_from(leaf)
            .and_then(|leaf| {
                leaf.verify_for_usage(
                    &[webpki::ring::ED25519],
                    &roots.roots,
                    intermediates,
                    UnixTime::now(),
                    webpki::KeyUsage::client_auth(),
                    None,
                    None,
                )
                .map(|_| ())
            })
            .map_err(untrusted)
    }
}

impl Identity {
    /// Reads the holder of the certificate in a PEM file. Checks neither issuer nor validity.
    pub fn load(path: &Path) -> Result<Self, LoadError> {
        Source::read(path)?.holder().map(|(_, identity)| identity)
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
        let failed = |source| LoadError::Read {
            file: path.display().to_string(),
            source,
        };
        if fs::metadata(path).map_err(failed)?.len() > PEM_BYTES_MAX {
            return Err(LoadError::TooLarge { file });
        }
        let text = fs::read(path).map_err(failed)?;
        Ok(Self { name: file, text })
    }

    /// Returns the certificate chain and its holder.
    fn holder(&self) -> Result<(Vec<CertificateDer<'static>>, Identity), LoadError> {
        let chain = self.certificates()?;
        let file = || self.name.clone();
        let leaf = chain
            .first()
            .ok_or_else(|| LoadError::NoCertificate { file: file() })?;
        let identity = Identity::from_der(leaf);
        let identity = identity.map_err(|source| LoadError::Certificate {
            file: file(),
            source,
        })?;
        Ok((chain, identity))
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, LoadError> {
        let missing = || LoadError::NoCertificate {
            file: self.name.clone(),
        };
        let certificates: Vec<_> = CertificateDer::pem_slice_iter(&self.text)
            .collect::<Result<_, _>>()
            .map_err(|_| missing())?;
        if certificates.is_empty() {
            Err(missing())
        } else {
            Ok(certificates)
        }
    }

    fn signing_key(&self) -> Result<SigningKey, LoadError> {
        let missing = || LoadError::NoKey {
            file: self.name.clone(),
        };
        let der = PrivatePkcs8KeyDer::from_pem_slice(&self.text).map_err(|_| missing())?;
        SigningKey::from_pkcs8_der(der.secret_pkcs8_der()).map_err(|_| missing())
    }

    fn roots(&self) -> Result<RootCertStore, LoadError> {
        let mut roots = RootCertStore::empty();
        for certificate in self.certificates()? {
            let is_authority = x509_parser::parse_x509_certificate(&certificate)
                .is_ok_and(|(_, certificate)| certificate.is_ca());
            if !is_authority || roots.add(certificate).is_err() {
                return Err(LoadError::NotAnAuthority {
                    file: self.name.clone(),
                });
            }
        }
        Ok(roots)
    }
}

/// Warns if every user of this host can read the private key. This is not an error, because containers often mount secrets this
/// way.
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
