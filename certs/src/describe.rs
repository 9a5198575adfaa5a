//! Describes certificates for users.

use std::fmt;

use bts_link::escape::escape;
use bts_link::{CertificateError, Identity};
use time::{Duration, OffsetDateTime};
use x509_parser::prelude::{FromDer, X509Certificate};

/// Certificates that expire within this time cause a warning.
const WARN_BEFORE: Duration = Duration::days(30);

/// The content of a certificate, as text for users.
#[derive(Clone, Debug)]
pub struct Description {
    subject: String,
    /// The public key in hexadecimal, or why BTS cannot use it.
    key: String,
    issuer: String,
    not_before: OffsetDateTime,
    not_after: OffsetDateTime,
}

impl Description {
    /// Reads the certificate of a replica, a client or an authority in DER.
    pub fn from_der(der: &[u8]) -> Result<Self, CertificateError> {
        let (_, certificate) =
            X509Certificate::from_der(der).map_err(|_| CertificateError::Malformed)?;
        let key = Identity::from_der(der).map(|identity| identity.key_hex());
        let time = |t: x509_parser::time::ASN1Time| {
            OffsetDateTime::from_unix_timestamp(t.timestamp())
                .map_err(|_| CertificateError::Malformed)
        };
        Ok(Self {
            subject: certificate.subject().to_string(),
            key: key.unwrap_or_else(|why| format!("none for a replica or client: {why}")),
            issuer: certificate.issuer().to_string(),
            not_before: time(certificate.validity().not_before)?,
            not_after: time(certificate.validity().not_after)?,
        })
    }

    /// Returns a warning if the certificate is not valid at `now`, or expires within 30 days.
    pub fn warning(&self, now: OffsetDateTime) -> Option<String> {
        let left = self.not_after - now;
        if left <= Duration::ZERO {
            Some(format!("expired at {}", self.not_after))
        } else if now < self.not_before {
            Some(format!("not valid before {}", self.not_before))
        } else if left < WARN_BEFORE {
            Some(format!(
                "expires in {} days, at {}",
                left.whole_days(),
                self.not_after
            ))
        } else {
            None
        }
    }
}

impl fmt::Display for Description {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "name:   {}", escape(&self.subject))?;
        writeln!(f, "key:    {}", self.key)?;
        writeln!(f, "valid:  {} to {}", self.not_before, self.not_after)?;
        write!(f, "issuer: {}", escape(&self.issuer))
    }
}
