//! Tests of quotas: how much each client key may store, and for whom an entry counts that another client or a replica
//! sends.

use bts_core::content::Attributes;
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{PublicKey, Seq, Session, SpaceName, VersionId};
use bts_core::limits::FORGOTTEN_RANGE_BYTES;
use bts_core::message::{ClientBody, PeerMessage, Refused, ReplyBody};
use bts_core::replica::Limits;
use bts_core::time::Span;
use bts_core::tuple::{Field, Tuple};

use crate::forget::{A_WHILE, ALL, swap};
use crate::limits::ENTRY_BYTES;
use crate::signed_messages::{Client, bare, forgotten, task};
use crate::support::{Plan, World};

/// Creates a replica at which each client may store this many small entries, and take them all.
fn limited(entries: u64) -> World {
    World::new(Plan {
        real: vec![0],
        limits: Limits {
            stored_bytes_per_client: entries * ENTRY_BYTES + FORGOTTEN_RANGE_BYTES,
            ..Limits::default()
        },
        ..Plan::default()
    })
}

fn is_limit(answer: &Option<ReplyBody>) -> bool {
    matches!(answer, Some(ReplyBody::Refused(Refused::Limit(_))))
}

fn write(world: &mut World, client: &Client, entry: SignedBytes) -> Option<ReplyBody> {
    world.ask(client, 0, ClientBody::Out { entry })
}

#[test]
fn quota_r72_counts_bytes_and_the_keys_of_access_lists() {
    let mut world = limited(4);
    let (client, other) = (world.client(1), world.client(2));
    let text = |length: usize| Tuple(vec!["x".repeat(length).into()]);
    assert!(is_limit(&write(
        &mut world,
        &client,
        client.entry(1, text(3800))
    )));
    let id = VersionId::written(
        SpaceName::new("jobs").expect("a good name"),
        client.at.key,
        client.at.session,
        Seq(2),
    );
    let keys: Vec<_> = (0..20).map(|key| PublicKey([key; 32])).collect();
    let attributes = Attributes {
        read: Some(keys),
        take: None,
        expiry: None,
    };
    let entry = client.key.entry_with(id, text(3), Some(attributes));
    assert!(is_limit(&write(&mut world, &client, entry)));
    let answer = write(&mut world, &client, client.entry(3, text(3000)));
    assert_eq!(answer, Some(ReplyBody::Ack));
    assert!(is_limit(&write(
        &mut world,
        &client,
        client.entry(4, text(3))
    )));
    let answer = write(&mut world, &other, other.entry(1, text(3000)));
    assert_eq!(answer, Some(ReplyBody::Ack), "others have their own quotas");
}

/// A client with a full quota gets room by taking its entries. The decisions count until the replica forgets them.
#[test]
fn quota_r72_takes_free_space() {
    let mut world = limited(3);
    let client = world.client(1);
    let targets: Vec<_> = (1..=3)
        .map(|seq| world.out(&client, seq, task(seq), &[0]))
        .collect();
    assert!(is_limit(&write(
        &mut world,
        &client,
        client.entry(4, task(4))
    )));
    let take = client.take(&targets[0], 0);
    let answer = world.ask(&client, 0, ClientBody::Take(bare(&take)));
    assert!(matches!(answer, Some(ReplyBody::Voted)));
    let decision = world.decision(&take);
    let id = targets[0].id.clone();
    world.peer(1, 0, PeerMessage::Decide(decision));
    assert!(is_limit(&write(
        &mut world,
        &client,
        client.entry(4, task(4))
    )));
    for peer in [1, 2] {
        world.peer(peer, 0, forgotten(&id));
    }
    world.pass(Span::from_millis(2000));
    let answer = write(&mut world, &client, client.entry(4, task(4)));
    assert_eq!(answer, Some(ReplyBody::Ack));
}

/// A client with a full quota may swap a tuple if the swap stores no more than it removes.
#[test]
fn quota_r72_full_quota_allows_swaps_that_do_not_grow() {
    let mut world = limited(1);
    let client = world.client(1);
    let target = world.out(&client, 1, task(1), &[0]);
    let longer = Tuple(vec!["a task with a longer text".into(), 1_u64.into()]);
    let growing = client.take_and_replace(&target, 1, longer);
    let answer = world.ask(&client, 0, ClientBody::Take(bare(&growing)));
    assert!(is_limit(&answer), "{answer:?}");
    let same = client.take_and_replace(&target, 3, task(2));
    let answer = world.ask(&client, 0, ClientBody::Take(bare(&same)));
    assert!(matches!(answer, Some(ReplyBody::Voted)), "{answer:?}");
}

/// A client swaps one long tuple for another again and again, and never settles its take requests. The decisions that the replica
/// must keep count for the client.
#[test]
fn quota_h6_unsettled_swaps_are_limited_by_their_bytes() {
    let mut world = limited(1000);
    let client = world.client(1);
    let long = Tuple(vec!["task".into(), Field::Bytes(vec![7; 60_000])]);
    let mut target = world.out(&client, 1, long.clone(), &[0]);
    let swapped = (0..300).take_while(|number| {
        let take = client.take_and_replace(&target, *number, long.clone());
        let vote = ClientBody::Take(bare(&take));
        if is_limit(&world.ask(&client, 0, vote)) {
            return false;
        }
        let decision = world.decision(&take);
        world.peer(1, 0, PeerMessage::Decide(decision.clone()));
        target = world.replacement_of(&decision);
        true
    });
    let swapped = swapped.count();
    // The quota has room for 1000 small entries.
    assert!((10..20).contains(&swapped), "{swapped} swaps");
}

/// A client swaps tasks for notices, and another one swaps these for tuples that stay. The replicas must not keep the decisions
/// about the tasks for as long as these tuples. Otherwise they would soon refuse all swaps of the client.
#[test]
fn quota_h6_remaining_replacements_of_others_do_not_block_swaps() {
    let mut world = World::of_four();
    let (client, reader) = (world.client(1), world.client(2));
    let notice = Tuple(vec![Field::Bytes(vec![7; 60_000])]);
    for number in 0..150 {
        let target = world.out(&client, number, task(number), &ALL);
        let take = client.take_and_replace(&target, number, notice.clone());
        let answer = world.ask(&client, 0, ClientBody::Take(bare(&take)));
        assert!(matches!(answer, Some(ReplyBody::Voted)), "{number}");
        let decision = world.decision(&take);
        world.decide(&ALL, &decision);
        let notice = world.replacement_of(&decision);
        swap(&mut world, &reader, &ALL, &notice, number);
        world.settled.insert(client.at, number + 1);
        world.pass(A_WHILE);
    }
}

/// A replica must remember each gap that a client leaves when it numbers its entries. So gaps count for the client.
#[test]
fn quota_r72_gaps_between_forgotten_entries_count() {
    forgotten_entries_count(|client, number| client.entry(2 * number, task(number)));
}

/// A client writes each entry in a new session. A replica must remember all of them, so they count too.
#[test]
fn quota_r72_sessions_of_forgotten_entries_count() {
    forgotten_entries_count(|client, number| {
        let session = client.at.session;
        client.at.session = Session(1000 + number);
        let entry = client.entry(1, task(number));
        client.at.session = session;
        entry
    });
}

fn forgotten_entries_count(entry: impl Fn(&mut Client, u64) -> SignedBytes) {
    let mut world = limited(10);
    let mut client = world.client(1);
    for number in 0..200 {
        let entry = entry(&mut client, number);
        if is_limit(&write(&mut world, &client, entry.clone())) {
            assert!(number > 10, "{number}");
            return;
        }
        let target = world.target(entry);
        let take = client.take(&target, number);
        let decision = world.decision(&take);
        world.peer(1, 0, PeerMessage::Decide(decision));
        for peer in [1, 2] {
            world.peer(peer, 0, forgotten(&target.id));
        }
        world.pass(Span::from_millis(200));
    }
    panic!("200 ranges count nothing");
}

/// A malicious writer and a faulty replica cannot fill the disk. If the quota of a writer is full, further entries count for the
/// reader that writes them back, or for the writer if a peer sends them. The reader loses no room for its own entries.
#[test]
fn quota_r72_write_backs_beyond_the_writers_limit_count_for_the_reader() {
    let mut world = limited(3);
    let (writer, reader) = (world.client(1), world.client(2));
    for seq in 1..=3 {
        world.out(&writer, seq, task(seq), &[0]);
    }
    let mut seq = 3;
    let mut entry = || {
        seq += 1;
        writer.entry(seq, task(seq))
    };
    let back = |world: &mut World, entry: SignedBytes| {
        let back = world.target(entry).write_back();
        world.ask(&reader, 0, back)
    };
    let copied: Vec<_> = (0..3).map(|_| entry()).collect();
    for entry in &copied {
        let answer = back(&mut world, entry.clone());
        assert_eq!(answer, Some(ReplyBody::Ack));
    }
    assert!(is_limit(&back(&mut world, entry())));
    for seq in 1..=3 {
        world.out(&reader, seq, task(seq), &[0]);
    }
    for _ in 0..5 {
        let entry = entry();
        world.peer(3, 0, PeerMessage::Relay { entry });
    }
    assert_eq!(world.replica(0).live().count(), 3 + 3 + 3 + 3);
    let target = world.target(copied[0].clone());
    let decision = world.decision(&writer.take(&target, 1));
    world.peer(1, 0, PeerMessage::Decide(decision));
    let answer = back(&mut world, entry());
    assert_eq!(answer, Some(ReplyBody::Ack), "there is room again");
    assert!(is_limit(&back(&mut world, entry())));
    // A restart gives the reader no new room.
    world.restart_with(0, &[&writer, &reader]);
    assert!(is_limit(&back(&mut world, entry())));
    assert!(is_limit(&write(&mut world, &writer, entry())));
}

/// A take request removes all contents of an entry in one step, so replicas limit how many there can be.
#[test]
fn quota_r72_further_contents_of_an_entry_count_more() {
    const KIB: u64 = 1024;
    let mut world = limited(KIB);
    let (writer, reader) = (world.client(1), world.client(2));
    let written = (1..=KIB).filter(|number| {
        let target = world.target(writer.entry(1, task(*number)));
        let answer = world.ask(&reader, 0, target.write_back());
        !is_limit(&answer)
    });
    // The writer and the reader have room for 1024 entries each.
    let written = written.count();
    assert!((4..=16).contains(&written), "{written}");
}

/// One key can store at most twice its limit, by `out` and by entries that it writes back or that peers relay.
#[test]
fn quota_r72_one_key_fills_at_most_twice_its_limit() {
    let mut world = limited(3);
    let writer = world.client(1);
    for seq in 1..=20 {
        let entry = writer.entry(seq, task(seq));
        match seq % 4 {
            0 => {
                let back = world.target(entry).write_back();
                world.ask(&writer, 0, back);
            }
            peer => {
                let peer = u16::try_from(peer).expect("below 4");
                world.peer(peer, 0, PeerMessage::Relay { entry });
            }
        }
    }
    assert_eq!(world.replica(0).live().count(), 6);
}
