//! Detects a signal to all processes of a worker, as Slurm and systemd send it. A program that
//! handles such a signal may exit with 0 and a partial result.
//!
//! The worker keeps an idle shell that gets the same signals as the programs. If a signal has killed
//! this shell, the programs were signalled too.

use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};

/// Answers each line. A process with a pending fatal signal cannot answer, even if it has not died
/// yet.
const SCRIPT: &str = "while read -r _; do echo; done";

/// The idle child of a worker. It is started when it is needed, and replaced after its death.
#[derive(Debug, Default)]
pub struct Sentinel {
    shell: Mutex<Option<Arc<Mutex<Shell>>>>,
    shares_group: bool,
}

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
        Self {
            shell: Mutex::new(None),
            shares_group: false,
        }
    }

    /// Creates a sentinel for programs that stay in the worker's process group, where Ctrl-C
    /// reaches them too.
    pub fn in_group_of_worker() -> Self {
        Self {
            shares_group: true,
            ..Self::new()
        }
    }

    /// Call this before a program starts.
    pub fn witness(&self) -> Witness {
        let mut current = self.shell.lock().unwrap_or_else(PoisonError::into_inner);
        // A shell that is being asked counts as alive.
        current.take_if(|shell| shell.try_lock().is_ok_and(|mut shell| shell.has_exited()));
        if current.is_none() {
            *current = Shell::start(self.shares_group).map(|shell| Arc::new(shell.into()));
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
        let ask = move || self.saw_signal_blocking();
        tokio::task::spawn_blocking(ask).await.unwrap_or(true)
    }

    /// Works like [`saw_signal`](Self::saw_signal), but blocks.
    pub fn saw_signal_blocking(self) -> bool {
        self.0
            .is_some_and(|shell| !shell.lock().is_ok_and(|mut shell| shell.answers()))
    }
}

impl Shell {
    /// Returns `None` on a system without a shell, which must still be able to run programs.
    fn start(shares_group: bool) -> Option<Self> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", SCRIPT]).env_clear().current_dir("/");
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        if !shares_group {
            #[cfg(unix)]
            std::os::unix::process::CommandExt::process_group(&mut command, 0);
        }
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
