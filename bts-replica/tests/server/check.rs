//! `bts-replica check` counts the records of a store, and reports damage. It changes nothing.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use crate::common::{Fixture, Running};
use bts_certs::deployment::settings_path;
use bts_client::{Client, Config, template};
use bts_core::replica::Replica;
use bts_replica::Durability;

fn check(arguments: &[&Path]) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_bts-replica"));
    let output = command.arg("check").args(arguments).output();
    let output = output.expect("it starts");
    let printed = [output.stdout, output.stderr].concat();
    let printed = String::from_utf8_lossy(&printed).into_owned();
    (output.status.code(), printed)
}

/// Returns the file with the batches. The next segment is still empty.
fn log_file(data: &Path) -> std::path::PathBuf {
    let files = fs::read_dir(data).expect("it is there");
    let files = files.map(|file| file.expect("it is there").path());
    let starts = |file: &std::path::PathBuf| {
        fs::read(file).is_ok_and(|bytes| bytes.starts_with(b"bts log 12"))
    };
    files.into_iter().find(starts).expect("a log")
}

#[tokio::test]
async fn check_counts_what_a_replica_stored_and_notices_damage() {
    let fixture = Fixture::new(1);
    let data = fixture.path().join("data");
    let mut settings = fixture.settings(0);
    settings.durability = Durability::Sync(data.clone());
    let running = Running::start_with(settings, Arc::default(), Replica::new);
    let config = Config::load(settings_path(fixture.path(), "w1")).expect("good settings");
    let client = Client::connect(config).await.expect("it connects");
    let jobs = client.space("jobs").expect("a name");
    for number in 0..5_u64 {
        jobs.out(("task", number)).await.expect("written");
    }
    let taken = jobs.inp(template!["task", ?u64]).await.expect("taken");
    assert!(taken.is_some());
    let (code, printed) = check(&[&data]);
    assert_eq!(code, Some(1));
    assert!(printed.contains("is in use by process"), "{printed}");
    client.close().await;
    running.stop().expect("it stops cleanly");

    let log = log_file(&data);
    let before = fs::read(&log).expect("it is there");
    let (code, printed) = check(&[&data]);
    assert_eq!(code, Some(0), "{printed}");
    // The content that was taken may be deleted already, and the decision garbage-collected.
    let counts = ["4 contents", "5 contents"];
    assert!(
        counts.iter().any(|count| printed.contains(count)),
        "{printed}"
    );
    let config = settings_path(fixture.path(), "replica-0");
    let (code, printed) = check(&[&data, "--config".as_ref(), &config]);
    assert_eq!(code, Some(0), "{printed}");
    assert!(printed.contains("4 entries present"), "{printed}");
    assert_eq!(fs::read(&log).expect("it is there"), before);

    let other = Fixture::new(1);
    let config = settings_path(other.path(), "replica-0");
    let (code, printed) = check(&[&data, "--config".as_ref(), &config]);
    assert_eq!(code, Some(1));
    assert!(
        printed.contains("holds the store of replica s0"),
        "{printed}"
    );
    // After a crash, this file is missing.
    fs::remove_file(data.join("closed")).expect("it is there");
    let (code, printed) = check(&[&data]);
    assert_eq!(code, Some(0), "{printed}");
    assert!(printed.contains("not closed"), "{printed}");
    let damaged: Vec<u8> = before.iter().map(|byte| byte ^ 1).collect();
    fs::write(&log, damaged).expect("the directory is ours");
    let (code, printed) = check(&[&data]);
    assert_eq!(code, Some(1));
    assert!(printed.contains("is damaged"), "{printed}");
    let (code, printed) = check(&[&fixture.path().join("nowhere")]);
    assert_eq!(code, Some(1));
    assert!(printed.contains("nowhere"), "{printed}");
}
