//! Tests of the command `bts-certs`: output, files and exit codes.

use std::process::{Command, Output};

use tempfile::TempDir;

#[test]
fn command_cluster_prints_names_roles_and_keys_and_show_agrees() {
    let directory = directory();
    let made = run(&directory, "cluster lab --replicas 2 --clients alice,bob");
    assert_eq!(made.status.code(), Some(0), "{made:?}");
    let lines: Vec<Vec<String>> = text(&made.stdout)
        .lines()
        .map(|line| line.split(' ').map(String::from).collect())
        .collect();
    let names: Vec<_> = lines
        .iter()
        .map(|l| (l[0].as_str(), l[1].as_str()))
        .collect();
    let expected = [
        ("replica-0", "replica"),
        ("replica-1", "replica"),
        ("alice", "client"),
        ("bob", "client"),
        ("operator", "client"),
    ];
    assert_eq!(names, expected);
    for line in lines {
        assert_eq!(line[2].len(), 64);
        let shown = text(&run(&directory, &format!("show lab/{}.crt", line[0])).stdout);
        assert!(shown.contains(&format!("key:    {}", line[2])), "{shown}");
    }
}

#[test]
fn command_bad_input_exits_2_and_names_the_cause() {
    let directory = directory();
    assert_eq!(
        run(&directory, "cluster office --replicas 1").status.code(),
        Some(0)
    );
    std::fs::write(directory.path().join("junk"), "junk").expect("written");
    for (line, cause) in [
        ("cluster office --replicas 1", "--force"),
        (
            "cluster new --replicas 1 --clients ../x",
            "not a valid name",
        ),
        (
            "cluster new --replicas 1 --clients replica-0",
            "too similar",
        ),
        ("cluster new --replicas 1 --clients a,a", "too similar"),
        ("cluster new --replicas 1 --operators=", "not a valid name"),
        ("show junk", "no PEM block (-----BEGIN CERTIFICATE-----)"),
        ("frobnicate", "frobnicate"),
    ] {
        expect_failure(&directory, line, 2, cause);
    }
}

#[test]
fn command_failure_exits_1_and_names_the_file() {
    let directory = directory();
    std::fs::write(directory.path().join("file"), "").expect("written");
    for (line, cause) in [
        ("show nowhere.crt", "nowhere.crt"),
        ("cluster file --replicas 1", "cannot write file"),
    ] {
        expect_failure(&directory, line, 1, cause);
    }
}

fn run(directory: &TempDir, line: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_bts-certs"));
    command.args(line.split(' ')).current_dir(directory);
    command.output().expect("the command runs")
}

/// Checks the exit code of a command, and that its message names the cause.
#[track_caller]
fn expect_failure(directory: &TempDir, line: &str, code: i32, cause: &str) {
    let done = run(directory, line);
    assert_eq!(done.status.code(), Some(code), "{line}: {done:?}");
    let message = text(&done.stderr);
    assert!(message.contains(cause), "{line}: {message}");
    assert!(!message.contains("panicked"));
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn directory() -> TempDir {
    tempfile::tempdir().expect("a temporary directory")
}
