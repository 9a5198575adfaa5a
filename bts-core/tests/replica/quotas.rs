//! Tests of quotas: how much each client key may store, and for whom an entry counts that
//! another client or a replica sends.

use bts_core::crypto::sign::{Kind, SignedBytes};
use bts_core::ids::{PublicKey, Session};
use bts_core::limits::{DECISION_BYTES, TOMBSTONE_RANGE_BYTES};
use bts_core::tuple::{Field, Tuple};

use crate::limits::ENTRY_BYTES;
use crate::queries::{ACK, VOTED, assert_refused, is_limit};
use crate::signed_messages::{Client, access, jobs, task};
use crate::support::{ALL, SECOND, World};

/// Creates a replica at which each client may store this many small entries, and take them all.
fn limited(entries: u64) -> World {
    let quota = entries * ENTRY_BYTES + TOMBSTONE_RANGE_BYTES;
    World::with_limits(&[0], |limits| limits.stored_bytes_per_client = quota)
}

#[test]
fn quota_r72_counts_bytes_and_the_keys_of_access_lists() {
    let mut world = limited(4);
    let (client, other) = (world.client(1), world.client(2));
    let text = |length: usize| Tuple(vec!["x".repeat(length).into()]);
    let long = client.entry(1, text(3800));
    assert_refused!(world.ask_out(&client, long), Limit(_));
    let keys: Vec<_> = (0..20).map(|key| PublicKey([key; 32])).collect();
    let readers = access(Some(&keys), None);
    let entry = client.entry_with(2, text(3), readers);
    assert_refused!(world.ask_out(&client, entry), Limit(_));
    assert_eq!(world.ask_out(&client, client.entry(3, text(3000))), ACK);
    assert_refused!(world.ask_out(&client, client.entry(4, text(3))), Limit(_));
    let answer = world.ask_out(&other, other.entry(1, text(3000)));
    assert_eq!(answer, ACK, "others have their own quotas");
}

/// A client with a full quota frees part of it by taking its entries. The decisions count until
/// they are garbage-collected.
#[test]
fn quota_r72_takes_free_space() {
    let mut world = limited(3);
    let client = world.client(1);
    let targets = world.out_tasks(&client, 1..=3, &[0]);
    assert_refused!(world.ask_out(&client, client.entry(4, task(4))), Limit(_));
    let take = client.take(&targets[0], 0);
    assert_eq!(world.ask_vote(&client, 0, &take), VOTED);
    world.receive_decision(&take);
    assert_refused!(world.ask_out(&client, client.entry(4, task(4))), Limit(_));
    world.receive_collected(&targets[0].id);
    world.pass_ms(2000);
    assert_eq!(world.ask_out(&client, client.entry(4, task(4))), ACK);
}

/// A client with a full quota may swap a tuple if the swap stores no more than it removes.
#[test]
fn quota_r72_full_quota_allows_swaps_that_do_not_grow() {
    let mut world = limited(1);
    let client = world.client(1);
    let target = world.out(&client, 1, task(1), &[0]);
    let longer = Tuple(vec!["longer".repeat(50).into(), 1_u64.into()]);
    let growing = client.take_and_replace(&target, 1, longer);
    assert_refused!(world.ask_vote(&client, 0, &growing), Limit(_));
    let same = client.take_and_replace(&target, 3, task(2));
    assert_eq!(world.ask_vote(&client, 0, &same), VOTED);
}

/// A client whose backlog has filled its quota must be able to store results, but not without
/// limit.
#[test]
fn quota_r72_swaps_of_own_entries_have_an_overdraft() {
    let mut world = limited(10);
    let client = world.client(1);
    let targets = world.out_tasks(&client, 1..=10, &[0]);
    let mut vote = |index: usize, bytes: u64| {
        let result = Tuple(vec![Field::Bytes(vec![7; bytes as usize])]);
        let swap = client.take_and_replace(&targets[index], index as u64, result);
        world.ask_vote(&client, 0, &swap)
    };
    assert_eq!(vote(0, 3 * ENTRY_BYTES), VOTED);
    assert_refused!(vote(1, 6 * ENTRY_BYTES), Limit(_));
}

/// A worker pays for the tasks that it has put off. It must be able to claim them again.
#[test]
fn quota_r72_overdraft_is_for_tuples_that_the_client_pays_for() {
    let mut world = limited(20);
    let (producer, worker) = (world.client(1), world.client(2));
    let targets = world.out_tasks(&producer, 1..=2, &[0]);
    let paid = world.swap(&worker, &[0], &targets[0], 0).1;
    world.out_tasks(&worker, 3..=19, &[0]);
    let longer = Tuple(vec![Field::Bytes(vec![7; 4 * ENTRY_BYTES as usize])]);
    let foreign = worker.take_and_replace(&targets[1], 1, longer.clone());
    assert_refused!(world.ask_vote(&worker, 0, &foreign), Limit(_));
    let own = worker.take_and_replace(&paid, 2, longer);
    assert_eq!(world.ask_vote(&worker, 0, &own), VOTED);
}

/// A replica applies a decided swap although its quota refused the first vote. Otherwise it would
/// lack the replacement.
#[test]
fn quota_c6_decided_swap_is_applied_beyond_the_quota() {
    let mut world = limited(1);
    let client = world.client(1);
    let target = world.out(&client, 1, task(1), &[0]);
    let longer = Tuple(vec!["longer".repeat(50).into(), 1_u64.into()]);
    let swap = client.take_and_replace(&target, 1, longer);
    assert_refused!(world.ask_vote(&client, 0, &swap), Limit(_));
    world.receive_decision(&swap);
    let present: Vec<_> = world
        .replica(0)
        .present_contents()
        .map(|(id, _)| id)
        .collect();
    assert_eq!(present, [target.id.next()]);
}

/// A client swaps one long tuple for another again and again, and never settles its take requests.
/// The decisions that the replica must keep count for the client.
#[test]
fn quota_h6_unsettled_swaps_are_limited_by_their_bytes() {
    let mut world = limited(1000);
    let client = world.client(1);
    let long = Tuple(vec!["task".into(), Field::Bytes(vec![7; 60_000])]);
    let mut target = world.out(&client, 1, long.clone(), &[0]);
    let swapped = (0..300).take_while(|number| {
        let take = client.take_and_replace(&target, *number, long.clone());
        if is_limit(&world.ask_vote(&client, 0, &take)) {
            return false;
        }
        world.receive_decision(&take);
        target = world.replacement_of(&world.decision(&take));
        true
    });
    let swapped = swapped.count();
    // 1000 small entries fit into the quota.
    assert!((10..20).contains(&swapped), "{swapped} swaps");
}

/// A client swaps tasks for notices, and another one swaps these for tuples that stay. The replicas
/// must not keep the decisions about the tasks for as long as these tuples. Otherwise they would
/// soon refuse all swaps of the client.
#[test]
fn quota_h6_remaining_replacements_of_others_do_not_block_swaps() {
    let (mut world, [client, reader]) = World::with_clients(&ALL);
    let notice = Tuple(vec![Field::Bytes(vec![7; 60_000])]);
    for number in 0..150 {
        let target = world.out(&client, number, task(number), &ALL);
        let take = client.take_and_replace(&target, number, notice.clone());
        assert_eq!(world.ask_vote(&client, 0, &take), VOTED, "{number}");
        let decision = world.decide_take(&ALL, &take);
        let notice = world.replacement_of(&decision);
        world.swap(&reader, &ALL, &notice, number);
        world.settled.insert(client.at, number + 1);
        world.pass(SECOND);
    }
}

/// A take frees the copy quota, and leaves a tombstone range in the creator's quota, which is full
/// already.
#[test]
fn quota_r73_copies_that_are_taken_cannot_overdraw_without_limit() {
    let mut world = limited(3);
    let (creator, accomplice) = (world.client(1), world.client(2));
    let stored = (0..100).take_while(|number| {
        let entry = creator.entry(2 * number, task(*number));
        let is_stored = world.write_back(&accomplice, entry.clone()) == ACK;
        world.receive_collected(&world.target(entry).id);
        is_stored
    });
    let bytes = stored.count() as u64 * TOMBSTONE_RANGE_BYTES;
    assert!(
        (3 * ENTRY_BYTES..5 * ENTRY_BYTES).contains(&bytes),
        "{bytes}"
    );
}

/// Each take frees the writer's quota, so only the taker's decisions can bound this.
#[test]
fn quota_r73_unsettled_takes_are_limited_by_their_bytes() {
    let mut world = World::with_limits(&[0], |limits| {
        limits.stored_bytes_per_client = 3 * ENTRY_BYTES;
        limits.takes_bytes_min = 10 * DECISION_BYTES;
    });
    let writer = world.client(1);
    let taken = (0..100).take_while(|number| {
        let taker = world.session(2, 1000 + number);
        let target = world.out(&writer, *number, task(0), &[0]);
        let take = taker.take(&target, 0);
        let is_voted = world.ask_vote(&taker, 0, &take) == VOTED;
        world.receive_decision(&take);
        is_voted
    });
    assert_eq!(taken.count() as u64, 10 + 1);
}

/// The decisions that prove its replacements overdraw the quota of a correct client. It must still
/// be able to renew its leases.
#[test]
fn quota_r72_overdrawn_quota_allows_swaps_that_do_not_grow() {
    let mut world = limited(3);
    let client = world.client(1);
    let mut targets = world.out_tasks(&client, 1..=3, &[0]);
    for number in 0..3 {
        targets[0] = world.swap(&client, &[0], &targets[0], number).1;
        targets.rotate_left(1);
    }
    let again = world.swap(&client, &[0], &targets[0], 3).1;
    let again = world.swap(&client, &[0], &again, 4).1;
    let swap = client.take_and_replace(&again, 5, task(0));
    assert_eq!(world.ask_vote(&client, 0, &swap), VOTED);
}

/// A signer can lengthen an entry by its Merkle path.
#[test]
fn quota_r73_merkle_path_counts() {
    let mut world = limited(3);
    let client = world.client(1);
    let mut entry = client.entry(1, task(1));
    let batch = [(Kind::Entry, &entry.payload[..]); 1024];
    entry.signature = client.key.signer().sign_batch(&batch).remove(0);
    assert_eq!(world.ask_out(&client, entry), ACK);
    let charged = world.replica(0).charges(client.at.key).stored_bytes;
    assert!(charged > ENTRY_BYTES + 9 * 32, "{charged}");
}

/// A replica must remember each gap that a client leaves when it numbers its entries. So gaps count
/// for the client.
#[test]
fn quota_r72_gaps_between_collected_entries_count() {
    collected_entries_count(|client, number| client.entry(2 * number, task(number)));
}

/// A client writes each entry in a new session. A replica must remember all of them, so they count
/// too.
#[test]
fn quota_r72_sessions_of_collected_entries_count() {
    collected_entries_count(|client, number| {
        let session = client.key.in_session(Session(1000 + number));
        session.entry(session.id(&jobs(), 1), task(number))
    });
}

/// Writes, takes and collects these entries, and asserts that the quota is full at some point.
fn collected_entries_count(entry: impl Fn(&Client, u64) -> SignedBytes) {
    let mut world = limited(10);
    let client = world.client(1);
    for number in 0..200 {
        let entry = entry(&client, number);
        if is_limit(&world.ask_out(&client, entry.clone())) {
            assert!(number > 10, "{number}");
            return;
        }
        let target = world.target(entry);
        let take = client.take(&target, number);
        world.receive_decision(&take);
        world.receive_collected(&target.id);
        world.pass_ms(200);
    }
    panic!("200 tombstones do not fill the quota");
}

/// A malicious writer and a faulty replica cannot fill the disk. If the quota of a writer is full,
/// further entries count for the reader that writes them back, or for the writer if a peer sends
/// them. The reader keeps the full quota for its own entries.
#[test]
fn quota_r72_write_backs_beyond_the_writers_limit_count_for_the_reader() {
    let mut world = limited(3);
    let (writer, reader) = (world.client(1), world.client(2));
    world.out_tasks(&writer, 1..=3, &[0]);
    let mut seq = 3;
    let mut entry = || {
        seq += 1;
        writer.entry(seq, task(seq))
    };
    let copied: Vec<_> = (0..3).map(|_| entry()).collect();
    for entry in &copied {
        assert_eq!(world.write_back(&reader, entry.clone()), ACK);
    }
    assert_refused!(world.write_back(&reader, entry()), Limit(_));
    world.out_tasks(&reader, 1..=3, &[0]);
    for _ in 0..5 {
        let entry = entry();
        world.send_copies(3, 0, [entry]);
    }
    assert_eq!(world.replica(0).present_contents().count(), 3 + 3 + 3 + 3);
    let target = world.target(copied[0].clone());
    world.receive_decision(&writer.take(&target, 1));
    let answer = world.write_back(&reader, entry());
    assert_eq!(answer, ACK, "the decision has freed quota");
    assert_refused!(world.write_back(&reader, entry()), Limit(_));
    // A restart does not reset the quotas.
    world.restart_with(0, &[&writer, &reader]);
    assert_refused!(world.write_back(&reader, entry()), Limit(_));
    assert_refused!(world.ask_out(&writer, entry()), Limit(_));
}

/// A take request removes all contents of an entry in one step, so replicas limit how many there
/// can be.
#[test]
fn quota_r72_further_contents_of_an_entry_count_more() {
    const KIB: u64 = 1024;
    let mut world = limited(KIB);
    let (writer, reader) = (world.client(1), world.client(2));
    let written = (1..=KIB)
        .filter(|number| !is_limit(&world.write_back(&reader, writer.entry(1, task(*number)))));
    // The quotas of the writer and of the reader allow 1024 entries each.
    let written = written.count();
    assert!((4..=16).contains(&written), "{written}");
}

/// One key can store at most twice its limit, by `out` and by entries that it writes back or that
/// peers relay.
#[test]
fn quota_r72_one_key_fills_at_most_twice_its_limit() {
    let mut world = limited(3);
    let writer = world.client(1);
    for seq in 1..=20 {
        let entry = writer.entry(seq, task(seq));
        match seq % 4 {
            0 => drop(world.write_back(&writer, entry)),
            peer => {
                let peer = u16::try_from(peer).expect("below 4");
                world.send_copies(peer, 0, [entry]);
            }
        }
    }
    assert_eq!(world.replica(0).present_contents().count(), 6);
}
