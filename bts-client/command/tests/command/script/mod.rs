//! Runs the `bts` command against a cluster, and checks its output.

use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use crate::cluster::Cluster;

/// Runs each line in a shell, and checks its exit code and its output.
pub(crate) fn expect_script(lines: &[(&str, i32, &str)]) {
    let cluster = Cluster::start();
    for &(line, code, printed) in lines {
        println!("{line}");
        expect(&shell(&cluster, line), code, printed);
    }
}

/// Runs a script in the directory of the cluster, with `bts` in its path.
pub(crate) fn shell(cluster: &Cluster, script: &str) -> Output {
    let program = Path::new(env!("CARGO_BIN_EXE_bts"));
    Command::new("sh")
        .args(["-c", &format!("PATH=$0:$PATH; {script}")])
        .args(program.parent())
        .env("BTS_CONFIG", cluster.config_path("alice"))
        .current_dir(cluster.file(""))
        .output()
        .expect("there is a shell")
}

pub(crate) fn command(cluster: &Cluster, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_bts"));
    command
        .args(arguments)
        .env("BTS_CONFIG", cluster.config_path("alice"));
    command
}

pub(crate) fn bts(cluster: &Cluster, arguments: &[&str]) -> Output {
    command(cluster, arguments)
        .output()
        .expect("the command was built")
}

#[track_caller]
pub(crate) fn expect(output: &Output, code: i32, printed: &str) {
    let found = (output.status.code(), stdout(output));
    assert_eq!(
        found,
        (Some(code), printed.to_owned()),
        "{}",
        stderr(output)
    );
}

/// Returns how many replicas `bts status` shows as up to date.
pub(crate) fn up_to_date(cluster: &Cluster) -> usize {
    let shown = stdout(&bts(cluster, &["status"]));
    shown.matches("  up to date  ").count()
}

pub(crate) fn until(condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(
            began.elapsed() < Duration::from_secs(60),
            "the condition is still false after 60 s"
        );
    }
}

pub(crate) fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub(crate) fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}
