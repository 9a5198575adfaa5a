//! The short forms of the long runs.

use std::process::Command;

use bts_tests::kit::short_or_long;

/// Runs a scenario, whose checker must pass. Returns its output.
fn run(arguments: &str) -> String {
    let mut command = Command::new(crate::NODE);
    let output = command.arg("run").args(arguments.split(' ')).output();
    let output = output.expect("the program was built");
    let shown = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{shown}");
    shown
}

#[test]
fn attack_fails_no_operation_of_a_correct_client() {
    let shown = run("attack recoveries --seconds 1");
    assert!(shown.contains("recoveries: "), "{shown}");
}

#[test]
fn away_replica_catches_up() {
    let shown = run("away --operations 500");
    assert!(!shown.contains("; 0 reports"), "{shown}");
}

#[test]
fn bench_runs_with_a_delay_and_a_slow_replica() {
    let shown = run("bench rdp-hit --delay 5 --slow --clients 1 --live 5 --seconds 0.2");
    assert!(shown.contains("\nrdp-hit "), "{shown}");
}

#[test]
fn crash_of_all_replicas_loses_and_duplicates_nothing() {
    let shown = run("crash --cycles 10 --round 5");
    assert!(shown.contains("10 cycles, nothing lost"), "{shown}");
}

#[test]
fn farm_every_task_has_one_outcome_although_workers_and_replicas_fail() {
    let shown = run("farm --tasks 60 --workers 3 --kill-every 15 --claim-ttl 3");
    assert!(shown.contains("workers killed"), "{shown}");
}

#[test]
fn tree_is_counted_exactly_although_workers_die() {
    let shown = run("tree --nodes 400 --workers 4 --checkpoints 0");
    assert!(shown.contains("each of 400 nodes"), "{shown}");
}

#[test]
fn live_entries_survive_a_restart() {
    run("live --entries 500");
}

#[test]
fn mixed_work_goes_on_while_replicas_and_workers_fail() {
    let shown = run("mixed --seconds 3");
    assert!(shown.contains("5 faults and repairs"), "{shown}");
}

#[test]
#[cfg_attr(
    not(has_loop_devices),
    ignore = "needs root, loop devices and xfsprogs"
)]
fn power_cuts_lose_nothing() {
    let cuts = short_or_long(3, 10);
    let shown = run(&format!("power-cuts --cuts {cuts}"));
    assert!(
        shown.contains(&format!("{cuts} cycles, nothing lost")),
        "{shown}"
    );
}

#[test]
fn soak_leaves_nothing_behind() {
    run("soak --seconds 1");
}

#[test]
fn unread_results_do_not_fill_the_quota() {
    let tasks = short_or_long(500, 1000);
    run(&format!("unread --tasks {tasks} --quota 1"));
}
