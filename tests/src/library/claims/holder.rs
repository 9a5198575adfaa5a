//! The runs with a single holder: one holds a claim through a pause, and one counts round trips.

use std::time::Duration;

use bts_client::{Error, template};
use tokio::time::{sleep, timeout};

use super::failed;
use crate::library::lab::Program;
use crate::library::maps::count_batches;
use crate::library::network::Order;
use crate::library::pause_faults::PausePlan;
use crate::library::tree::{Checked, ensure};

/// The time in which the replicas and the clients recover from a pause.
const RECOVERY: Duration = Duration::from_secs(20);

pub(super) async fn outlast_pause(program: Program) {
    let checked = hold_through_pause(&program).await;
    program.lab.check(checked.map_err(failed).flatten());
}

pub(super) async fn count_round_trips(program: Program) {
    for checked in [measure(&program).await, count_batches(&program).await] {
        program.lab.check(checked.map_err(failed).flatten());
    }
}

async fn hold_through_pause(program: &Program) -> Result<Checked, Error> {
    let lab = &program.lab;
    let ttl = lab.plan.lease_ttl();
    let space = program.space.without_timeout().with_lease_ttl(ttl);
    space.out(("job",)).await?;
    let claim = space.claim(template!["job"]).await?;
    sleep(Duration::from_secs(2) + lab.up_to(ttl.as_secs() / 2)).await;
    let pause = PausePlan::draw(&lab.plan, true, lab.rng());
    lab.ledger().trace(|| format!("FAULT {pause:?}"));
    lab.order(Order::Pause(program.process.number, pause.clone()));
    let length = Duration::from_micros(pause.length_us);
    // The commit begins in the pause, or after it.
    let working = lab.rng().one_of([length / 2, length + ttl + RECOVERY]);
    let _ = timeout(working, claim.lost()).await;
    match claim.commit([("done", 1), ("done", 2)]).await {
        Ok(()) => {
            if length > 2 * ttl {
                lab.ledger().mark("claim outlasts a pause");
            }
            let done = space.rd_all(template!["done", _]).await?.len();
            Ok(ensure(done == 2, || {
                "after a commit succeeds, all its tuples exist".into()
            }))
        }
        Err(Error::LeaseLost) => {
            lab.ledger().mark("claim lost in a pause");
            let is_back = space.rdp(template!["job"]).await?.is_some();
            Ok(ensure(is_back && !pause.spares_leases(), || {
                format!("a pause costs nobody a claim: returned: {is_back}, {pause:?}")
            }))
        }
        // The holder was cut off for two generations.
        Err(Error::Forgotten) if !pause.spares_leases() => Ok(Ok(())),
        Err(error) => Err(error),
    }
}

/// All messages of this run take equally long, and much longer than anything else.
async fn measure(program: &Program) -> Result<Checked, Error> {
    let (lab, space) = (&program.lab, &program.space);
    let round_trip = Duration::from_micros(2 * lab.plan.delay_us.0);
    let since = |began: Duration| (lab.now() - began).div_duration_f64(round_trip).round() as u64;
    for (tuples, allowed) in [(0, 1), (1, 1), (2, 4), (20, 4)] {
        space.out(("job",)).await?;
        sleep(Duration::from_secs(1)).await;
        let began = lab.now();
        let claim = space.claim(template!["job"]).await?;
        let to_claim = since(began);
        let began = lab.now();
        claim.commit((0..tuples).map(|n| ("done", n))).await?;
        let to_commit = since(began);
        if (to_claim, to_commit) != (2, allowed) {
            return Ok(Err(format!(
                "a claim takes 2 round trips, and a commit of {tuples} tuples {allowed}: {to_claim} and {to_commit}"
            )));
        }
    }
    lab.ledger().mark("round trips counted");
    Ok(Ok(()))
}
