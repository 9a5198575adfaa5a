//! The certificate authority of a deployment.
//!
//! All keys are Ed25519. The authority's certificate does not allow intermediate authorities.

use std::fmt;

use bts_core::ids::PublicKey;
use bts_link::{CertificateError, LoadError, LocalIdentity, Role, ed25519_key, hex};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ED25519, PublicKeyData, SanType, SerialNumber,
};
use time::{Duration, OffsetDateTime};

use crate::subject::Subject;

/// Certificates are valid from this long before they are issued, so that hosts with slow clocks accept them.
const BACKDATE: Duration = Duration::minutes(5);

/// A certificate authority.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate_pem: String,
    not_after: OffsetDateTime,
}

/// The time in which a certificate is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    not_before: OffsetDateTime,
    not_after: OffsetDateTime,
}

/// A certificate and its private key, both as PEM.
pub struct Issued {
    pub certificate_pem: String,
    /// The private key (PKCS#8).
    pub key_pem: String,
}

/// Why no certificate was issued.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IssueError {
    #[error("the authority cannot be used: {0}")]
    Authority(String),
    #[error("the authority's certificate expired at {0}: run `bts-certs renew`")]
    AuthorityExpired(OffsetDateTime),
    #[error("the certificate could not be made: {0}")]
    Build(#[from] rcgen::Error),
    #[error("the new key cannot be used: {0}")]
    Key(CertificateError),
    #[error("the issued certificate cannot be used: {0}")]
    Unusable(#[from] LoadError),
}

impl Authority {
    /// Makes a new authority with a new private key.
    pub fn create(validity: Validity) -> Result<Self, IssueError> {
        Self::with_key(KeyPair::generate_for(&PKCS_ED25519)?, validity)
    }

    /// Returns the same authority with a new certificate, unless the old one is valid for longer.
    pub(crate) fn renewed(self, validity: Validity) -> Result<Self, IssueError> {
        match self.not_after >= validity.not_after {
            true => Ok(self),
            false => Self::with_key(KeyPair::from_pem(&self.key_pem())?, validity),
        }
    }

    fn with_key(key: KeyPair, validity: Validity) -> Result<Self, IssueError> {
        // Each authority has its own name, so that errors can distinguish certificates of another authority from those with a bad
        // signature.
        let tag = key.public_key_raw().get(..4).map(hex).unwrap_or_default();
        let mut params = params(validity, &format!("BTS authority {tag}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate_pem = params.self_signed(&key)?.pem();
        let issuer = Issuer::new(params, key);
        Ok(Self {
            issuer,
            certificate_pem,
            not_after: validity.not_after,
        })
    }

    /// Loads an authority from its certificate and private key.
    pub fn from_pem(certificate_pem: &str, key_pem: &str) -> Result<Self, IssueError> {
        let key = KeyPair::from_pem(key_pem)
            .map_err(|e| IssueError::Authority(format!("its private key is unreadable ({e})")))?;
        let not_after = check_authority(certificate_pem, &key)?;
        let issuer = Issuer::from_ca_cert_pem(certificate_pem, key)
            .map_err(|e| IssueError::Authority(format!("its certificate is unreadable ({e})")))?;
        Ok(Self {
            issuer,
            certificate_pem: certificate_pem.into(),
            not_after,
        })
    }

    /// Makes a new private key and a certificate for it. The certificate expires no later than the authority's.
    pub fn issue(&self, subject: &Subject, validity: Validity) -> Result<Issued, IssueError> {
        let key = KeyPair::generate_for(&PKCS_ED25519)?;
        let certificate_pem = self.sign(&key, subject, validity)?;
        Ok(Issued {
            certificate_pem,
            key_pem: key.serialize_pem(),
        })
    }

    /// Makes a certificate for an existing private key, which is given as PKCS #8 in PEM.
    pub fn issue_for(
        &self,
        key_pem: &str,
        subject: &Subject,
        validity: Validity,
    ) -> Result<Issued, IssueError> {
        Ok(Issued {
            certificate_pem: self.sign(&KeyPair::from_pem(key_pem)?, subject, validity)?,
            key_pem: key_pem.into(),
        })
    }

    /// Issues and loads an identity, for clusters within one process.
    pub fn issue_identity(
        &self,
        subject: &Subject,
        validity: Validity,
    ) -> Result<LocalIdentity, IssueError> {
        Ok(self.issue(subject, validity)?.local(self)?)
    }

    /// Returns the authority's certificate, which every replica and client needs.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// Returns the authority's private key. Anybody with this key can issue certificates that all replicas and clients trust.
    /// The holder of such a certificate still cannot impersonate a replica or client, because public keys identify these.
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    pub(crate) fn sign(
        &self,
        key: &impl PublicKeyData,
        subject: &Subject,
        validity: Validity,
    ) -> Result<String, IssueError> {
        if self.not_after <= OffsetDateTime::now_utc() {
            return Err(IssueError::AuthorityExpired(self.not_after));
        }
        let not_after = validity.not_after.min(self.not_after);
        let mut params = subject_params(
            subject,
            Validity {
                not_after,
                ..validity
            },
        )?;
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(key, &self.issuer)?.pem())
    }
}

impl Validity {
    /// Returns the validity from five minutes ago, for hosts with slow clocks, until `days` days from now.
    pub fn days(days: u16) -> Self {
        let now = OffsetDateTime::now_utc();
        Self {
            not_before: now - BACKDATE,
            not_after: now + Duration::days(days.into()),
        }
    }

    /// Returns the validity between two times.
    pub fn between(not_before: OffsetDateTime, not_after: OffsetDateTime) -> Self {
        Self {
            not_before,
            not_after,
        }
    }
}

impl Issued {
    /// Makes a new private key, and a certificate that this key signs. Also returns the public key.
    pub(crate) fn self_signed(subject: &Subject) -> Result<(Self, PublicKey), IssueError> {
        let key = KeyPair::generate_for(&PKCS_ED25519)?;
        let public = ed25519_key(&key.subject_public_key_info()).map_err(IssueError::Key)?;
        // Peers ignore the validity of such a certificate.
        let params = subject_params(subject, Validity::days(u16::MAX))?;
        let issued = Self {
            certificate_pem: params.self_signed(&key)?.pem(),
            key_pem: key.serialize_pem(),
        };
        Ok((issued, PublicKey(public)))
    }

    /// Loads the identity. It trusts only `authority`, which must be the one that issued it.
    pub fn local(&self, authority: &Authority) -> Result<LocalIdentity, LoadError> {
        let [certificate, key, ca] = [
            &self.certificate_pem,
            &self.key_pem,
            &authority.certificate_pem,
        ];
        LocalIdentity::from_pem(certificate.as_bytes(), key.as_bytes(), ca.as_bytes())
    }
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority")
            .field("not_after", &self.not_after)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for Issued {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Issued")
            .field("certificate_pem", &self.certificate_pem)
            .finish_non_exhaustive()
    }
}

fn subject_params(subject: &Subject, validity: Validity) -> Result<CertificateParams, IssueError> {
    let mut params = params(validity, &subject.name);
    params.distinguished_name.push(
        DnType::OrganizationalUnitName,
        subject.role.organizational_unit(),
    );
    if subject.role == Role::Replica {
        // Dialers ask for a replica by its name, whatever its address is.
        let name = subject.name.to_ascii_lowercase().try_into()?;
        params.subject_alt_names = vec![SanType::DnsName(name)];
    }
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = match subject.role {
        Role::Replica => {
            vec![
                ExtendedKeyUsagePurpose::ServerAuth,
                ExtendedKeyUsagePurpose::ClientAuth,
            ]
        }
        Role::Client => vec![ExtendedKeyUsagePurpose::ClientAuth],
    };
    Ok(params)
}

/// Returns the parameters that all certificates share.
fn params(validity: Validity, common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::CommonName, common_name);
    params.not_before = validity.not_before;
    params.not_after = validity.not_after;
    params.serial_number = Some(serial_number());
    params
}

/// Returns 126 random bits, as a positive number of constant length.
fn serial_number() -> SerialNumber {
    let mut bytes: [u8; 16] = rand::random();
    if let Some(first) = bytes.first_mut() {
        *first = (*first & 0x3f) | 0x40;
    }
    SerialNumber::from_slice(&bytes)
}

/// Checks that a certificate is an authority's and belongs to the private key. Returns when it expires.
fn check_authority(certificate_pem: &str, key: &KeyPair) -> Result<OffsetDateTime, IssueError> {
    let unusable = |why: &str| IssueError::Authority(why.into());
    let (_, pem) = x509_parser::pem::parse_x509_pem(certificate_pem.as_bytes())
        .map_err(|_| unusable("its certificate is not PEM"))?;
    let certificate = pem
        .parse_x509()
        .map_err(|_| unusable("its certificate is not X.509"))?;
    if !certificate.is_ca() {
        return Err(unusable(
            "its certificate belongs to a replica or client, not to an authority",
        ));
    }
    if certificate.public_key().subject_public_key.as_ref() != key.public_key_raw() {
        return Err(unusable(
            "its certificate and its private key do not belong together",
        ));
    }
    OffsetDateTime::from_unix_timestamp(certificate.validity().not_after.timestamp())
        .map_err(|_| unusable("the expiry date of its certificate is out of range"))
}
