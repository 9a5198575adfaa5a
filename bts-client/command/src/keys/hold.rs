//! `bts lock`, `bts hold` and `bts key hold`. Most of these commands run a program while the client
//! holds a lease.

use std::ops::RangeInclusive;
use std::pin::pin;

use std::time::Duration;

use bts_client::{Client, Error, Lease, Mode, Space};
use clap::value_parser;
use tokio::process::Command;

use super::waiting::{Wanted, explain};
use super::{NamedValue, leader, lists};
use crate::exit::{Exit, Failure};
use crate::interrupted;
use crate::output::Output;
use crate::process::tree::{Placement, ProcessTree};

const CHECK_INTERVAL: Duration = Duration::from_millis(25);
const TTL_SECONDS: RangeInclusive<u64> = Lease::TTL_MIN.as_secs()..=Lease::TTL_MAX.as_secs();

#[derive(Debug, clap::Subcommand)]
pub(crate) enum LockCommand {
    /// Acquire a lock, and hold it while a program runs
    Run(Lock),
    /// List the held locks, permits and elections, with their holders
    List,
    /// Acquire one of several permits, and hold it while a program runs
    Semaphore(Semaphore),
    /// Campaign in a leader election, then publish a value and run a program as the leader
    Elect(HeldValue),
    /// Print the value that the leader of an election has published
    Leader {
        /// The name of the election
        name: String,
        /// Also print each change
        #[arg(long, short)]
        follow: bool,
    },
    /// Wait until a number of processes have reached a barrier, and print the round number
    Barrier {
        /// The name of the barrier
        name: String,
        /// The number of processes
        #[arg(value_parser = value_parser!(u32).range(1..))]
        parties: u32,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct HeldValue {
    #[command(flatten)]
    pub(super) new: NamedValue,
    #[command(flatten)]
    pub(super) program: Program,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Lock {
    /// The name of the lock
    name: String,
    /// Acquire the lock in shared mode (a read lock)
    #[arg(long)]
    shared: bool,
    /// Do not wait: if the lock is busy, exit with code 1
    #[arg(long = "try")]
    only_if_free: bool,
    #[command(flatten)]
    program: Program,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Semaphore {
    /// The name of the semaphore
    name: String,
    /// The number of permits. All processes must pass the same number
    #[arg(value_parser = value_parser!(u32).range(1..))]
    permits: u32,
    /// Do not wait: if no permit is free, exit with code 1
    #[arg(long = "try")]
    only_if_free: bool,
    #[command(flatten)]
    program: Program,
}

#[derive(Debug, clap::Args)]
pub(crate) struct LeaseTtl {
    /// Time to live of the lease or claim, in whole seconds. It expires after this time if this
    /// process dies
    #[arg(long, value_name = "SECONDS", default_value_t = Lease::TTL_DEFAULT.as_secs(), value_parser = value_parser!(u64).range(TTL_SECONDS))]
    lease_ttl: u64,
}

impl LeaseTtl {
    pub(crate) fn apply<M: Mode>(&self, space: &Space<M>) -> Space<M> {
        space.with_lease_ttl(self.duration())
    }

    fn duration(&self) -> Duration {
        Duration::from_secs(self.lease_ttl)
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Program {
    #[command(flatten)]
    lease_ttl: LeaseTtl,
    /// The program and its arguments, after `--`. The program is killed if the lease is lost, or if
    /// bts dies. With an exclusive lock, an election or a key, the program gets the fencing token
    /// in BTS_FENCING_TOKEN
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    words: Vec<String>,
}

impl LockCommand {
    pub(crate) async fn run(
        &self,
        client: &Client,
        space: &Space,
        output: &Output,
    ) -> Result<Exit, Failure> {
        let waiting = |name| explain(Wanted::Lock(name), client, space, output);
        match self {
            Self::Run(lock) => lock.run(space, waiting(&lock.name)).await,
            Self::List => lists::locks(client, space, output).await,
            Self::Semaphore(semaphore) => semaphore.run(space, waiting(&semaphore.name)).await,
            Self::Elect(HeldValue { new, program }) => {
                let campaign =
                    async |space: Space| space.election(&new.name).campaign(&new.value).await;
                program.run(space, campaign, waiting(&new.name)).await
            }
            Self::Leader { name, follow } => leader(space, name, *follow, output).await,
            Self::Barrier { name, parties } => {
                let round = space.barrier(name, *parties).wait().await?;
                output.value(Some(round.into()))
            }
        }
    }
}

impl Lock {
    async fn run(&self, space: &Space, waiting: impl Future<Output = !>) -> Result<Exit, Failure> {
        let acquire = async |space: Space| {
            let lock = space.rw_lock(&self.name);
            let lease = match (self.shared, self.only_if_free) {
                (true, false) => Some(lock.read().await?),
                (true, true) => lock.try_read().await?,
                (false, false) => Some(lock.write().await?),
                (false, true) => lock.try_write().await?,
            };
            lease.ok_or_else(|| busy("lock", &self.name))
        };
        self.program.run(space, acquire, waiting).await
    }
}

impl Semaphore {
    async fn run(&self, space: &Space, waiting: impl Future<Output = !>) -> Result<Exit, Failure> {
        let acquire = async |space: Space| {
            let semaphore = space.semaphore(&self.name, self.permits);
            let lease = if self.only_if_free {
                semaphore.try_acquire().await?
            } else {
                Some(semaphore.acquire().await?)
            };
            lease.ok_or_else(|| busy("semaphore", &self.name))
        };
        self.program.run(space, acquire, waiting).await
    }
}

fn busy(kind: &str, name: &str) -> Failure {
    let message = format!("the {kind} {name:?} is busy: `bts lock list` shows who holds it");
    Failure::new(Exit::NotFound, message)
}

impl Program {
    /// Acquires a lease, runs the program, and releases the lease. `waiting` runs during the
    /// acquisition.
    pub(crate) async fn run<E: Into<Failure>>(
        &self,
        space: &Space,
        acquire: impl AsyncFnOnce(Space) -> Result<Lease, E>,
        waiting: impl Future<Output = !>,
    ) -> Result<Exit, Failure> {
        let space = self.lease_ttl.apply(space);
        let mut interrupted = pin!(interrupted());
        let lease = tokio::select! {
            lease = acquire(space) => lease.map_err(Into::into)?,
            never = waiting => never,
            () = &mut interrupted => return Err(Failure::interrupted()),
        };
        let name = &self.words[0];
        let mut command = Command::new(name);
        command
            .args(&self.words[1..])
            .env_remove("BTS_FENCING_TOKEN");
        command.envs(
            lease
                .token()
                .map(|token| ("BTS_FENCING_TOKEN", token.to_string())),
        );
        let mut tree = ProcessTree::start(&mut command, Placement::Foreground)
            .map_err(|error| Failure::new(Exit::Usage, format!("cannot start {name}: {error}")))?;
        let code = tokio::select! {
            code = tree.wait(interrupted) => code.map_err(|error| Failure::new(Exit::Failed, error))?,
            () = until_lost(&lease) => {
                drop(tree);
                return Err(Failure::new(Exit::Failed, format!("killed {name}: {}", Error::LeaseLost)));
            }
        };
        // Descendants that ignored a signal must exit before the next holder starts.
        drop(tree);
        // A failed release is harmless if the lease was held until the program ended, because the
        // lease expires.
        let was_held = lease.is_held();
        // The release blocks while the cluster is paused, so it has a timeout.
        let released = tokio::select! {
            released = lease.release() => released,
            () = tokio::time::sleep(self.lease_ttl.duration()) => Err(Error::LeaseLost),
            () = crate::interrupted() => Err(Error::LeaseLost),
        };
        released.or_else(|error| if was_held { Ok(()) } else { Err(error) })?;
        Ok(Exit::Program(code))
    }
}

/// Waits until the lease is lost. Polls, so that killing the program does not depend on another
/// thread.
async fn until_lost(lease: &Lease) {
    while lease.is_held() {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
