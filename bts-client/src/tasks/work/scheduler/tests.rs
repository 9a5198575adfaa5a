//! Gives the scheduler events, and asserts its effects.

use bts_core::client::Counts;
use rand::SeedableRng;

use super::*;
use crate::tasks::record::tuple::{self, Phase};
use crate::tuple::Field;

const MS: Duration = Duration::from_millis(1);
const QUOTA: u64 = 1 << 30;
const ALICE: PublicKey = PublicKey([1; 32]);
const BOB: PublicKey = PublicKey([2; 32]);
const FIRST: ClaimId = ClaimId(0);
const SECOND: ClaimId = ClaimId(1);

struct Harness {
    scheduler: Scheduler,
    now: Time,
    wake_at: Option<Time>,
    next_slot: u64,
}

fn settings() -> Settings {
    Settings {
        slots: 2,
        memory: 100,
        grace: 25_000 * MS,
        until_empty: false,
        files_from_anybody: false,
        idle_timeout: None,
        claim_ttl: 15_000 * MS,
        results_max: 100_000,
    }
}

/// Returns the usage by this many results of alice, each of this size.
fn usage(stage: tuple::Stage, size: u64, number: u64) -> Usage {
    let alice = Field::Bytes(ALICE.0.into());
    let fields = vec![
        "q".into(),
        Phase::Finished.into(),
        stage.into(),
        alice,
        size.into(),
    ];
    Usage::of(&Counts {
        groups: [(fields, number)].into_iter().collect(),
        quota_bytes: QUOTA,
    })
}

fn reserve(count: usize) -> Effect {
    Effect::Search(Search::Reserve {
        count,
        has_lost_a_race: false,
    })
}

fn reserved(count: usize) -> Event {
    reserved_with(vec![Resources::ONE_CORE; count])
}

fn reserved_with(needs: Vec<Resources>) -> Event {
    Event::Searched(Ok(Searched::Reserved {
        needs,
        was_contended: false,
    }))
}

fn ended(finished: u64, size: u64) -> ClaimSummary {
    ClaimSummary {
        worked: Worked {
            finished,
            ..Worked::default()
        },
        size: Some(size),
        ..ClaimSummary::default()
    }
}

impl Harness {
    /// Returns a worker that has counted its quota, and searches for one task.
    fn new(settings: Settings) -> Self {
        let mut worker = Self {
            scheduler: Scheduler::new("q", settings, StdRng::seed_from_u64(1)),
            now: Time::ZERO,
            wake_at: None,
            next_slot: 0,
        };
        worker.on(Event::Run);
        assert_eq!(
            worker.free_slot(),
            [Effect::QuotaRequest(QuotaRequest::Count)]
        );
        let counted = QuotaResponse::Counted(usage(tuple::Stage::Held, 0, 0));
        assert_eq!(worker.on(Event::QuotaResponse(Ok(counted))), [reserve(1)]);
        worker
    }

    fn on(&mut self, event: Event) -> Vec<Effect> {
        self.scheduler.handle(self.now, event);
        self.after(Duration::ZERO)
    }

    fn after(&mut self, time: Duration) -> Vec<Effect> {
        self.now += time;
        let plan = self.scheduler.plan(self.now);
        self.wake_at = plan.wake_at;
        plan.effects.into_iter().map(|(effect, _)| effect).collect()
    }

    /// Asserts that the scheduler has asked for a plan after exactly this time, and returns it.
    fn wakes_after(&mut self, time: Duration) -> Vec<Effect> {
        assert_eq!(self.wake_at, Some(self.now + time));
        self.after(time)
    }

    fn free_slot(&mut self) -> Vec<Effect> {
        self.next_slot += 1;
        self.on(Event::SlotFree(WaitId(self.next_slot)))
    }

    /// Answers the search with one task, and prepares it.
    fn prepare(&mut self, won: Won) -> (ClaimId, Vec<Effect>) {
        let claim = ClaimId(self.scheduler.next_claim);
        self.on(reserved(1));
        assert_eq!(self.on(Event::Won(claim, won)), [Effect::Prepare(claim)]);
        (claim, self.on(Event::Prepared(claim)))
    }

    fn start(&mut self) -> ClaimId {
        let (claim, effects) = self.prepare(Won::default());
        assert_eq!(effects, [Effect::Start(claim, WaitId(self.next_slot))]);
        claim
    }
}

#[test]
fn scheduler_claims_one_task_for_each_free_slot_and_keeps_their_order() {
    let mut worker = Harness::new(settings());
    assert_eq!(worker.free_slot(), []);
    let claims = [FIRST, SECOND].map(|claim| Effect::Claim {
        claim,
        is_ahead: false,
    });
    assert_eq!(worker.on(reserved(3)), claims);
    assert_eq!(
        worker.on(Event::SlotGone(WaitId(2))),
        [Effect::Release(SECOND)]
    );
    assert_eq!(worker.on(Event::Won(SECOND, Won::default())), []);
    assert_eq!(
        worker.on(Event::Won(FIRST, Won::default())),
        [Effect::Prepare(FIRST)]
    );
    assert_eq!(
        worker.on(Event::SlotGone(WaitId(1))),
        [Effect::Release(FIRST)]
    );
}

#[test]
fn scheduler_claims_ahead_after_a_short_task_and_returns_what_gets_no_slot() {
    let mut worker = Harness::new(settings());
    worker.start();
    assert_eq!(
        worker.on(Event::Ran(FIRST, Ran::SmallSuccess)),
        [Effect::Record(FIRST), reserve(1)]
    );
    assert_eq!(
        worker.on(reserved(1)),
        [Effect::Claim {
            claim: SECOND,
            is_ahead: true
        }]
    );
    assert_eq!(worker.on(Event::Won(SECOND, Won::default())), []);
    assert_eq!(
        worker.wakes_after(500 * MS),
        [Effect::Release(SECOND), reserve(1)]
    );
    assert_eq!(worker.wakes_after(500 * MS), [Effect::CancelSearch]);
}

#[test]
fn scheduler_gathers_results_only_while_short_tasks_wait() {
    let records = |effects: Vec<Effect>| -> Vec<u64> {
        let recorded = effects.into_iter().filter_map(|effect| match effect {
            Effect::Record(ClaimId(number)) => Some(number),
            _ => None,
        });
        recorded.collect()
    };
    let run = |worker: &mut Harness, number| {
        worker.on(Event::Prepared(ClaimId(number)));
        let mut effects = worker.on(Event::Ran(ClaimId(number), Ran::SmallSuccess));
        effects.extend(worker.free_slot());
        records(effects)
    };
    for is_next_long in [false, true] {
        let mut worker = Harness::new(settings());
        for _ in 0..5 {
            worker.scheduler.pace.note_success(worker.now, MS);
        }
        worker.on(reserved(6));
        for number in 0..6 {
            worker.on(Event::Won(ClaimId(number), Won::default()));
        }
        assert_eq!(run(&mut worker, 0), [0; 0]);
        worker.after(20 * MS);
        assert_eq!(run(&mut worker, 1), [0; 0]);
        if is_next_long {
            assert_eq!(records(worker.wakes_after(180 * MS)), [0, 1]);
        } else {
            let all = (2..6).flat_map(|number| run(&mut worker, number));
            assert_eq!(
                all.collect::<Vec<_>>(),
                [0, 1, 2, 3, 4, 5],
                "none waits at the end"
            );
        }
    }
}

#[test]
fn scheduler_gives_the_slot_of_a_task_that_cannot_run_to_the_next() {
    let mut worker = Harness::new(settings());
    worker.on(reserved(1));
    worker.on(Event::Won(
        FIRST,
        Won {
            was_declined: true,
            ..Won::default()
        },
    ));
    worker.on(Event::Ran(FIRST, Ran::Declined));
    assert_eq!(worker.on(Event::Ended(FIRST, ended(0, 4000))), []);
    assert_eq!(worker.wakes_after(1000 * MS), [reserve(1)]);
    worker.start();
}

#[test]
fn scheduler_tries_one_declined_task_at_a_time() {
    let mut worker = Harness::new(Settings {
        slots: 8,
        ..settings()
    });
    let declined = Won {
        was_declined: true,
        ..Won::default()
    };
    worker.on(reserved(1));
    worker.on(Event::Won(FIRST, declined));
    worker.on(Event::Ran(FIRST, Ran::Declined));
    worker.on(Event::Ended(FIRST, ended(0, 4000)));
    worker.on(reserved(0));
    assert_eq!(worker.wakes_after(1000 * MS), [reserve(1)]);
    let effects = worker.on(reserved(1));
    assert!(!effects.contains(&reserve(1)), "{effects:?}");
}

#[test]
fn scheduler_does_not_outrun_its_outcomes() {
    let mut worker = Harness::new(Settings {
        slots: 1,
        ..settings()
    });
    worker.start();
    worker.on(Event::Ran(FIRST, Ran::Other));
    assert_eq!(worker.free_slot(), [reserve(1)]);
    worker.start();
    worker.on(Event::Ran(SECOND, Ran::Other));
    assert_eq!(worker.free_slot(), []);
    assert_eq!(worker.on(Event::Ended(FIRST, ended(1, 4000))), [reserve(1)]);
}

#[test]
fn scheduler_runs_a_suspect_alone() {
    let mut worker = Harness::new(settings());
    worker.start();
    worker.free_slot();
    let (suspect, effects) = worker.prepare(Won {
        is_suspect: true,
        ..Won::default()
    });
    assert_eq!(effects, []);
    assert_eq!(worker.on(Event::Ran(FIRST, Ran::Other)), []);
    assert_eq!(worker.free_slot(), []);
    assert_eq!(
        worker.on(Event::Ended(FIRST, ended(1, 4000))),
        [Effect::Start(suspect, WaitId(2))]
    );
    assert_eq!(worker.on(Event::Ran(suspect, Ran::Other)), []);
    assert_eq!(
        worker.on(Event::Ended(suspect, ended(1, 4000))),
        [reserve(1)]
    );
}

#[test]
fn scheduler_counts_a_failure_only_if_the_worker_lives_on() {
    for is_stopped in [false, true] {
        let mut worker = Harness::new(settings());
        worker.start();
        worker.after(60_000 * MS);
        assert_eq!(worker.on(Event::Ran(FIRST, Ran::Failure)), []);
        assert_eq!(worker.after(4_999 * MS), []);
        if is_stopped {
            assert_eq!(
                worker.on(Event::Stop),
                [Effect::Enter(Mode::Stopping), Effect::Forgive(FIRST)]
            );
        } else {
            assert_eq!(worker.wakes_after(MS), [Effect::Record(FIRST)]);
        }
    }
}

#[test]
fn scheduler_lets_others_go_first_while_all_its_attempts_fail_but_serves_other_submitters() {
    let (failing, other) = (PublicKey([7; 32]), PublicKey([8; 32]));
    let mut worker = Harness::new(settings());
    for failures in 1..=3 {
        let (claim, _) = worker.prepare(Won {
            submitter: Some(failing),
            ..Won::default()
        });
        worker.on(Event::Ran(claim, Ran::Failure));
        worker.wakes_after(100 * MS);
        worker.on(Event::Ended(claim, ended(0, 4000)));
        let search = if failures < 3 {
            reserve(1)
        } else {
            Effect::Search(Search::ListWorkers)
        };
        assert_eq!(worker.free_slot(), [search]);
    }
    let workers = Event::Searched(Ok(Searched::Workers(Some(7))));
    assert_eq!(
        worker.on(workers),
        [Effect::QuotaRequest(QuotaRequest::Scan)]
    );
    let surveyed = QuotaResponse::Scanned(usage(tuple::Stage::Held, 0, 0), vec![failing, other]);
    let search = Search::ReserveFrom(vec![(other, Admitted::All)]);
    assert_eq!(
        worker.on(Event::QuotaResponse(Ok(surveyed))),
        [Effect::Search(search)]
    );
    assert_eq!(worker.on(reserved(0)), []);
    assert_eq!(worker.wakes_after(250 * MS), [reserve(1)]);
}

#[test]
fn scheduler_serves_only_the_submitters_that_have_quota() {
    let mut worker = Harness::new(settings());
    worker.start();
    worker.on(Event::Ran(FIRST, Ran::Other));
    worker.free_slot();
    assert_eq!(
        worker.on(Event::Ended(FIRST, ended(1, QUOTA))),
        [Effect::QuotaRequest(QuotaRequest::Count)]
    );
    let full = usage(tuple::Stage::Held, QUOTA / 10, 7);
    let counted = worker.on(Event::QuotaResponse(Ok(QuotaResponse::Counted(
        full.clone(),
    ))));
    assert_eq!(
        counted,
        [
            Effect::CancelSearch,
            Effect::QuotaRequest(QuotaRequest::Scan)
        ]
    );
    let surveyed = worker.on(Event::QuotaResponse(Ok(QuotaResponse::Scanned(
        full,
        vec![ALICE, BOB],
    ))));
    assert_eq!(
        surveyed,
        [Effect::Search(Search::ReserveFrom(vec![(
            BOB,
            Admitted::All
        )]))]
    );
    assert_eq!(worker.scheduler.report().full_for, [ALICE]);
    assert_eq!(worker.on(reserved(0)), []);
    assert_eq!(
        worker.wakes_after(1000 * MS),
        [Effect::QuotaRequest(QuotaRequest::Scan)]
    );
}

#[test]
fn scheduler_drops_surplus_results_before_it_ends() {
    let mut worker = Harness::new(Settings {
        results_max: 1,
        ..settings()
    });
    worker.start();
    worker.on(Event::Stop);
    worker.on(Event::Ran(FIRST, Ran::SmallSuccess));
    assert_eq!(
        worker.on(Event::Ended(FIRST, ended(1, 4000))),
        [Effect::QuotaRequest(QuotaRequest::Count)]
    );
    let counted = QuotaResponse::Counted(usage(tuple::Stage::Droppable, 4000, 2));
    let drop = QuotaRequest::Drop {
        queue: "q".into(),
        results: 1,
    };
    assert_eq!(
        worker.on(Event::QuotaResponse(Ok(counted))),
        [Effect::QuotaRequest(drop)]
    );
    let dropped = QuotaResponse::Dropped { has_more: true };
    assert_eq!(
        worker.on(Event::QuotaResponse(Ok(dropped))),
        [Effect::Enter(Mode::Ended)]
    );
}

#[test]
fn scheduler_stops_its_tasks_after_the_grace_period() {
    let mut worker = Harness::new(settings());
    worker.start();
    worker.free_slot();
    assert_eq!(
        worker.on(Event::Stop),
        [Effect::Enter(Mode::Stopping), Effect::CancelSearch]
    );
    assert_eq!(
        worker.wakes_after(25_000 * MS),
        [Effect::Enter(Mode::Stopped)]
    );
    assert_eq!(
        worker.on(Event::Ended(FIRST, ClaimSummary::default())),
        [Effect::Enter(Mode::Ended)]
    );
}

#[test]
fn scheduler_is_idle_only_if_the_replicas_confirm_it() {
    let mut worker = Harness::new(Settings {
        idle_timeout: Some(5000 * MS),
        ..settings()
    });
    assert_eq!(
        worker.wakes_after(5000 * MS),
        [Effect::Probe(Probe::Claimable)]
    );
    worker.start();
    worker.on(Event::Ran(FIRST, Ran::Other));
    worker.on(Event::Ended(FIRST, ended(1, 4000)));
    assert_eq!(
        worker.on(Event::Probed(Ok(false))),
        [],
        "a task has run meanwhile"
    );
    assert_eq!(
        worker.wakes_after(5000 * MS),
        [Effect::Probe(Probe::Claimable)]
    );
    let finished = [Mode::Finishing, Mode::Ended].map(Effect::Enter);
    assert_eq!(worker.on(Event::Probed(Ok(false))), finished);
}

#[test]
fn scheduler_ends_after_an_error() {
    let mut worker = Harness::new(settings());
    let stopped = [Mode::Failed, Mode::Ended].map(Effect::Enter);
    assert_eq!(worker.on(Event::Searched(Err(Error::Closed))), stopped);
    assert!(worker.scheduler.report().error.is_some());
}

#[test]
fn scheduler_forgives_no_failure_because_of_an_error() {
    let mut worker = Harness::new(settings());
    worker.start();
    worker.on(Event::Ran(FIRST, Ran::Failure));
    worker.free_slot();
    let effects = worker.on(Event::Searched(Err(Error::Excluded)));
    assert_eq!(
        effects,
        [Effect::Enter(Mode::Failed), Effect::Record(FIRST)]
    );
}

/// Returns a worker that runs a small task in one of its two slots, and has just won a task that
/// needs both.
fn holding_worker() -> Harness {
    let mut worker = Harness::new(settings());
    worker.start();
    worker.free_slot();
    let effects = win_large_task(&mut worker);
    assert_eq!(
        effects,
        [Effect::Prepare(SECOND), Effect::AskForCapacity(SECOND)]
    );
    worker
}

fn win_large_task(worker: &mut Harness) -> Vec<Effect> {
    let claim = ClaimId(worker.scheduler.next_claim);
    let is_ahead = true;
    let needs = vec![Resources {
        cores: 2,
        memory: 0,
    }];
    let effects = worker.on(reserved_with(needs));
    assert_eq!(effects, [Effect::Claim { claim, is_ahead }]);
    worker.on(Event::Won(claim, Won::default()))
}

#[test]
fn scheduler_holds_a_large_task_until_its_slots_are_free() {
    let mut worker = holding_worker();
    assert_eq!(worker.on(Event::Prepared(SECOND)), []);
    assert_eq!(worker.on(Event::CapacityElsewhere(SECOND, false)), []);
    assert_eq!(
        worker.after(3_600_000 * MS),
        [Effect::AskForCapacity(SECOND)]
    );
    worker.on(Event::Ran(FIRST, Ran::Other));
    assert_eq!(worker.free_slot(), [Effect::Start(SECOND, WaitId(2))]);
    assert_eq!(
        worker.scheduler.booked_slots(SECOND),
        Some(&[WaitId(3)][..])
    );
    // The claim may be lost while its program still runs.
    assert_eq!(worker.on(Event::Ended(SECOND, ClaimSummary::default())), []);
    assert_eq!(worker.on(Event::Vacated(SECOND)), [reserve(1)]);
}

#[test]
fn scheduler_believes_reports_of_capacity_less_each_time_that_a_task_comes_back() {
    let mut worker = holding_worker();
    let mut claim = SECOND;
    for seconds in [1, 3, 7] {
        let effects = worker.on(Event::CapacityElsewhere(claim, true));
        assert_eq!(effects, [Effect::Release(claim)]);
        worker.on(Event::Ended(claim, ClaimSummary::default()));
        assert_eq!(worker.wakes_after(1000 * MS), [reserve(1)]);
        claim.0 += 1;
        assert_eq!(win_large_task(&mut worker), [Effect::Prepare(claim)]);
        let effects = worker.wakes_after(seconds * 1000 * MS);
        assert_eq!(effects, [Effect::AskForCapacity(claim)]);
    }
}

#[test]
fn scheduler_claims_only_one_task_beyond_its_memory() {
    let mut worker = Harness::new(Settings {
        slots: 3,
        ..settings()
    });
    worker.free_slot();
    worker.free_slot();
    let needs = Resources {
        cores: 1,
        memory: 60,
    };
    let claims = [(FIRST, false), (SECOND, true)];
    assert_eq!(
        worker.on(reserved_with(vec![needs; 3])),
        claims.map(|(claim, is_ahead)| Effect::Claim { claim, is_ahead })
    );
    for claim in [FIRST, SECOND] {
        worker.on(Event::Won(claim, Won::default()));
    }
    assert_eq!(worker.on(Event::Prepared(SECOND)), []);
    let effects = worker.on(Event::Prepared(FIRST));
    assert_eq!(effects, [Effect::Start(FIRST, WaitId(1))]);
    let effects = worker.on(Event::Vacated(FIRST));
    assert_eq!(effects, [Effect::Start(SECOND, WaitId(2)), reserve(1)]);
}
