//! Tests of merging the snapshots of a configuration that ends: the resulting state of an
//! entry, and which items do not count.

use bts_core::consensus::certificate::VoteKind;
use bts_core::crypto::sign::SignedBytes;
use bts_core::hash::FileId;
use bts_core::ids::ReplicaId;
use bts_core::reconfiguration::{
    Files, List, Manifest, MergeError, Selection, Snapshot, write_snapshot,
};
use bts_core::replica::Record;
use bts_test_signing::archives::{MemoryFiles, Merged};
use bts_test_signing::statement;

use crate::signed_messages::{Client, Target, task};
use crate::support::{ALL, World};

/// Merges the snapshots with these manifests.
pub(crate) fn merge_stored(
    world: &World,
    named: &[(ReplicaId, FileId)],
    drops: &[Selection],
    files: &MemoryFiles,
) -> Result<Merged, MergeError> {
    let snapshots = Snapshot::read_all(&world.keys.verifier, named, files)?;
    Merged::of(
        &world.keys.verifier,
        &snapshots.iter().collect::<Vec<_>>(),
        drops,
        files,
    )
}

/// Merges the snapshots of these replicas. `records` returns the log of each, which need not be its
/// own.
pub(crate) fn merge_dropping(
    world: &World,
    replicas: &[u16],
    drops: &[Selection],
    records: impl Fn(u16) -> Vec<Record>,
) -> Result<Merged, MergeError> {
    let files = MemoryFiles::default();
    let store = |i: &u16| {
        let options = world.options_of(*i);
        (ReplicaId(*i), files.snapshot_of_log(options, &records(*i)))
    };
    merge_stored(
        world,
        &replicas.iter().map(store).collect::<Vec<_>>(),
        drops,
        &files,
    )
}

/// Merges the snapshots of all replicas that are not lost.
pub(crate) fn merged(
    world: &World,
    lost: &[u16],
    records: impl Fn(u16) -> Vec<Record>,
) -> Result<Merged, MergeError> {
    let replicas: Vec<_> = ALL.into_iter().filter(|i| !lost.contains(i)).collect();
    merge_dropping(world, &replicas, &[], records)
}

/// Merges the true logs of all replicas that are not lost.
pub(crate) fn merge_logs(world: &World, lost: &[u16]) -> Merged {
    merged(world, lost, |i| world.records(i)).expect("at most f are missing")
}

/// Like `merge_logs`, with a false log of one replica.
pub(crate) fn with_faulty(
    world: &World,
    lost: &[u16],
    faulty: u16,
    lie: &[Record],
) -> Result<Merged, MergeError> {
    merged(world, lost, |i| {
        if i == faulty {
            lie.to_vec()
        } else {
            world.records(i)
        }
    })
}

/// These replicas give commit votes for a take request, because they have received the votes of s0,
/// s1 and s3 for it. No other message arrives.
fn prepare(world: &mut World, client: &Client, ballot: u32, take: &SignedBytes, at: &[u16]) {
    let kind = match ballot {
        0 => VoteKind::First,
        _ => VoteKind::Prepare,
    };
    world.isolate_all();
    world.submit(client, take, at);
    for i in at {
        world.votes(&[0, 1, 3], *i, kind, ballot, take);
    }
    // Now the replicas no longer wait for the vote of s2.
    world.pass_ms(300);
}

/// A8, C7: the commit votes of s0, s1 and s3 decided a take request, but no replica has counted
/// them. The take request wins even if one of the three loses its log.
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

/// `F` first votes decided a take request, but no replica has counted them. The take request wins
/// even if one replica hides its vote or claims another one.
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
            let merged = with_faulty(&world, &[], faulty, &lie[..length]).expect("one is faulty");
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

/// One replica has a prepared certificate of ballot 1, another one for an earlier take request in
/// ballot 0: the higher ballot counts.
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
    let hidden = with_faulty(&world, &[], 2, &[]).expect("one is faulty");
    assert!(hidden.is_present(&target.id), "no other replica has voted");
}

/// Creates a cluster in which s0, s1 and s2 have garbage-collected a taken entry, and s3 has missed
/// the decision. Also returns the earlier log of s2.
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
    let merged = with_faulty(&world, &[], 2, &before).expect("one is faulty");
    assert!(!merged.is_present(&target.id));
    assert_eq!(merged.removed.len(), 1);

    let (mut world, client, _) = World::with_entry(&ALL);
    let other = world.out(&client, 2, task(2), &ALL);
    let lie = collected_entry().0.records(0);
    let merged = with_faulty(&world, &[], 0, &lie).expect("one is faulty");
    assert!(merged.is_present(&other.id));
    assert!(merged.removed.is_empty());
}

/// Some snapshots contain the decision about an entry, others say that it was removed, and a faulty
/// replica says either. The merged state must contain only one of the two, or no replica could
/// begin with it.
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

/// s0 says that an entry was removed, s3 has missed that, and s2 lies. Without s1, the three
/// look as if s0 lied.
#[test]
fn merge_c7_single_removal_report_needs_further_snapshots() {
    let (world, target, before) = collected_entry();
    let without = |lost: &[u16]| with_faulty(&world, lost, 2, &before);
    let unconfirmed = Some(MergeError::UnconfirmedRemoval(target.id.clone()));
    assert_eq!(without(&[1]).err(), unconfirmed);
    // Even if nobody holds the entry, its writer could send it again.
    let only_report = |i| if i == 0 { world.records(0) } else { Vec::new() };
    assert_eq!(merged(&world, &[1], only_report).err(), unconfirmed);
    for missing in [&[][..], &[2]] {
        let merged = without(missing).expect("all correct replicas");
        assert!(!merged.is_present(&target.id));
    }
}

#[test]
fn merge_needs_snapshots_of_enough_different_replicas() {
    let (world, _, _) = World::with_entry(&ALL);
    let refused = |of: &[u16]| merge_dropping(&world, of, &[], |i| world.records(i)).err();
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

/// Merges a snapshot of s0, which `lie` stores, with the true ones of s1 and s2. Returns `None` if
/// it is discarded.
fn with_stored_lie(world: &World, lie: impl Fn(&MemoryFiles) -> FileId) -> Option<Merged> {
    let files = MemoryFiles::default();
    let of = |i: u16| match i {
        0 => lie(&files),
        _ => files.snapshot_of_log(world.options_of(i), &world.records(i)),
    };
    let named = [0, 1, 2].map(|i| (ReplicaId(i), of(i)));
    merge_stored(world, &named, &[], &files)
        .map_err(|error| assert_eq!(error, MergeError::Invalid(ReplicaId(0))))
        .ok()
}

#[test]
fn merge_discards_a_snapshot_with_an_item_that_is_cut_off() {
    let (world, client, _) = World::with_entry(&ALL);
    let (whole, entry) = (MemoryFiles::default(), client.entry(5, task(5)));
    let manifest = write_snapshot([Record::Entry(entry, None)], &whole);
    let chunk = Manifest::read(manifest, &whole).map(|manifest| manifest.all().next());
    let chunk = whole.read(chunk.expect("stored").expect("one chunk"));
    let chunk = chunk.expect("stored");
    for length in 1..=chunk.len() {
        let merged = with_stored_lie(&world, |files| {
            let cut = FileId::of(&chunk[..length]);
            let named = bts_core::codec::encode(&(List::Entries, cut));
            let manifest = [&(named.len() as u32).to_be_bytes()[..], &named].concat();
            files.write(cut, &chunk[..length]);
            files.write(FileId::of(&manifest), &manifest);
            FileId::of(&manifest)
        });
        assert_eq!(
            merged.map(|merged| merged.written.len()),
            (length == chunk.len()).then_some(2)
        );
    }
}

/// A faulty replica can leave out records, or report that it has collected entries. All other false
/// records are ignored.
#[test]
fn merge_forged_records_discard_their_snapshot() {
    let (world, client, target) = World::with_entry(&ALL);
    let (take, other) = (client.take(&target, 1), client.take(&target, 2));
    let stmt = statement(&target.id, 0, world.hash(&take));
    let record = |kind, by: &[u16], take: &SignedBytes| {
        let certificate = world.keys.certificate(kind, &stmt, by.to_vec());
        Record::CommitVote(certificate, take.clone())
    };
    let counts = |record: Record| {
        let merged = with_stored_lie(&world, |files| write_snapshot([record.clone()], files));
        merged
            .inspect(|merged| assert_ne!(merged.written, std::slice::from_ref(&target.id)))
            .is_some()
    };
    assert!(counts(record(VoteKind::First, &[0, 1, 2], &take)));
    assert!(!counts(record(VoteKind::First, &[0, 1, 2], &other)));
    assert!(!counts(record(VoteKind::First, &[0, 1], &take)));
    assert!(!counts(record(VoteKind::Commit, &[0, 1, 2], &take)));
    let mut decision = world.decision(&take);
    assert!(counts(Record::Decided(decision.clone())));
    decision.certificate.votes.pop();
    assert!(!counts(Record::Decided(decision)));
    let mut decision = world.decision(&take);
    decision.take.signature.of_root[0] ^= 1;
    assert!(!counts(Record::Decided(decision)));
    let mut entry = client.entry(5, task(5));
    assert!(counts(Record::Entry(entry.clone(), None)));
    entry.signature.of_root[0] ^= 1;
    assert!(!counts(Record::Entry(entry, None)));
}

/// A faulty replica repeats entries, lists them backwards, and spoils their signatures. Each is
/// merged once, with a valid signature.
#[test]
fn merge_blames_only_the_liar_for_spoiled_unsorted_and_repeated_entries() {
    let (mut world, client) = World::with_client(&ALL);
    for number in 1..=3 {
        world.out(&client, number, task(number), &[0, 1, 3]);
    }
    let log = world.records(1);
    let mut spoiled = log.clone();
    for record in &mut spoiled {
        if let Record::Entry(entry, _) = record {
            entry.signature.of_root[0] ^= 1;
        }
    }
    let truth = with_stored_lie(&world, |files| write_snapshot([], files));
    assert_eq!(truth.map(|merged| merged.written.len()), Some(3));
    let backwards = log.iter().rev().cloned().collect();
    for lie in [spoiled, backwards, [log.clone(), log].concat()] {
        let merged = with_stored_lie(&world, |files| write_snapshot(lie.clone(), files));
        assert!(merged.is_none());
    }
}

/// s0 has collected the decision that Alice won, and dropped its vote. s3 has voted for Bob,
/// and s2 claims so too. Without s1, these votes would give the entry to Bob as well.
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
    let without = |lost: &[u16]| with_faulty(&world, lost, 2, &lie);
    let unconfirmed = Some(MergeError::UnconfirmedRemoval(target.id.clone()));
    assert_eq!(without(&[1]).err(), unconfirmed);
    let all = without(&[]).expect("all correct replicas");
    assert!(all.recovered.is_empty() && !all.is_present(&target.id));
}
