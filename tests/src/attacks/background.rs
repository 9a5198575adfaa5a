//! The processes beside the correct client: the attacker, or a busy loop in its place.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use clap::Subcommand;
use tokio::time::timeout;

use super::Attack;
use super::attacker::{Attacker, READY};
use crate::process::block_on;
use crate::process::usage::cpu_time;

/// Time limit for the preparation. After it, the measurement begins even if the attack is not ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the busy loop computes or sleeps at a time.
const SLICE: Duration = Duration::from_millis(1);

/// The role of a process that this program starts.
#[derive(Debug, Subcommand)]
pub enum Role {
    /// The attacker.
    #[command(hide = true)]
    Attacker {
        /// The attack to run.
        attack: Attack,
        /// The directory of the deployment.
        directory: PathBuf,
    },
    /// A busy loop.
    #[command(hide = true)]
    Busy {
        /// The share of one core that it uses.
        share: f64,
    },
}

impl Role {
    /// Runs in this role until standard input is closed.
    pub fn run(&self) -> ExitCode {
        bts_replica::command::end_with_stdin();
        match self {
            Self::Attacker { attack, directory } => {
                block_on(attack.run(&Attacker::load(directory)))
            }
            Self::Busy { share } => compute(*share),
        }
        ExitCode::SUCCESS
    }
}

/// Uses this share of one core.
fn compute(share: f64) -> ! {
    println!("{READY}");
    let (began, me) = (Instant::now(), std::process::id());
    loop {
        if cpu_time(me) >= began.elapsed().mul_f64(share) {
            thread::sleep(SLICE);
            continue;
        }
        let slice = Instant::now();
        while slice.elapsed() < SLICE {
            std::hint::spin_loop();
        }
    }
}

/// A process that runs beside the correct client. It is killed when the handle is dropped.
#[derive(Debug)]
pub(super) struct BackgroundProcess {
    child: Child,
}

impl BackgroundProcess {
    /// Starts an attack on a deployment, and waits until it is prepared.
    pub(super) async fn attack(
        program: &Path,
        attack: Attack,
        directory: &Path,
    ) -> Result<Self, String> {
        let mut command = Command::new(program);
        command.arg("attacker").arg(attack.name()).arg(directory);
        Self::start(command).await
    }

    pub(super) async fn busy(program: &Path, share: f64) -> Result<Self, String> {
        let mut command = Command::new(program);
        command.arg("busy").arg(share.to_string());
        Self::start(command).await
    }

    async fn start(mut command: Command) -> Result<Self, String> {
        // The process ends when its standard input is closed, which also happens if this process is killed.
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let child = command.spawn();
        let mut background = Self {
            child: child.map_err(|error| format!("{command:?}: {error}"))?,
        };
        let output = background.child.stdout.take().expect("it has a pipe");
        let line = tokio::task::spawn_blocking(move || BufReader::new(output).lines().next());
        match timeout(READY_TIMEOUT, line).await {
            Ok(Ok(Some(Ok(line)))) if line == READY => Ok(background),
            Ok(_) => Err(format!("{command:?} ended early")),
            Err(_) => Ok(background),
        }
    }

    /// Returns the CPU time that the process has used so far.
    pub(super) fn cpu_time(&self) -> Duration {
        cpu_time(self.child.id())
    }
}

impl Drop for BackgroundProcess {
    fn drop(&mut self) {
        // It fails only if the process has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
