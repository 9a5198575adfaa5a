//! Tests of `peers`.

use std::fs;
use std::path::Path;
use std::process::Command;

use bts_examples::Result;
use bts_examples::workers::Worker;

use crate::support::{RealCluster, run, succeed, text};

const PEERS: &str = env!("CARGO_BIN_EXE_peers");
const VERIFIED: &str = "all 18 messages, once each and in the same order\n";

#[test]
fn peers_demo_survives_crashes_and_a_restart_of_the_cluster() {
    let shown = succeed(Command::new(PEERS).args(["demo", "--messages", "6"]));
    for part in [
        "-- restart all replicas\n",
        "ann: report: from bob: updates ",
        VERIFIED,
    ] {
        assert!(shown.contains(part), "{part} in {shown}");
    }
}

#[test]
fn peers_demo_runs_twice_on_a_real_cluster_with_a_liar() {
    let cluster = RealCluster::start(4, 1);
    for _ in 0..2 {
        let mut demo = Command::new(PEERS);
        demo.args(["demo", "--messages", "6", "--config"]);
        let shown = succeed(demo.arg(cluster.config()));
        assert!(shown.ends_with(VERIFIED), "{shown}");
    }
}

#[tokio::test]
async fn peers_receiver_completes_a_torn_line_and_refuses_a_foreign_file() -> Result {
    let directory = tempfile::tempdir()?;
    let cluster = RealCluster::start(4, 1);
    let (directory, settings) = (directory.path(), cluster.config());
    let start =
        |arguments| Worker::start_program(Path::new(PEERS), directory, &settings, arguments);
    let mut sender = start("send m --messages 3")?;
    sender.wait_for("waiting for 1").await?;
    start("receive r --count 3")?.finish().await?;
    sender.finish().await?;

    let file = directory.join("r.txt");
    fs::write(&file, "0 \"m-1\"\n1 \"m")?;
    start("receive r --count 3")?.finish().await?;
    assert_eq!(
        fs::read_to_string(&file)?,
        "0 \"m-1\"\n1 \"m-2\"\n2 \"m-3\"\n"
    );

    for foreign in ["my notes", "0 \"other\"\n", "\n\n\n\n"] {
        fs::write(&file, foreign)?;
        let mut receive = Command::new(PEERS);
        receive.args(["receive", "r", "--count", "3", "--config"]);
        let output = run(receive.arg(&settings).current_dir(directory));
        assert_eq!(output.status.code(), Some(1));
        assert!(text(&output.stderr).contains("r.txt: its last line is not from this group"));
        assert_eq!(fs::read_to_string(&file)?, foreign);
    }
    Ok(())
}

#[test]
fn peers_roles_say_how_to_get_a_cluster() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let output = run(Command::new(PEERS)
        .arg("echo")
        .current_dir(directory.path()));
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stderr).contains("start `peers cluster`"));
}
