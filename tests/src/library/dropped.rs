//! Drops futures at random instants, and checks what their sections *Cancel safety* promise. This
//! runs after all faults but the lying replica have ended, because a fault would excuse most
//! outcomes.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use bts_client::seal::Protection;
use bts_client::tasks::{Map, Outcome, Resume, TaskState, Tasks};
use bts_client::{Lease, Space, template};
use tokio::time::{sleep, timeout};

use super::lab::{Faults, Program};

/// All background work ends within this time, in which no lease or claim expires.
const SETTLING: Duration = Duration::from_secs(10);
const TRIAL_MAX: Duration = Duration::from_secs(300);
const ITEMS: u64 = 3;
const JOB: &str = "dropped";

type Checked = Result<(), Box<dyn std::error::Error + Send + Sync>>;

struct Trial {
    program: Program,
    space: Space,
    queue: Tasks<u64, u64>,
}

pub(super) async fn try_one_kind(program: Program) {
    let trial = Trial::new(program);
    let lab = &trial.program.lab;
    let trying = async {
        match lab.plan.seed % 9 {
            0 => trial.drop_workers().await,
            1 => trial.drop_claims().await,
            2 => trial.drop_takes().await,
            3 => trial.drop_leases().await,
            4 => trial.drop_writes().await,
            5 => trial.drop_maps().await,
            6 => trial.drop_jobs().await,
            7 => trial.drop_interventions().await,
            _ => trial.drop_barriers_and_seals().await,
        }
    };
    let checked = timeout(TRIAL_MAX, Box::pin(trying)).await;
    if let Err(broken) = checked.unwrap_or(Err("the program gets on".into())) {
        lab.ledger()
            .violate(format!("each future may be dropped: {broken}"));
    }
}

fn ensure(holds: bool, promise: &str) -> Checked {
    holds.then_some(()).ok_or(promise.into())
}

/// Repeats a call, and drops each future after a few milliseconds, as a `select!` with a timer
/// does.
macro_rules! in_a_loop {
    ($call:expr) => {
        loop {
            if let Ok(output) = timeout(Duration::from_millis(3), $call).await {
                break output;
            }
        }
    };
}

impl Trial {
    fn new(program: Program) -> Self {
        let space = program.space.with_lease_ttl(Lease::TTL_MAX);
        Self {
            queue: space.tasks("dropped"),
            space,
            program,
        }
    }

    async fn cut<T>(&self, call: impl Future<Output = T>) -> Option<T> {
        let lab = &self.program.lab;
        lab.cut_after(lab.rng().between(1, 8), call).await
    }

    async fn check_untouched(&self) -> Checked {
        sleep(SETTLING).await;
        let mut waiting = self.queue.list(TaskState::Waiting);
        for _ in 0..ITEMS {
            let task = waiting.next().await.ok_or("the tasks return at once")??;
            ensure(
                task.attempts + task.lost_claims == 0,
                "nothing counts against the tasks",
            )?;
        }
        Ok(())
    }

    async fn drop_workers(&self) -> Checked {
        self.queue.push_all(0..ITEMS).await?;
        let work = async |program: Program| {
            let trial = Self::new(program);
            let _ = trial.program.client.connected(SETTLING).await;
            let worker = trial.queue.worker().slots(2).claim_ttl(Lease::TTL_MAX);
            let mut running = pin!(worker.run(|_, _| pending::<u64>()));
            trial.cut(&mut running).await;
            trial.cut(&mut running).await;
            if trial.program.lab.rng().chance(300) {
                trial.cut(trial.program.client.close()).await;
            }
        };
        for _ in 0..ITEMS {
            self.program.lab.run("w1", Faults::None, work).await;
            self.check_untouched().await?;
        }
        Ok(())
    }

    async fn drop_claims(&self) -> Checked {
        let tasks = self.queue.push_all(0..ITEMS).await?;
        let worker = self.queue.worker().claim_ttl(Lease::TTL_MAX);
        // A future that nobody polls is like a slot in a blocked runtime.
        let mut blocked = Box::pin(worker.claim());
        let _ = timeout(Duration::ZERO, &mut blocked).await;
        tokio::join!(self.cut(worker.claim()), self.cut(worker.claim()));
        self.check_untouched().await?;
        drop(blocked);
        let claim = loop {
            match timeout(Duration::ZERO, worker.claim()).await {
                Ok(claim) => break claim?,
                Err(_) => sleep(SETTLING).await,
            }
        };
        self.cut(claim.release()).await;
        for _ in 0..ITEMS {
            let claim = in_a_loop!(worker.claim())?;
            let result = Outcome::Done(*claim.input());
            self.cut(claim.finish(result)).await;
        }
        for (task, input) in tasks.iter().zip(0..) {
            self.cut(task.wait()).await;
            ensure(
                task.wait().await? == input,
                "a result is delivered, and stays",
            )?;
        }
        Ok(())
    }

    async fn drop_takes(&self) -> Checked {
        let bytes = self.program.lab.rng().one_of([0, 0, 0, 70_000]);
        let tuples = (0..2 * ITEMS).map(|number| ("item", number, "x".repeat(bytes)));
        self.space.out_all(tuples).await?;
        let item = || template!["item", ?u64, ?String];
        let mut taken = Vec::new();
        taken.extend(self.cut(self.space.take(item())).await.transpose()?);
        taken.extend(
            self.cut(self.space.inp(item()))
                .await
                .transpose()?
                .flatten(),
        );
        taken.extend(
            self.cut(self.space.take_up_to(2, item()))
                .await
                .transpose()?
                .unwrap_or_default(),
        );
        if let Some(Ok(Some(stream))) = self.cut(self.space.take_stream(item(), 2, true)).await {
            self.cut(stream.put_back()).await;
        }
        self.cut(self.space.swap(item(), |same| same)).await;
        self.cut(self.space.rd(item())).await;
        sleep(SETTLING).await;
        taken.extend(self.space.rd_all(item()).await?);
        taken.sort();
        let numbers = taken.iter().map(|(_, number, _)| *number);
        ensure(numbers.eq(0..2 * ITEMS), "no tuple is lost or doubled")
    }

    async fn drop_leases(&self) -> Checked {
        let space = &self.space;
        let leases = [
            self.cut(space.mutex("a").lock()).await,
            self.cut(space.rw_lock("b").read()).await,
            self.cut(space.rw_lock("b").write()).await,
            self.cut(space.semaphore("c", 1).acquire()).await,
            self.cut(space.election("d").campaign(0)).await,
            self.cut(space.hold(("held",))).await,
        ];
        for lease in leases.into_iter().flatten() {
            self.cut(lease?.release()).await;
        }
        sleep(SETTLING).await;
        let me = self.program.client.public_key();
        ensure(
            space.locks().await?.iter().all(|lock| lock.holder != me),
            "no lock stays held",
        )?;
        ensure(
            space.count(template!["held"]).await? == 0,
            "no tuple stays held",
        )?;
        Ok(space.rw_lock("b").write().await.map(drop)?)
    }

    async fn drop_writes(&self) -> Checked {
        let space = &self.space;
        let log = space.log("a");
        let key = space.key("b");
        let mut versions = key.watch::<u64>().await?;
        let first = in_a_loop!(versions.next()).ok_or("a watch goes on")??;
        self.cut(log.append(0)).await;
        self.cut(key.set(0)).await;
        self.cut(space.counter("c").add(1)).await;
        self.cut(space.out(("written",))).await;
        self.cut(self.queue.push(0)).await;
        sleep(SETTLING).await;
        let effects = [
            log.next_index().await?,
            key.get::<u64>().await?.version - first.version,
            space.counter("c").get().await?.unsigned_abs(),
            space.count(template!["written"]).await?,
            self.queue.info().await?.total(),
        ];
        ensure(
            effects.iter().all(|count| *count <= 1),
            "a write takes effect at most once",
        )?;
        let mut values = log.follow::<u64>(effects[0]);
        for value in 0..ITEMS {
            let (appended, read) =
                tokio::join!(log.append(value), async { in_a_loop!(values.next()) });
            ensure(
                read.transpose()? == Some((appended?, value)),
                "a stream loses nothing",
            )?;
        }
        Ok(())
    }

    async fn drop_maps(&self) -> Checked {
        if let Some(map) = self.cut(self.queue.map(0..ITEMS)).await {
            let mut map = map?;
            self.cut(map.next()).await;
            self.cut(map.close()).await;
        }
        ensure(self.tasks_left().await? == 0, "a map leaves no task")?;
        self.read_results(self.queue.map(0..ITEMS).await?).await
    }

    async fn read_results(&self, mut map: Map<u64>) -> Checked {
        let reading = async {
            for input in 0..ITEMS {
                ensure(
                    in_a_loop!(map.next()).transpose()? == Some(input),
                    "a map loses no result",
                )?;
            }
            Ok(())
        };
        tokio::select! {
            read = reading => read,
            worked = self.queue.worker().slots(1).run(async |input, _| input) => Err(format!("{worked:?}").into()),
        }
    }

    async fn drop_jobs(&self) -> Checked {
        let queue = &self.queue;
        self.cut(queue.collect_job(JOB)).await;
        if let Some(job) = self.cut(queue.map_job(JOB, 0..ITEMS, Resume::No)).await {
            self.cut(job?.next()).await;
        }
        self.cut(queue.remove_job(JOB)).await;
        sleep(SETTLING).await;
        let job = queue.map_job(JOB, 0..ITEMS, Resume::Yes).await?;
        self.read_results(job).await?;
        ensure(
            self.tasks_left().await? == ITEMS,
            "a job has one task for each input",
        )?;
        self.cut(queue.clear()).await;
        sleep(SETTLING).await;
        queue.remove_job(JOB).await?;
        ensure(self.tasks_left().await? == 0, "a removal can be repeated")
    }

    async fn drop_interventions(&self) -> Checked {
        let task = self.queue.push(0).await?;
        self.cut(task.info()).await;
        self.cut(task.pending_reasons()).await;
        self.cut(task.ended()).await;
        self.cut(task.remove()).await;
        sleep(SETTLING).await;
        ensure(
            self.queue.info().await?.count(TaskState::Waiting) == 1,
            "a dropped read leaves the task as it is",
        )?;
        self.cut(task.cancel()).await;
        self.cut(task.retry()).await;
        self.cut(self.queue.retry_failed()).await;
        ensure(self.tasks_left().await? == 1, "no task is lost or doubled")?;
        task.cancel().await?;
        self.cut(task.remove()).await;
        sleep(SETTLING).await;
        task.remove().await?;
        ensure(self.tasks_left().await? == 0, "a removal can be repeated")
    }

    async fn drop_barriers_and_seals(&self) -> Checked {
        let barrier = self.space.barrier("a", 2);
        let blocked = timeout(SETTLING, barrier.wait()).await;
        ensure(blocked.is_err(), "a barrier waits for all parties")?;
        for _ in 0..5 {
            let alone = self.cut(barrier.wait()).await;
            ensure(alone.is_none(), "a dropped wait withdraws")?;
        }
        let rounds = tokio::try_join!(barrier.wait(), barrier.wait())?;
        ensure(rounds == (0, 0), "only the parties that wait count")?;

        let space = self.program.client.space("dropped")?;
        let me = self.program.client.public_key();
        let raw = space.raw();
        let create = || raw.create_sealing_key(&[Protection::Open], &[]);
        self.cut(create()).await;
        self.cut(space.load_sealing_key(me)).await;
        sleep(SETTLING).await;
        let key = match space.load_sealing_key(me).await {
            Ok(key) => key,
            Err(_) => create().await?,
        };
        ensure(space.is_sealed().await?, "loading a key seals its space")?;
        let sealed = space.sealed(&key);
        sealed.out(("item", 1u64)).await?;
        let item = || template!["item", ?u64];
        let taken = self.cut(sealed.take(item())).await.transpose()?;
        sleep(SETTLING).await;
        let left = sealed.rd_all(item()).await?;
        ensure(
            taken.iter().chain(&left).count() == 1,
            "no sealed tuple is lost or doubled",
        )
    }

    async fn tasks_left(&self) -> Result<u64, bts_client::Error> {
        sleep(SETTLING).await;
        Ok(self.queue.info().await?.total())
    }
}
