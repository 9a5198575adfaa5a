//! The private key of a replica or client, with its self-signed certificate and its certificate
//! signing request (CSR).

use std::fmt;
use std::net::SocketAddr;

use bts_core::ids::PublicKey;
use bts_link::LocalIdentity;
use ed25519_dalek::SigningKey;
use ed25519_dalek::pkcs8::{EncodePrivateKey, KeypairBytes};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, KeyUsagePurpose};

use crate::code::{JoinCode, JoinRole};

/// An Ed25519 key.
#[derive(Clone)]
pub struct PrivateKey(pub SigningKey);

impl PrivateKey {
    pub fn generate() -> Self {
        Self(SigningKey::from_bytes(&bts_link::random()))
    }

    /// Reads a key in PKCS #8. The error says why the text is not an Ed25519 key.
    pub fn from_pem(pem: &str) -> Result<Self, String> {
        bts_link::pem::signing_key(pem.as_bytes()).map(Self)
    }

    /// Returns the key in version 1 of PKCS #8. OpenSSL 3.0 cannot read version 2, which also has
    /// the public key.
    pub fn to_pem(&self) -> String {
        let secret = KeypairBytes {
            secret_key: self.0.to_bytes(),
            public_key: None,
        };
        let pem = secret.to_pkcs8_pem(Default::default());
        pem.expect("32 bytes can be encoded").to_string()
    }

    pub fn public(&self) -> PublicKey {
        PublicKey(self.0.verifying_key().to_bytes())
    }

    /// Returns a self-signed PEM certificate that never expires. This certificate is sufficient
    /// unless a cluster has certificate authorities.
    pub fn self_signed(&self, name: &str) -> String {
        let signed = named(name).self_signed(&self.pair());
        signed.expect("each name can be encoded").pem()
    }

    /// Returns an identity with a self-signed certificate, for programs that keep no files.
    pub fn identity(&self, name: &str) -> LocalIdentity {
        let certificate = self.self_signed(name);
        let loaded = LocalIdentity::from_pem(certificate.as_bytes(), self.to_pem().as_bytes());
        loaded.expect("the certificate has this key").named(name)
    }

    /// Returns a PEM signing request (PKCS #10) for the certificate that the holder of a join code
    /// needs.
    pub(crate) fn signing_request(&self, code: &JoinCode) -> String {
        let mut params = named(&code.name);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ClientAuth];
        if let JoinRole::Replica(address) = &code.role {
            params.extended_key_usages.push(ServerAuth);
            // BTS ignores the host, but many authorities demand it.
            let host = match address.parse::<SocketAddr>() {
                Ok(socket) => Some(socket.ip().to_string()),
                Err(_) => address.rsplit_once(':').map(|(host, _)| host.to_owned()),
            };
            let hosts = CertificateParams::new(host.into_iter().collect::<Vec<_>>());
            params.subject_alt_names = hosts.unwrap_or_default().subject_alt_names;
        }
        let request = params.serialize_request(&self.pair());
        let pem = request.and_then(|request| request.pem());
        pem.expect("these parts can be requested")
    }

    fn pair(&self) -> KeyPair {
        KeyPair::from_pem(&self.to_pem()).expect("rcgen reads Ed25519 keys")
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PrivateKey(of {})", self.public())
    }
}

fn named(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}
