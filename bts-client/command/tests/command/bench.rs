//! Tests `bts bench` with real replicas.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use bts_client::{Client, Config};
use serde_json::Value;

fn bench(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_bts"))
        .arg("bench")
        .args(arguments)
        .output()
        .expect("the command was built")
}

#[test]
fn bench_leaves_nothing_in_a_given_cluster() {
    let cluster = crate::cluster::Cluster::start();
    let settings = cluster.config_path("alice");
    let bts = |arguments: &[&str]| {
        let output = Command::new(env!("CARGO_BIN_EXE_bts"))
            .args(arguments)
            .args(["--space", "measured"])
            .env("BTS_CONFIG", &settings)
            .output()
            .expect("the command was built");
        assert!(output.status.success(), "{}", stderr(&output));
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let quick = ["--seconds", "0.2", "--clients", "2", "--live", "10"];
    let table = bts(&[&["bench", "out", "swap", "--cluster"][..], &quick].concat());
    assert!(
        table.contains("running cluster") && table.contains("\nswap "),
        "{table}"
    );
    assert_eq!(bts(&["dump"]), "");
    #[cfg(unix)]
    {
        interrupt_bench(&settings);
        assert_eq!(bts(&["dump"]), "");
    }
}

/// An interrupted benchmark removes its live tuples.
#[cfg(unix)]
fn interrupt_bench(settings: &Path) {
    use rustix::process::{Pid, Signal, kill_process};
    let mut child = Command::new(env!("CARGO_BIN_EXE_bts"))
        .args(["bench", "tasks", "out", "--seconds", "600"])
        .args(["--cluster", "--space", "measured", "--live", "10"])
        .env("BTS_CONFIG", settings)
        .stdout(Stdio::piped())
        .spawn()
        .expect("the command was built");
    let output = child.stdout.take().expect("a pipe");
    let mut lines = BufReader::new(output).lines().map_while(Result::ok);
    assert!(lines.any(|line| line.starts_with("workload")));
    kill_process(Pid::from_child(&child), Signal::TERM).expect("it runs");
    let status = child.wait().expect("it is ours");
    assert_eq!(status.code(), Some(130));
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Each workload has its figures, and no files are left.
#[test]
fn bench_measures_all_requested_workloads() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let dir = directory.path().to_string_lossy().into_owned();
    let output = bench(&[
        "--dir",
        &dir,
        "--json",
        "--all",
        "--clients",
        "2x2",
        "--seconds",
        "0.3",
        "--live",
        "10",
    ]);
    assert!(output.status.success(), "{}", stderr(&output));
    let left = std::fs::read_dir(&dir).expect("it was just made").count();
    assert_eq!(left, 0, "the cluster is gone");
    let figures: Value = serde_json::from_slice(&output.stdout).expect("it is JSON");
    let workloads = figures["workloads"].as_array().expect("a list");
    assert_eq!(workloads.len(), 15, "{figures}");
    let has_name = |name: &str| workloads.iter().any(|one| one["name"] == name);
    assert!(has_name("hand-off"), "reports use the names of arguments");
    for one in workloads {
        let name = one["name"].as_str().expect("a name");
        assert!(one["p50_us"].as_f64() <= one["p99_us"].as_f64(), "{one}");
        // On a slow machine, the other workloads may complete no operation in this time.
        let is_quick = ["out", "rdp-hit", "rdp-miss"].contains(&name);
        assert!(one["ops"].as_u64() > Some(0) || !is_quick, "{one}");
    }
}

#[tokio::test]
async fn processes_show_the_log_of_a_replica_that_exits() -> Result<(), Box<dyn std::error::Error>>
{
    let files = bts_cluster::create_files(&bts_cluster::in_memory(1, &["alice"])?)?;
    let mut replicas = bts_cluster::Processes::start(files.path(), [0], |_| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_bts"));
        command.arg("nonsense");
        command
    })?;
    let client = Client::start(Config::load(files.path().join("alice.toml"))?)?;
    let message = replicas.wait_for(&client, 1).await.unwrap_err().to_string();
    assert!(
        message.contains("replica-0 ended") && message.contains("nonsense"),
        "{message}"
    );
    Ok(())
}
