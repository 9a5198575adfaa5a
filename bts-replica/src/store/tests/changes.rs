//! Another program deletes or changes the files of an open store.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

use super::*;
use crate::store::CheckedFiles;

/// Changes a file of the log. The second argument is an older content of the file.
type Accident = fn(&Path, &[u8]) -> io::Result<()>;

const ACCIDENTS: [(&str, Accident); 5] = [
    ("deleted", |file, _| fs::remove_file(file)),
    ("renamed", |file, _| {
        fs::rename(file, file.with_extension("old"))
    }),
    ("truncated", |file, _| {
        File::options().write(true).open(file)?.set_len(100)
    }),
    ("overwritten", |file, older| fs::write(file, older)),
    ("replaced", |file, older| {
        fs::remove_file(file)?;
        fs::write(file, older)
    }),
];

fn tail_of(store: &DiskStore, dir: &Path) -> PathBuf {
    dir.join(store.tail_name())
}

/// The accident hits the current segment, or with more batches a complete one. The store writes
/// another batch before the check, which makes a truncated segment long again.
#[test]
fn changed_file_is_found_by_the_next_check() {
    for (name, accident) in ACCIDENTS {
        for last in [5, 100] {
            let dir = directory();
            let mut store = open(dir.path()).expect("a new store");
            let log = store.durable_log();
            let mut checked = CheckedFiles::default();
            put(&mut store, batch([1], 700));
            let file = tail_of(&store, dir.path());
            let older = fs::read(&file).expect("it exists");
            for lsn in 2..=last {
                put(&mut store, batch([lsn], 700));
                log.check_changes(&mut checked).expect("intact");
            }
            accident(&file, &older).expect("a writable directory");
            put(&mut store, batch([last + 1], 700));
            let found = log.check_changes(&mut checked);
            assert!(found.is_err_and(|error| error.is_damage()), "{name} {last}");
        }
    }
}

/// The next segment and recycled ones hold no records, so their loss must not matter.
#[test]
fn deleted_spare_files_lose_no_later_record() {
    let dir = directory();
    let mut store = open(dir.path()).expect("a new store");
    let log = store.durable_log();
    let mut checked = CheckedFiles::default();
    for lsn in 1..=300 {
        let mut batch = batch([lsn], 700);
        batch.obsolete = vec![Lsn(lsn - 1)];
        put(&mut store, batch);
        for entry in fs::read_dir(dir.path()).expect("it exists") {
            let name = entry.expect("it exists").file_name();
            let name = name.into_string().expect("UTF-8");
            let is_spare = name.starts_with("log-") && !store.names().contains(&name);
            if is_spare || name.starts_with("recycled-") {
                fs::remove_file(dir.path().join(name)).expect("a writable directory");
            }
        }
        log.check_changes(&mut checked).expect("intact");
    }
    assert_eq!(numbers(&mut store).expect("intact").last(), Some(&300));
}

#[test]
fn deleted_directory_is_damage() {
    let dir = directory();
    let mut store = open(dir.path()).expect("a new store");
    fs::remove_dir_all(dir.path()).expect("a writable directory");
    let checked = store
        .durable_log()
        .check_changes(&mut CheckedFiles::default());
    assert!(checked.is_err_and(|error| error.is_damage()));
    assert!(store.disk_state().is_err_and(|error| error.is_damage()));
}
