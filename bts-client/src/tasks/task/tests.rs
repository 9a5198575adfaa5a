//! Tests of the steps of a task.

use bts_core::codec::encoded_len;
use bts_core::content::NewTuple;
use bts_core::ids::{PublicKey, Seq, Session, SpaceName};

use super::*;
use crate::access::Access;

const TTL: Duration = Duration::from_secs(15);

fn new() -> Task {
    Task::new("frames", "scene".into(), Spec::default())
}

fn version() -> VersionId {
    let space = SpaceName::new("farm").expect("a name");
    VersionId::written(space, PublicKey([200; 32]), Session(u64::MAX), Seq(9))
}

fn content(task: &Task) -> NewTuple {
    task.content(&Access::default())
}

fn expired(task: &Task) -> Option<Task> {
    Task::parse(&content(task).patched()?.tuple)
}

#[test]
fn r810_each_timer_but_that_of_a_result_makes_the_task_wait() {
    let running = new().claimed("w", 1, TTL);
    let cases = [
        (running.clone(), 1),
        (running.clone().failed("no", "", Limits::default()), 0),
        (running.clone().declined("old"), 0),
        (running.clone().blocked(version(), TTL), 0),
    ];
    for (task, lost) in cases {
        let next = expired(&task).expect("a replacement");
        assert_eq!((next.state, next.lost), (TaskState::Waiting, lost));
    }
    let done = running.done(1.into(), "", Limits::default());
    assert_eq!(expired(&done.expect("a result")), None);
}

#[test]
fn backoff_doubles_with_jitter_until_the_attempts_are_used_up() {
    let (mut task, mut delays) = (new(), Vec::new());
    while task.state != TaskState::Failed {
        let before = now_ms();
        task = task
            .claimed("w", 1, TTL)
            .failed("no", "", Limits::default());
        let due = task
            .notes
            .due
            .filter(|_| task.state == TaskState::Scheduled);
        delays.extend(due.map(|due| due - now_ms()..=due - before));
    }
    assert_eq!((delays.len(), task.notes.errors.len()), (2, 3));
    for (delay, least) in delays.iter().zip([3_000, 6_000]) {
        assert!(*delay.end() >= least && *delay.start() <= least * 3 / 2);
    }
}

#[test]
fn lost_claims_count_against_a_suspect_only_once_it_runs() {
    let mut task = new();
    for _ in 0..20 {
        task = expired(&task.claimed("w", 1, TTL)).expect("a replacement");
    }
    assert_eq!(task.lost, LOST_BEFORE_ALONE);
    for _ in LOST_BEFORE_ALONE..LOST_MAX {
        let alone = task.claimed("w", 1, TTL).renewed(1, TTL, true, "");
        task = expired(&alone).expect("a replacement");
    }
    assert_eq!(task.claimed("w", 1, TTL).state, TaskState::Failed);
}

#[test]
fn steps_of_a_task_with_a_short_result_do_not_lengthen_it() {
    let owner = Owner {
        entry: version(),
        token: u64::MAX,
    };
    for owner in [None, Some(owner)] {
        let mut task = new();
        task.spec.owner = owner;
        let running = task.clone().claimed(&"w".repeat(100), u64::MAX, TTL);
        let running = running.with_command(Some(u32::MAX));
        let renewed = running
            .clone()
            .renewed(u64::MAX, TTL, true, &"r".repeat(999));
        let done = (running.clone()).done("x".repeat(100).into(), "", Limits::default());
        let life = [task, running, renewed, done.expect("a result")];
        let lengths = life
            .map(|it| content(&it))
            .map(|it| encoded_len(&it) + it.attributes.as_ref().map_or(0, content::patch_overhead));
        assert!(lengths.is_sorted_by(|one, next| one >= next), "{lengths:?}");
    }
}

#[test]
fn longest_task_fits_into_a_tuple_and_stays_well_formed() {
    let (long, id) = ("\u{1}".repeat(99_999), "i".repeat(ID_BYTES_MAX));
    let mut task = Task::new(&id, "x".repeat(INPUT_BYTES_MAX - 9).into(), Spec::default());
    task.notes.window = vec![id.clone(); WINDOW_BYTES_MAX / (ID_BYTES_MAX + 3)];
    task.spec.signature = "s".repeat(1400);
    (task.id, task.after) = (id, "a".repeat(1000).into());
    task.spec.limits.attempts = Some(99);
    for worker in 0..30 {
        let claimed = task.claimed(&format!("{worker:100}"), u64::MAX, TTL);
        let limits = claimed.spec.limits;
        task = claimed.failed(&long, &long, limits);
    }
    let done = task.done(
        "x".repeat(OUTPUT_BYTES_MAX - 9).into(),
        &long,
        Limits::default(),
    );
    let tuple = content(&done.expect("a result")).tuple;
    assert_eq!(tuple.check(), Ok(()));
    assert!(Task::parse(&tuple).is_some());
}

#[test]
fn ids_are_safe_in_paths_and_command_lines() {
    assert!(check_id("report-2026-12-26T19:00").is_ok());
    for bad in ["", "-rf", "..", "a/b", "a b", "a\n", &"a".repeat(201)] {
        assert!(check_id(bad).is_err(), "{bad:?}");
    }
}
