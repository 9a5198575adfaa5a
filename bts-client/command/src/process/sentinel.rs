//! Detects a signal to all processes of a worker, as Slurm and systemd send it. A program that
//! handles such a signal may exit with 0 and a partial result.
//!
//! The worker keeps an idle shell in a process group of its own. If a signal has killed this shell,
//! the programs were signalled too.

use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};

/// Answers each line. A process with a pending fatal signal cannot answer, even if it has not died
/// yet.
const SCRIPT: &str = "while read -r _; do echo; done";

/// The idle child of a worker. It is started when it is needed, and replaced after its death.
#[derive(Debug, Default)]
pub struct Sentinel(Mutex<Option<Arc<Mutex<Shell>>>>);

/// The idle child that lived when a program started.
#[derive(Debug)]
pub struct Witness(Option<Arc<Mutex<Shell>>>);

#[derive(Debug)]
struct Shell(Child);

impl Sentinel {
    /// The error of an attempt that was signalled.
    pub const SIGNALLED: &str =
        "all processes of the worker got a signal, so the result may be incomplete";

    /// Creates a sentinel without a child.
    pub const fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Call this before a program starts.
    pub fn witness(&self) -> Witness {
        let mut current = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // A shell that is being asked counts as alive.
        current.take_if(|shell| shell.try_lock().is_ok_and(|mut shell| shell.has_exited()));
        if current.is_none() {
            *current = Shell::start().map(|shell| Arc::new(shell.into()));
        }
        Witness(current.clone())
    }
}

impl Witness {
    /// Returns whether all processes of the worker got a signal after the program had started.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn saw_signal(self) -> bool {
        let Some(shell) = self.0 else {
            return false;
        };
        let ask = move || shell.lock().is_ok_and(|mut shell| shell.answers());
        !tokio::task::spawn_blocking(ask).await.unwrap_or(false)
    }
}

impl Shell {
    /// Returns `None` on a system without a shell, which must still be able to run programs.
    fn start() -> Option<Self> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", SCRIPT]).env_clear().current_dir("/");
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        // Like a program, the shell gets no signals from the terminal.
        #[cfg(unix)]
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        command.stderr(Stdio::null()).spawn().ok().map(Self)
    }

    fn has_exited(&mut self) -> bool {
        !matches!(self.0.try_wait(), Ok(None))
    }

    fn answers(&mut self) -> bool {
        let pipes = self.0.stdin.as_mut().zip(self.0.stdout.as_mut());
        pipes.is_some_and(|(input, output)| {
            input.write_all(b"\n").is_ok() && output.read_exact(&mut [0]).is_ok()
        })
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // Closing the pipe is not enough, because forked processes may have copies of it.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
