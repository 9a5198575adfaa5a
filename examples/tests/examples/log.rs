//! Tests of `log`. The program checks the log itself, so one test shows that its check can fail.

#[path = "../../src/bin/log/check.rs"]
mod check;

use std::process::Command;

use crate::support::{RealCluster, run, succeed, text};

fn log(arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_log"));
    command.args(arguments.split(' '));
    command
}

/// Returns the numbers in each line that begins with this label.
fn figures(shown: &str, label: &str) -> Vec<Vec<u64>> {
    let numbers = |line: &str| line.split(' ').flat_map(str::parse).collect();
    let lines = shown.lines().filter(|line| line.starts_with(label));
    lines.map(numbers).collect()
}

#[test]
fn log_is_complete_with_crashed_and_with_lying_replicas() {
    let shown = succeed(&mut log("--values 100"));
    assert!(
        shown.contains("have crashed\n") && shown.contains("lie\n"),
        "{shown}"
    );
    assert_eq!(figures(&shown, "checked:"), [[100], [100]], "{shown}");
    // Each run has over 10,000 messages, so the chance that the network drops none is below 1e-8.
    let faults = figures(&shown, "network:").concat();
    assert!(faults.len() == 8 && !faults.contains(&0), "{shown}");
}

#[test]
fn log_runs_twice_on_a_real_cluster_with_a_liar_and_a_killed_replica() {
    let mut cluster = RealCluster::start(7, 1);
    cluster.kill(0);
    for _ in 0..2 {
        let shown = succeed(log("--values 20 --config").arg(cluster.config()));
        assert_eq!(figures(&shown, "checked:"), [[20]], "{shown}");
        assert_ne!(figures(&shown, "rounds:")[0][0], 0, "{shown}");
    }
}

#[test]
fn log_refuses_bad_input_without_a_panic() {
    for (arguments, code) in [
        ("--proposers 0", 2),
        ("--loss 1001", 2),
        ("--failure lying --config missing.toml", 2),
        ("--config missing.toml", 1),
    ] {
        let output = run(&mut log(arguments));
        assert_eq!(output.status.code(), Some(code), "{arguments}");
        assert!(text(&output.stderr).starts_with("error: "), "{arguments}");
    }
}

#[test]
fn log_check_finds_each_kind_of_violation() {
    let (a, b, c) = ((0, 'a'), (1, 'b'), (2, 'c'));
    let appended = [vec![a, c], vec![b]];
    assert_eq!(check::check(&appended, &[vec![a, b, c]]), Ok(()));
    for (violation, history) in [
        ("lost value", vec![a, b]),
        ("value twice", vec![a, b, c, (3, 'c')]),
        ("other order", vec![a, (1, 'c'), (2, 'b')]),
    ] {
        let histories = [vec![a, b, c], history];
        assert!(check::check(&appended, &histories).is_err(), "{violation}");
    }
    for (violation, appended) in [
        ("gap", [vec![a], vec![c]]),
        ("index twice", [vec![a], vec![(0, 'b')]]),
        ("order of a proposer", [vec![b, a], vec![]]),
    ] {
        assert!(check::check(&appended, &[]).is_err(), "{violation}");
    }
}
