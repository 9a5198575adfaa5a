//! `bts-replica check` counts the records of a store, and reports damage. It changes nothing.

mod common;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use bts_certs::deployment::settings_path;
use bts_client::{Client, Config, template};
use bts_core::replica::Replica;
use bts_replica::Durability;
use common::{Fixture, Running};

fn check(arguments: &[&Path]) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_bts-replica"));
    let output = command.arg("check").args(arguments).output();
    let output = output.expect("it starts");
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy(&said).into_owned();
    (output.status.code(), said)
}

/// Returns the file with the batches. The next segment is still empty.
fn the_log(data: &Path) -> std::path::PathBuf {
    let files = fs::read_dir(data).expect("it is there");
    let files = files.map(|file| file.expect("it is there").path());
    let starts = |file: &std::path::PathBuf| {
        fs::read(file).is_ok_and(|bytes| bytes.starts_with(b"bts log 8"))
    };
    files.into_iter().find(starts).expect("a log")
}

#[tokio::test]
async fn check_counts_what_a_replica_stored_and_notices_damage() {
    let rig = Fixture::new(1);
    let data = rig.path().join("data");
    let mut settings = rig.settings(0);
    settings.durability = Durability::Sync(data.clone());
    let running = Running::start_with(settings, Arc::default(), Replica::new);
    let config = Config::load(settings_path(rig.path(), "w1")).expect("good settings");
    let client = Client::connect(config).await.expect("it welcomes us");
    let jobs = client.space("jobs").expect("a name");
    for number in 0..5_u64 {
        jobs.out(("task", number)).await.expect("written");
    }
    let taken = jobs.inp(template!["task", ?u64]).await.expect("taken");
    assert!(taken.is_some());
    let (code, said) = check(&[&data]);
    assert_eq!(code, Some(1));
    assert!(said.contains("is in use by process"), "{said}");
    client.close().await;
    running.stop().expect("it ends well");

    let log = the_log(&data);
    let before = fs::read(&log).expect("it is there");
    let (code, said) = check(&[&data]);
    assert_eq!(code, Some(0), "{said}");
    // The content that was taken may be deleted already, and the decision forgotten.
    let counts = ["4 contents", "5 contents"];
    assert!(counts.iter().any(|count| said.contains(count)), "{said}");
    let config = settings_path(rig.path(), "replica-0");
    let (code, said) = check(&[&data, "--config".as_ref(), &config]);
    assert_eq!(code, Some(0), "{said}");
    assert!(said.contains("4 entries present"), "{said}");
    assert_eq!(fs::read(&log).expect("it is there"), before);

    let other = Fixture::new(1);
    let config = settings_path(other.path(), "replica-0");
    let (code, said) = check(&[&data, "--config".as_ref(), &config]);
    assert_eq!(code, Some(1));
    assert!(said.contains("holds the store of replica s0"), "{said}");
    // After a crash, this file is missing.
    fs::remove_file(data.join("closed")).expect("it is there");
    let (code, said) = check(&[&data]);
    assert_eq!(code, Some(0), "{said}");
    assert!(said.contains("not closed"), "{said}");
    let harmed: Vec<u8> = before.iter().map(|byte| byte ^ 1).collect();
    fs::write(&log, harmed).expect("the directory is ours");
    let (code, said) = check(&[&data]);
    assert_eq!(code, Some(1));
    assert!(said.contains("is damaged"), "{said}");
    let (code, said) = check(&[&rig.path().join("nowhere")]);
    assert_eq!(code, Some(1));
    assert!(said.contains("nowhere"), "{said}");
}
