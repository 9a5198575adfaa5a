//! Tests of merging the snapshots of a configuration that ends: the resulting state of an entry, and which snapshots are
//! invalid.

use bts_core::consensus::certificate::VoteKind;
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{Lsn, ReplicaId};
use bts_core::invalid::InvalidMessage;
use bts_core::reconfiguration::{
    InvalidSnapshot, MergeError, MergedState, Snapshot, SnapshotReader, encode_records, merge,
};
use bts_core::replica::Record;
use bts_test_signing::statement;

use crate::signed_messages::{Client, Target, task};
use crate::support::{ALL, World};

/// Returns the snapshot of a replica with these records, which need not be its own.
pub(crate) fn snapshot(
    world: &World,
    replica: u16,
    records: &[Record],
) -> Result<Snapshot, InvalidSnapshot> {
    let file = encode_records(records.iter().cloned());
    SnapshotReader::new(&world.keys.configuration).read(ReplicaId(replica), &file, false)
}

/// Merges the snapshots of all replicas that are not lost. `records` returns the log of each.
pub(crate) fn merged(
    world: &World,
    lost: &[u16],
    records: impl Fn(u16) -> Vec<Record>,
) -> Result<MergedState, MergeError> {
    let all = ALL.into_iter().filter(|i| !lost.contains(i));
    let snapshots: Vec<_> = all
        .map(|i| snapshot(world, i, &records(i)).expect("a legal log"))
        .collect();
    merge(&world.keys.configuration, &Vec::from_iter(&snapshots))
}

/// Merges the true logs of all replicas that are not lost.
pub(crate) fn merge_logs(world: &World, lost: &[u16]) -> MergedState {
    merged(world, lost, |i| world.records(i)).expect("at most f are missing")
}

/// Merges the true logs of three replicas with a false one.
fn with_faulty(world: &World, faulty: u16, lie: &[Record]) -> Result<MergedState, MergeError> {
    merged(world, &[], |i| match i == faulty {
        true => lie.to_vec(),
        false => world.records(i),
    })
}

/// These replicas give commit votes for a take request, because they have received the votes of s0, s1 and s3 for it. No other
/// message arrives.
fn prepare(world: &mut World, client: &Client, ballot: u32, take: &SignedBytes, at: &[u16]) {
    let kind = match ballot {
        0 => VoteKind::First,
        _ => VoteKind::Prepare,
    };
    let stmt = statement(&world.verified(take).id, ballot, world.hash(take));
    world.isolate_all();
    world.submit(client, take, at);
    for i in at {
        world.votes(&[0, 1, 3], *i, kind, &stmt);
    }
    // Now the replicas no longer wait for the vote of s2.
    world.pass_ms(300);
}

/// A8, C7: the commit votes of s0, s1 and s3 decided a take request, but no replica has counted them. The take request wins even
/// if one of the three loses its log.
#[test]
fn merge_a8_votes_decide_a_take_without_the_replaced_replica() {
    let (mut world, client, target) = World::with_entry(&ALL);
    let take = client.take(&target, 1);
    prepare(&mut world, &client, 0, &take, &[0, 1, 3]);
    for lost in [0, 1, 3] {
        let merged = merge_logs(&world, &[lost]);
        assert!(!merged.is_present(&target.id), "without s{lost}");
        let hash = merged.recovered.get(&target.id).map(|take| take.hash());
        assert_eq!(hash, Some(world.hash(&take)), "without s{lost}");
    }
}

/// `F` first votes decided a take request, but no replica has counted them. The take request wins even if one replica hides its
/// vote or claims another one.
#[test]
fn merge_c7_first_votes_decide_a_take_that_no_replica_counted() {
    let (mut world, client, target) = World::with_entry(&ALL);
    let take = client.take_and_replace(&target, 1, task(7));
    let other = client.take(&target, 2);
    world.submit(&client, &take, &ALL);
    let entry = world.records(0).first().cloned().expect("an entry");
    let lie = [entry, Record::FirstVote(other)];
    for faulty in ALL {
        for length in [0, 1, 2] {
            let merged = with_faulty(&world, faulty, &lie[..length]).expect("one is faulty");
            assert!(merged.recovered.contains_key(&target.id), "s{faulty}");
            let replacement = target.id.next();
            assert!(merged.is_present(&replacement) && !merged.is_present(&target.id));
        }
    }
}

#[test]
fn merge_entry_without_enough_votes_stays_present() {
    let (mut world, client, target) = World::with_entry(&ALL);
    for (i, number) in [(0, 1), (1, 2), (2, 3)] {
        let take = client.take(&target, number);
        world.submit(&client, &take, &[i]);
    }
    let merged = merge_logs(&world, &[]);
    assert!(merged.is_present(&target.id));
}

/// One replica has a prepared certificate of ballot 1, another one for an earlier take request in ballot 0: the higher ballot
/// counts.
#[test]
fn merge_c7_highest_prepared_certificate_wins() {
    let (mut world, client, target) = World::with_entry(&ALL);
    let [low, high] = [1, 2].map(|number| client.take(&target, number));
    prepare(&mut world, &client, 0, &low, &[1]);
    prepare(&mut world, &client, 1, &high, &[2]);
    let merged = merge_logs(&world, &[]);
    let hash = merged.recovered.get(&target.id).map(|take| take.hash());
    assert_eq!(hash, Some(world.hash(&high)));
}

/// E5: only one replica has applied the decision. Its snapshot suffices.
#[test]
fn merge_e5_decision_of_one_replica_suffices() {
    let (mut world, client, target) = World::with_entry(&ALL);
    let take = client.take_and_replace(&target, 1, task(7));
    world.isolate_all();
    world.decide_take(&[2], &take);
    let merged = merge_logs(&world, &[]);
    assert!(merged.decided.contains_key(&target.id));
    assert_eq!(merged.swapped, [target.id.next()].into());
    let hidden = with_faulty(&world, 2, &[]).expect("one is faulty");
    assert!(hidden.is_present(&target.id), "no other replica has voted");
}

/// Creates a cluster in which s0, s1 and s2 have garbage-collected a taken entry, and s3 has missed the decision. Also returns the
/// earlier log of s2.
fn collected_entry() -> (World, Target, Vec<Record>) {
    let (mut world, client, target) = World::with_entry(&ALL);
    let before = world.records(2);
    let take = client.take(&target, 1);
    world.isolate(3);
    world.decide_take(&[0, 1, 2], &take);
    world.settled.insert(client.at, 2);
    world.send_settled(&client, &[0, 1, 2]);
    world.pass_ms(1_000);
    (world, target, before)
}

/// A5, C1: an entry was removed if `f + 1` snapshots say so. One does not suffice.
#[test]
fn merge_c1_entry_is_removed_if_enough_replicas_say_so() {
    let (world, target, before) = collected_entry();
    let merged = with_faulty(&world, 2, &before).expect("one is faulty");
    assert!(!merged.is_present(&target.id));
    assert_eq!(merged.removed.len(), 1);

    let (mut world, client, _) = World::with_entry(&ALL);
    let other = world.out(&client, 2, task(2), &ALL);
    let lie = collected_entry().0.records(0);
    let merged = with_faulty(&world, 0, &lie).expect("one is faulty");
    assert!(merged.is_present(&other.id));
    assert!(merged.removed.is_empty());
}

/// Some snapshots contain the decision about an entry, others say that it was removed, and a faulty replica says either. The
/// merged state must contain only one of the two, or no replica could begin with it.
#[test]
fn merge_c7_entry_is_either_taken_or_removed() {
    let (world, target, mut kept) = collected_entry();
    let collected = world.records(0);
    let decided = collected.iter();
    let mut decided = decided.filter(|record| matches!(record, Record::Decided(_)));
    kept.extend(decided.next().cloned());
    for (lie, is_taken) in [(&kept, true), (&collected, false)] {
        let merged = merged(&world, &[], |i| match i {
            0 => collected.clone(),
            3 => lie.clone(),
            _ => kept.clone(),
        });
        let merged = merged.expect("one is faulty");
        assert!(!merged.is_present(&target.id));
        assert_eq!(merged.last_take(&target.id).is_some(), is_taken);
        assert_eq!(merged.removed.is_empty(), is_taken, "{:?}", merged.removed);
    }
}

/// s0 says that an entry was removed, s3 has missed that, and s2 lies. Without s1, the three look as if s0 lied.
#[test]
fn merge_c7_single_removal_report_needs_further_snapshots() {
    let (world, target, before) = collected_entry();
    let records = |i| match i {
        2 => before.clone(),
        _ => world.records(i),
    };
    let unconfirmed = Some(MergeError::UnconfirmedRemoval(target.id.clone()));
    assert_eq!(merged(&world, &[1], records).err(), unconfirmed);
    // Even if nobody holds the entry, its writer could send it again.
    let only_report = |i| if i == 0 { records(0) } else { Vec::new() };
    assert_eq!(merged(&world, &[1], only_report).err(), unconfirmed);
    for missing in [&[][..], &[2]] {
        let merged = merged(&world, missing, records).expect("all correct replicas");
        assert!(!merged.is_present(&target.id));
    }
}

#[test]
fn merge_needs_snapshots_of_enough_different_replicas() {
    let (world, _, _) = World::with_entry(&ALL);
    let all = ALL.map(|i| snapshot(&world, i, &world.records(i)).expect("legal"));
    let refused = |of: &[usize]| {
        let snapshots: Vec<_> = of.iter().map(|i| &all[*i]).collect();
        merge(&world.keys.configuration, &snapshots).err()
    };
    assert_eq!(refused(&[3, 0, 1]), None);
    for too_few in [&[0, 1][..], &[0, 1, 1], &[0, 1, 2, 2]] {
        assert_eq!(refused(too_few), Some(MergeError::TooFew));
    }
}

/// If more than `f` replicas are faulty, there is an error instead of a state.
#[test]
fn merge_two_decisions_are_too_many_faults() {
    let (world, client, target) = World::with_entry(&ALL);
    let log = |number| {
        let take = client.take_and_replace(&target, number, task(7));
        let mut log = world.records(0);
        log.push(Record::Decided(world.decision(&take)));
        log
    };
    let (one, other) = (log(1), log(2));
    let result = merged(&world, &[], |i| match i {
        0 => one.clone(),
        1 => other.clone(),
        _ => world.records(i),
    });
    let fault = Some(MergeError::TooManyFaults(target.id.clone()));
    assert_eq!(result.err(), fault);
}

#[test]
fn merge_snapshot_that_is_cut_off_is_invalid() {
    let (world, _, _) = World::with_entry(&ALL);
    let file = encode_records(world.records(0));
    for length in 1..file.len() {
        let mut reader = SnapshotReader::new(&world.keys.configuration);
        let read = reader.read(ReplicaId(0), &file[..length], false);
        assert!(matches!(read, Err(InvalidSnapshot::Undecodable(..))));
    }
}

/// A faulty replica can leave out records, or report that it has collected entries. All other false records are detected.
#[test]
fn merge_forged_records_are_detected() {
    let (world, client, target) = World::with_entry(&ALL);
    let take = client.take(&target, 1);
    let other = client.take(&target, 2);
    let value = world.hash(&take);
    let stmt = statement(&target.id, 0, value);
    let record = |kind, by: &[u16], take: &SignedBytes| {
        let certificate = world.keys.certificate(kind, &stmt, by.to_vec());
        Record::CommitVote(certificate, take.clone())
    };
    let forged = |record: Record| match snapshot(&world, 0, &[record]) {
        Err(InvalidSnapshot::Forged(Lsn(1), forgery)) => forgery,
        other => panic!("{other:?}"),
    };
    let prepared = |take| record(VoteKind::First, &[0, 1, 2], take);
    assert!(snapshot(&world, 0, &[prepared(&take)]).is_ok());
    assert_eq!(forged(prepared(&other)), InvalidMessage::TakeMismatch);
    let few = record(VoteKind::First, &[0, 1], &take);
    assert_eq!(forged(few), InvalidMessage::TooFewVotes(2));
    let commits = record(VoteKind::Commit, &[0, 1, 2], &take);
    assert_eq!(forged(commits), InvalidMessage::NotPrepared);
    let mut decision = world.decision(&take);
    decision.certificate.votes.pop();
    let few = forged(Record::Decided(decision));
    assert_eq!(few, InvalidMessage::TooFewVotes(2));
    let mut entry = client.entry(5, task(5));
    entry.payload[40] ^= 1;
    assert_eq!(
        forged(Record::Entry(entry, None)),
        InvalidMessage::BadSignature(client.at.key)
    );
    let twice = [Record::FirstVote(take), Record::FirstVote(other)];
    let result = snapshot(&world, 0, &twice);
    assert!(matches!(
        result,
        Err(InvalidSnapshot::Contradicts(Lsn(2), _))
    ));
}

/// s0 has collected the decision that Alice won, and dropped its vote. s3 has voted for Bob, and s2 claims so too. Without
/// s1, these votes would give the entry to Bob as well.
#[test]
fn merge_c7_votes_for_the_loser_do_not_refute_a_removal() {
    let (mut world, alice, target) = World::with_entry(&ALL);
    let bob = world.client(7);
    let (won, lost) = (alice.take(&target, 1), bob.take(&target, 1));
    let mut lie = world.records(2);
    lie.push(Record::FirstVote(lost.clone()));
    world.isolate(3);
    world.submit(&bob, &lost, &[3]);
    world.decide_take(&[0, 1, 2], &won);
    world.settled.insert(alice.at, 2);
    world.send_settled(&alice, &[0, 1, 2]);
    world.pass_ms(1_000);
    let records = |i| match i {
        2 => lie.clone(),
        _ => world.records(i),
    };
    let unconfirmed = Some(MergeError::UnconfirmedRemoval(target.id.clone()));
    assert_eq!(merged(&world, &[1], records).err(), unconfirmed);
    let all = merged(&world, &[], records).expect("all correct replicas");
    assert!(all.recovered.is_empty() && !all.is_present(&target.id));
}
