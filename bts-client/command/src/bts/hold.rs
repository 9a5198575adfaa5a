//! `bts lock`, `bts semaphore`, `bts elect` and `bts hold`: run a program while the client holds a lease.

use std::io::{self, IsTerminal};
use std::ops::RangeInclusive;
use std::pin::pin;
use std::process::ExitStatus;
use std::time::Duration;

use bts_client::{Error, Lease, Space};
use clap::value_parser;
#[cfg(unix)]
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::{Child, Command};

use crate::exit::{Exit, Failure};
use crate::interrupted;

const TTL_SECONDS: RangeInclusive<u64> = Lease::TTL_MIN.as_secs()..=Lease::TTL_MAX.as_secs();

#[derive(Debug, clap::Args)]
pub(crate) struct Lock {
    /// The name of the lock
    name: String,
    /// Share the lock with other holders that use this option (a read lock)
    #[arg(long)]
    shared: bool,
    #[command(flatten)]
    program: Program,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Program {
    /// Time after which the lease expires if this process dies
    #[arg(long, value_name = "SECONDS", default_value_t = Lease::TTL_DEFAULT.as_secs(), value_parser = value_parser!(u64).range(TTL_SECONDS))]
    ttl: u64,
    /// The program and its arguments. It is killed if the lease is lost. With an exclusive lock, an election or a key, it gets
    /// the fencing token in BTS_TOKEN
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    words: Vec<String>,
}

impl Lock {
    pub(crate) async fn run(&self, space: &Space) -> Result<Exit, Failure> {
        let acquire = async |space: Space| match self.shared {
            true => space.rw_lock(&self.name).read().await,
            false => space.mutex(&self.name).lock().await,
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
            lease = acquire(space.with_lease_ttl(Duration::from_secs(self.ttl))) => lease?,
            () = &mut interrupted => return Err(Failure::new(Exit::Interrupted, "interrupted")),
        };
        let name = &self.words[0];
        let started = self.start(&lease);
        let mut child = started
            .map_err(|error| Failure::new(Exit::Usage, format!("cannot start {name}: {error}")))?;
        let mut is_interrupted = false;
        #[cfg(unix)]
        let _forwarding = forward_signals(&child);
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
        command.args(&self.words[1..]);
        if lease.token() > 0 {
            command.env("BTS_TOKEN", lease.token().to_string());
        }
        // A process group also contains the orphans of the program. But only the foreground group may read a terminal.
        #[cfg(unix)]
        if !io::stdin().is_terminal() {
            command.process_group(0);
        }
        command.spawn()
    }
}

/// Asks the program and its children to end, or kills them.
#[cfg(unix)]
fn stop(child: &mut Child, is_forced: bool) {
    let signal = if is_forced {
        Signal::KILL
    } else {
        Signal::TERM
    };
    child
        .id()
        .into_iter()
        .for_each(|id| signal_tree(id, signal));
}

/// Passes on the other signals that would end this process, and leave the program running without the lease.
#[cfg(unix)]
fn forward_signals(child: &Child) -> tokio::task::JoinSet<()> {
    let mut forwarding = tokio::task::JoinSet::new();
    for signal in [Signal::HUP, Signal::QUIT] {
        let received = tokio::signal::unix::signal(signal.as_raw().into());
        if let (Some(id), Ok(mut received)) = (child.id(), received) {
            forwarding.spawn(async move {
                while received.recv().await.is_some() {
                    signal_tree(id, signal);
                }
            });
        }
    }
    forwarding
}

/// Sends a signal to the group that a process leads, or else to the process and its descendants. Ignores those that have ended.
#[cfg(unix)]
fn signal_tree(id: u32, signal: Signal) {
    let Some(pid) = Pid::from_raw(id.cast_signed()) else {
        return;
    };
    if kill_process_group(pid, signal).is_ok() {
        return;
    }
    // A stopped process starts no further children.
    let _ = kill_process(pid, Signal::STOP);
    let children = std::process::Command::new("pgrep")
        .args(["-P", &id.to_string()])
        .output();
    let children = children.map(|output| output.stdout).unwrap_or_default();
    for child in String::from_utf8_lossy(&children)
        .lines()
        .flat_map(str::parse)
    {
        signal_tree(child, signal);
    }
    let _ = kill_process(pid, signal);
    let _ = kill_process(pid, Signal::CONT);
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
