//! Rescues from the logs of stopped replicas. The simulator also tries them during
//! changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use bts_core::codec;
use bts_core::configuration::{Configuration, ReplicaInfo};
use bts_core::consensus::certificate::VoteKind;
use bts_core::content::TakeRequest;
use bts_core::crypto::sign::SignedBytes;
use bts_core::hash::FileId;
use bts_core::ids::{Incarnation, Lsn, PublicKey, ReplicaId, RunId, VersionId};
use bts_core::peer_wals::WalHistory;
use bts_core::reconfiguration::{
    Agreement, ClusterFile, Doubts, Finding, LogSummary, LogWriter, SourcedDirectory, Successor,
    Transition, Transitions, Trust, rescue, sign_snapshot,
};
use bts_core::replica::Record;
use bts_test_signing::archives::{MemoryDirectory, MemoryFiles};
use bts_test_signing::forge::tombstone;
use bts_test_signing::{Keys, policy_of, statement};

use crate::merge::merge_logs;
use crate::random_history::{RandomHistory, Rng};
use crate::signed_messages::{key_of, task};
use crate::support::{ALL, Plan, World};

/// What a rescue has found.
#[derive(Debug)]
struct Rescued {
    findings: Vec<Finding>,
    doubts: Option<Doubts>,
    records: Vec<Record>,
    /// The present entries with version 0.
    written: BTreeSet<VersionId>,
}

fn wal_of(world: &World, replica: u16) -> WalHistory {
    let mut wal = WalHistory::new(Incarnation(replica.into()));
    wal.extend(RunId(1), Lsn(world.records(replica).len() as u64), &[]);
    wal
}

fn disk(world: &World, replica: u16) -> MemoryDirectory {
    let writer = LogWriter {
        key: world.keys.key(replica),
        context: *world.keys.configuration.signing_context(),
        wal: wal_of(world, replica),
        terms: (0, world.keys.configuration.terms()),
        written_at_ms: 0,
        is_accepted: true,
        peers: ALL
            .map(|peer| (ReplicaId(peer), wal_of(world, peer).end(ReplicaId(replica))))
            .into(),
    };
    MemoryDirectory {
        log: Some(LogSummary {
            generation: 0,
            writer: Some(writer),
        }),
        records: world.records(replica),
        ..MemoryDirectory::default()
    }
}

fn try_rescue(
    world: &World,
    given: &Arc<Configuration>,
    disks: &[MemoryDirectory],
) -> Result<Rescued, Vec<Finding>> {
    let files = MemoryFiles::default();
    let info = |key: &PublicKey| ReplicaInfo {
        name: key.to_string(),
        address: String::new(),
        key: *key,
    };
    let replicas: Vec<_> = world.keys.configuration.keys().iter().map(info).collect();
    // Each disk comes from the replica that it names, or else from replica 2.
    let directories = disks.iter().map(|directory| {
        let key = directory
            .log
            .as_ref()
            .and_then(|log| Some(log.writer.as_ref()?.key));
        let source = replicas
            .iter()
            .find(|replica| Some(replica.key) == key)
            .unwrap_or(&replicas[2]);
        SourcedDirectory {
            source: Some(&source.name),
            directory,
        }
    });
    let file = ClusterFile {
        configuration: Arc::clone(given),
        replicas: replicas.clone(),
        transitions: Vec::new(),
        trust: Trust::Own,
    };
    let rescue =
        rescue(&file, &directories.collect::<Vec<_>>(), &files).expect("memory loses nothing");
    let Ok(state) = rescue.state else {
        return Err(rescue.findings);
    };
    let records = files.initial_records(&Arc::new(given.after_checkpoint(Some(state.genesis))));
    let id_of = |record: &Record| match record {
        Record::Entry(entry, _) => Some(world.target(entry.clone()).id),
        _ => None,
    };
    Ok(Rescued {
        findings: rescue.findings,
        doubts: state.doubts,
        written: records.iter().filter_map(id_of).collect(),
        records,
    })
}

fn rescued(world: &World, disks: &[MemoryDirectory]) -> Rescued {
    try_rescue(world, &world.keys.configuration, disks).expect("a log is usable")
}

/// Returns the disk of a replica after a checkpoint with the present state of the world, and the
/// keys of the next generation.
fn after_checkpoint(world: &World, ending: &Keys, replica: u16) -> (MemoryDirectory, Keys) {
    after_merge(world, ending, replica, Vec::new())
}

/// Works like `after_checkpoint`, with these headers of snapshots in the transition.
fn after_merge(
    world: &World,
    ending: &Keys,
    replica: u16,
    snapshots: Vec<SignedBytes>,
) -> (MemoryDirectory, Keys) {
    let merged = merge_logs(world, &[]);
    let initial = merged.unforgotten(&ending.configuration);
    let next = ending.after_checkpoint(initial.genesis);
    let generation = initial.genesis.generation.number;
    let successor = Successor {
        genesis: Some(initial.genesis),
        snapshots,
        change: None,
    };
    let voted = statement(&Agreement::id(), 1, successor.hash());
    let mut disk = disk(world, replica);
    disk.transitions = vec![Transition {
        generation,
        ended: ending.configuration.genesis(),
        stop: 0,
        successor,
        certificate: ending
            .for_stop(0)
            .certificate(VoteKind::Commit, &voted, 0..3),
    }];
    let log = disk.log.as_mut().expect("a log");
    log.generation = generation;
    log.writer.as_mut().expect("a writer").context = *next.configuration.signing_context();
    disk.records = initial.records;
    disk.archives = merged.files;
    (disk, next)
}

/// Returns the winning take requests, and the other records. Omits what only clients of the old
/// cluster could ask for: watermarks, and decisions about entries with tombstones.
fn restorable(mut records: Vec<Record>) -> (Vec<SignedBytes>, Vec<Record>) {
    let mut removed = BTreeSet::new();
    let mut winners = Vec::new();
    for record in &records {
        match record {
            Record::Collected(session, ranges) => {
                for (first, last) in ranges {
                    removed.extend(
                        (*first..=*last).map(|seq| (session.creator, session.session, seq)),
                    );
                }
            }
            Record::Decided(decision) => winners.push(decision.take.clone()),
            _ => {}
        }
    }
    winners.retain(|take| {
        let take: TakeRequest = codec::decode_payload(&take.payload).expect("a take request");
        !removed.contains(&(*take.id.origin(), take.id.session(), take.id.seq().0))
    });
    records.retain(|record| !matches!(record, Record::Settled(..) | Record::Decided(_)));
    (winners, records)
}

#[test]
fn rescue_r917_from_enough_logs_is_the_merge_of_a_change() {
    for seed in 0..12 {
        let world = RandomHistory::run(seed, 80).world;
        let lost = seed as u16 % 4;
        let left = ALL.into_iter().filter(|replica| *replica != lost);
        let found = rescued(
            &world,
            &left
                .map(|replica| disk(&world, replica))
                .collect::<Vec<_>>(),
        );
        let merged = merge_logs(&world, &[lost]).unforgotten(&world.keys.configuration);
        assert_eq!(found.doubts, None);
        assert_eq!(restorable(found.records), restorable(merged.records));
    }
}

#[test]
fn rescue_r917_survives_any_order_of_records() {
    for seed in 0..12 {
        let world = RandomHistory::run(seed, 80).world;
        let all = ALL.map(|replica| world.records(replica)).concat();
        let mut rng = Rng(seed);
        let mut liar = disk(&world, 0);
        liar.records = (0..300).filter_map(|_| rng.pick(&all).cloned()).collect();
        assert!(rescued(&world, &[liar, disk(&world, 1)]).doubts.is_some());
    }
}

#[test]
fn rescue_r917_from_few_logs_has_the_newest_that_any_proves() {
    let (mut world, client) = World::with_client(&ALL);
    let taken = world.out(&client, 1, task(1), &ALL);
    let behind = disk(&world, 0);
    let late = world.out(&client, 2, task(2), &ALL);
    let mut ahead = disk(&world, 1);
    let decision = world.decision(&client.take(&taken, 1));
    ahead.records.push(Record::Decided(decision));
    let found = rescued(&world, &[behind, ahead]);
    assert_eq!(found.written, [late.id].into());
    assert_eq!(found.doubts.map(|doubts| doubts.whole), Some(1));
}

#[test]
fn rescue_r917_believes_no_lie_of_one_of_two_logs() {
    let policy = policy_of(key_of(1));
    let mut world = World::new(Plan {
        policy,
        ..Plan::default()
    });
    let (client, stranger) = (world.client(1), world.client(2));
    let kept = world.out(&client, 1, task(1), &ALL);
    let mut forged = client.entry(2, task(2));
    forged.signature.of_root[0] ^= 1;
    let theft = stranger.take(&kept, 1);
    // Each lie, with the finding, and the numbers of disputed and unauthorized entries.
    let lies = [
        (Record::Entry(forged, None), Finding::Invalid(1), (0, 0)),
        (tombstone(&kept.id), Finding::Whole, (1, 0)),
        (
            Record::Entry(stranger.entry(1, task(3)), None),
            Finding::Whole,
            (0, 1),
        ),
        (Record::FirstVote(theft), Finding::Whole, (0, 0)),
    ];
    for (lie, finding, counts) in lies {
        let mut liar = disk(&world, 0);
        liar.records.push(lie);
        let found = rescued(&world, &[liar, disk(&world, 1)]);
        let doubts = found.doubts.expect("two logs are too few");
        assert_eq!(found.written, [kept.id.clone()].into(), "{found:?}");
        assert_eq!(
            (found.findings[0], (doubts.disputed, doubts.unauthorized)),
            (finding, counts)
        );
    }
}

#[test]
fn rescue_r917_counts_only_whole_logs_of_distinct_replicas() {
    let (mut world, client) = World::with_client(&ALL);
    let older = disk(&world, 2);
    let written = world.out(&client, 1, task(1), &ALL);
    let edited = |edit: fn(&mut LogSummary)| {
        let mut disk = disk(&world, 2);
        disk.log.iter_mut().for_each(edit);
        disk
    };
    let third = [
        (older, Finding::OlderCopy),
        (disk(&world, 1), Finding::Whole),
        (
            MemoryDirectory {
                is_damaged: true,
                ..disk(&world, 2)
            },
            Finding::Damaged,
        ),
        (edited(|log| log.writer = None), Finding::Damaged),
        (edited(|log| log.generation = 1), Finding::Unproven),
        (
            edited(|log| {
                log.writer
                    .iter_mut()
                    .for_each(|writer| writer.is_accepted = false)
            }),
            Finding::Unaccepted,
        ),
        (
            edited(|log| {
                log.writer
                    .iter_mut()
                    .for_each(|writer| writer.wal.position = Lsn(0))
            }),
            Finding::OlderCopy,
        ),
        (MemoryDirectory::default(), Finding::NoLog),
    ];
    for (third, finding) in third {
        let found = rescued(&world, &[disk(&world, 0), disk(&world, 1), third]);
        assert_eq!(found.findings, [Finding::Whole, Finding::Whole, finding]);
        assert!(found.doubts.is_some() && found.written.contains(&written.id));
    }
}

#[test]
fn rescue_r917_makes_nothing_of_new_or_foreign_logs() {
    let (mut world, client) = World::with_client(&ALL);
    let mut new = disk(&world, 0);
    new.log
        .iter_mut()
        .flat_map(|log| &mut log.writer)
        .for_each(|writer| writer.is_accepted = false);
    let found = try_rescue(&world, &world.keys.configuration, &[new]);
    assert_eq!(found.err(), Some(vec![Finding::Unaccepted]));
    world.out(&client, 1, task(1), &ALL);
    let other = Keys::new(11..15, 1).configuration;
    let found = try_rescue(&world, &other, &[disk(&world, 1)]);
    assert_eq!(found.err(), Some(vec![Finding::Unproven]));
}

#[test]
fn rescue_r917_does_not_choose_between_two_ends_of_a_generation() {
    let (mut world, client) = World::with_client(&ALL);
    let (empty, _) = after_checkpoint(&world, &world.keys, 0);
    world.out(&client, 1, task(1), &ALL);
    let (full, _) = after_checkpoint(&world, &world.keys, 1);
    assert_eq!(
        rescued(&world, std::slice::from_ref(&full)).written.len(),
        1
    );
    assert!(try_rescue(&world, &world.keys.configuration, &[empty, full]).is_err());
}

#[test]
fn rescue_r917_lets_one_directory_displace_a_log_only_with_proof() {
    let (world, _) = World::with_client(&ALL);
    let (first, next) = after_checkpoint(&world, &world.keys, 0);
    let (mut second, _) = after_checkpoint(&world, &next, 0);
    let displaces = |newer: &MemoryDirectory| {
        let disks = [newer.clone(), disk(&world, 1)];
        try_rescue(&world, &world.keys.configuration, &disks).is_ok()
    };
    assert!(!displaces(&second), "it hides how the log has ended");
    second.transitions.splice(..0, first.transitions);
    assert!(displaces(&second));
    second.archives = MemoryFiles::default();
    assert!(!displaces(&second), "it hides the initial state");
}

#[test]
fn dissent_r919_peer_skips_no_checkpoint() {
    let (world, _) = World::with_client(&ALL);
    let (_missed, mut keys) = after_checkpoint(&world, &world.keys, 0);
    let mut kept = Transitions::default();
    for _ in 0..101 {
        let (mut disk, next) = after_checkpoint(&world, &keys, 0);
        kept.add(disk.transitions.remove(0));
        keys = next;
        assert!(kept.next_after(0).is_none());
        assert_eq!(kept.next_after(1).map(|next| next.generation), Some(2));
    }
}

#[test]
fn rescue_r917_doubts_whole_logs_that_lack_a_record_of_a_damaged_one() {
    let (mut world, client) = World::with_client(&ALL);
    let mut disks = ALL.map(|replica| disk(&world, replica));
    let late = world.out(&client, 1, task(1), &ALL);
    disks[3].records = world.records(3);
    disks[3].is_damaged = true;
    let found = rescued(&world, &disks);
    assert!(found.written.contains(&late.id));
    assert_eq!(found.doubts.map(|doubts| doubts.whole), Some(3));
}

#[test]
fn dissent_r919_from_peers_that_have_forgotten_a_checkpoint() {
    assert_fork_is_seen_after_backups(2);
}

#[test]
fn rescue_r917_sees_two_states_of_one_generation() {
    assert_fork_is_seen_after_backups(1);
}

/// Two replicas have forgotten a checkpoint. They make this many backups, and then another
/// checkpoint.
fn assert_fork_is_seen_after_backups(backups: u64) {
    let (world, _) = World::with_client(&ALL);
    let (intact, _) = after_checkpoint(&world, &world.keys, 0);
    let forgetful = |replica| after_checkpoint(&world, &world.keys.at(backups), replica).0;
    let disks = [intact, forgetful(1), forgetful(2)];
    assert!(try_rescue(&world, &world.keys.configuration, &disks[1..]).is_ok());
    assert!(try_rescue(&world, &world.keys.configuration, &disks).is_err());
}

#[test]
fn dissent_r919_counts_an_old_copy_of_the_own_disk() {
    let (mut world, client) = World::with_client(&ALL);
    let old = [0, 1].map(|replica| {
        let signer = &world.keys.replicas[usize::from(replica)];
        sign_snapshot(signer, FileId::of(&[]), Some(wal_of(&world, replica)))
    });
    world.out(&client, 1, task(1), &ALL);
    let mut intact = disk(&world, 0);
    for writer in intact.log.iter_mut().flat_map(|log| &mut log.writer) {
        writer.peers.remove(&ReplicaId(0));
    }
    let dissents = |merged: &[SignedBytes]| {
        let (newer, _) = after_merge(&world, &world.keys, 2, merged.to_vec());
        try_rescue(&world, &world.keys.configuration, &[intact.clone(), newer]).is_err()
    };
    assert!(!dissents(&old[1..]));
    assert!(dissents(&old));
}
