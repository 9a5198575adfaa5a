//! Tests of restores.

use bts_core::key;
use bts_core::reconfiguration::{RestoreError, restore};
use bts_core::time::Span;
use bts_test_signing::Keys;
use bts_test_signing::archives::{InitialState, MemoryFiles};

use crate::keys::unwritten;
use crate::merge::merge_logs;
use crate::signed_messages::{lease_of, task};
use crate::support::{ALL, Plan, World};

/// 1 January 2027, in seconds since 1970.
const NOW: u64 = 1_798_761_600;

/// Returns the backup of a cluster with a tuple, a key at index 0, and a held lock at index 1.
fn backup() -> (Keys, MemoryFiles) {
    let (mut world, client) = World::with_client(&ALL);
    world.out(&client, 1, task(1), &ALL);
    for (index, attributes) in [(0, None), (1, lease_of(client.at.key, 15_000))] {
        world.submit(
            &client,
            &client.put(&unwritten(index), index, attributes),
            &ALL,
        );
    }
    let merged = merge_logs(&world, &[]);
    let genesis = merged.unforgotten(&world.keys.configuration).genesis;
    (world.keys.after_checkpoint(genesis), merged.files)
}

fn restored(seconds: u64) -> Result<World, RestoreError> {
    let ((saved, backup), files) = (backup(), MemoryFiles::default());
    let genesis = restore(
        &saved.configuration,
        Span::from_millis(seconds * 1000),
        &[],
        &backup,
        &files,
    )?;
    let keys = saved.after_checkpoint(genesis);
    let records = files.initial_records(&keys.configuration);
    let initial = InitialState { genesis, records };
    Ok(World::with_keys(
        Plan::default(),
        keys,
        Some((&initial, &[])),
    ))
}

#[test]
fn restore_r913_keeps_data_and_ends_leases() {
    let mut world = restored(NOW).expect("a backup");
    let client = world.client(1);
    assert_eq!(world.replica(0).present_contents().count(), 2);
    let versions = [0, 1].map(|index| world.get(&client, 0, &unwritten(index)));
    let [Some(value), Some(lock)] = versions else {
        panic!("the replica waits");
    };
    let micros_since_2026 = 365 * 86_400 * 1_000_000;
    assert!(value.0.version() > micros_since_2026);
    assert_eq!(lock.1, key::UNWRITTEN);
}

#[test]
fn restore_r913_outruns_the_cluster_of_an_earlier_restore() {
    let [mut first, mut second] = [NOW, NOW + 180].map(|now| restored(now).expect("a backup"));
    let client = first.client(1);
    let old = first.get(&client, 0, &unwritten(0)).expect("a version");
    let take = client.put(&old, 2, None);
    let (written, _) = first.submit(&client, &take, &ALL);
    let client = second.client(1);
    let (new, _) = second.get(&client, 0, &unwritten(0)).expect("a version");
    assert!(new.version() > written.version());
    assert!(second.keys.verifier.take(take).is_err());
    assert_eq!(restored(1).err(), Some(RestoreError::Clock));
}
