//! Tests of opening, using and closing stores.

use std::collections::BTreeSet;
use std::fs;

use bts_core::ids::Incarnation;
use bts_core::peer_wals::KnownWal;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::store::StateAtOpen;

#[test]
fn store_opened_again_has_what_was_written() {
    let dir = directory();
    let path = dir.path().join("deep/data");
    let (mut store, found) = DiskStore::open(&path, &identity()).expect("a new store");
    assert_eq!(found, StateAtOpen::Created);
    assert!(!store.is_accepted() && store.peers().is_empty());
    let incarnation = store.incarnation();
    assert_eq!(numbers(&mut store).expect("nothing"), [0; 0]);
    let known = KnownWal {
        incarnation: Incarnation(7),
        position: Lsn(8),
        run: None,
        witnessed: Lsn(0),
    };
    let first = WriteBatch {
        peers: Some([(ReplicaId(1), known)].into()),
        ..batch(1..=3, 100)
    };
    assert_eq!(store.write(first).expect("it fits"), Some(Lsn(3)));
    let accepted = WriteBatch {
        accepted: true,
        ..WriteBatch::default()
    };
    assert_eq!(store.write(accepted).expect("it fits"), Some(Lsn(3)));
    // Many records at once, and a very long one.
    store.write(batch(4..=1000, 300)).expect("it fits");
    store.write(batch([1001], 200_000)).expect("it fits");
    store.write(batch([1002], 20)).expect("it fits");
    store.close().expect("closed");
    let (mut store, found) = DiskStore::open(&path, &identity()).expect("it was closed");
    assert_eq!(found, StateAtOpen::Clean);
    assert!(store.is_accepted());
    assert_eq!(store.peers()[&ReplicaId(1)], known);
    assert_eq!(store.incarnation(), incarnation);
    let expected: Vec<u64> = (1..=1002).collect();
    assert_eq!(numbers(&mut store).expect("intact"), expected);
    drop(store);
    let (mut store, found) = DiskStore::open(&path, &identity()).expect("it was dropped");
    assert_eq!(found, StateAtOpen::Unclean);
    assert_eq!(numbers(&mut store).expect("intact"), expected);
}

#[test]
fn store_a8_remembers_which_run_wrote_each_record() {
    let dir = directory();
    let mut expected = None;
    for (peer, records) in (1..).zip([1..=3, 4..=1000, 1001..=1002]) {
        let witnesses = vec![ReplicaId(peer)];
        drop(open(dir.path()).expect("a run without records"));
        let mut store = open(dir.path()).expect("it is intact");
        let wal = store.wal();
        let history = expected.get_or_insert(wal.history.clone());
        assert_eq!(wal.history, *history);
        history.extend(wal.run, Lsn(*records.end()), &witnesses);
        for record in records {
            let batch = WriteBatch {
                witnesses: witnesses.clone(),
                ..batch([record], 300)
            };
            store.write(batch).expect("it fits");
        }
        assert_eq!(store.wal().history, *history);
    }
}

#[test]
fn store_is_for_one_process() {
    let dir = directory();
    let store = open(dir.path()).expect("a new store");
    let error = open(dir.path()).expect_err("it is in use").to_string();
    let process = format!("in use by process {}", std::process::id());
    assert!(error.contains(&process), "{error}");
    store.close().expect("closed");
    open(dir.path()).expect("it is free again");
}

#[test]
fn store_reports_a_data_dir_that_is_not_a_directory() {
    let dir = directory();
    let file = dir.path().join("file");
    fs::write(&file, "").expect("written");
    let error = open(&file).expect_err("a file").to_string();
    assert!(error.contains("`data_dir` must be a directory"), "{error}");
    let error = open(&file.join("below"))
        .expect_err("in a file")
        .to_string();
    assert!(error.contains("`data_dir` must be a directory"), "{error}");
}

#[test]
fn store_is_created_again_after_an_interrupted_creation() {
    let dir = directory();
    fs::write(dir.path().join("log.new"), "half").expect("written");
    open(dir.path()).expect("it is created again");
}

/// After random batches and restarts, the store contains all live records in order, and none that
/// was never written.
#[test]
fn store_keeps_live_records_across_random_batches_and_restarts() {
    for seed in 0..if cfg!(debug_assertions) { 2 } else { 6 } {
        let mut rng = StdRng::seed_from_u64(seed);
        let dir = directory();
        let mut store = open(dir.path()).expect("a new store");
        let mut live = BTreeSet::new();
        let mut next = 1;
        for _ in 0..400 {
            let count = rng.random_range(0..40);
            let mut batch = batch(next..next + count, rng.random_range(8..3000));
            live.extend(next..next + count);
            next += count;
            // Older records become obsolete more often, and some are reported twice.
            let bound = rng.random_range(0..=next);
            let share = rng.random_range(0.0..1.0);
            let dead: Vec<u64> = live.range(..bound).copied().collect();
            let dead = dead.into_iter().filter(|_| rng.random_bool(share));
            batch.obsolete = dead.map(Lsn).collect();
            batch.obsolete.push(Lsn(rng.random_range(0..next)));
            batch.obsolete.iter().for_each(|lsn| {
                live.remove(&lsn.0);
            });
            put(&mut store, batch);
            if rng.random_bool(0.05) {
                if rng.random_bool(0.5) {
                    store.close().expect("closed")
                } else {
                    drop(store)
                }
                store = open(dir.path()).expect("intact");
                check(&mut store, &live, next);
                let dead = (1..next).filter(|number| !live.contains(number));
                store.write(obsolete(dead)).expect("it fits");
            }
        }
        check(&mut store, &live, next);
    }
}

fn check(store: &mut DiskStore, live: &BTreeSet<u64>, next: u64) {
    let found = numbers(store).expect("intact");
    assert!(found.is_sorted_by(|one, other| one < other));
    assert!(found.iter().all(|number| (1..next).contains(number)));
    let found: BTreeSet<u64> = found.into_iter().collect();
    let lost: Vec<_> = live.difference(&found).collect();
    assert!(lost.is_empty(), "lost: {lost:?}");
}

/// If most records soon become obsolete, the store does not grow, even if some records between them
/// stay live. The last record is kept, so that the numbers also increase after a restart.
#[test]
fn store_does_not_grow_under_a_steady_load() {
    let dir = directory();
    let mut store = open(dir.path()).expect("a new store");
    let mut length = 0;
    for round in 0..3000_u64 {
        let first = 1 + round * 16;
        let mut batch = batch(first..first + 16, 200);
        let before = first.saturating_sub(64)..first.saturating_sub(48);
        let before = before.filter(|number| number % 400 != 1);
        batch.obsolete = before.map(Lsn).collect();
        put(&mut store, batch);
        if round == 1500 {
            length = log_bytes(dir.path());
        }
    }
    let totals = store.totals();
    assert!(totals.records < 3000 * 16 / 2, "{totals:?}");
    let grown = log_bytes(dir.path());
    assert!(grown <= length + length / 4, "from {length} to {grown}");
    put(&mut store, obsolete(1..=48_000));
    put(&mut store, obsolete([]));
    drop(store);
    let mut store = open(dir.path()).expect("intact");
    let found = numbers(&mut store).expect("intact");
    assert_eq!(found.last(), Some(&48_000));
}

fn log_bytes(dir: &Path) -> usize {
    files(dir).values().map(Vec::len).sum()
}

/// Snapshots and memory hold the records without compression, so the limit of the store must count
/// them so.
#[test]
fn store_compresses_records_but_counts_their_plain_length() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut store = open(dir.path()).expect("a new store");
    for first in (1..=200).step_by(10) {
        let records: Vec<_> = (first..first + 10)
            .map(|number| (Lsn(number), record(7, 1000)))
            .collect();
        let batch = WriteBatch {
            records,
            ..WriteBatch::default()
        };
        put(&mut store, batch);
    }
    let state = store.state().clone();
    let stored: u64 = state.complete_files.iter().map(|file| file.end).sum();
    assert!(state.bytes() > 200 * 1000 && stored < state.bytes() / 4);
    store.close().expect("it closes");
    let store = open(dir.path()).expect("it opens");
    assert_eq!(store.usage().bytes, state.bytes());
}
