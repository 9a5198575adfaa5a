//! Tests of the steps of a task, and of its tuple.

use bts_core::content::NewTuple;
use bts_core::ids::{PublicKey, Seq, Session, SpaceName, VersionId};

use super::step::LOST_MAX;
use super::task::ID_BYTES_MAX;
use super::tuple::*;
use super::*;
use crate::access::Access;

const NOW: u64 = 1_800_000_000_000;
const KEY: PublicKey = PublicKey([200; 32]);

fn new() -> Task {
    let place = NOW * PLACES_PER_MS;
    Task::new(
        "frames",
        "a".into(),
        "scene".into(),
        Terms::default(),
        place,
    )
}

fn version(number: u64) -> VersionId {
    let space = SpaceName::new("farm").expect("a name");
    VersionId::written(space, KEY, Session(u64::MAX), Seq(number))
}

fn after(task: &Task, event: Event) -> Task {
    match step(task, &event, NOW, u64::MAX) {
        Step::Next(next) => *next,
        other => panic!("{event:?} leads to {other:?}"),
    }
}

fn claimed_by(task: &Task, worker: String) -> Task {
    let claimant = Claimant {
        worker,
        command: Some(u64::MAX),
        token: u64::MAX,
        ttl_ms: 600_000,
        is_ahead: false,
    };
    after(task, Event::Claim(claimant))
}

fn claimed(task: &Task) -> Task {
    claimed_by(task, "w".repeat(100))
}

fn renewed(task: &Task, report: String) -> Task {
    let renewal = Renewal {
        activity: Activity::Running,
        report,
        cut: None,
    };
    after(task, Event::Renew(renewal))
}

fn failed(task: &Task, kind: FailureKind, text: &str) -> Task {
    let event = Event::Fail(Failure::new(kind, text), text.into(), Limits::default());
    after(task, event)
}

fn success(output: Option<String>, report: &str) -> Event {
    Event::Succeed(Success {
        output: output.map(Into::into),
        answer: None,
        report: report.into(),
        took_ms: Some(7),
        limits: Limits::default(),
    })
}

fn content(task: &Task) -> NewTuple {
    task.content(Storage {
        access: &Access::default(),
        submitter: KEY,
        size: task.size(0),
        now: NOW,
    })
}

fn expired(task: &Task) -> Option<Task> {
    Task::parse(&content(task).patched()?.tuple).ok()
}

#[test]
fn r810_each_timer_but_that_of_a_result_makes_the_task_wait() {
    let running = claimed(&new());
    let cases = [
        (running.clone(), 1),
        (failed(&running, FailureKind::Error, "no"), 0),
        (after(&running, Event::Decline("old".into(), 0)), 0),
        (after(&running, Event::Block(1, version(1))), 0),
    ];
    for (task, lost) in cases {
        let next = expired(&task).expect("a replacement");
        assert_eq!(next.stage(), Stage::Claimable);
        assert_eq!(next.lost_claims(), lost);
    }
    let done = after(&running, success(Some("1".into()), ""));
    assert_eq!(expired(&done), None);
}

#[test]
fn tasks_that_a_worker_declines_in_a_row_return_one_by_one() {
    let running = claimed(&new());
    let status = |streak| after(&running, Event::Decline("no".into(), streak)).status;
    let expected = [10_000, 20_000, 600_000].map(|ms| Status::Declined(NOW + ms));
    assert_eq!([0, 1, 5000].map(status), expected);
}

#[test]
fn backoff_doubles_with_jitter_until_the_attempts_are_used_up() {
    let mut task = new();
    for least in [3_000, 6_000] {
        task = failed(&claimed(&task), FailureKind::Error, "no");
        let delay = task.history.due.expect("a back-off") - NOW;
        assert!((least..=least * 3 / 2).contains(&delay));
        task = expired(&task).expect("a replacement");
    }
    task = failed(&claimed(&task), FailureKind::TimeLimit, "no");
    assert_eq!(task.status, Status::Failed(FailureReason::TimeLimit));
    assert_eq!(task.history.errors.len(), 3);
}

#[test]
fn function_chooses_the_time_of_the_retry_or_gives_up() {
    let later = failed(&claimed(&new()), FailureKind::RetryAfter(77), "busy");
    assert_eq!(later.history.due, Some(NOW + 77));
    let never = failed(&claimed(&new()), FailureKind::Final, "bad");
    assert_eq!(never.status, Status::Failed(FailureReason::GaveUp));
}

#[test]
fn lost_claims_count_against_a_suspect_only_once_it_runs() {
    let mut task = new();
    for _ in 0..20 {
        task = expired(&claimed(&task)).expect("a replacement");
    }
    assert_eq!(task.lost_claims(), LOST_BEFORE_ALONE);
    for _ in LOST_BEFORE_ALONE..LOST_MAX {
        task = expired(&renewed(&claimed(&task), String::new())).expect("a replacement");
    }
    let reason = claimed(&task).failure_reason();
    assert_eq!(reason, Some(FailureReason::LostClaims));
}

#[test]
fn lost_claim_counts_against_a_task_that_was_claimed_ahead_only_once_it_runs() {
    let claimant = Claimant {
        worker: "w".into(),
        command: None,
        token: 1,
        ttl_ms: 1,
        is_ahead: true,
    };
    let ahead = after(&new(), Event::Claim(claimant));
    let lost_claims = |task| expired(task).expect("a replacement").lost_claims();
    assert_eq!(lost_claims(&ahead), 0);
    let running = renewed(&ahead, String::new());
    assert_eq!(lost_claims(&running), 1);
}

#[test]
fn claim_that_is_resumed_was_not_lost() {
    let task = expired(&claimed(&new())).expect("a replacement");
    assert_eq!(after(&task, Event::Resume).lost_claims(), 0);
}

#[test]
fn awaited_task_stays_until_its_dependants_are_told() {
    let running = claimed(&new());
    let unwanted = success(None, "");
    assert_eq!(step(&running, &unwanted, NOW, 0), Step::Remove);
    let done = after(&after(&running, Event::Await), unwanted);
    assert_eq!(done.stage(), Stage::Held);
    let patched = content(&done).patched().expect("a replacement").tuple;
    assert_eq!(patched.0[Position::Stage as usize], Stage::Claimable.into());
    assert_eq!(step(&done, &Event::Announced, NOW, 0), Step::Remove);
}

#[test]
fn steps_of_a_task_with_a_short_result_do_not_lengthen_it() {
    for parent in [None, Some(Parent::Heartbeat(version(1)))] {
        for length in 0..=100 {
            let mut task = new();
            task.terms.group = parent.as_ref().map(|_| Group::Heartbeat(u64::MAX));
            task.terms.parent = parent.clone();
            let running = claimed_by(&task, "w".repeat(length));
            let renewed = renewed(&running, "r".repeat(length));
            let done = after(&running, success(Some("x".repeat(length)), ""));
            let lengths = [task, running, renewed, done].map(|task| charged_bytes(&content(&task)));
            assert_eq!(lengths, [lengths[0]; 4]);
        }
    }
}

#[test]
fn longest_task_fits_into_a_tuple_and_stays_well_formed() {
    let long = "\u{1}".repeat(99_999);
    let mut task = new();
    task.queue = "i".repeat(ID_BYTES_MAX);
    task.id = task.queue.clone();
    task.input = "x".repeat(INPUT_BYTES_MAX - 9).into();
    task.dependencies = "a".repeat(DEPENDENCIES_BYTES_MAX - 9).into();
    task.signature = "s".repeat(2900);
    task.terms.limits.attempts = Some(99);
    for worker in 0..30 {
        let running = claimed_by(&task, format!("{worker:100}"));
        task = after(&running, Event::Decline(long.clone(), 0));
        task = expired(&failed(&claimed(&task), FailureKind::Error, &long)).expect("a replacement");
    }
    let output = "x".repeat(OUTPUT_BYTES_MAX - 9);
    let tuple = content(&after(&claimed(&task), success(Some(output), &long))).tuple;
    assert_eq!(tuple.check(), Ok(()));
    assert!(Task::parse(&tuple).is_ok());
}

#[test]
fn ids_are_safe_in_paths_and_command_lines() {
    assert!(check_id("report-2026-12-26T19:00").is_ok());
    for bad in ["", "-rf", "..", "a/b", "a b", "a\n", &"a".repeat(201)] {
        assert!(check_id(bad).is_err(), "{bad:?}");
    }
}

#[test]
fn duration_of_a_success_leaves_out_the_time_before_its_start() {
    let claimed = claimed(&new());
    let Step::Next(done) = step(&claimed, &success(Some("a".into()), ""), NOW + 500, 0) else {
        panic!("a claimed task can succeed");
    };
    let history = done.history;
    assert_eq!(
        (history.started, history.ended),
        (Some(NOW + 493), Some(NOW + 500))
    );
}
