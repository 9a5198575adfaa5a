//! X.509 chain validation against the certificate authorities (CAs) that a cluster requires.
//!
//! A chain is valid if webpki, the verifier of rustls, accepts it: a replica's chain as a TLS
//! server, and a client's chain as a TLS client. The names in the chain are ignored, because the
//! cluster file pins the key.

use std::collections::BTreeSet;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use bts_core::configuration::Policy;
use data_encoding::BASE64;
use ed25519_dalek::VerifyingKey;
use ed25519_dalek::pkcs8::DecodePublicKey;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, Error, KeyUsage, anchor_from_trusted_cert};
use x509_parser::parse_x509_certificate;
use x509_parser::prelude::{X509Certificate, X509Name};

use crate::escape::printable;
use crate::identity::{ISSUER_WARNING_DAYS, Identity, Role, Validity, hex};

const EXTENSIONS: &str = "Have it issued with the extensions of the signing request, as by `openssl x509 -req -copy_extensions copy`";

/// Why a certificate chain failed validation against the cluster's authorities. The text names the
/// invalid certificate, and the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ChainError(String);

/// Checks that one of the policy's authorities has issued a chain for the key of `subject`, and
/// that the chain is valid now. Accepts any chain if the policy has no authorities.
pub(crate) fn verify(
    policy: &Policy,
    chain: &[CertificateDer<'_>],
    subject: &Identity,
    role: Role,
) -> Result<(), ChainError> {
    if policy.authorities.is_empty() {
        return Ok(());
    }
    let verified = verify_chain(policy, chain, subject, role);
    verified.map_err(|error| ChainError(explain(error, policy, chain, subject, role)))
}

/// Returns the certificates in a PEM text as DER. The error says why they are not CA certificates.
pub fn read_authorities(pem: &[u8]) -> Result<BTreeSet<Vec<u8>>, String> {
    let all = super::pem::certificates(pem, None)?;
    for der in &all {
        let parsed = parse_x509_certificate(der);
        let (_, parsed) = parsed.map_err(|_| "it contains a certificate that is not X.509")?;
        // Old roots have version 1, which has no extensions.
        let is_authority = parsed.is_ca() || parsed.extensions().is_empty();
        if !is_authority || anchor_from_trusted_cert(der).is_err() {
            let subject = shown(parsed.subject());
            return Err(format!("{subject} is not the certificate of an authority"));
        }
    }
    Ok(all.iter().map(|der| der.to_vec()).collect())
}

/// Returns a warning for each root certificate of the policy that expires soon, or has expired.
pub fn authority_warnings(policy: &Policy) -> impl Iterator<Item = String> {
    policy.authorities.iter().filter_map(|der| {
        let ending = Validity::of(der)?.ending(ISSUER_WARNING_DAYS)?;
        Some(format!(
            "the authority {} {ending}: change it while the members' certificates are valid. See `Changing the authority` in docs/deploying.md",
            subject_of(der)
        ))
    })
}

/// Returns the subject of an authority's certificate, and its SHA-256 fingerprint.
pub fn describe_authority(der: &[u8]) -> String {
    let fingerprint = hex(digest(&SHA256, der).as_ref());
    format!("{}, SHA-256 {fingerprint}", subject_of(der))
}

pub(crate) fn to_pem(der: &[u8]) -> String {
    let lines = der.chunks(48).map(|line| BASE64.encode(line) + "\n");
    let lines: String = lines.collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

/// Returns the crypto provider, AWS-LC, which prefers the hybrid key exchange X25519MLKEM768.
/// All TLS settings must use this function.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

fn verify_chain(
    policy: &Policy,
    chain: &[CertificateDer<'_>],
    subject: &Identity,
    role: Role,
) -> Result<(), Error> {
    let (leaf, intermediates) = chain.split_first().ok_or(Error::BadDer)?;
    let leaf = EndEntityCert::try_from(leaf)?;
    // Guards against a parser differential: `subject` comes from another parser, and a crafted
    // certificate might show a different key to each parser.
    let key = VerifyingKey::from_public_key_der(&leaf.subject_public_key_info());
    if !key.is_ok_and(|key| key.to_bytes() == subject.key) {
        return Err(Error::BadDer);
    }
    let roots = policy.authorities.iter();
    let roots: Vec<_> = roots
        .map(|der| CertificateDer::from(der.as_slice()))
        .collect();
    let anchors: Vec<_> = roots.iter().flat_map(anchor_from_trusted_cert).collect();
    let usage = match role {
        Role::Replica => KeyUsage::server_auth(),
        Role::Client => KeyUsage::client_auth(),
    };
    let algorithms = provider().signature_verification_algorithms.all;
    let now = UnixTime::now();
    leaf.verify_for_usage(algorithms, &anchors, intermediates, now, usage, None, None)?;
    Ok(())
}

fn explain(
    error: Error,
    policy: &Policy,
    chain: &[CertificateDer<'_>],
    subject: &Identity,
    role: Role,
) -> String {
    let parsed = chain
        .iter()
        .map_while(|der| parse_x509_certificate(der).ok());
    let chain: Vec<_> = parsed.map(|(_, certificate)| certificate).collect();
    let own = format!("the certificate of {}", subject.name);
    let title = |index: usize| match index {
        0 => own.clone(),
        _ => format!(
            "the intermediate certificate {} of {}",
            shown(chain[index].subject()),
            subject.name
        ),
    };
    let invalid = chain
        .iter()
        .position(|certificate| !certificate.validity().is_valid());
    match (error, invalid) {
        (Error::CertExpired { .. }, Some(index)) => format!(
            "{} expired on {}: get a new certificate from the authority",
            title(index),
            chain[index].validity().not_after
        ),
        (Error::CertNotValidYet { .. }, Some(index)) => format!(
            "{} is not valid before {}: check the clocks",
            title(index),
            chain[index].validity().not_before
        ),
        (Error::UnsupportedCertVersion, _) => format!("{own} is not X.509 version 3. {EXTENSIONS}"),
        (Error::CaUsedAsEndEntity, _) => format!("{own} is a CA certificate. {EXTENSIONS}"),
        (Error::RequiredEkuNotFoundContext(_), _) => {
            let usage = match role {
                Role::Replica => "serverAuth",
                Role::Client => "clientAuth",
            };
            format!(
                "{own}, or an intermediate, is missing the extended key usage {usage}. {EXTENSIONS}"
            )
        }
        (Error::UnknownIssuer, _) if !chain.is_empty() => {
            let last = chain.len() - 1;
            explain_issuer(&title(last), &chain[last], policy)
        }
        (
            Error::UnsupportedSignatureAlgorithmContext(_)
            | Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_)
            | Error::InvalidSignatureForPublicKey,
            _,
        ) => format!(
            "{own}, or an intermediate, has an invalid or unsupported signature. Authorities must have the keys in the cluster \
             file, and sign with Ed25519, ECDSA P-256, P-384 or P-521, or RSA of at least 2048 bits, with SHA-256, SHA-384 or SHA-512"
        ),
        (Error::UnsupportedCriticalExtension, _) => format!(
            "{own}, or an intermediate, has a critical extension that rustls does not support, such as certificate policies: have \
             it issued without the flag `critical`, or make the intermediate an authority of the cluster"
        ),
        (Error::NameConstraintViolation | Error::UnsupportedNameType, _) => format!(
            "{own} violates the name constraints of an issuer, or these constrain directory names, which rustls does not \
             support: use an issuer that constrains only DNS names and IP addresses"
        ),
        (other, _) => format!(
            "{own} was refused by rustls: {}",
            printable(other.to_string().as_bytes())
        ),
    }
}

/// Explains why the last certificate of a chain leads to no authority.
fn explain_issuer(title: &str, last: &X509Certificate<'_>, policy: &Policy) -> String {
    let required: Vec<_> = policy
        .authorities
        .iter()
        .map(|der| subject_of(der))
        .collect();
    let required = required.join(" or ");
    if last.issuer() == last.subject() {
        format!(
            "{title} is self-signed, but the cluster requires one from {required}: have the signing request (.csr) signed there"
        )
    } else {
        format!(
            "{title} is from {}, but the cluster requires {required}: append the intermediate certificates to its file, or get one \
             from that authority",
            shown(last.issuer())
        )
    }
}

pub(crate) fn subject_of(der: &[u8]) -> String {
    let parsed = parse_x509_certificate(der);
    parsed.map_or("a damaged certificate".into(), |(_, certificate)| {
        shown(certificate.subject())
    })
}

fn shown(name: &X509Name<'_>) -> String {
    format!("\"{:.80}\"", printable(name.to_string().as_bytes()))
}
