//! The holder of a certificate: role, name and public key.
//!
//! [`Identity::from_der`] checks the content of a certificate, but not the signature of the authority. For certificates of peers,
//! TLS has already checked this signature or, without an authority, that the cluster file lists the key. `from_der` refuses weak
//! Ed25519 keys, because anybody can forge their signatures.

use std::fmt;
use std::time::{Duration, SystemTime};

use data_encoding::HEXLOWER_PERMISSIVE;
use ed25519_dalek::VerifyingKey;
use ed25519_dalek::pkcs8::DecodePublicKey;
use x509_parser::prelude::{FromDer, X509Certificate, X509Name};

/// Maximum length of a name in bytes, as for common names in X.509.
const NAME_BYTES_MAX: usize = 64;
const DAY: Duration = Duration::from_secs(86_400);
/// A certificate is near its end for this many days, but at most for the last third of its validity.
const WARNING_DAYS: u32 = 30;

/// The role that a certificate states.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// A server that holds the tuples and votes.
    Replica,
    /// A user of the tuple space.
    Client,
}

impl Role {
    /// Returns the organizational unit that stands for the role in a certificate.
    pub fn organizational_unit(self) -> &'static str {
        match self {
            Self::Replica => "bts-replica",
            Self::Client => "bts-client",
        }
    }

    fn from_organizational_unit(text: &str) -> Option<Self> {
        [Self::Replica, Self::Client]
            .into_iter()
            .find(|r| r.organizational_unit() == text)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Replica => "replica",
            Self::Client => "client",
        })
    }
}

/// The holder of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub role: Role,
    /// The name of the holder. An authority names replicas `replica-<index>`. A name has at most 64 characters, only `a-z A-Z 0-9
    /// . _ -`, so it is safe to print.
    pub name: String,
    /// The Ed25519 public key, which identifies the holder in the protocol.
    pub key: [u8; 32],
    pub not_before: SystemTime,
    /// When the certificate expires. Links that exist at this time stay open.
    pub not_after: SystemTime,
}

/// Why a certificate cannot be that of a replica or client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CertificateError {
    #[error("it is not a well-formed X.509 certificate")]
    Malformed,
    #[error("it is the certificate of an authority, not of a replica or client")]
    Authority,
    #[error("its key is not an Ed25519 key")]
    NotEd25519,
    /// The key has a small order, so its signatures prove nothing.
    #[error("its key is weak")]
    WeakKey,
    /// The subject's common name is missing, repeated or invalid.
    #[error("its subject has no usable common name")]
    Name,
    /// The subject's role is missing, repeated or unknown.
    #[error("its subject has no role: the organizational unit must be bts-replica or bts-client")]
    Role,
    #[error("its extended key usage does not fit the role {0}")]
    Usage(Role),
}

impl Identity {
    /// Reads the holder from a certificate in DER. Checks neither the signature nor the validity.
    pub fn from_der(der: &[u8]) -> Result<Self, CertificateError> {
        let (rest, certificate) =
            X509Certificate::from_der(der).map_err(|_| CertificateError::Malformed)?;
        if !rest.is_empty() {
            return Err(CertificateError::Malformed);
        }
        if certificate.is_ca() {
            return Err(CertificateError::Authority);
        }
        let role = role_of(certificate.subject())?;
        if !usages_fit(&certificate, role) {
            return Err(CertificateError::Usage(role));
        }
        Ok(Self {
            role,
            name: name_of(certificate.subject())?,
            key: ed25519_key(certificate.public_key().raw)?,
            not_before: certificate.validity().not_before.to_datetime().into(),
            not_after: certificate.validity().not_after.to_datetime().into(),
        })
    }

    /// Returns words such as "expires within 3 days" if the certificate is near its end, or has expired.
    pub fn ending(&self) -> Option<String> {
        ending(self.not_before, self.not_after)
    }

    /// Returns the key in lower-case hexadecimal, as in the cluster file.
    pub fn key_hex(&self) -> String {
        hex(&self.key)
    }
}

impl fmt::Display for Identity {
    /// Formats the name and the first four bytes of the key: `client w1 (3f2a9c01)`, `replica-0 (4b2ae1bb)`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, ..] = self.key;
        let role = match self.role {
            Role::Replica => "",
            Role::Client => "client ",
        };
        write!(f, "{role}{} ({})", self.name, hex(&[a, b, c, d]))
    }
}

/// Returns the name that an authority gives to a replica, `replica-<index>`. It is the common name and a DNS name in the
/// certificate, so dialers use it as the server name.
pub fn replica_name(index: u32) -> String {
    format!("replica-{index}")
}

/// Returns the Ed25519 key in a SubjectPublicKeyInfo. Fails if it is weak or of another kind.
pub fn ed25519_key(spki_der: &[u8]) -> Result<[u8; 32], CertificateError> {
    let key =
        VerifyingKey::from_public_key_der(spki_der).map_err(|_| CertificateError::NotEd25519)?;
    strong(&key)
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

/// Returns whether a name has 1 to 64 characters, only `a-z A-Z 0-9 . _ -`, and begins with a letter or digit.
pub fn is_usable_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-'))
}

fn role_of(subject: &X509Name<'_>) -> Result<Role, CertificateError> {
    let mut units = subject.iter_organizational_unit();
    let (Some(unit), None) = (units.next(), units.next()) else {
        return Err(CertificateError::Role);
    };
    unit.as_str()
        .ok()
        .and_then(Role::from_organizational_unit)
        .ok_or(CertificateError::Role)
}

fn name_of(subject: &X509Name<'_>) -> Result<String, CertificateError> {
    let mut names = subject.iter_common_name();
    let (Some(name), None) = (names.next(), names.next()) else {
        return Err(CertificateError::Name);
    };
    match name.as_str() {
        Ok(name) if is_usable_name(name) => Ok(name.into()),
        _ => Err(CertificateError::Name),
    }
}

/// Returns whether the extended key usages fit the role. Replicas are TLS servers and clients, and clients are only TLS clients.
fn usages_fit(certificate: &X509Certificate<'_>, role: Role) -> bool {
    let Ok(Some(usages)) = certificate.extended_key_usage() else {
        return false;
    };
    let usages = usages.value;
    !usages.any && usages.client_auth && usages.server_auth == (role == Role::Replica)
}

/// Implements [`Identity::ending`] for any certificate.
pub(crate) fn ending(not_before: SystemTime, not_after: SystemTime) -> Option<String> {
    let Ok(left) = not_after.duration_since(SystemTime::now()) else {
        return Some("has expired".into());
    };
    let validity = not_after.duration_since(not_before).ok()?;
    (left < (DAY * WARNING_DAYS).min(validity / 3)).then(|| match left.as_secs() / DAY.as_secs() {
        0 => "expires within a day".into(),
        days => format!("expires within {} days", days + 1),
    })
}
