//! `bts lock`, `bts elect` and `bts hold`: run a program while the client holds a lease.

use std::io::{self, IsTerminal};
use std::pin::pin;
use std::process::ExitStatus;
use std::time::Duration;

use bts_client::{Error, Lease, Space};
use clap::value_parser;
use tokio::process::{Child, Command};

use crate::exit::{Exit, Failure};
use crate::interrupted;

#[derive(Debug, clap::Args)]
pub(crate) struct Lock {
    name: String,
    /// Share the lock with other holders that use this option (a read lock)
    #[arg(long)]
    shared: bool,
    /// Use the semaphore with this name, which allows this number of holders
    #[arg(long, value_name = "NUMBER", conflicts_with = "shared", value_parser = value_parser!(u32).range(1..))]
    permits: Option<u32>,
    #[command(flatten)]
    program: Program,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Program {
    /// Time after which the lease expires if this process dies
    #[arg(long, value_name = "SECONDS", default_value_t = 15, value_parser = value_parser!(u64).range(1..=600))]
    ttl: u64,
    /// The program and its arguments. It gets the fencing token in BTS_TOKEN, and is killed if the lease is lost. Its exit code
    /// becomes that of `bts`
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    words: Vec<String>,
}

impl Lock {
    pub(crate) async fn run(&self, space: &Space) -> Result<Exit, Failure> {
        let acquire = async |space: Space| match self.permits {
            Some(permits) => space.semaphore(&self.name, permits).acquire().await,
            None if self.shared => space.rw_lock(&self.name).read().await,
            None => space.mutex(&self.name).lock().await,
        };
        self.program.run(space, acquire).await
    }
}

impl Program {
    /// Acquires a lease, runs the program, and releases the lease.
    pub(crate) async fn run(
        &self,
        space: &Space,
        acquire: impl AsyncFnOnce(Space) -> Result<Lease, Error>,
    ) -> Result<Exit, Failure> {
        let mut interrupted = pin!(interrupted());
        let lease = tokio::select! {
            lease = acquire(space.with_ttl(Duration::from_secs(self.ttl))) => lease?,
            () = &mut interrupted => return Err(Failure::new(Exit::Interrupted, "interrupted")),
        };
        let name = &self.words[0];
        let started = self.start(&lease);
        let mut child = started
            .map_err(|error| Failure::new(Exit::Usage, format!("cannot start {name}: {error}")))?;
        let mut is_interrupted = false;
        let status = loop {
            tokio::select! {
                status = child.wait() => break status.map_err(|error| Failure::new(Exit::Failed, error))?,
                // The client keeps the lease while the program cleans up.
                () = &mut interrupted, if !is_interrupted => {
                    is_interrupted = true;
                    stop(&mut child, false);
                }
                () = lease.lost() => {
                    stop(&mut child, true);
                    return Err(Failure::new(Exit::Failed, format!("killed {name}: {}", Error::LeaseLost)));
                }
            }
        };
        // If the lease was held to the end and only its release fails, it expires.
        let was_held = lease.is_held();
        lease
            .release()
            .await
            .or_else(|error| if was_held { Ok(()) } else { Err(error) })?;
        Ok(Exit::Program(code_of(status)))
    }

    fn start(&self, lease: &Lease) -> io::Result<Child> {
        let mut command = Command::new(&self.words[0]);
        command
            .args(&self.words[1..])
            .env("BTS_TOKEN", lease.token().to_string());
        // A process group lets `stop` reach the children of the program. But only the foreground group may read a terminal.
        #[cfg(unix)]
        if !io::stdin().is_terminal() {
            command.process_group(0);
        }
        command.spawn()
    }
}

/// Asks the program to end, or kills it. This fails only if the program has already ended.
#[cfg(unix)]
fn stop(child: &mut Child, is_forced: bool) {
    use rustix::process::{Pid, Signal, kill_process, kill_process_group};

    let signal = if is_forced {
        Signal::KILL
    } else {
        Signal::TERM
    };
    if let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
        let _ = kill_process_group(pid, signal).or_else(|_| kill_process(pid, signal));
    }
}

#[cfg(not(unix))]
fn stop(child: &mut Child, _is_forced: bool) {
    let _ = child.start_kill();
}

/// Returns the exit code that a shell would show.
fn code_of(status: ExitStatus) -> u8 {
    let code = status.code();
    #[cfg(unix)]
    let code = code.or_else(|| Some(128 + std::os::unix::process::ExitStatusExt::signal(&status)?));
    code.and_then(|code| code.try_into().ok())
        .unwrap_or(u8::MAX)
}
