//! `bts-replica check` counts the records of a store, and reports damage. It changes nothing.

use std::fs;
use std::path::Path;

use crate::common::{Fixture, Running, run};
use bts_client::template;
use bts_replica::Durability;

/// Returns the file with the batches. The next segment is still empty.
fn log_file(data: &Path) -> std::path::PathBuf {
    let files = fs::read_dir(data).expect("it is there");
    let files = files.map(|file| file.expect("it is there").path());
    let starts =
        |file: &std::path::PathBuf| fs::read(file).is_ok_and(|bytes| bytes.starts_with(b"bts log"));
    files.into_iter().find(starts).expect("a log")
}

#[tokio::test]
async fn check_counts_what_a_replica_stored_and_notices_damage() {
    let fixture = Fixture::new(1);
    let data = fixture.prepare_data_dir();
    let mut settings = fixture.settings(0);
    settings.durability = Durability::Sync(data.clone());
    let running = Running::real(settings);
    let client = fixture.real_client().await;
    let jobs = client.space("jobs").expect("a name");
    for number in 0..5_u64 {
        jobs.out(("task", number)).await.expect("written");
    }
    let taken = jobs.inp(template!["task", ?u64]).await.expect("taken");
    assert!(taken.is_some());
    run(&[&"check", &data], 1, "is in use by process");
    client.close().await;
    running.stop().expect("it stops cleanly");

    let log = log_file(&data);
    let before = fs::read(&log).expect("it is there");
    let printed = run(&[&"check", &data], 0, "intact");
    // The content that was taken may be deleted already, and the decision garbage-collected.
    let counts = ["4 contents", "5 contents"];
    assert!(
        counts.iter().any(|count| printed.contains(count)),
        "{printed}"
    );
    let with_settings = |of: &Fixture, code, text| {
        run(
            &[&"check", &data, &"--config", &of.file("replica-0")],
            code,
            text,
        )
    };
    with_settings(&fixture, 0, "4 entries present");
    assert_eq!(fs::read(&log).expect("it is there"), before);

    with_settings(&Fixture::new(1), 1, "the data of another replica");
    // After a crash, this file is missing.
    fs::remove_file(data.join("closed")).expect("it is there");
    run(&[&"check", &data], 0, "not closed");
    let damaged: Vec<u8> = before.iter().map(|byte| byte ^ 1).collect();
    fs::write(&log, damaged).expect("the directory is ours");
    run(&[&"check", &data], 1, "is damaged");
    run(&[&"check", &fixture.path().join("nowhere")], 1, "nowhere");
}
