//! Authentication without an authority: a process trusts the public keys of the current and the previous configuration.
//!
//! A certificate then only carries the key, the role and the name. Its signature and its validity do not matter.

use std::collections::BTreeMap;

use ed25519_dalek::{Signature, VerifyingKey};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible,
    SignatureScheme,
};

use crate::cluster::Cluster;
use crate::identity::{Identity, Role};

/// The public keys of all replicas and clients, with their roles.
#[derive(Debug)]
pub(crate) struct PinnedKeys {
    current: Roles,
    /// The public keys of the previous configuration. Empty until this process follows a change.
    previous: Roles,
}

type Roles = BTreeMap<[u8; 32], Role>;

impl PinnedKeys {
    /// Returns the keys in a cluster file.
    pub(crate) fn of(cluster: &Cluster) -> Self {
        Self {
            current: roles(cluster),
            previous: Roles::new(),
        }
    }

    /// Returns the keys to trust after a change to `next`. The current keys become the previous ones.
    pub(crate) fn followed_by(&self, next: &Cluster) -> Self {
        Self {
            current: roles(next),
            previous: self.current.clone(),
        }
    }

    /// Checks that the key is pinned with the role that the certificate states. A self-signed certificate can state any role.
    fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        let identity = holder(certificate)?;
        let has_role = |roles: &Roles| roles.get(&identity.key) == Some(&identity.role);
        match has_role(&self.current) || has_role(&self.previous) {
            true => Ok(()),
            false => Err(CertificateError::ApplicationVerificationFailure.into()),
        }
    }
}

fn roles(cluster: &Cluster) -> Roles {
    let policy = cluster.configuration().policy();
    let clients = policy.clients.union(&policy.operators);
    let clients = clients.map(|key| (key.0, Role::Client));
    let replicas = cluster.replicas().map(|(_, it)| (it.key.0, Role::Replica));
    clients.chain(replicas).collect()
}

fn holder(certificate: &CertificateDer<'_>) -> Result<Identity, Error> {
    Identity::from_der(certificate).map_err(|_| CertificateError::BadEncoding.into())
}

/// Verifies the handshake with the key that [`Identity`] reads. The verifier of rustls has another parser, and a crafted
/// certificate might show a different key to each of them.
fn verify_handshake(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let key = VerifyingKey::from_bytes(&holder(certificate)?.key);
    let signature = Signature::from_slice(signed.signature());
    match (signed.scheme, key, signature) {
        (SignatureScheme::ED25519, Ok(key), Ok(signature))
            if key.verify_strict(message, &signature).is_ok() =>
        {
            Ok(HandshakeSignatureValid::assertion())
        }
        _ => Err(CertificateError::BadSignature.into()),
    }
}

impl ClientCertVerifier for PinnedKeys {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(certificate)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_handshake(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
}

impl ServerCertVerifier for PinnedKeys {
    /// Accepts every pinned key. [`ReplicaDialer`](crate::ReplicaDialer) then checks that the expected replica has answered.
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(certificate)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_handshake(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use bts_certs::JoinRole;
    use bts_certs::join::{combine, join};
    use rustls::pki_types::PrivateKeyDer;
    use rustls::pki_types::pem::PemObject;
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    use rustls::{ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection};

    use super::*;

    /// Loads a certificate and a private key by their names. They need not belong together.
    fn shown(dir: &Path, (certificate, key): (&str, &str)) -> Arc<SingleCertAndKey> {
        let certificate = CertificateDer::from_pem_file(dir.join(format!("{certificate}.crt")));
        let key = PrivateKeyDer::from_pem_file(dir.join(format!("{key}.key")));
        let key = rustls::crypto::ring::sign::any_supported_type(&key.expect("a key"));
        let chain = vec![certificate.expect("a certificate")];
        Arc::new(CertifiedKey::new(chain, key.expect("an Ed25519 key")).into())
    }

    /// Runs a handshake in a cluster of the replica `paris` and the client `alice`. `mallory` is not in the cluster file.
    fn handshake(
        client: (&str, &str),
        server: (&str, &str),
        change: impl FnOnce(&mut PinnedKeys),
    ) -> Result<(), Error> {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let dir = directory.path();
        let joined = |name, role| join(dir, name, role).expect("an empty directory");
        let paris = joined("paris", JoinRole::Replica("127.0.0.1:7400".into()));
        let codes = [paris, joined("alice", JoinRole::Operator)];
        joined("mallory", JoinRole::Client);
        let cluster = Cluster::load(&combine(dir, &codes, None).expect("good codes"));
        let mut keys = PinnedKeys::of(&cluster.expect("a cluster"));
        change(&mut keys);
        let keys = Arc::new(keys);
        let client = ClientConfig::builder()
            .dangerous()
            .with_custom_certificate_verifier(keys.clone())
            .with_client_cert_resolver(shown(dir, client));
        let server = ServerConfig::builder()
            .with_client_cert_verifier(keys)
            .with_cert_resolver(shown(dir, server));
        let name = "paris".try_into().expect("a name");
        let mut from: Connection = ClientConnection::new(client.into(), name)?.into();
        let mut to: Connection = ServerConnection::new(server.into())?.into();
        while from.is_handshaking() || to.is_handshaking() {
            let mut bytes = Vec::new();
            from.write_tls(&mut bytes)
                .expect("writing to a vector cannot fail");
            to.read_tls(&mut bytes.as_slice()).expect("a short flight");
            to.process_new_packets()?;
            std::mem::swap(&mut from, &mut to);
        }
        Ok(())
    }

    const ALICE: (&str, &str) = ("alice", "alice");
    const PARIS: (&str, &str) = ("paris", "paris");
    const MALLORY: (&str, &str) = ("mallory", "mallory");

    #[test]
    fn pinned_keys_admit_only_listed_keys_in_their_roles() {
        let refused = Err(CertificateError::ApplicationVerificationFailure.into());
        assert_eq!(handshake(ALICE, PARIS, |_| {}), Ok(()));
        assert_eq!(handshake(MALLORY, PARIS, |_| {}), refused);
        assert_eq!(handshake(ALICE, MALLORY, |_| {}), refused);
        let list_as_clients = |keys: &mut PinnedKeys| {
            keys.current
                .values_mut()
                .for_each(|role| *role = Role::Client);
        };
        assert_eq!(handshake(ALICE, PARIS, list_as_clients), refused);
    }

    #[test]
    fn pinned_keys_refuse_a_copied_certificate() {
        let refused = Err(CertificateError::BadSignature.into());
        assert_eq!(handshake(("alice", "mallory"), PARIS, |_| {}), refused);
        assert_eq!(handshake(ALICE, ("paris", "mallory"), |_| {}), refused);
    }
}
