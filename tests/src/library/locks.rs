//! Programs that compete for a mutex, a semaphore and a read-write lock.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bts_client::{Error, Lease, Space};
use futures_util::future::join_all;
use tokio::time::sleep;

use super::lab::{Faults, Lab, Program};
use super::plan::WORKERS;

const PERMITS: u32 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lock {
    Mutex,
    Permit,
    Read,
    Write,
}

/// The leases that programs have got, by the numbers of their processes. Those of crashed processes
/// stay.
#[derive(Debug, Default)]
struct Holders {
    leases: Vec<(usize, Lock, Lease)>,
    last_token: Option<u64>,
}

impl Lock {
    fn name(self) -> &'static str {
        match self {
            Self::Mutex => "mutex",
            Self::Permit => "semaphore",
            Self::Read | Self::Write => "table",
        }
    }

    async fn acquire(self, space: &Space) -> Result<Lease, Error> {
        match self {
            Self::Mutex => space.mutex(self.name()).lock().await,
            Self::Permit => space.semaphore(self.name(), PERMITS).acquire().await,
            Self::Read => space.rw_lock(self.name()).read().await,
            Self::Write => space.rw_lock(self.name()).write().await,
        }
    }

    async fn try_acquire(self, space: &Space) -> Result<Option<Lease>, Error> {
        match self {
            Self::Mutex => space.mutex(self.name()).try_lock().await,
            Self::Permit => space.semaphore(self.name(), PERMITS).try_acquire().await,
            Self::Read => space.rw_lock(self.name()).try_read().await,
            Self::Write => space.rw_lock(self.name()).try_write().await,
        }
    }
}

/// Lets the programs compete while there are faults. Afterwards each of them must get each lock.
pub(super) async fn compete(lab: Arc<Lab>) {
    let holders = Arc::<Mutex<Holders>>::default();
    let lock = lab
        .rng()
        .one_of([Lock::Mutex, Lock::Mutex, Lock::Permit, Lock::Write]);
    let compete = |name: &&'static str| {
        let holders = Arc::clone(&holders);
        let program = move |program: Program| async move {
            let lab = &program.lab;
            while lab.has_faults() {
                let is_reader = lock == Lock::Write && lab.rng().chance(500);
                hold(
                    &program,
                    &holders,
                    if is_reader { Lock::Read } else { lock },
                )
                .await;
                sleep(lab.up_to(5)).await;
            }
            while !hold(&program, &holders, lock).await {}
            lab.ledger().note_progress();
        };
        lab.run_to_end(name, Faults::SleepsAndCrashes, program)
    };
    join_all(WORKERS.iter().take(lab.plan.lockers).map(compete)).await;
}

/// Tries to get a lock, and holds it for a while. Returns whether it got the lock.
async fn hold(program: &Program, holders: &Mutex<Holders>, lock: Lock) -> bool {
    let lab = &program.lab;
    let mut rng = lab.rng();
    let ttl = lab.plan.claim_ttl() / rng.one_of([1, 3]);
    let mut space = program.space.with_lease_ttl(ttl);
    if lab.has_faults() && rng.chance(300) {
        space = space.with_timeout(Duration::from_millis(rng.below(3000)));
    }
    let only_if_free = lab.has_faults() && rng.chance(250);
    let acquiring = async {
        if only_if_free {
            lock.try_acquire(&space).await
        } else {
            lock.acquire(&space).await.map(Some)
        }
    };
    let Some(Ok(Some(lease))) = lab.sometimes_cancelled(acquiring).await else {
        return false;
    };
    let own = program.process.number;
    let checked = holders.lock().expect("not poisoned").add(own, lock, lease);
    if let Err(broken) = checked {
        lab.ledger()
            .violate(format!("{broken}: {lock:?} of p{own}"));
    }
    lab.ledger().mark("lock held");
    // The listing often meets a renewal of the lease.
    sleep((ttl / 4).saturating_sub(Duration::from_millis(rng.below(100)))).await;
    let listed = program.space.locks().await;
    sleep(lab.up_to(4)).await;
    let lease = holders.lock().expect("not poisoned").remove(own);
    let me = program.client.public_key();
    if !lease.is_held() {
        lab.ledger().mark("lease lost");
    } else if listed.is_ok_and(|all| !all.iter().any(|lock| lock.holder == me)) {
        lab.ledger()
            .violate(format!("a listing misses nothing: {lock:?} of p{own}"));
    }
    if rng.chance(500) {
        // A lease that was lost fails here.
        let _ = lab.sometimes_cancelled(lease.release()).await;
    }
    true
}

impl Holders {
    fn add(&mut self, process: usize, lock: Lock, lease: Lease) -> Result<(), &'static str> {
        let valid = self.leases.iter().filter(|(.., lease)| lease.is_held());
        let others: Vec<_> = valid.map(|(_, lock, _)| *lock).collect();
        let is_allowed = match lock {
            Lock::Mutex | Lock::Write => others.is_empty(),
            Lock::Permit => others.len() < PERMITS as usize,
            Lock::Read => !others.contains(&Lock::Write),
        };
        let is_valid = lease.is_held();
        let token = lease.token().filter(|_| is_valid);
        self.leases.push((process, lock, lease));
        if is_valid && !is_allowed {
            return Err("no lock has two valid leases");
        }
        if token.is_some() && token <= self.last_token {
            return Err("fencing tokens increase");
        }
        self.last_token = token.or(self.last_token);
        Ok(())
    }

    fn remove(&mut self, process: usize) -> Lease {
        let position = self.leases.iter().position(|(of, ..)| *of == process);
        self.leases.remove(position.expect("it has a lease")).2
    }
}
