//! Tests of private keys and certificates: their content, and how they are loaded.

use std::assert_matches;

use bts_certs::{Description, PrivateKey};
use bts_link::{CertificateError, Identity, LoadError, LocalIdentity};
use proptest::prelude::*;
use rcgen::{CertificateParams, Issuer, KeyPair, PublicKeyData, SignatureAlgorithm};
use time::{Duration, OffsetDateTime};

/// A key of order one: the neutral point of the curve.
struct WeakKey([u8; 32]);

impl PublicKeyData for WeakKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ED25519
    }
}

/// Returns a certificate in DER that is valid for a year.
fn certificate_of(key: &impl PublicKeyData) -> Vec<u8> {
    let issuer = Issuer::new(
        CertificateParams::default(),
        KeyPair::generate().expect("a key"),
    );
    let mut params = CertificateParams::default();
    params.not_before = OffsetDateTime::now_utc();
    params.not_after = params.not_before + Duration::days(365);
    params
        .signed_by(key, &issuer)
        .expect("signed")
        .der()
        .to_vec()
}

fn good_certificate() -> Vec<u8> {
    certificate_of(&KeyPair::generate_for(&rcgen::PKCS_ED25519).expect("a key"))
}

#[test]
fn identity_needs_a_strong_ed25519_key_and_nothing_after_the_certificate() {
    let weak = WeakKey(std::array::from_fn(|index| u8::from(index == 0)));
    let ecdsa = KeyPair::generate().expect("a key");
    assert!(Identity::from_der(&good_certificate()).is_ok());
    for (der, error) in [
        (certificate_of(&weak), CertificateError::WeakKey),
        (certificate_of(&ecdsa), CertificateError::NotEd25519),
        (Vec::new(), CertificateError::Malformed),
        (
            [good_certificate(), vec![0]].concat(),
            CertificateError::Malformed,
        ),
    ] {
        assert_eq!(Identity::from_der(&der), Err(error));
    }
}

#[test]
fn local_parts_that_do_not_belong_together_are_refused() {
    let key = PrivateKey::generate();
    let certificate = key.self_signed("w1");
    let load = |certificate: &str, key: &str| {
        LocalIdentity::from_pem(certificate.as_bytes(), key.as_bytes())
    };
    assert!(load(&certificate, &key.to_pem()).is_ok());
    let mixed = load(&certificate, &PrivateKey::generate().to_pem());
    assert_matches!(mixed, Err(LoadError::Mismatch { .. }));
    assert_matches!(
        load(&certificate, &certificate),
        Err(LoadError::Pem { why, .. }) if why.ends_with("instead of PRIVATE KEY")
    );
    let only_keys = load(&key.to_pem(), &key.to_pem());
    assert_matches!(only_keys, Err(LoadError::Pem { why, .. }) if why.ends_with("instead of CERTIFICATE"));
    let other = PrivateKey::generate().self_signed("other");
    let unordered = format!("\u{feff}{other}{certificate}{}", key.to_pem());
    let loaded = load(&unordered, &unordered).expect("the key selects the leaf");
    assert_eq!(loaded.identity().key, key.public().0);
}

#[test]
fn local_debug_shows_no_secret() {
    let key = PrivateKey::generate();
    let shown = format!("{key:?} {:?}", key.identity("w1"));
    assert!(!shown.contains("PRIVATE KEY"));
    assert!(!shown.contains(&format!("{:?}", key.0.to_bytes())));
}

#[test]
fn describe_warns_about_expiry() {
    let description = Description::from_der(&good_certificate()).expect("a certificate");
    let now = OffsetDateTime::now_utc();
    let warning = |days| description.warning(now + Duration::days(days));
    assert_eq!(warning(0), None);
    assert_eq!(warning(334), None);
    for (days, expected) in [
        (-1, "not valid before"),
        (336, "in 28 days"),
        (366, "expired at"),
    ] {
        let warning = warning(days).expect("a warning");
        assert!(warning.contains(expected), "{warning}");
    }
}

proptest! {
    #[test]
    fn identity_damaged_certificate_never_panics(
        flips in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..8),
        cut in any::<prop::sample::Index>(),
    ) {
        let mut der = good_certificate();
        let _ = Identity::from_der(&der[..cut.index(der.len())]);
        for (at, byte) in flips {
            let at = at.index(der.len());
            der[at] ^= byte;
        }
        let _ = Identity::from_der(&der);
        if let Ok(description) = Description::from_der(&der) {
            prop_assert!(!description.to_string().contains('\x1b'));
        }
    }
}
