//! Tests of snapshots and initial states with many chunks.

use std::collections::BTreeSet;

use bts_core::ids::ReplicaId;
use bts_core::reconfiguration::{Manifest, MergeError};
use bts_core::replica::Record;
use bts_core::tuple::{Field, Tuple};
use bts_test_signing::archives::MemoryFiles;

use crate::merge::merge_stored;
use crate::support::{ALL, World};

const ENTRIES: usize = 2000;

/// Each replica lacks another entry. Two sessions have written the entries in turns.
#[test]
fn archives_r92_of_similar_replicas_share_their_chunks() {
    let (mut world, one) = World::with_client(&ALL);
    let clients = [one, world.client(2)];
    let entry = |n: usize| {
        let tuple = Tuple(vec![Field::Bytes(vec![n as u8; 10_000])]);
        Record::Entry(clients[n % 2].entry(n as u64, tuple), None)
    };
    let (all, files): (Vec<_>, _) = ((0..ENTRIES).map(entry).collect(), MemoryFiles::default());
    let named = ALL.map(|i| {
        let mut log = all.clone();
        log.remove(500 * usize::from(i));
        let options = world.options[usize::from(i)].clone();
        (ReplicaId(i), files.snapshot_of_log(options, &log))
    });
    let merged = merge_stored(&world, &named, &[], &files).expect("nobody lies");
    assert_eq!(BTreeSet::from_iter(&merged.written).len(), ENTRIES);
    assert_eq!(
        merged.unforgotten(&world.keys.configuration).records.len(),
        ENTRIES
    );
    let stored: usize = files.0.borrow().values().map(Vec::len).sum();
    assert!(
        stored < ENTRIES * 10_000 * 3 / 2,
        "five archives take {stored} bytes"
    );

    let chunks = Manifest::read(named[0].1, &files).expect("it is stored");
    let lost = chunks.all().nth(5).expect("many chunks");
    files.0.borrow_mut().remove(&lost.hash);
    let merged = merge_stored(&world, &named, &[], &files);
    assert!(
        matches!(merged, Err(MergeError::Unreadable(_))),
        "no entry may vanish"
    );
}
