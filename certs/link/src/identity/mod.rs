//! The subject of a certificate: its public key, and its name in the cluster file.
//!
//! [`Identity::from_der`] reads the key and the validity period of a certificate, and ignores the
//! subject name. Weak Ed25519 keys are refused, because anybody can forge their signatures.

pub(crate) mod authority;
pub mod pem;

use std::fmt;
use std::time::{Duration, SystemTime};

use data_encoding::HEXLOWER_PERMISSIVE;
use ed25519_dalek::VerifyingKey;
use ed25519_dalek::pkcs8::DecodePublicKey;
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};

/// Maximum length of a name in bytes, as for common names in X.509.
const NAME_BYTES_MAX: usize = 64;
const DAY: Duration = Duration::from_secs(86_400);
/// Expiry warnings start this many days before a certificate expires, but no earlier than in the
/// last third of its validity period.
const WARNING_DAYS: u32 = 30;
/// The same for a root or an intermediate certificate. This notice is longer, because all members
/// then need new certificates.
pub(crate) const ISSUER_WARNING_DAYS: u32 = 90;

/// The role of a public key in the cluster file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// A server that holds the tuples and votes.
    Replica,
    /// A user of the tuple space.
    Client,
}

impl Role {
    /// Returns `replica` or `client`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Replica => "replica",
            Self::Client => "client",
        }
    }
}

/// The subject of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The name in the cluster file, or else the first digits of the key.
    pub name: String,
    /// The Ed25519 public key, which identifies the subject in the protocol.
    pub key: [u8; 32],
    pub not_before: SystemTime,
    /// When the certificate expires. Existing links stay open after this time.
    pub not_after: SystemTime,
}

/// Why a certificate cannot be used for a replica or client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CertificateError {
    #[error("it is not a well-formed X.509 certificate")]
    Malformed,
    #[error("its key is not an Ed25519 key")]
    NotEd25519,
    /// The key has a small order, so its signatures prove nothing.
    #[error("its key is weak")]
    WeakKey,
}

impl Identity {
    /// Reads the subject from a certificate in DER. Checks neither the signature nor the validity.
    pub fn from_der(der: &[u8]) -> Result<Self, CertificateError> {
        let (rest, certificate) =
            X509Certificate::from_der(der).map_err(|_| CertificateError::Malformed)?;
        if !rest.is_empty() {
            return Err(CertificateError::Malformed);
        }
        let key = VerifyingKey::from_public_key_der(certificate.public_key().raw);
        let key = strong(&key.map_err(|_| CertificateError::NotEd25519)?)?;
        Ok(Self {
            name: hex(&key[..4]),
            key,
            not_before: certificate.validity().not_before.to_datetime().into(),
            not_after: certificate.validity().not_after.to_datetime().into(),
        })
    }

    /// Returns this identity with the name that the cluster file gives to it, if any.
    #[must_use]
    pub(crate) fn named(mut self, name: Option<&str>) -> Self {
        if let Some(name) = name {
            self.name = name.into();
        }
        self
    }

    /// Returns this identity with the validity period of the certificate in its chain that expires
    /// first.
    #[must_use]
    pub(crate) fn limited_by(mut self, chain: &[CertificateDer<'_>]) -> Self {
        for validity in chain.iter().filter_map(|der| Validity::of(der)) {
            if validity.end < self.not_after {
                self.not_before = validity.start;
                self.not_after = validity.end;
            }
        }
        self
    }

    /// Returns a phrase such as "expires within 3 days" if the certificate expires soon, or has
    /// expired.
    pub fn ending(&self) -> Option<String> {
        let validity = Validity {
            start: self.not_before,
            end: self.not_after,
        };
        validity.ending(WARNING_DAYS)
    }

    /// Returns the key in lower-case hexadecimal, as in the cluster file.
    pub fn key_hex(&self) -> String {
        hex(&self.key)
    }
}

impl fmt::Display for Identity {
    /// Formats the name and the first four bytes of the key: `w1 (3f2a9c01)`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.name, hex(&self.key[..4]))
    }
}

/// Returns the name that `bts-certs cluster` gives to a replica, `replica-<index>`.
pub fn replica_name(index: u32) -> String {
    format!("replica-{index}")
}

/// Returns the bytes of a key. Fails if the key is weak, because its signatures prove nothing.
pub(crate) fn strong(key: &VerifyingKey) -> Result<[u8; 32], CertificateError> {
    if key.is_weak() {
        Err(CertificateError::WeakKey)
    } else {
        Ok(key.to_bytes())
    }
}

/// Returns the bytes in lower-case hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    HEXLOWER_PERMISSIVE.encode(bytes)
}

/// Parses exactly `N` bytes in hexadecimal, in either case.
pub fn from_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let bytes = HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok()?;
    bytes.try_into().ok()
}

/// Returns whether a name has 1 to 64 characters, only `a-z A-Z 0-9 . _ -`, and begins with a
/// letter or digit.
pub fn is_usable_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-'))
}

/// The validity period of a certificate.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Validity {
    start: SystemTime,
    pub(crate) end: SystemTime,
}

impl Validity {
    pub(crate) fn of(der: &[u8]) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        Some(Self {
            start: certificate.validity().not_before.to_datetime().into(),
            end: certificate.validity().not_after.to_datetime().into(),
        })
    }

    /// Implements [`Identity::ending`] for any certificate, with this notice in days.
    pub(crate) fn ending(self, notice: u32) -> Option<String> {
        let Ok(left) = self.end.duration_since(SystemTime::now()) else {
            return Some("has expired".into());
        };
        let whole = self.end.duration_since(self.start).ok()?;
        (left < (DAY * notice).min(whole / 3)).then(|| match left.as_secs() / DAY.as_secs() {
            0 => "expires within a day".into(),
            days => format!("expires within {} days", days + 1),
        })
    }
}
