//! A client that breaks the rules loses its connection, and no other client notices.

use std::time::Duration;

use crate::common::{FORGED, Fixture, Running, ask, end_of, ping, ping_with, raw_hello, request};
use bts_core::codec;
use bts_core::ids::{PublicKey, RequestId, Session};
use bts_core::limits::CLIENT_FRAME_BYTES_MAX;
use bts_core::message::{ClientBody, PeerMessage, ReplyBody};
use bts_link::{Link, SendError};

#[tokio::test]
async fn hostile_frames_end_only_their_connection() {
    let fixture = Fixture::new(1);
    let running = fixture.start(0);
    let mut good = fixture.client("w2", 0, 1).await;
    let mut trailing = request(1, ping());
    trailing.push(0);
    let too_long = vec![0; CLIENT_FRAME_BYTES_MAX + 1];
    for (session, frame, why) in [
        (2, vec![0xff; 100], "invalid message"),
        (3, trailing, "after the end of the message"),
        (4, vec![0; CLIENT_FRAME_BYTES_MAX], "invalid message"),
        (5, too_long, "over the limit of 2097152"),
    ] {
        let link = fixture.client("w1", 0, session).await;
        link.writer.try_send(frame).expect("it can be sent");
        let end = end_of(&link).await;
        assert!(end.contains(why), "expected {why:?}: {end}");
        running.seen.wait(&format!("-client {session}")).await;
        assert_eq!(ask(&mut good, session, ping()).await.body, ReplyBody::Ack);
    }
    assert_eq!(protocol_violations(&mut good).await, Some(4));
}

/// Returns how often the replica noted that somebody broke the protocol.
async fn protocol_violations(client: &mut Link) -> Option<u64> {
    let ReplyBody::Report(report) = ask(client, 9, ClientBody::Inspect).await.body else {
        panic!("no report");
    };
    let counters = report.counters.into_iter();
    let mut broke = counters.filter(|(name, _)| name == "broke the protocol");
    broke.next().map(|(_, times)| times)
}

#[tokio::test]
async fn hostile_first_frames_are_refused() {
    let fixture = Fixture::new(1);
    let _running = fixture.start(0);
    for (frame, why) in [
        (vec![7; 100], "not a valid Hello"),
        (vec![0; 2049], "over the limit of 2048"),
        (request(1, ping()), "not a valid Hello"),
    ] {
        let link = fixture.dial("w1", 0).await.expect("a link");
        link.writer.try_send(frame).expect("it can be sent");
        let end = end_of(&link).await;
        assert!(end.contains(why), "expected {why:?}: {end}");
    }
    let silent = fixture.dial("w1", 0).await.expect("a link");
    assert!(end_of(&silent).await.contains("no Hello in time"));
    // A client may close its connection at any time.
    let closed = fixture.dial("w1", 0).await.expect("a link");
    closed.closer.close("not needed");
    drop(closed);
    let mut good = fixture.client("w2", 0, 1).await;
    assert_eq!(protocol_violations(&mut good).await, Some(4));
}

#[tokio::test]
async fn hostile_crowd_before_hello_does_not_keep_out_others() {
    let fixture = Fixture::new(1);
    let _running = fixture.start(0);
    // One more than a public key may have.
    let mut silent = tokio::task::JoinSet::new();
    for dialed in (0..33).map(|_| fixture.dial("w1", 0)) {
        silent.spawn(async {
            match dialed.await {
                Ok(link) => end_of(&link).await,
                // The refusal may overtake the greeting.
                Err(error) => error.to_string(),
            }
        });
    }
    let refused = silent
        .join_next()
        .await
        .expect("one ends")
        .expect("no panic");
    assert!(refused.contains("not sent a Hello"), "{refused}");
    let _other = fixture.client("w2", 0, 1).await;
}

/// Connects a session, and asks for this many MiB of answers, which it does not read.
async fn not_reading(
    fixture: &Fixture,
    running: &Running,
    name: &str,
    session: u64,
    mib: u64,
) -> Link {
    let link = fixture.client(name, 0, session).await;
    let waiter = RequestId(mib);
    let frame = request(1, ClientBody::Cancel { waiter });
    link.writer.try_send(frame).expect("it can be sent");
    running.seen.wait(&format!("{} r1", Session(session))).await;
    link
}

/// Asserts that the replica closed the link because its client does not read. QUIC sends the reason
/// once, and the full socket may lose it. The next packet of the client is then answered by a
/// reset.
async fn assert_dropped(link: &Link) {
    let why = end_of(link).await;
    let has_reason = why.contains("of replies were not read");
    assert!(
        has_reason || why.contains("no longer knows the connection"),
        "{why}"
    );
}

#[tokio::test]
async fn hostile_client_that_does_not_read_is_dropped_alone() {
    let fixture = Fixture::new(1);
    let running = fixture.start(0);
    let mut good = fixture.client("w2", 0, 1).await;
    let unread = not_reading(&fixture, &running, "w1", 2, 64).await;
    assert_dropped(&unread).await;
    running.seen.wait("-client 2").await;
    assert_eq!(running.seen.count("-client 2"), 1);
    assert_eq!(ask(&mut good, 1, ping()).await.body, ReplyBody::Ack);
}

/// the client requests the dropped answers again.
#[tokio::test]
async fn client_that_requests_more_than_its_queue_holds_stays_connected() {
    let fixture = Fixture::new(1);
    let running = fixture.start(0);
    let mut link = fixture.client("w1", 0, 2).await;
    let frame = request(1, ClientBody::Spaces { after: None });
    link.writer.try_send(frame).expect("it can be sent");
    running.seen.wait(&format!("{} r1", Session(2))).await;
    let mut reply = ask(&mut link, 2, ping()).await;
    while reply.request != RequestId(2) {
        reply = ask(&mut link, 2, ping()).await;
    }
    assert_eq!(running.seen.count("-client 2"), 0);
}

#[tokio::test]
async fn hostile_client_that_reads_nothing_times_out() {
    let fixture = Fixture::new(1);
    let mut settings = fixture.settings(0);
    settings.connections.send_queue_bytes_per_connection = 64 << 20;
    settings.connections.send_timeout = Duration::from_millis(200);
    let running = Running::start(settings);
    assert_dropped(&not_reading(&fixture, &running, "w1", 2, 24).await).await;
}

#[tokio::test]
async fn hostile_slowest_readers_are_dropped_first() {
    let fixture = Fixture::new(1);
    let mut settings = fixture.settings(0);
    settings.connections.send_queue_bytes_per_connection = 64 << 20;
    settings.connections.send_queue_bytes_total = 24 << 20;
    settings.connections.send_timeout = Duration::from_secs(3600);
    let running = Running::start(settings);
    let mut unread = Vec::new();
    for (session, reports) in [(2, 8), (3, 16), (4, 12)] {
        unread.push(not_reading(&fixture, &running, "w1", session, reports).await);
    }
    running.seen.wait("-client 3").await;
    assert_dropped(&unread[1]).await;
    assert_eq!(running.seen.count("-client 2"), 0);
    assert_eq!(running.seen.count("-client 4"), 0);
}

/// The sessions of one key share a limit, so that a thousand of them cannot fill the memory.
#[tokio::test]
async fn hostile_sessions_of_one_key_share_a_limit_on_answers() {
    let fixture = Fixture::new(1);
    let mut settings = fixture.settings(0);
    settings.connections.send_queue_bytes_per_connection = 64 << 20;
    settings.connections.send_queue_bytes_per_client = 16 << 20;
    settings.connections.send_timeout = Duration::from_secs(3600);
    let running = Running::start(settings);
    let mut links = Vec::new();
    for (name, session, reports) in [("w2", 1, 12), ("w1", 2, 8), ("w1", 3, 24)] {
        links.push(not_reading(&fixture, &running, name, session, reports).await);
    }
    assert_dropped(&links[2]).await;
    running.seen.wait("-client 3").await;
    assert_eq!(running.seen.count("-client 1"), 0);
    assert_eq!(running.seen.count("-client 2"), 0);
}

#[tokio::test]
async fn hostile_flood_does_not_starve_others() {
    let fixture = Fixture::new(1);
    let _running = fixture.start(0);
    let flood = fixture.client("w1", 0, 1).await;
    let writer = flood.writer.clone();
    let flooding = tokio::spawn(async move {
        loop {
            match writer.send(request(1, ping())).await {
                Ok(()) => {}
                Err(SendError::Ended) => return,
                Err(error) => panic!("{error}"),
            }
        }
    });
    let mut good = fixture.client("w2", 0, 1).await;
    for number in 0..100 {
        assert_eq!(ask(&mut good, number, ping()).await.request.0, number);
    }
    flooding.abort();
}

#[tokio::test]
async fn hostile_partial_frame_does_not_delay_others() {
    let fixture = Fixture::new(1);
    let running = fixture.start(0);
    let (connection, mut send) = raw_hello(&fixture, &[]).await;
    running.seen.wait("+client 1").await;
    // The frame is announced with 1000 bytes, but only ten follow.
    send.write_all(&[&1000_u32.to_le_bytes()[..], &[1; 10]].concat())
        .await
        .expect("written");
    let mut good = fixture.client("w2", 0, 2).await;
    assert_eq!(ask(&mut good, 1, ping()).await.body, ReplyBody::Ack);
    // The stream ends within the frame.
    send.finish().expect("finished");
    let end = connection.closed().await.to_string();
    assert!(end.contains("ended within a frame"), "{end}");
    running.seen.wait("-client 1").await;
}

/// The packet with the Hello of an honest client may also contain a part of the next frame.
#[tokio::test]
async fn hostile_check_allows_a_partial_frame_after_the_hello() {
    let fixture = Fixture::new(1);
    let running = fixture.start(0);
    let ping = request(1, ping());
    let length = u32::try_from(ping.len()).expect("a ping is short");
    let frame = [&length.to_le_bytes(), ping.as_slice()].concat();
    let (half, rest) = frame.split_at(frame.len() / 2);
    let (connection, mut send) = raw_hello(&fixture, half).await;
    running.seen.wait("+client 1").await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    send.write_all(rest).await.expect("the stream is open");
    running.seen.wait(&format!("{} r1", Session(1))).await;
    assert_eq!(connection.close_reason(), None);
}

#[tokio::test]
async fn hostile_sessions_of_one_key_are_bounded() {
    let fixture = Fixture::new(1);
    let mut settings = fixture.settings(0);
    settings.connections.sessions_per_client = 2;
    let _running = Running::start(settings);
    let _two = (
        fixture.client("w1", 0, 1).await,
        fixture.client("w1", 0, 2).await,
    );
    let (_link, reply) = fixture.greet("w1", 0, &fixture.client_hello(3)).await;
    let reply = format!("{reply:?}");
    assert!(reply.contains("2 sessions of your public key"), "{reply}");
    let _other = fixture.client("w2", 0, 3).await;
}

#[tokio::test]
async fn hostile_forgeries_are_counted_for_their_sender() {
    let fixture = Fixture::new(1);
    let _running = fixture.start(0);
    let mut forger = fixture.client("w1", 0, 1).await;
    for number in 0..30 {
        ask(&mut forger, number, ping_with(FORGED)).await;
    }
    let counters = async |link: &mut _| match ask(link, 31, ClientBody::Inspect).await.body {
        ReplyBody::Report(report) => report.counters,
        other => panic!("{other:?}"),
    };
    let key = PublicKey(fixture.local_identity("w1").identity().key);
    let key = format!("{key:.8}");
    let own = counters(&mut forger).await;
    let name = format!("relayed a forged message ({key})");
    assert!(own.contains(&(name, 30)), "{own:?}");
    let others = counters(&mut fixture.client("w2", 0, 1).await).await;
    assert!(others.contains(&("relayed a forged message".into(), 30)));
    let names_forger = others.iter().any(|(name, _)| name.contains(&key));
    assert!(!names_forger, "a client sees another one: {others:?}");
}

#[tokio::test]
async fn hostile_peer_is_disconnected_and_may_reconnect() {
    let fixture = Fixture::new(4);
    let running = fixture.start(0);
    let _others = [fixture.start(2), fixture.start(3)];
    running.seen.wait("+peer s2 100").await;
    let hello = fixture.replica_hello(1, 1);
    let (garbage, _) = fixture.greet("replica-1", 0, &hello).await;
    garbage.writer.try_send(vec![0xff; 9]).expect("it is sent");
    assert!(end_of(&garbage).await.contains("invalid message"));
    let (old, _) = fixture.greet("replica-1", 0, &hello).await;
    let (new, _) = fixture.greet("replica-1", 0, &hello).await;
    assert!(end_of(&old).await.contains("newer connection"));
    let message = codec::encode(&PeerMessage::Applied {
        after: 0,
        items: Vec::new(),
        durable: Default::default(),
    });
    new.writer.try_send(message).expect("it is sent");
    running.seen.wait("peer s1").await;
}
