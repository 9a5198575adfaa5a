//! Tests of the steps of a task.

use super::*;
use crate::tasks::find::{of_kind, revision};
use crate::template::Query;
use crate::tuple::to_tuple;

const ID: &str = "019b52f0-7c00-7abc-8def-0123456789ab";

fn task() -> TaskTuple {
    TaskTuple::new("frames", ID.into(), 1, "scene".into())
}

fn worker() -> Holder {
    Holder {
        name: "bob".into(),
        heartbeat_timeout: Duration::from_secs(30),
    }
}

#[test]
fn task_tuple_is_the_same_after_it_was_stored() {
    let running = task()
        .claimed(&worker(), 1_700_000_000_000)
        .renewed("half", 1_700_000_007_500);
    let again = TaskTuple::from_row(running.to_row()).expect("it is a task");
    assert_eq!(again, running);
    assert_eq!(again.revision, 2);
    assert_eq!(again.heartbeat_timeout(), Duration::from_secs(30));
}

/// A worker that lost its claim names a revision that no longer exists.
#[test]
fn task_tuple_each_step_makes_a_new_revision() {
    let running = task().claimed(&worker(), 0);
    let old = revision(running.revision, &running.id, "frames");
    let steps = [
        running.clone().renewed("", 0),
        running.clone().expired(),
        running.clone().failed("boom", 2),
        running.clone().delivered(1.into()).expect("it fits"),
    ];
    let matches = |task: &TaskTuple| {
        let tuple = to_tuple(&task.to_row()).expect("a tuple");
        old.template().matches(&tuple)
    };
    assert!(matches(&running));
    assert!(!steps.iter().any(matches));
}

#[test]
fn task_tuple_unfinished_tasks_share_a_template() {
    let matches = |task: &TaskTuple| {
        let tuple = to_tuple(&task.to_row()).expect("a tuple");
        of_kind(TASK, "frames").template().matches(&tuple)
    };
    let running = task().claimed(&worker(), 0);
    let finished = running.clone().delivered(1.into()).expect("it fits");
    assert!(
        [task(), task().blocked_by("id-0"), running]
            .iter()
            .all(matches)
    );
    assert!(!matches(&finished));
}

#[test]
fn task_tuple_counts_failures_as_attempts_but_not_lost_claims() {
    let again = |tuple: TaskTuple| tuple.claimed(&worker(), 0);
    let once = again(task()).failed("first", 2);
    assert_eq!((once.state, once.notes.failures), (State::Waiting, 1));
    let lost = (1..LOST_CLAIMS_MAX).fold(once, |task, _| again(task).expired());
    assert_eq!((lost.state, lost.notes.failures), (State::Waiting, 1));
    let failed = again(lost.clone()).failed("second", 2);
    assert!(failed.state == State::Finished && failed.notes.has_failed);
    assert_eq!(failed.notes.errors, ["first", "second"]);
    assert!(again(lost).expired().notes.has_failed);

    let reading = again(failed);
    assert_eq!(reading.state, State::Reading);
    let kept = reading.clone().confirmed().expect("it can be tried again");
    assert_eq!(kept.state, State::Failed);
    assert_eq!(kept.retried().notes, Notes::default());
    assert_eq!(reading.expired().state, State::Finished);
}

/// A task whose notes do not fit into its tuple fails, and does not stop the worker that claims it.
#[test]
fn task_tuple_too_large_for_notes_fails() {
    let large = |bytes| TaskTuple::new("frames", ID.into(), 1, Field::Bytes(vec![0; bytes]));
    assert!(large(56_000).fits_with_notes() && !large(60_000).fits_with_notes());
    let mut full = large(TUPLE_BYTES_MAX - 70);
    full.notes.errors = vec!["x".into(); 3];
    let claimed = full.claimed(&worker(), 0);
    assert!(claimed.notes.has_failed && claimed.bytes() < 2000);
}

/// Errors do not displace the task, even if they are longer as JSON than as text.
#[test]
fn task_tuple_of_the_largest_task_fits_with_all_its_errors() {
    let mut task = TaskTuple::new("frames", ID.into(), 1, Field::Bytes(vec![0; 57_000]));
    while !task.fits_with_notes() {
        task.input = Field::Bytes(vec![0; task.bytes() - NOTES_BYTES - 1_000]);
    }
    let input = task.input.clone();
    for _ in 0..20 {
        task = task
            .claimed(&worker(), u64::MAX)
            .renewed(&"\u{1}".repeat(900), u64::MAX);
        task = task.failed(&"\u{1}".repeat(900), u32::MAX);
    }
    assert_eq!((task.notes.errors.len(), &task.input), (ERRORS_MAX, &input));
}

#[test]
fn task_tuple_that_is_malformed_is_no_task() {
    let edits: [fn(&mut Row); 8] = [
        |row| row.0 = RESULT.into(),
        |row| row.2 = "sleeping".into(),
        |row| row.2 = "blocked".into(),
        |row| row.4 = "../../etc/x".into(),
        |row| row.4 = format!("{ID}\n"),
        |row| row.9 = "{".into(),
        |row| row.9 = r#"{"failures":-1}"#.into(),
        |row| row.9 = r#"{"after":["--help"]}"#.into(),
    ];
    for edit in edits {
        let mut row = task().to_row();
        edit(&mut row);
        assert_eq!(TaskTuple::from_row(row.clone()), None, "{row:?}");
        let failed = TaskTuple::rejected(row, ID.into());
        assert!(failed.notes.has_failed && failed.input == task().input);
        assert_eq!(TaskTuple::from_row(failed.to_row()), Some(failed));
    }
}

#[test]
fn task_tuple_with_extreme_numbers_passes_all_steps() {
    let mut extreme = task().claimed(&worker(), u64::MAX);
    (extreme.revision, extreme.priority) = (u64::MAX, i64::MIN);
    (extreme.notes.failures, extreme.notes.lost_claims) = (u32::MAX, u32::MAX);
    extreme.notes.heartbeat_timeout_ms = u64::MAX;
    assert_eq!(extreme.heartbeat_timeout(), *HEARTBEAT_TIMEOUTS.end());
    assert!(extreme.clone().expired().notes.has_failed);
    assert!(extreme.failed("boom", 3).notes.has_failed);
}
