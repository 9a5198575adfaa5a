//! Tests of merging the snapshots of a configuration that ends: the resulting state of an entry, and which snapshots are
//! invalid.

use bts_core::consensus::certificate::VoteKind;
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{Lsn, ReplicaId};
use bts_core::invalid::InvalidMessage;
use bts_core::message::ClientBody;
use bts_core::reconfiguration::{
    InvalidSnapshot, MergeError, MergedState, Snapshot, SnapshotReader, encode_records, merge,
};
use bts_core::replica::Record;
use bts_core::time::Span;
use bts_test_signing::statement;

use crate::signed_messages::{Client, Target, bare, task};
use crate::support::World;

const ALL: [u16; 4] = [0, 1, 2, 3];

/// Returns the snapshot of a replica with these records, which may be those of another one.
pub(crate) fn snapshot(
    world: &World,
    replica: u16,
    records: &[Record],
) -> Result<Snapshot, InvalidSnapshot> {
    let file = encode_records(records.iter().cloned());
    SnapshotReader::new(&world.keys.configuration).read(ReplicaId(replica), &file, false)
}

pub(crate) fn log_of(world: &World, replica: u16) -> Vec<Record> {
    let log = world.log_of(replica).iter();
    log.map(|(_, record)| record.clone()).collect()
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

/// Merges the true logs.
fn truthful(world: &World, lost: &[u16]) -> MergedState {
    merged(world, lost, |i| log_of(world, i)).expect("at most f are missing")
}

/// Merges the true logs of three replicas with a false one.
fn with_faulty(world: &World, faulty: u16, lie: &[Record]) -> Result<MergedState, MergeError> {
    merged(world, &[], |i| match i == faulty {
        true => lie.to_vec(),
        false => log_of(world, i),
    })
}

fn vote(world: &mut World, client: &Client, take: &SignedBytes, at: &[u16]) {
    for i in at {
        world.ask(client, *i, ClientBody::Take(bare(take)));
    }
}

/// These replicas give commit votes for a take request, because they have received the votes of s0, s1 and s3 for it. No other
/// message arrives.
fn prepare(world: &mut World, client: &Client, ballot: u32, take: &SignedBytes, at: &[u16]) {
    let kind = match ballot {
        0 => VoteKind::First,
        _ => VoteKind::Prepare,
    };
    let verified = world.keys.verifier.take(take.clone()).expect("a good Take");
    let said = statement(&verified.id, ballot, verified.hash());
    ALL.iter().for_each(|i| world.isolate(*i));
    vote(world, client, take, at);
    for i in at {
        world.votes(&[0, 1, 3], *i, kind, &said);
    }
    // Now the replicas no longer wait for the vote of s2.
    world.pass(Span::from_millis(300));
}

fn decide(world: &mut World, take: &SignedBytes, at: &[u16]) {
    let decision = world.decision(take);
    world.decide(at, &decision);
}

fn scene() -> (World, Client, Target) {
    let (world, client, target) = World::with_entry(&ALL);
    (world, client, target)
}

/// A8, C7: the commit votes of s0, s1 and s3 decided a take request, but no replica has counted them. The take request wins even
/// if one of the three loses its log.
#[test]
fn merge_a8_votes_decide_a_take_without_the_replaced_replica() {
    let (mut world, client, target) = scene();
    let take = client.take(&target, 1);
    prepare(&mut world, &client, 0, &take, &[0, 1, 3]);
    for lost in [0, 1, 3] {
        let merged = truthful(&world, &[lost]);
        assert!(!merged.is_present(&target.id), "without s{lost}");
        let hash = merged.recovered.get(&target.id).map(|take| take.hash());
        assert_eq!(hash, Some(world.hash(&take)), "without s{lost}");
    }
}

/// `F` first votes decided a take request, but no replica has counted them. The take request wins even if one replica hides its
/// vote or claims another one.
#[test]
fn merge_c7_first_votes_decide_a_take_that_no_replica_counted() {
    let (mut world, client, target) = scene();
    let take = client.take_and_replace(&target, 1, task(7));
    let other = client.take(&target, 2);
    vote(&mut world, &client, &take, &ALL);
    let entry = log_of(&world, 0).first().cloned().expect("an entry");
    let lie = [entry, Record::FirstVote(other)];
    for faulty in ALL {
        for told in [0, 1, 2] {
            let merged = with_faulty(&world, faulty, &lie[..told]).expect("one is faulty");
            assert!(merged.recovered.contains_key(&target.id), "s{faulty}");
            let replacement = target.id.next();
            assert!(merged.is_present(&replacement) && !merged.is_present(&target.id));
        }
    }
}

#[test]
fn merge_b2_entry_without_enough_votes_stays_present() {
    let (mut world, client, target) = scene();
    for (i, number) in [(0, 1), (1, 2), (2, 3)] {
        let take = client.take(&target, number);
        vote(&mut world, &client, &take, &[i]);
    }
    let merged = truthful(&world, &[]);
    assert!(merged.is_present(&target.id));
}

/// One replica has a prepared certificate of ballot 1, another one for an earlier take request in ballot 0: the higher ballot
/// counts.
#[test]
fn merge_c7_highest_prepared_certificate_wins() {
    let (mut world, client, target) = scene();
    let [low, high] = [1, 2].map(|number| client.take(&target, number));
    prepare(&mut world, &client, 0, &low, &[1]);
    prepare(&mut world, &client, 1, &high, &[2]);
    let merged = truthful(&world, &[]);
    let hash = merged.recovered.get(&target.id).map(|take| take.hash());
    assert_eq!(hash, Some(world.hash(&high)));
}

/// E5: only one replica has applied the decision. Its snapshot suffices.
#[test]
fn merge_e5_decision_of_one_replica_suffices() {
    let (mut world, client, target) = scene();
    let take = client.take_and_replace(&target, 1, task(7));
    ALL.iter().for_each(|i| world.isolate(*i));
    decide(&mut world, &take, &[2]);
    let merged = truthful(&world, &[]);
    assert!(merged.decided.contains_key(&target.id));
    assert_eq!(merged.swapped, [target.id.next()].into());
    let hidden = with_faulty(&world, 2, &[]).expect("one is faulty");
    assert!(
        hidden.is_present(&target.id),
        "no vote was cast by anybody else"
    );
}

/// Creates a cluster in which s0, s1 and s2 have forgotten a taken entry, and s3 has missed the decision. Also returns the
/// earlier log of s2.
fn forgotten() -> (World, Target, Vec<Record>) {
    let (mut world, client, target) = scene();
    let before = log_of(&world, 2);
    let take = client.take(&target, 1);
    world.isolate(3);
    decide(&mut world, &take, &[0, 1, 2]);
    world.settled.insert(client.at, 2);
    for i in [0, 1, 2] {
        world.ask(&client, i, ClientBody::Inspect);
    }
    world.pass(Span::from_millis(1_000));
    (world, target, before)
}

/// A5, C1: an entry was removed if `f + 1` snapshots say so. One does not suffice.
#[test]
fn merge_c1_entry_is_removed_if_enough_replicas_say_so() {
    let (world, target, before) = forgotten();
    let merged = with_faulty(&world, 2, &before).expect("one is faulty");
    assert!(!merged.is_present(&target.id));
    assert_eq!(merged.removed.len(), 1);

    let (mut world, client, _) = scene();
    let other = world.out(&client, 2, task(2), &ALL);
    let lie = log_of(&forgotten().0, 0);
    let merged = with_faulty(&world, 0, &lie).expect("one is faulty");
    assert!(merged.is_present(&other.id));
    assert!(merged.removed.is_empty());
}

/// Some snapshots contain the decision about an entry, others say that it was removed, and a faulty replica says either. The
/// merged state must contain only one of both, or no replica could begin with it.
#[test]
fn merge_c7_entry_is_either_taken_or_removed() {
    let (world, target, mut kept) = forgotten();
    let forgot = log_of(&world, 0);
    let decided = forgot.iter();
    let mut decided = decided.filter(|record| matches!(record, Record::Decided(_)));
    kept.extend(decided.next().cloned());
    for (lie, is_taken) in [(&kept, true), (&forgot, false)] {
        let merged = merged(&world, &[], |i| match i {
            0 => forgot.clone(),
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
fn merge_c7_single_claim_of_a_removal_needs_further_snapshots() {
    let (world, target, before) = forgotten();
    let records = |i| match i {
        2 => before.clone(),
        _ => log_of(&world, i),
    };
    let unconfirmed = Some(MergeError::UnconfirmedRemoval(target.id.clone()));
    assert_eq!(merged(&world, &[1], records).err(), unconfirmed);
    // Even if nobody holds the entry, its writer could send it again.
    let only_claim = |i| if i == 0 { records(0) } else { Vec::new() };
    assert_eq!(merged(&world, &[1], only_claim).err(), unconfirmed);
    for missing in [&[][..], &[2]] {
        let merged = merged(&world, missing, records).expect("all correct replicas");
        assert!(!merged.is_present(&target.id));
    }
}

#[test]
fn merge_needs_snapshots_of_enough_different_replicas() {
    let (world, _, _) = scene();
    let all = ALL.map(|i| snapshot(&world, i, &log_of(&world, i)).expect("legal"));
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
    let (world, client, target) = scene();
    let log = |number| {
        let take = client.take_and_replace(&target, number, task(7));
        let mut log = log_of(&world, 0);
        log.push(Record::Decided(world.decision(&take)));
        log
    };
    let (one, other) = (log(1), log(2));
    let result = merged(&world, &[], |i| match i {
        0 => one.clone(),
        1 => other.clone(),
        _ => log_of(&world, i),
    });
    let fault = Some(MergeError::TooManyFaults(target.id.clone()));
    assert_eq!(result.err(), fault);
}

#[test]
fn merge_snapshot_that_is_cut_off_is_invalid() {
    let (world, _, _) = scene();
    let file = encode_records(log_of(&world, 0));
    for length in 1..file.len() {
        let mut reader = SnapshotReader::new(&world.keys.configuration);
        let read = reader.read(ReplicaId(0), &file[..length], false);
        assert!(matches!(read, Err(InvalidSnapshot::Undecodable(..))));
    }
}

/// A faulty replica can leave out records, or claim that it has forgotten entries. All other false records are detected.
#[test]
fn merge_a12_forged_records_are_detected() {
    let (world, client, target) = scene();
    let take = client.take(&target, 1);
    let other = client.take(&target, 2);
    let value = world.hash(&take);
    let said = statement(&target.id, 0, value);
    let record = |kind, by: &[u16], take: &SignedBytes| {
        Record::CommitVote(
            world.keys.certificate(kind, &said, by.to_vec()),
            take.clone(),
        )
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

/// s0 has forgotten that Alice won, and with it its vote. s3 has voted for Bob, and s2 claims so too. Without s1, these
/// votes would give the entry to Bob as well.
#[test]
fn merge_c7_votes_for_the_loser_do_not_refute_a_removal() {
    let (mut world, alice, target) = scene();
    let bob = world.client(7);
    let (won, lost) = (alice.take(&target, 1), bob.take(&target, 1));
    let mut lie = log_of(&world, 2);
    lie.push(Record::FirstVote(lost.clone()));
    world.isolate(3);
    vote(&mut world, &bob, &lost, &[3]);
    decide(&mut world, &won, &[0, 1, 2]);
    world.settled.insert(alice.at, 2);
    for i in [0, 1, 2] {
        world.ask(&alice, i, ClientBody::Inspect);
    }
    world.pass(Span::from_millis(1_000));
    let records = |i| {
        if i == 2 {
            lie.clone()
        } else {
            log_of(&world, i)
        }
    };
    let unconfirmed = Some(MergeError::UnconfirmedRemoval(target.id.clone()));
    assert_eq!(merged(&world, &[1], records).err(), unconfirmed);
    let all = merged(&world, &[], records).expect("all correct replicas");
    assert!(all.recovered.is_empty() && !all.is_present(&target.id));
}
