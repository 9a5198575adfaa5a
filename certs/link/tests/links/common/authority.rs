//! A certificate authority for tests.

use std::ops::Range;
use std::time::{Duration, SystemTime};

use bts_certs::PrivateKey;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

pub(crate) const DAY: Duration = Duration::from_secs(86_400);

pub(crate) struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    pub(crate) fn new(name: &str) -> Self {
        let now = SystemTime::now();
        Self::valid_for(name, now - 3650 * DAY..now + 3650 * DAY)
    }

    pub(crate) fn valid_for(name: &str, validity: Range<SystemTime>) -> Self {
        let mut params = CertificateParams::default();
        params.not_before = validity.start.into();
        params.not_after = validity.end.into();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("a key");
        Self(CertifiedIssuer::self_signed(params, key).expect("a certificate"))
    }

    pub(crate) fn pem(&self) -> String {
        self.0.pem()
    }

    /// Returns a certificate in PEM that is valid for a year.
    pub(crate) fn issue(&self, key: &PrivateKey) -> String {
        let now = SystemTime::now();
        self.issue_for(key, now - DAY..now + 365 * DAY)
    }

    pub(crate) fn issue_for(&self, key: &PrivateKey, validity: Range<SystemTime>) -> String {
        let mut params = CertificateParams::default();
        params.not_before = validity.start.into();
        params.not_after = validity.end.into();
        let key = KeyPair::from_pem(&key.to_pem()).expect("an Ed25519 key");
        params
            .signed_by(&key, &self.0)
            .expect("a certificate")
            .pem()
    }
}
