//! The course of a run: it starts the programs, checks that they get on, and looks at what they
//! leave behind.

use std::sync::Arc;
use std::time::Duration;

use bts_client::Error;
use bts_client::tasks::TaskState;
use bts_client::template::Pattern;
use bts_client::{Field, Query, Template, Tuple};
use bts_core::file::Anchor;
use futures_util::TryStreamExt;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::lab::{CHECKED, Faults, Lab, Program};
use super::ledger::{Behavior, Input, Submission};
use super::plan::{Pressure, WORKERS};
use super::{checked, dropped, faults, files, hostile, locks, maps, pushes, strangers, workers};

/// After the faults, no planned delay, back-off or pause is longer than this, in a run of minutes.
const IDLE_MAX: Duration = Duration::from_secs(150);
/// What dead processes leave behind expires within this time, except for the tasks of a map.
const LEFT_OVER_TIME: Duration = Duration::from_secs(100);
const HEARTBEAT_TIME: Duration = Duration::from_secs(80 * 60);

pub(super) async fn run(lab: &Arc<Lab>) {
    let mut workers = JoinSet::new();
    if lab.plan.has_busy_worker {
        workers.spawn(busy_worker(Arc::clone(lab)));
        sleep(Duration::from_secs(2)).await;
    }
    for index in 0..lab.plan.slots.len() {
        workers.spawn(workers::ordinary(Arc::clone(lab), index));
    }
    for name in WORKERS.into_iter().filter(|_| lab.plan.checked > 0) {
        workers.spawn(checked::attester(Arc::clone(lab), name));
    }
    if lab.plan.with_files > 0 {
        workers.spawn(files::work(Arc::clone(lab)));
    }
    tokio::select! {
        () = submit_and_collect(lab) => {}
        () = standstill(lab) => return,
    }
    lab.is_over.send_replace(true);
    workers.join_all().await;
    lab.run("alice", Faults::None, check_what_is_left).await;
    if lab.plan.pressure == Pressure::None {
        if lab.plan.names_workers {
            lab.run("alice", Faults::None, strangers::open_a_task).await;
        }
        lab.run("alice", Faults::None, dropped::try_one_kind).await;
    }
}

async fn submit_and_collect(lab: &Arc<Lab>) {
    let new = || Arc::clone(lab);
    let mut others = JoinSet::new();
    others.spawn(maps::map(new()));
    others.spawn(checked::submit(new()));
    others.spawn(locks::compete(new()));
    if lab.plan.with_files > 0 {
        others.spawn(files::submit(new()));
    }
    if lab.plan.has_hostile_client {
        others.spawn(hostile::imitate(new()));
    }
    if lab.plan.names_workers {
        others.spawn(strangers::interfere(new()));
    }
    tokio::join!(
        faults::cause(new()),
        pushes::submit(new(), "alice"),
        pushes::submit(new(), "bob")
    );
    let of_bob = pushes::collect(new(), "bob");
    let of_alice = pushes::collect(new(), "alice");
    if lab.plan.pressure == Pressure::KeptResults {
        // The results of one submitter must hold up no other.
        of_bob.await;
        of_alice.await;
    } else {
        tokio::join!(of_bob, of_alice);
    }
    others.join_all().await;
    lab.run("alice", Faults::None, remove_the_rest).await;
}

/// Runs a worker whose only slot is busy until the end.
async fn busy_worker(lab: Arc<Lab>) {
    let program = async |program: Program| {
        let number = program.lab.ledger().add(Input {
            submitter: "bob",
            behavior: Behavior::Endless,
            ..Input::default()
        });
        let value = program.lab.ledger().value_of(number);
        let queue = program.queue_of(&program.space.without_timeout());
        if let Ok(task) = queue.push(Field::from(value)).await {
            program.lab.ledger().inputs[number].submission = Submission::Pushed(task.id().into());
            workers::work(&program, queue, 1).await;
            let _ = task.remove_if(|_| true).await;
        }
    };
    lab.run("bob", Faults::None, program).await;
}

/// Reports a violation once nothing has happened for long, although the faults have ended and work
/// is left.
async fn standstill(lab: &Lab) {
    lab.after_faults().await;
    let idle_max = lab.plan.scaled(IDLE_MAX / 5).max(IDLE_MAX);
    // After a checkpoint, the last swaps of a crashed process may fill a small quota. Real replicas
    // then make checkpoints by themselves.
    let has_checkpoint_after_crash = ["crash", "checkpoint"]
        .iter()
        .all(|mark| lab.ledger().coverage.contains(mark));
    if lab.plan.pressure != Pressure::None && has_checkpoint_after_crash {
        sleep(IDLE_MAX).await;
        faults::make_checkpoint(lab).await;
        faults::make_checkpoint(lab).await;
        lab.ledger().note_progress();
    }
    loop {
        sleep(idle_max / 10).await;
        let mut ledger = lab.ledger();
        let mut since = ledger
            .progress_at
            .max(ledger.quiet_from())
            .max(lab.plan.fault_time());
        // The results of a dead map may fill the little room of its submitter until its lease ends.
        if lab.plan.pressure != Pressure::None && ledger.coverage.contains("map crashed") {
            since = since.max(lab.plan.fault_time() + maps::LEASE_TTL * 2);
        }
        if !ledger.is_working() && ledger.now() > since + idle_max {
            let is_open = |input: &Input| {
                input.result.is_none() && input.failed_at.is_none() && !input.is_removed
            };
            let open = ledger
                .inputs
                .iter()
                .enumerate()
                .filter(|(_, input)| is_open(input));
            let open: Vec<_> = open.map(|(number, _)| number).take(10).collect();
            return ledger.violate(format!(
                "no work waits beside a free worker: inputs {open:?}"
            ));
        }
    }
}

/// Waits for the tasks whose pushes had no certain outcome, and removes them.
async fn remove_the_rest(program: Program) {
    let removing = async {
        let queue = program
            .space
            .without_timeout()
            .tasks::<String, String>(super::lab::ORDINARY);
        let patient = Program {
            space: program.space.without_timeout(),
            ..program.clone()
        };
        hostile::check_later_tasks(&patient).await?;
        hostile::remove_copies(&patient).await?;
        let endless = u64::from(program.lab.plan.has_busy_worker);
        loop {
            let info = queue.info().await?;
            let is_last_round = info.tasks.unfinished() <= endless;
            for state in TaskState::ALL
                .into_iter()
                .filter(|state| state.is_finished())
            {
                let all: Vec<_> = queue.list(state).try_collect().await?;
                // The tasks of a crashed map must go away by themselves.
                let is_mapped = |id: &str| {
                    all.iter()
                        .any(|task| task.id == id && is_of_map(&program, task))
                };
                for task in all.iter().filter(|task| !is_mapped(&task.id)) {
                    queue.task(&task.id).remove().await?;
                }
            }
            if is_last_round {
                if program.lab.plan.with_files > 0 {
                    let with_files = program.space.tasks::<String, String>(files::WITH_FILES);
                    with_files.clear().await?;
                }
                return program.space.tasks::<String, String>(CHECKED).clear().await;
            }
            sleep(program.lab.plan.scaled(Duration::from_secs(5))).await;
        }
    };
    let removed: Result<_, Error> = removing.await;
    if let Err(error) = removed {
        program
            .lab
            .ledger()
            .violate(format!("calls succeed after the faults: {error}"));
    }
}

fn is_of_map(program: &Program, task: &bts_client::tasks::TaskInfo) -> bool {
    let ledger = program.lab.ledger();
    let number = match &task.input {
        Some(Field::Text(value)) => ledger.number_of(value),
        _ => None,
    };
    number.is_some_and(|number| ledger.inputs[number].submission == Submission::Mapped)
}

/// Checks that the space and the disks are empty, apart from the tuples of the hostile client.
async fn check_what_is_left(program: Program) {
    let lab = &program.lab;
    let has_orphans = lab.ledger().coverage.contains("map crashed");
    let began = lab.now();
    let mut deadline = began
        + LEFT_OVER_TIME.max(lab.plan.claim_ttl() * 2)
        + maps::LEASE_TTL * 2 * has_orphans.into();
    loop {
        let left = match left_over(&program).await {
            Ok(None) => return,
            Ok(Some(tuple)) => tuple,
            Err(error) => error.to_string(),
        };
        // If a client sleeps through the write of a heartbeat, it writes another one.
        if left.contains("task heartbeat") {
            deadline = deadline.max(began + HEARTBEAT_TIME);
        }
        if lab.now() > deadline {
            return lab.ledger().violate(format!(
                "everything that was not asked to stay goes away: {left:.300}"
            ));
        }
        sleep((deadline - lab.now()) / 2 + Duration::from_secs(10)).await;
    }
}

async fn left_over(program: &Program) -> Result<Option<String>, Error> {
    let mallory = Some(program.lab.key_of("mallory"));
    let anchors = program.client.space("lab#files").expect("a good name");
    for (space, arities) in [
        (&program.space, &hostile::ARITIES[..]),
        (&anchors, &[Anchor::FIELDS]),
    ] {
        for fields in arities {
            let any = Template::new(vec![Pattern::Any; *fields]).with_author();
            let mut all = space.raw().rd_all(any).await?.into_iter();
            if let Some(left) =
                all.find(|found| found.author != mallory && !may_stay(&program.lab, &found.value))
            {
                return Ok(Some(format!("{:?}", left.value)));
            }
        }
    }
    let mut users = program.client.file_usage().await?.clients.into_keys();
    let user = users.find(|key| Some(*key) != mallory);
    Ok(user.map(|key| format!("files of {key}")))
}

/// Returns whether a tuple is a report that expires after days.
fn may_stay(lab: &Lab, tuple: &Tuple) -> bool {
    let ledger = lab.ledger();
    let is_unused = |input: &Input| !input.after.is_empty() && input.result.is_none();
    // A latch goes with the success of its dependant, unless that never happens, or its worker is
    // disturbed.
    let has_spare_latches = lab.plan.faults > 0 || ledger.inputs.iter().any(is_unused);
    match tuple.fields() {
        [kind, _, _, Field::Bytes(_)] => *kind == "task latch".into() && has_spare_latches,
        [kind, _, _, _, _] => *kind == "task job".into(),
        [kind, ..] => *kind == "task read".into(),
        [] => false,
    }
}
