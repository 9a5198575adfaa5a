//! Tests of the store: it keeps what was synced, and reports damage.

mod changes;
mod crash;
mod damage;
mod full_disk;
mod life;
mod salvage;
pub(super) mod sim;
mod torn;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bts_core::crypto::sign::{BatchSignature, SignedBytes};
use bts_core::hash::Digest;
use bts_core::ids::{ClusterId, Lsn, PublicKey, ReplicaId};
use bts_core::replica::Record;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::format::SegmentId;
use super::locked_dir::LockedDir;
use super::{DiskStore, Store, StoreError, StoreIdentity, WriteBatch};

use sim::Sim;

fn identity() -> StoreIdentity {
    StoreIdentity {
        terms: (1, Digest([5; 32])),
        cluster: ClusterId([1; 32]),
        configuration: Digest([2; 32]),
        replica: ReplicaId(3),
        key: PublicKey([4; 32]),
    }
}

/// Returns a record of at least 8 bytes that differs from those with other numbers.
fn record(number: u64, length: usize) -> Record {
    let mut payload = vec![0; length.max(8)];
    payload[..8].copy_from_slice(&number.to_be_bytes());
    // Random bytes take as much disk space as they have.
    SmallRng::seed_from_u64(number).fill_bytes(&mut payload[8..]);
    let signed = SignedBytes {
        payload,
        signer: PublicKey([5; 32]),
        signature: BatchSignature {
            of_root: [6; 64],
            path: Vec::new(),
        },
    };
    Record::Entry(signed, None)
}

fn open(dir: &Path) -> Result<DiskStore, StoreError> {
    let (mut store, _) = DiskStore::open(dir, &identity())?;
    store.replay(&mut |log| log.for_each(drop))?;
    Ok(store)
}

/// Opens a store in a simulated file system.
fn open_in(sim: &Sim, lock: &Path) -> Result<DiskStore, StoreError> {
    let dir = LockedDir::create_and_lock(lock).expect("it is not locked");
    let (mut store, _) = DiskStore::open_in(dir, Arc::new(sim.clone()), &identity())?;
    store.replay(&mut |log| log.for_each(drop))?;
    Ok(store)
}

/// Creates a directory in memory if possible, because the tests need many.
fn directory() -> tempfile::TempDir {
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    dir.expect("a directory")
}

/// Returns the numbers of all records, after checking that each has the right content.
fn numbers(store: &mut DiskStore) -> Result<Vec<u64>, StoreError> {
    let mut found = Vec::new();
    let count = store.replay(&mut |log| {
        for (lsn, read) in log {
            let Record::Entry(signed, _) = &read else {
                panic!("another kind of record");
            };
            assert_eq!(read, record(lsn.0, signed.payload.len()));
            found.push(lsn.0);
        }
    })?;
    assert_eq!(count, found.len() as u64);
    Ok(found)
}

fn batch(numbers: impl IntoIterator<Item = u64>, length: usize) -> WriteBatch {
    let record = |number| (Lsn(number), record(number, length));
    WriteBatch {
        records: numbers.into_iter().map(record).collect(),
        ..WriteBatch::default()
    }
}

/// Writes a batch, and does a part of the background work.
fn put(store: &mut DiskStore, batch: WriteBatch) {
    store.write(batch).expect("it fits");
    store.maintain().expect("it fits");
}

/// Returns the files of the write-ahead log, with their contents.
fn files(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let entries = std::fs::read_dir(dir).expect("it is there");
    let names = entries.map(|entry| entry.expect("it is there").file_name());
    let names = names.map(|name| name.into_string().expect("UTF-8"));
    let is_log = |name: &String| SegmentId::of_name(name).is_some();
    names
        .filter(is_log)
        .map(|name| {
            (
                name.clone(),
                std::fs::read(dir.join(name)).expect("it is there"),
            )
        })
        .collect()
}

fn obsolete(numbers: impl IntoIterator<Item = u64>) -> WriteBatch {
    WriteBatch {
        obsolete: numbers.into_iter().map(Lsn).collect(),
        ..WriteBatch::default()
    }
}
