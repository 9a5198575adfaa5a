//! Tests of `thesis`.

use std::fs;
use std::path::Path;
use std::process::Command;

use bts_client::text::parse_tuples;
use bts_client::{Client, Config, template, to_tuple};

use crate::support::{RealCluster, run, succeed, text};

/// Returns the command with short files.
fn thesis(directory: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_thesis"));
    for (name, tuples) in [
        ("correct", "[[1, 2], [2, 3], [3, 4]]"),
        ("faulty", "[[7, 8], [8, 9]]"),
    ] {
        fs::write(directory.join(name), tuples).expect("a writable directory");
        command.args([&format!("--{name}"), name]);
    }
    command.current_dir(directory);
    command
}

/// The short timeout applies only to reads with 2 to 4 faulty replicas. No assertion needs them to
/// end.
#[test]
fn thesis_is_right_with_one_faulty_replica_and_shows_the_losses_with_more() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let shown = succeed(thesis(directory.path()).args(["--timeout", "500"]));
    for part in [
        "0      |   ?   ?   ?   ? | 100 100 100 100 | 100 100 100 100 | 100 100 100 100\n",
        "1      | 100 100 100   ? | 100 100 100 100 | 100 100 100 100 | 100 100 100 100\n",
        "3      | 100   0   0   ? |",
        "wrong file  5 faulty  safety    out 3 lost, rd 3 false None, in 3 false None, absent 2 invented\n",
        "all win     2 faulty  liveness  rd 3 no answer, absent 2 no answer",
        "all win     5 faulty  safety    rd 3 false None, in 3 taken twice, absent 2 invented\n",
    ] {
        assert!(shown.contains(part), "{part} in {shown}");
    }
    let has_line = |start: &str, part: &str| {
        let mut lines = shown.lines();
        lines.any(|line| line.starts_with(start) && line.contains(part))
    };
    assert!(has_line("all win     2 faulty", "taken twice"), "{shown}");
    assert!(has_line("all lose    4 faulty", "3 lost"), "{shown}");

    // The figure has the six recorded points of the thesis, and one in the legend.
    let svg = fs::read_to_string(directory.path().join("thesis.svg")).expect("the figure");
    assert_eq!(svg.matches("<circle").count(), 7);
}

#[tokio::test]
async fn thesis_measures_a_real_cluster_despite_leftovers_and_cleans_up() {
    let cluster = RealCluster::start(5, 1);
    let config = Config::load(cluster.config()).expect("the settings");
    let client = Client::start(config.with_timeout(None)).expect("a client");
    let space = client.space("thesis").expect("a name");
    for leftover in [(1, 2), (1, 2), (7, 8)] {
        space.out(leftover).await.expect("a quorum");
    }
    let directory = tempfile::tempdir().expect("a temporary directory");
    assert_eq!(
        succeed(
            thesis(directory.path())
                .arg("--config")
                .arg(cluster.config())
        ),
        "out     100 %  3 right\nrd      100 %  3 right\nin      100 %  3 right\nabsent  100 %  2 right\n"
    );
    let left = space.rdp(template![_, _]).await.expect("a quorum");
    assert_eq!(left, None);
    client.close().await;
}

#[test]
fn thesis_default_files_are_those_of_the_thesis() {
    for (file, range) in [
        (include_str!("../../src/bin/thesis/correct.json"), 0..50),
        (include_str!("../../src/bin/thesis/faulty.json"), 50..100),
    ] {
        let tuple = |i| to_tuple(&(i, i + 1, i + 2, i + 3, i + 4)).expect("a tuple");
        assert_eq!(parse_tuples(file), Ok(range.map(tuple).collect()));
    }
}

#[test]
fn thesis_refuses_bad_files() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    for (tuples, error) in [
        ("[[1, 2]", "error: faulty: "),
        ("[]", "error: faulty: the file has no tuples"),
        ("[[1, 2]]", "error: all tuples must differ"),
    ] {
        let mut command = thesis(directory.path());
        fs::write(directory.path().join("faulty"), tuples).expect("a writable directory");
        let output = run(&mut command);
        assert_eq!(output.status.code(), Some(1));
        assert!(text(&output.stderr).starts_with(error), "{output:?}");
    }
}
