//! Tests of the bounds and the fairness of the inbox.

use super::*;

const MS: Duration = Duration::from_millis(1);

#[tokio::test]
async fn inbox_crowded_lane_does_not_delay_the_others() {
    let inbox = Inbox::new();
    let crowded = inbox.lane(client(1));
    for i in 0..100 {
        send(&crowded, ("crowd", i), 1).await;
    }
    let quiet = inbox.lane(client(2));
    send(&quiet, ("quiet", 0), 1).await;
    let peer = inbox.lane(Sender::Replica(ReplicaId(1)));
    send(&peer, ("peer", 0), 1).await;
    send(&peer, ("peer", 1), 1).await;
    let taken = take(&inbox, 5).await;
    let of = |name| taken.iter().filter(|(whose, _)| *whose == name).count();
    assert_eq!((of("crowd"), of("quiet"), of("peer")), (2, 1, 2));
    assert_eq!(take(&inbox, 1000).await.len(), 98);
}

/// A client with expensive requests does not delay the requests of others.
#[tokio::test]
async fn inbox_expensive_requests_delay_their_own_key() {
    let inbox = Inbox::new();
    for seed in [1, 2] {
        let lane = inbox.lane(client(seed));
        let mut chunk = Chunk::new();
        (0..60).for_each(|_| chunk.add(seed, 1));
        lane.send(&mut chunk).await;
    }
    let time = |seed| if seed == 1 { 10 * MS } else { MS };
    let served = take_with(&inbox, 55, time);
    assert_eq!(served.iter().filter(|seed| **seed == 1).count(), 5);
}

#[tokio::test]
async fn inbox_replicas_and_clients_share_the_time() {
    let inbox = Inbox::new();
    for sender in [client(1), client(2), Sender::Replica(ReplicaId(1))] {
        let lane = inbox.lane(sender);
        for _ in 0..30 {
            send(&lane, sender.class(), 1).await;
        }
    }
    let time = |class| if class == Class::Clients { 4 * MS } else { MS };
    let served = take_with(&inbox, 25, time);
    let of_clients = served.iter().filter(|class| **class == Class::Clients);
    assert_eq!(of_clients.count(), 5);
}

#[tokio::test]
async fn inbox_full_lane_makes_only_its_sender_wait() {
    let inbox = Inbox::new();
    let full = inbox.lane(client(1));
    send(&full, 1, CLIENT_FRAME_BYTES_MAX).await;
    send(&full, 2, CLIENT_FRAME_BYTES_MAX).await;
    let other = inbox.lane(client(2));
    let mut waiting = Box::pin(send(&full, 3, 1));
    tokio::select! {
        biased;
        () = &mut waiting => panic!("the lane is full"),
        () = send(&other, 4, CLIENT_FRAME_BYTES_MAX) => {}
    }
    full.send_now(5);
    assert_eq!(take(&inbox, 10).await, [1, 4, 2, 5]);
    waiting.await;
    assert_eq!(take(&inbox, 10).await, [3]);
}

#[tokio::test]
async fn inbox_lane_keeps_order_and_outlives_its_senders() {
    let inbox = Inbox::new();
    let lane = inbox.lane(client(1));
    for i in 0..10 {
        send(&lane, i, 1).await;
    }
    drop(lane);
    assert_eq!(take(&inbox, 4).await, [0, 1, 2, 3]);
    assert_eq!(take(&inbox, 100).await, [4, 5, 6, 7, 8, 9]);
    assert!(inbox.shared.lock().by_sender.is_empty());
}

/// A chunk gets no more turns than the same items sent one by one.
#[tokio::test]
async fn inbox_chunk_gets_no_more_turns_than_single_items() {
    let inbox = Inbox::new();
    let crowded = inbox.lane(client(1));
    let mut chunk = Chunk::new();
    (0..50).for_each(|_| chunk.add("crowd", 1));
    crowded.send(&mut chunk).await;
    assert!(chunk.items.is_empty());
    let (quiet, peer) = (
        inbox.lane(client(2)),
        inbox.lane(Sender::Replica(ReplicaId(1))),
    );
    send(&quiet, "quiet", 1).await;
    send(&peer, "peer", 1).await;
    let mut first = take(&inbox, 4).await;
    first.sort_unstable();
    assert_eq!(first, ["crowd", "crowd", "peer", "quiet"]);
    assert_eq!(take(&inbox, 100).await, ["crowd"; 48]);
}

/// Small items count as `ITEM_BYTES_MIN`, in a chunk too. Each item frees its own bytes.
#[tokio::test]
async fn inbox_chunks_fill_a_lane_as_single_items_do() {
    let inbox = Inbox::new();
    let lane = inbox.lane(client(1));
    let fits = client(1).lane_bytes_max() / ITEM_BYTES_MIN;
    let (mut chunk, mut sent) = (Chunk::new(), 0);
    while sent < fits {
        while !chunk.is_full() {
            chunk.add(sent, 1);
            sent += 1;
        }
        lane.send(&mut chunk).await;
    }
    assert_eq!(sent, fits, "a lane is filled by whole chunks");
    chunk.add(sent, 1);
    chunk.add(sent + 1, 1);
    let mut waiting = Box::pin(lane.send(&mut chunk));
    for item in 0..2 {
        tokio::select! {
            biased;
            () = &mut waiting => panic!("two items do not fit"),
            taken = take(&inbox, 1) => assert_eq!(taken, [item]),
        }
    }
    let timeout = Duration::from_secs(30);
    let sent = tokio::time::timeout(timeout, waiting).await;
    assert!(sent.is_ok(), "taking items freed no bytes");
    assert_eq!(take(&inbox, 2 * fits).await.len(), fits);
}

#[tokio::test]
async fn inbox_chunk_always_fits_into_an_empty_lane() {
    for sender in [client(1), Sender::Replica(ReplicaId(1))] {
        let frame_max = sender.lane_bytes_max() / 2;
        let mut chunk = Chunk::new();
        while !chunk.is_full() {
            chunk.add((), ITEM_BYTES_MIN - 1);
        }
        chunk.bytes -= ITEM_BYTES_MIN;
        assert!(!chunk.is_full());
        chunk.add((), frame_max);
        assert!(chunk.bytes <= sender.lane_bytes_max());
    }
}

async fn send<T>(lane: &Lane<T>, item: T, bytes: usize) {
    let mut chunk = Chunk::new();
    chunk.add(item, bytes);
    lane.send(&mut chunk).await;
}

/// Waits for items and takes up to `items_max`, each of which takes equally long.
async fn take<T: Copy>(inbox: &Inbox<T>, items_max: usize) -> Vec<T> {
    inbox.arrival().await;
    take_with(inbox, items_max, |_| MS)
}

fn take_with<T: Copy>(inbox: &Inbox<T>, items_max: usize, time: impl Fn(T) -> Duration) -> Vec<T> {
    let take_one = || {
        let (sender, item) = inbox.pop()?;
        inbox.charge(sender, time(item));
        Some(item)
    };
    std::iter::from_fn(take_one).take(items_max).collect()
}

fn client(seed: u8) -> Sender {
    Sender::Client(PublicKey([seed; 32]))
}

#[tokio::test]
async fn inbox_one_peer_alone_cannot_make_the_replica_seem_behind() {
    let inbox = Inbox::new();
    for sender in [client(1), Sender::Replica(ReplicaId(1))] {
        send(&inbox.lane(sender), (), 1).await;
    }
    std::thread::sleep(MS);
    assert!(inbox.waiting_time(1) >= MS);
    assert_eq!(inbox.waiting_time(2), Duration::ZERO);
}
