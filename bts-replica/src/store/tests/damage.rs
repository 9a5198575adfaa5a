//! Damage is reported or loses nothing, and causes no panic. The exception is the end of a log that
//! was not closed: damage there can look like a crash, and is cut off.

use std::collections::BTreeSet;
use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use super::*;

type Files = BTreeMap<String, Vec<u8>>;

/// A closed store with files of each kind, and its records.
struct Sample {
    files: Files,
    closed: Vec<u8>,
    found: Vec<u64>,
    /// The files of the write-ahead log. The directory may contain others.
    needed: BTreeSet<String>,
    /// The records without the last batch.
    before: Vec<u64>,
    /// The file that was written last, and where its last batch begins.
    tail: (String, usize),
}

fn sample() -> Sample {
    let dir = directory();
    let mut store = open(dir.path()).expect("a new store");
    for number in 1..200_u64 {
        let mut batch = batch([number], 900);
        let dead = number.checked_sub(10).filter(|dead| dead % 8 != 0);
        batch.obsolete = dead.into_iter().map(Lsn).collect();
        put(&mut store, batch);
    }
    let before = numbers(&mut store).expect("intact");
    let begin = store.end();
    store.write(batch([200], 900)).expect("it fits");
    let found = numbers(&mut store).expect("intact");
    let tail = (store.tail_name(), begin);
    let needed = store.names();
    store.close().expect("closed");
    let files = files(dir.path());
    for kind in ["log-", "kept-"] {
        let count = needed.iter().filter(|name| name.starts_with(kind)).count();
        assert!(count > 0, "{needed:?}");
    }
    Sample {
        closed: fs::read(dir.path().join("closed")).expect("it is there"),
        files,
        found,
        needed,
        before,
        tail,
    }
}

/// Creates a directory with these files. `closed` is `None` if the store was not closed.
fn restore(files: &Files, closed: Option<&[u8]>) -> tempfile::TempDir {
    let dir = directory();
    for (name, bytes) in files {
        fs::write(dir.path().join(name), bytes).expect("written");
    }
    if let Some(closed) = closed {
        fs::write(dir.path().join("closed"), closed).expect("written");
    }
    dir
}

/// Returns the numbers of the records, or `None` if the store is refused.
fn read(dir: &Path) -> Option<Vec<u64>> {
    let checked = DiskStore::inspect(dir).and_then(|(mut store, _)| numbers(&mut store));
    let mut store = match DiskStore::open(dir, &identity()) {
        Ok((store, _)) => store,
        Err(error) => {
            assert!(checked.is_err(), "`inspect` and `open` agree");
            return refused(&error);
        }
    };
    match numbers(&mut store) {
        Ok(found) => {
            assert_eq!(checked.expect("`inspect` and `open` agree"), found);
            Some(found)
        }
        Err(error) => refused(&error),
    }
}

fn refused(error: &StoreError) -> Option<Vec<u64>> {
    match error {
        StoreError::Damaged { .. } => None,
        other => panic!("an unexpected kind of error: {other}"),
    }
}

/// A flipped bit is reported or changes no record. If the store was not closed, it may also lose
/// the last batch.
#[test]
fn damage_of_any_byte_is_noticed_or_harmless() {
    let sample = sample();
    let places: Vec<(&String, usize)> = sample
        .files
        .iter()
        .flat_map(|(name, bytes)| (0..bytes.len()).map(move |place| (name, place)))
        .filter(|(_, place)| *place < 200 || place % 61 == 0)
        .step_by(if cfg!(debug_assertions) { 7 } else { 1 })
        .collect();
    let (next, noticed) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let work = || {
        while let Some((name, place)) = places.get(next.fetch_add(1, Ordering::Relaxed)) {
            let mut files = sample.files.clone();
            let bytes = files.get_mut(*name).expect("it is there");
            bytes[*place] ^= 1 << (place % 8);
            for closed in [Some(&*sample.closed), None] {
                let dir = restore(&files, closed);
                let is_last = **name == sample.tail.0 && *place >= sample.tail.1;
                match read(dir.path()) {
                    Some(found) if found == sample.found => {}
                    Some(found) => {
                        let may_be_cut = closed.is_none() && is_last && found == sample.before;
                        assert!(may_be_cut, "byte {place} of {name} was changed");
                    }
                    None => drop(noticed.fetch_add(1, Ordering::Relaxed)),
                }
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(work);
        }
    });
    let noticed = noticed.into_inner();
    assert!(noticed > places.len(), "only {noticed} of {}", places.len());
}

/// The end of the last file may be missing if the store was not closed, because it may not have
/// been durable.
#[test]
fn damage_of_a_truncated_file_is_noticed() {
    let sample = sample();
    for (name, bytes) in &sample.files {
        let is_tail = *name == sample.tail.0;
        for keep in (0..bytes.len()).step_by(1777).chain([1, bytes.len() - 1]) {
            for closed in [Some(&*sample.closed), None] {
                let mut files = sample.files.clone();
                files.get_mut(name).expect("it is there").truncate(keep);
                let dir = restore(&files, closed);
                let Some(found) = read(dir.path()) else {
                    continue;
                };
                let is_prefix = sample.found.starts_with(&found);
                let may_be_cut = closed.is_none() && is_tail && is_prefix;
                assert!(
                    found == sample.found || may_be_cut,
                    "{keep} bytes of {name}"
                );
            }
        }
    }
}

#[test]
fn damage_of_missing_or_swapped_files_is_noticed() {
    let sample = sample();
    let Sample { needed, .. } = &sample;
    assert!(needed.len() > 3, "{needed:?}");
    for name in sample.files.keys() {
        let mut files = sample.files.clone();
        files.remove(name);
        for closed in [Some(&*sample.closed), None] {
            let dir = restore(&files, closed);
            match read(dir.path()) {
                Some(found) => {
                    assert!(!needed.contains(name), "{name} is missing");
                    assert_eq!(found, sample.found);
                }
                None => assert!(needed.contains(name), "{name} is not needed"),
            }
        }
    }
    for one in needed {
        for other in needed.iter().filter(|other| *other > one) {
            let mut files = sample.files.clone();
            files.insert(one.clone(), sample.files[other].clone());
            files.insert(other.clone(), sample.files[one].clone());
            let dir = restore(&files, None);
            assert_eq!(read(dir.path()), None, "{one} and {other}");
        }
    }
}

/// The file `closed` must be intact, and belong to the current log.
#[test]
fn damage_of_a_closed_file_from_another_run_is_noticed() {
    let dir = directory();
    let mut store = open(dir.path()).expect("a new store");
    put(&mut store, batch(1..5, 500));
    store.close().expect("closed");
    let state = |dir: &Path| {
        let closed = fs::read(dir.join("closed")).expect("it is there");
        (files(dir), closed)
    };
    let (old, closed_before) = state(dir.path());
    let mut store = open(dir.path()).expect("it was closed");
    put(&mut store, batch([13], 500));
    store.close().expect("closed");
    let (new, closed) = state(dir.path());
    for (log, closed) in [(&old, &closed), (&new, &closed_before)] {
        let dir = restore(log, Some(closed));
        assert_eq!(
            read(dir.path()),
            None,
            "the log and `closed` are from different runs"
        );
    }
    let dir = restore(&Files::new(), Some(&closed));
    let error = open(dir.path())
        .expect_err("the write-ahead log is missing")
        .to_string();
    assert!(error.contains("the write-ahead log is missing"), "{error}");
    assert!(error.contains("docs/recovering.md"), "{error}");
    let dir = restore(&new, Some(b"something else"));
    assert_eq!(read(dir.path()), None, "`closed` was altered");
}
