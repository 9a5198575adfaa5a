//! An authority, and replicas and clients with its certificates.

use bts_certs::{Authority, Issued, Subject, Validity};
use bts_link::LocalIdentity;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use time::OffsetDateTime;

pub(crate) fn authority() -> Authority {
    Authority::create(Validity::days(2)).expect("an authority is made")
}

pub(crate) fn replica(authority: &Authority) -> LocalIdentity {
    let subject = Subject::replica(0);
    authority
        .issue_identity(&subject, Validity::days(1))
        .expect("a replica is made")
}

pub(crate) fn client(authority: &Authority) -> LocalIdentity {
    issue_client(authority).local(authority).expect("it fits")
}

/// Returns the certificate and the private key of a new client.
pub(crate) fn issue_client(authority: &Authority) -> Issued {
    let subject = Subject::client("w1").expect("a proper subject");
    authority
        .issue(&subject, Validity::days(1))
        .expect("a certificate")
}

pub(crate) fn expired() -> Validity {
    let now = OffsetDateTime::now_utc();
    Validity::between(
        now - time::Duration::days(9),
        now - time::Duration::minutes(1),
    )
}

pub(crate) fn certificate(pem: &str) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(pem.as_bytes()).expect("a certificate")
}
