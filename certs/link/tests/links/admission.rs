//! Tests over real connections: which peers get a link, and which errors both sides see.

use std::net::{SocketAddr, UdpSocket};
use std::time::SystemTime;

use bts_certs::PrivateKey;
use bts_link::cluster::Cluster;
use bts_link::{LinkError, Listener, LocalIdentity, Members, Route};
use rcgen::{CertificateParams, KeyPair};

use crate::common::authority::{Authority, DAY};
use crate::common::{
    CLIENT, LIMITS, REPLICA, certified, client, cluster, cluster_of, connect, dial, dial_in,
    eventually, key, listen, listen_in, loopback, policy, raw, raw_authenticated, raw_config,
    raw_config_with, replica, within,
};

#[tokio::test]
async fn admission_both_sides_learn_the_key_and_its_name_in_the_cluster_file() {
    let (mut listener, address) = listen();
    let boaster = key(CLIENT).identity("paris");
    let dialed = dial_in(&cluster(""), &boaster, address)
        .await
        .expect("a link");
    let accepted = listener.accept().await.expect("a link");
    assert_eq!(&dialed.identity, replica().identity());
    assert_eq!(&accepted.identity, client().identity());
    assert_eq!(listener.refused_total(), 0);
}

#[tokio::test]
async fn admission_needs_a_listed_key_even_with_a_certificate_of_the_authority() {
    let authority = Authority::new("lab");
    let issue = |number| certified(&key(number), &authority.issue(&key(number)));
    let cluster = cluster(&authority.pem());
    let error = refusal(&cluster, &issue(REPLICA), &issue(9)).await;
    assert!(error.contains("does not list the public key"), "{error}");
    let error = refusal(&cluster, &issue(9), &issue(CLIENT)).await;
    assert!(error.contains("differs from the cluster file"), "{error}");
}

#[tokio::test]
async fn admission_names_the_certificate_that_is_wrong_on_either_side() {
    let authority = Authority::new("lab");
    let cluster = cluster(&authority.pem());
    let now = SystemTime::now();
    let good = |number| certified(&key(number), &authority.issue(&key(number)));
    for (number, name) in [(CLIENT, "alice"), (REPLICA, "paris")] {
        let own = key(number);
        for (chain, why) in [
            (own.self_signed(name), "is self-signed"),
            (Authority::new("other").issue(&own), "is from \"CN=other\""),
            (
                Authority::new("lab").issue(&own),
                "has an invalid or unsupported signature",
            ),
            (
                authority.issue_for(&own, now - 2 * DAY..now - DAY),
                "expired on",
            ),
            (
                authority.issue_for(&own, now + DAY..now + 2 * DAY),
                "check the clocks",
            ),
        ] {
            let wrong = certified(&own, &chain);
            let error = match number {
                CLIENT => refusal(&cluster, &good(REPLICA), &wrong).await,
                _ => refusal(&cluster, &wrong, &good(CLIENT)).await,
            };
            let whose = format!("the certificate of {name}");
            assert!(error.contains(&whose) && error.contains(why), "{error}");
        }
    }
}

/// `tests/openssl/make.sh` has made the files.
#[tokio::test]
async fn admission_accepts_the_chains_of_openssl() {
    let read = |name: &str| {
        let path = format!("{}/tests/openssl/{name}", env!("CARGO_MANIFEST_DIR"));
        std::fs::read_to_string(path).expect(name)
    };
    let member = PrivateKey::from_pem(&read("member.pem")).expect("an Ed25519 key");
    assert_eq!(member.to_pem(), read("member.pem"));
    let ours = Authority::new("ours");
    let roots = read("roots.crt") + &ours.pem();
    let other = certified(&key(1), &ours.issue(&key(1)));
    let as_client = cluster_of(key(1).public(), &policy(member.public(), &roots));
    let as_replica = cluster_of(member.public(), &policy(key(1).public(), &roots));
    let local = |name: &str| certified(&member, &read(&format!("{name}.crt")));
    for name in [
        "rsa",
        "pss",
        "p384",
        "p521",
        "sha512",
        "ed25519",
        "intermediate",
        "no-usage",
    ] {
        try_link(&as_client, &other, &local(name))
            .await
            .expect(name);
        try_link(&as_replica, &local(name), &other)
            .await
            .expect(name);
    }
    try_link(&as_client, &other, &local("client-only"))
        .await
        .expect("a client");
    for (name, why) in [
        (
            "client-only",
            "is missing the extended key usage serverAuth",
        ),
        ("incomplete", "append the intermediate certificates"),
        ("sha1", "with SHA-256"),
        ("policy", "has a critical extension"),
        ("directory-names", "constrain directory names"),
    ] {
        let error = refusal(&as_replica, &local(name), &other).await;
        assert!(error.contains(why), "{error}");
    }
}

/// Release 0.1.0 has only X25519.
#[tokio::test]
async fn admission_accepts_the_hybrid_and_the_old_key_exchange() {
    use rustls::crypto::aws_lc_rs::kx_group::{X25519, X25519MLKEM768};
    let (_listener, address) = listen();
    let pair = (key(CLIENT).self_signed("alice"), key(CLIENT).to_pem());
    for group in [X25519MLKEM768, X25519] {
        let config = raw_config_with(group, Some((&pair.0, &pair.1)), b"bts/1");
        raw(config, address).await.expect("a common group");
    }
}

/// Certificates are public. Only the handshake proves who has the private key.
#[tokio::test]
async fn admission_needs_the_private_key_of_an_ed25519_certificate() {
    let copied = key(CLIENT).self_signed("alice");
    let ecdsa = KeyPair::generate().expect("a key");
    let of_ecdsa = CertificateParams::default()
        .self_signed(&ecdsa)
        .expect("a certificate");
    for pair in [
        None,
        Some((copied.as_str(), key(9).to_pem().as_str())),
        Some((copied.as_str(), ecdsa.serialize_pem().as_str())),
        Some((of_ecdsa.pem().as_str(), ecdsa.serialize_pem().as_str())),
    ] {
        let (listener, address) = listen();
        let error = match raw(raw_config(pair, b"bts/1"), address).await {
            // In TLS 1.3, the client may connect before it learns that it was refused.
            Ok(connection) => connection.closed().await,
            Err(error) => error,
        };
        assert!(
            error.to_string().contains("cryptographic handshake failed"),
            "{error}"
        );
        eventually("the refusal is counted", || listener.refused_total() == 1).await;
    }
}

#[tokio::test]
async fn admission_other_protocol_is_refused() {
    let (listener, address) = listen();
    assert!(raw(raw_config(None, b"h3"), address).await.is_err());
    eventually("the refusal is counted", || listener.refused_total() == 1).await;
}

#[tokio::test]
async fn admission_other_greeting_is_refused_and_told() {
    let (mut listener, address) = listen();
    let connection = raw_authenticated(&client(), address).await;
    let (mut send, _recv) = connection.open_bi().await.expect("one stream is allowed");
    send.write_all(b"GET ").await.expect("it is written");
    let error = within(connection.closed()).await.to_string();
    assert!(error.contains("do not speak the protocol"), "{error}");
    eventually("the refusal is counted", || listener.refused_total() == 1).await;

    // The failure does not affect others.
    connect(&mut listener).await;
}

#[tokio::test]
async fn admission_needs_one_version_in_common() {
    let (_listener, address) = listen();
    let ours = bts_link::Versions::OURS;
    for (oldest, newest, is_accepted) in [
        (ours.newest, ours.newest + 1, true),
        (1, ours.oldest, true),
        (ours.newest + 1, ours.newest + 2, false),
        (1, ours.oldest - 1, false),
        (ours.newest + 1, ours.oldest - 1, false),
    ] {
        let theirs = bts_link::Versions { oldest, newest };
        let connection = raw_authenticated(&client(), address).await;
        let (mut send, mut recv) = connection.open_bi().await.expect("one stream is allowed");
        send.write_all(&theirs.greeting())
            .await
            .expect("it is written");
        let answer = within(recv.read_exact(&mut [0; 8])).await;
        assert_eq!(answer.is_ok(), is_accepted, "{theirs}");
        if !is_accepted {
            let error = within(connection.closed()).await.to_string();
            let both = format!("{ours} of the protocol, and the program that connects {theirs}");
            assert!(error.contains(&both), "{error}");
        }
    }
}

#[tokio::test]
async fn admission_silent_client_is_disconnected_and_delays_nobody() {
    let (mut listener, address) = listen();
    let silent = raw_authenticated(&client(), address).await;
    connect(&mut listener).await;
    let error = within(silent.closed()).await.to_string();
    assert!(error.contains("connection in time"), "{error}");
}

#[tokio::test]
async fn admission_many_concurrent_clients_all_connect() {
    let (mut listener, address) = listen();
    let mut dials = tokio::task::JoinSet::new();
    for _ in 0..150 {
        dials.spawn(async move {
            // On a busy machine, some of these handshakes may exceed the time limit of either side.
            while let Err(error) = dial(address).await {
                let text = error.to_string();
                assert!(
                    text.contains("no answer") || text.ends_with("in time"),
                    "{text}"
                );
            }
        });
    }
    let accepting = async { while listener.accept().await.is_some() {} };
    let dialing = async {
        while let Some(dialed) = within(dials.join_next()).await {
            dialed.expect("no panic");
        }
    };
    tokio::select! {
        () = accepting => panic!("the listener ended"),
        () = dialing => {}
    }
}

#[tokio::test]
async fn admission_silent_address_has_a_reason_for_each_route() {
    let socket = UdpSocket::bind(loopback()).expect("a socket");
    let address = socket.local_addr().expect("an address");
    let error = within(dial(address))
        .await
        .expect_err("nobody answers")
        .to_string();
    assert!(error.starts_with("by UDP: no answer, by TCP: "), "{error}");
}

#[tokio::test]
async fn admission_listener_on_all_addresses_serves_both_families() {
    let everywhere = "[::]:0".parse().expect("an address");
    let listener = Listener::bind(everywhere, &replica(), &Members::of(&cluster("")), LIMITS);
    let listener = listener.expect("a socket");
    let port = listener.local_addr().expect("an address").port();
    // A host may lack IPv6.
    for socket in ["127.0.0.1:0", "[::1]:0"]
        .into_iter()
        .flat_map(UdpSocket::bind)
    {
        let host = socket.local_addr().expect("an address").ip();
        dial(SocketAddr::new(host, port)).await.expect("a link");
    }
}

/// A former member may connect, to learn of its removal.
#[tokio::test]
async fn admission_follows_changes_and_keeps_links() {
    let (mut listener, address) = listen();
    let (first, mut accepted) = connect(&mut listener).await;
    let next = cluster_of(key(REPLICA).public(), &policy(key(9).public(), ""));
    let members = Members::of(&cluster("")).followed_by(&next);
    listener
        .update(&replica(), &members)
        .expect("the settings are made");
    dial_in(&next, &key(9).identity("bob"), address)
        .await
        .expect("a new member");
    dial(address).await.expect("a former member");
    first
        .link
        .writer
        .try_send(b"still here")
        .expect("it is queued");
    let frame = accepted.link.reader.next().await.expect("the link lives");
    assert_eq!(frame, Some(b"still here".to_vec()));
}

async fn try_link(
    cluster: &Cluster,
    replica: &LocalIdentity,
    client: &LocalIdentity,
) -> Result<Route, LinkError> {
    let (_listener, address) = listen_in(cluster, replica);
    Ok(dial_in(cluster, client, address).await?.link.closer.route())
}

/// Returns what the dialer learns.
async fn refusal(cluster: &Cluster, replica: &LocalIdentity, client: &LocalIdentity) -> String {
    let refused = try_link(cluster, replica, client).await;
    refused.expect_err("there is no link").to_string()
}

#[tokio::test]
async fn admission_notes_when_an_intermediate_certificate_ends() {
    let now = SystemTime::now();
    let ending = Authority::valid_for("issuer", now - 900 * DAY..now + 20 * DAY - DAY / 2);
    let chain = ending.issue(&key(CLIENT)) + &ending.pem();
    let client = certified(&key(CLIENT), &chain).named("alice");
    let warning = client.expiry_warning().expect("the intermediate ends");
    assert!(
        warning.contains("intermediate certificate \"CN=issuer\" of alice expires within 20 days"),
        "{warning}"
    );
    assert!(client.first_expiry(&cluster("")) < now + 20 * DAY);
    let (mut listener, address) = listen();
    let _dialed = dial_in(&cluster(""), &client, address)
        .await
        .expect("a link");
    let accepted = listener.accept().await.expect("a link");
    assert_eq!(
        accepted.identity.ending().as_deref(),
        Some("expires within 20 days")
    );
}
