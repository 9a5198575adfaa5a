//! Tests of `kv`.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use crate::support::{RealCluster, run, succeed, text};

/// Returns the command with a timeout that a busy machine does not reach.
fn kv(directory: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kv"));
    command.current_dir(directory).args(["--timeout", "60000"]);
    command
}

#[test]
fn kv_commands_keep_their_data_between_runs() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    for (command, answer) in [
        ("get k", "GET_OK k = (no value), timestamp 0\n"),
        ("put k one", "PUT_OK k = one, timestamp 1\n"),
        ("put k two --delay 600000", "PUT_OK k = two, timestamp 2\n"),
        ("get k", "GET_OK k = two, timestamp 2\n"),
    ] {
        assert_eq!(
            succeed(kv(directory.path()).args(command.split(' '))),
            answer
        );
    }
}

#[test]
fn kv_demo_reads_the_newest_value_or_refuses() {
    let mut demo = Command::new(env!("CARGO_BIN_EXE_kv"));
    let shown = succeed(demo.args(["demo", "--delay", "600000", "--timeout", "8000"]));
    for part in [
        "(replica 0 has timestamp 0, but the client has seen 2)\n",
        "GET_OK colour = blue, timestamp 2\n",
        "PUT_OK b = 2, timestamp 1\n",
        "TRY_OTHER_SERVER_OR_LATER colour: no quorum",
    ] {
        assert!(shown.contains(part), "{part} in {shown}");
    }
}

/// The program itself asserts that no read goes back in time.
#[test]
fn kv_menu_gives_each_concurrent_put_its_own_timestamp_on_a_real_cluster() {
    let (mut cluster, directory) = (
        RealCluster::start(4, 1),
        tempfile::tempdir().expect("a directory"),
    );
    let input = directory.path().join("input");
    let requests: String = (1..=8).map(|n| format!("put k {n} &\nget k &\n")).collect();
    fs::write(&input, requests + "wait\nget k\n").expect("a writable directory");
    let mut menu = kv(directory.path());
    menu.arg("--config").arg(cluster.config());
    let shown = succeed(menu.stdin(File::open(input).expect("the input")));
    let puts = shown.lines().filter(|line| line.starts_with("PUT_OK"));
    let mut timestamps: Vec<_> = puts.filter_map(|line| line.rsplit(' ').next()).collect();
    timestamps.sort_unstable();
    assert_eq!(
        timestamps,
        ["1", "2", "3", "4", "5", "6", "7", "8"],
        "{shown}"
    );
    assert!(shown.ends_with("timestamp 8\n"), "{shown}");

    cluster.kill(0);
    let mut get = kv(directory.path());
    get.args(["get", "k", "--config"]).arg(cluster.config());
    assert!(succeed(&mut get).ends_with("timestamp 8\n"));
}

#[test]
fn kv_reports_a_missing_file_without_a_panic() {
    let output = run(kv(Path::new(".")).args(["get", "k", "--config", "missing.toml"]));
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stderr).starts_with("error: "));
    assert!(text(&output.stderr).contains("missing.toml"));
}
