//! Tests over real connections: which peers get a link, and which errors both sides see.

use crate::common::{
    authority, client, connect, dial, dialer, eventually, expired, issue_client, listen, raw,
    raw_authenticated, raw_config, replica, within,
};
use bts_certs::{Authority, Subject, Validity};
use bts_link::{LinkError, LocalIdentity, Refusal, Role};
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair};

#[tokio::test]
async fn admission_both_sides_learn_role_name_and_key() {
    let authority = authority();
    let (replica, client) = (replica(&authority), client(&authority));
    let (mut listener, address) = listen(&replica);
    let dialer = dialer(&client);
    let (dialed, accepted) =
        tokio::join!(dialer.connect_at(address, "replica-0"), listener.accept());
    let dialed = dialed.expect("the replica is reached").identity;
    let accepted = accepted.expect("the client is accepted").identity;
    assert_eq!(&dialed, replica.identity());
    assert_eq!(&accepted, client.identity());
    assert_eq!((dialed.role, accepted.role), (Role::Replica, Role::Client));
    assert_eq!(
        accepted.key,
        client.signing_key().verifying_key().to_bytes()
    );
    assert_eq!(listener.refused_total(), 0);
}

#[tokio::test]
async fn admission_replica_may_dial_and_is_known_as_replica() {
    let authority = authority();
    let (mut listener, _) = listen(&replica(&authority));
    let subject = Subject::replica(1);
    let other = authority.issue_identity(&subject, Validity::days(1));
    let (_dialed, accepted) = connect(&other.expect("a certificate"), &mut listener).await;
    let identity = accepted.identity;
    assert_eq!(
        (identity.role, identity.name.as_str()),
        (Role::Replica, "replica-1")
    );
}

#[tokio::test]
async fn admission_without_certificate_is_refused() {
    let error = refusal_of(&authority(), None).await;
    assert!(error.contains("116") || error.contains("74"), "{error}");
}

#[tokio::test]
async fn admission_client_of_another_authority_is_refused_and_told() {
    let ours = authority();
    let theirs = Authority::create(Validity::days(1)).expect("an authority");
    let (listener, address) = listen(&replica(&ours));
    let issued = issue_client(&theirs);
    let impostor = LocalIdentity::from_pem(
        issued.certificate_pem.as_bytes(),
        issued.key_pem.as_bytes(),
        ours.certificate_pem().as_bytes(),
    );
    let error = dial(&impostor.expect("key and certificate fit"), address).await;
    assert_refused_by_peer(error.err(), Refusal::UnknownAuthority);
    eventually("the refusal is counted", || listener.refused_total() == 1).await;
}

#[tokio::test]
async fn admission_expired_client_is_refused_and_told() {
    let authority = authority();
    let (_listener, address) = listen(&replica(&authority));
    let late = authority
        .issue_identity(&Subject::client("late").expect("a subject"), expired())
        .expect("a certificate");
    assert_refused_by_peer(dial(&late, address).await.err(), Refusal::Expired);
}

#[tokio::test]
async fn admission_expired_replica_is_refused_by_the_dialer() {
    let authority = authority();
    let subject = Subject::replica(0);
    let late = authority
        .issue_identity(&subject, expired())
        .expect("a certificate");
    let (_listener, address) = listen(&late);
    assert_refused_peer(dial(&client(&authority), address).await.err(), "expired");
}

#[tokio::test]
async fn admission_replica_of_another_authority_is_refused_by_the_dialer() {
    let (_listener, address) = listen(&replica(&authority()));
    assert_refused_peer(
        dial(&client(&authority()), address).await.err(),
        "UnknownIssuer",
    );
}

#[tokio::test]
async fn admission_wrong_server_name_is_refused_by_the_dialer() {
    let authority = authority();
    let (_listener, address) = listen(&replica(&authority));
    let error = dialer(&client(&authority))
        .connect_at(address, "replica-1")
        .await
        .err();
    assert_refused_peer(error, "replica-1");
}

#[tokio::test]
async fn admission_client_certificate_cannot_serve() {
    let authority = authority();
    // The name is correct, so only the usage can be wrong.
    let pretender = forge(&authority, |params| {
        params.subject_alt_names = vec![rcgen::SanType::DnsName("replica-0".try_into()?)];
        Ok(())
    });
    let (_listener, address) = listen(&pretender);
    let error = dial(&client(&authority), address).await.err();
    assert_refused_peer(error, "extended key usage");
}

#[tokio::test]
async fn admission_role_without_matching_key_usage_is_refused_and_told() {
    let authority = authority();
    let pair = forged_pair(&authority, |params| {
        params
            .distinguished_name
            .push(DnType::OrganizationalUnitName, "bts-replica");
        Ok(())
    });
    let error = refusal_of(&authority, Some((&pair.0, &pair.1))).await;
    assert!(error.contains("does not fit the role replica"), "{error}");
}

#[tokio::test]
async fn admission_certificate_without_role_is_refused_and_told() {
    let authority = authority();
    let pair = forged_pair(&authority, |params| {
        params
            .distinguished_name
            .remove(DnType::OrganizationalUnitName);
        Ok(())
    });
    let error = refusal_of(&authority, Some((&pair.0, &pair.1))).await;
    assert!(error.contains("no role"), "{error}");
}

#[tokio::test]
async fn admission_key_other_than_ed25519_is_refused() {
    let authority = authority();
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let pair = forged_with(&authority, key, |_| Ok(()));
    let error = refusal_of(&authority, Some((&pair.0, &pair.1))).await;
    // The server accepts Ed25519 only, so the client sends no certificate.
    assert!(error.contains("116") || error.contains("74"), "{error}");
}

#[tokio::test]
async fn admission_other_protocol_is_refused() {
    let authority = authority();
    let (listener, address) = listen(&replica(&authority));
    let issued = issue_client(&authority);
    let pair = Some((issued.certificate_pem.as_str(), issued.key_pem.as_str()));
    assert!(
        raw(raw_config(&authority, pair, b"h3"), address)
            .await
            .is_err()
    );
    eventually("the refusal is counted", || listener.refused_total() == 1).await;
}

#[tokio::test]
async fn admission_other_greeting_is_refused_and_told() {
    let authority = authority();
    let (mut listener, address) = listen(&replica(&authority));
    let connection = raw_authenticated(&client(&authority), address).await;
    let (mut send, _recv) = connection.open_bi().await.expect("one stream is allowed");
    send.write_all(b"GET ").await.expect("it is written");
    let error = within(connection.closed()).await.to_string();
    assert!(
        error.contains("version of the connection protocol"),
        "{error}"
    );
    eventually("the refusal is counted", || listener.refused_total() == 1).await;

    // The failure does not affect others.
    connect(&client(&authority), &mut listener).await;
}

#[tokio::test]
async fn admission_silent_client_is_disconnected_and_delays_nobody() {
    let authority = authority();
    let (mut listener, address) = listen(&replica(&authority));
    let silent = raw_authenticated(&client(&authority), address).await;
    connect(&client(&authority), &mut listener).await;
    let error = within(silent.closed()).await.to_string();
    assert!(error.contains("connection in time"), "{error}");
}

#[tokio::test]
async fn admission_many_concurrent_clients_all_connect() {
    let authority = authority();
    let (mut listener, address) = listen(&replica(&authority));
    let client = client(&authority);
    let mut dials = tokio::task::JoinSet::new();
    for _ in 0..150 {
        let client = client.clone();
        dials.spawn(async move {
            // On a busy machine, some of these handshakes may exceed their time limit.
            while let Err(error) = dial(&client, address).await {
                assert!(matches!(error, LinkError::TimedOut), "{error}");
            }
        });
    }
    let accepting = async { while listener.accept().await.is_some() {} };
    tokio::select! {
        () = accepting => panic!("the listener ended"),
        _ = within(dials.join_all()) => {}
    }
}

#[tokio::test]
async fn admission_unused_address_is_a_timeout() {
    let socket = std::net::UdpSocket::bind(crate::common::loopback()).expect("a socket");
    let address = socket.local_addr().expect("an address");
    let dialed = within(dial(&client(&authority()), address)).await;
    assert!(matches!(dialed, Err(LinkError::TimedOut)), "{dialed:?}");
}

#[tokio::test]
async fn admission_new_identity_serves_without_a_new_socket() {
    let authority = authority();
    let (mut listener, _) = listen(&replica(&authority));
    let client = client(&authority);
    let (first, mut accepted) = connect(&client, &mut listener).await;
    let renewed = replica(&authority);
    listener
        .set_identity(&renewed)
        .expect("the settings are made");
    let (second, _accepted) = connect(&client, &mut listener).await;
    assert_eq!(second.identity.key, renewed.identity().key);
    // The earlier link still works.
    first
        .link
        .writer
        .try_send(b"still here")
        .expect("it is queued");
    let frame = accepted.link.reader.next().await.expect("the link lives");
    assert_eq!(frame, Some(b"still here".to_vec()));
}

fn assert_refused_by_peer(error: Option<LinkError>, expected: Refusal) {
    match error {
        Some(LinkError::RefusedByPeer(refusal)) => assert_eq!(refusal, expected),
        other => panic!("expected {expected:?}, got {other:?}"),
    }
}

fn assert_refused_peer(error: Option<LinkError>, expected: &str) {
    match error {
        Some(LinkError::RefusedPeer(reason)) => assert!(reason.contains(expected), "{reason}"),
        other => panic!("expected a refused peer, got {other:?}"),
    }
}

/// Connects with this certificate and key, and asserts that the listener counts a refusal. Returns the reason that the client sees.
async fn refusal_of(authority: &Authority, pair: Option<(&str, &str)>) -> String {
    let (listener, address) = listen(&replica(authority));
    let reason = match raw(raw_config(authority, pair, b"bts/1"), address).await {
        // In TLS 1.3, the client may connect before it learns that it was refused.
        Ok(connection) => connection.closed().await.to_string(),
        Err(error) => error.to_string(),
    };
    eventually("the refusal is counted", || listener.refused_total() == 1).await;
    reason
}

type Edit = fn(&mut CertificateParams) -> Result<(), rcgen::Error>;

/// Returns the identity of a client. `edit` changes its certificate before the authority signs it.
fn forge(authority: &Authority, edit: Edit) -> LocalIdentity {
    let (certificate, key) = forged_pair(authority, edit);
    let ca = authority.certificate_pem().as_bytes();
    LocalIdentity::from_pem(certificate.as_bytes(), key.as_bytes(), ca).expect("it fits together")
}

fn forged_pair(authority: &Authority, edit: Edit) -> (String, String) {
    forged_with(
        authority,
        KeyPair::generate_for(&rcgen::PKCS_ED25519).expect("a key"),
        edit,
    )
}

fn forged_with(authority: &Authority, key: KeyPair, edit: Edit) -> (String, String) {
    let authority_key = KeyPair::from_pem(&authority.key_pem()).expect("the authority's key");
    let issuer = Issuer::from_ca_cert_pem(authority.certificate_pem(), authority_key)
        .expect("the authority's certificate");
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, "w1");
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    params
        .distinguished_name
        .push(DnType::OrganizationalUnitName, "bts-client");
    edit(&mut params).expect("the change is possible");
    let certificate = params.signed_by(&key, &issuer).expect("it is signed");
    (certificate.pem(), key.serialize_pem())
}
