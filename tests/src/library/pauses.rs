//! The programs of a run about pauses: one holds a lock while the replicas pause, and a
//! rival waits for it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bts_client::Lease;
use tokio::time::{sleep, timeout};

use super::lab::{Faults, Lab, Program};
use super::network::Order;
use super::pause_faults::{PauseKind, PausePlan};

/// The time in which the replicas and the clients recover from a pause.
const RECOVERY: Duration = Duration::from_secs(20);
/// A lock that nobody renews is free after this many of its TTLs, and this time.
const FREE_AFTER: (u32, Duration) = (2, Duration::from_secs(60));
/// Real replicas end no generation sooner.
const SHORT_GENERATION: Duration = Duration::from_secs(6);

type Held = Arc<Mutex<Option<Lease>>>;

pub(super) async fn run(lab: &Arc<Lab>) {
    if lab.rng().chance(100) {
        return outlast_a_dead_holder(lab).await;
    }
    for later in (0..lab.rng().between(1, 2)).rev() {
        let pause = PausePlan::draw(&lab.plan, later == 0, lab.rng());
        lab.run("w1", Faults::None, |holder| hold_through(holder, pause))
            .await;
    }
}

async fn hold_through(holder: Program, pause: PausePlan) {
    let lab = &holder.lab;
    let ttl = lab.plan.lease_ttl();
    let held = Arc::new(Mutex::new(Some(lock(&holder).await)));
    let rival = tokio::spawn(compete(Arc::clone(lab), Arc::clone(&held)));
    // The replicas have caught up by then, and the pause meets any point between two renewals.
    sleep(Duration::from_secs(2) + lab.up_to(ttl.as_secs() / 2)).await;
    lab.ledger().trace(|| format!("FAULT {pause:?}"));
    lab.order(Order::Pause(holder.process.number, pause.clone()));
    let writing = async {
        sleep(Duration::from_secs(2)).await;
        holder.space.key("written in a pause").set(1).await
    };
    let length = Duration::from_micros(pause.length_us);
    let (written, ()) = tokio::join!(writing, sleep(length + ttl + RECOVERY));
    let lease = held.lock().expect("not poisoned").take();
    let is_held = lease.is_some_and(|lease| lease.is_held());
    if pause.spares_leases() {
        check_survival(lab, &pause, is_held, written.err());
    } else if !is_held {
        lab.ledger().mark("lease lost in a pause");
    }
    await_rival(lab, rival).await;
}

fn check_survival(lab: &Lab, pause: &PausePlan, is_held: bool, error: Option<bts_client::Error>) {
    let mut ledger = lab.ledger();
    if !is_held {
        ledger.violate(format!("a pause costs nobody a lock: {pause:?}"));
    }
    if let Some(error) = error {
        ledger.violate(format!(
            "a call waits for the end of a pause: {error}: {pause:?}"
        ));
    }
    if Duration::from_micros(pause.length_us) > 2 * lab.plan.lease_ttl() {
        ledger.mark(match (pause.kind, pause.has_straggler) {
            (PauseKind::Replacement(_), _) => "lease outlasts a replacement of replicas",
            (_, true) => "lease outlasts a pause that one replica misses",
            (_, false) => "lease outlasts a pause",
        });
    }
}

/// Each generation would end before the grace of the lock, if the replicas did not wait for it.
async fn outlast_a_dead_holder(lab: &Arc<Lab>) {
    let dying = |holder: Program| async move {
        let _lease = lock(&holder).await;
        holder.process.crash();
        std::future::pending::<()>().await;
    };
    lab.run("w1", Faults::None, dying).await;
    let checkpoints = async {
        loop {
            lab.order(Order::Checkpoint);
            sleep(SHORT_GENERATION).await;
        }
    };
    let rival = tokio::spawn(compete(Arc::clone(lab), Held::default()));
    tokio::select! {
        () = await_rival(lab, rival) => lab.ledger().mark("dead lock expires in short generations"),
        () = checkpoints => {}
    }
}

async fn compete(lab: Arc<Lab>, held: Held) {
    let program = |rival: Program| async move {
        let _lease = lock(&rival).await;
        let held = held.lock().expect("not poisoned");
        if held.as_ref().is_some_and(Lease::is_held) {
            rival.lab.ledger().violate("no lock has two valid leases");
        }
    };
    lab.run("w2", Faults::None, program).await;
}

async fn await_rival(lab: &Lab, rival: impl Future) {
    let time = FREE_AFTER.0 * lab.plan.lease_ttl() + FREE_AFTER.1;
    if timeout(time, rival).await.is_err() {
        lab.ledger()
            .violate("a lock that nobody holds becomes free");
    }
}

async fn lock(program: &Program) -> Lease {
    let space = program.space.with_lease_ttl(program.lab.plan.lease_ttl());
    let mutex = space.without_timeout().mutex("mutex");
    loop {
        match mutex.lock().await {
            Ok(lease) => return lease,
            Err(error) => program
                .lab
                .ledger()
                .trace(|| format!("cannot lock: {error}")),
        }
        sleep(Duration::from_secs(1)).await;
    }
}
