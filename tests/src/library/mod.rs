//! The simulation of the client library. It runs the unchanged code of `bts-client` on one thread,
//! with tokio's paused clock, against the replicas of the [simulator](crate::sim). A seed always
//! produces the same run.
//!
//! A run has three stages:
//!
//! 1. *Faults*: programs push tasks, map inputs, work and lock. Processes crash, sleep and cancel
//!    their calls. Replicas lie, restart and make checkpoints, quotas fill, and a hostile client
//!    imitates records.
//! 2. *Collection*: the faults have ended. All work must finish, and each outcome is checked.
//! 3. *Tidying*: all programs end. Only what was asked to stay may remain in the space.
//!
//! Each eighth run is different: one program holds a lock and another waits for it, while the
//! replicas pause in many ways. Another eighth has tasks and workers of different sizes, and
//! a third one claims and commits tuples.
//!
//! | module | contents |
//! |---|---|
//! | `plan` | what a seed decides |
//! | `network`, `process`, `lab` | the replicas, the machine of each program, and what the programs share |
//! | `ledger` | what has really happened to each input, and the checks |
//! | `workers`, `pushes`, `maps`, `checked`, `files`, `locks`, `hostile`, `dropped` | the programs |
//! | `strangers`, `forger` | attacks on tasks that name their workers, and a client that writes any attributes |
//! | `faults`, `stages` | the course of a run |
//! | `pauses`, `pause_faults` | the programs and the replicas of a run about pauses |
//! | `sizes` | the programs of a run about cores and memory |
//! | `retention` | the programs of the run about old results |
//! | `claims`, `tree` | the programs and the faults of a run about claims, and its ledger |

mod checked;
mod claims;
mod dropped;
mod faults;
mod files;
mod forger;
mod hostile;
mod lab;
mod ledger;
mod locks;
mod maps;
mod network;
mod pause_faults;
mod pauses;
mod plan;
mod process;
mod pushes;
mod retention;
mod sizes;
mod stages;
mod strangers;
mod tree;
mod workers;

use std::sync::Arc;

use tokio::runtime::{Builder, Runtime};

use crate::kit::runs::{Detail, Report};
use crate::sim::seeds::catch_panic;
use lab::Lab;
use network::{Network, Notice};
use plan::{Plan, Subject};

/// Whether a seed always produces the same run. This needs `--cfg tokio_unstable`, which
/// `.cargo/config.toml` sets.
pub const IS_REPLAYABLE: bool = cfg!(tokio_unstable);

/// Executes the run of a seed. A panic counts as a violation.
pub fn run(seed: u64, detail: Detail) -> Report {
    execute(Plan::draw(seed), detail)
}

/// Checks how long results stay.
pub fn run_retention() -> Report {
    let plan = Plan {
        subject: Subject::Retention,
        ..Plan::of_round_trips()
    };
    execute(plan, Detail::Nothing)
}

/// Works like [`run`], but each run is about pauses.
pub fn run_pauses(seed: u64, detail: Detail) -> Report {
    execute(Plan::of_pauses(seed), detail)
}

/// Works like [`run`], but each run is about cores and memory.
pub fn run_sizes(seed: u64, detail: Detail) -> Report {
    execute(Plan::of_sizes(seed), detail)
}

/// Works like [`run`], but each run is about claims and commits.
pub fn run_claims(seed: u64, detail: Detail) -> Report {
    execute(Plan::of_claims(seed), detail)
}

/// Checks how many round trips a claim and its commit take without competition.
pub fn run_round_trips() -> Report {
    execute(Plan::of_round_trips(), Detail::Nothing)
}

/// Works like [`run`], but in each run a worker evicts results.
pub(crate) fn run_drops(seed: u64, detail: Detail) -> Report {
    execute(Plan::of_drops(seed), detail)
}

fn execute(plan: Plan, detail: Detail) -> Report {
    let running = || runtime(plan.seed).block_on(simulate(plan, detail));
    catch_panic(running).unwrap_or_else(|panic| Report {
        violation: Some(panic),
        ..Report::default()
    })
}

fn runtime(seed: u64) -> Runtime {
    let mut builder = Builder::new_current_thread();
    builder.enable_time().start_paused(true);
    #[cfg(tokio_unstable)]
    builder
        .rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()))
        .unhandled_panic(tokio::runtime::UnhandledPanic::ShutdownRuntime);
    #[cfg(not(tokio_unstable))]
    let _ = seed;
    builder.build().expect("a runtime without I/O")
}

async fn simulate(plan: Plan, detail: Detail) -> Report {
    let (mut network, orders) = Network::new(&plan, detail == Detail::Messages);
    let lab = Arc::new(Lab::new(
        plan,
        network.configs(),
        orders,
        detail != Detail::Nothing,
    ));
    let notify = |notice: Notice<'_>| match notice {
        _ if lab.plan.subject != Subject::Claims => {}
        Notice::Progress(world) => {
            let checked = lab.tree().observe(world);
            lab.check(checked);
        }
        Notice::Restore => lab.tree().on_restore(),
    };
    let violation = tokio::select! {
        biased;
        violation = lab.violation() => Some(violation),
        violation = network.run(notify) => Some(violation),
        () = stages::run(&lab), if lab.plan.subject == Subject::Work => None,
        () = pauses::run(&lab), if lab.plan.subject == Subject::Pauses => None,
        () = sizes::run(&lab), if lab.plan.subject == Subject::Sizes => None,
        () = retention::run(&lab), if lab.plan.subject == Subject::Retention => None,
        () = claims::run(&lab), if lab.plan.subject == Subject::Claims => None,
    };
    let ledger = lab.ledger();
    Report {
        violation: violation.or_else(|| ledger.violation.clone()),
        coverage: ledger.coverage.clone(),
        events: network.events(),
        simulated: lab.now(),
    }
}
