//! A replica or worker of `bts up`: another process of this program.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use tokio::process::{self, ChildStdin, Command};

use crate::exit::{Exit, Failure};

/// How long a process may take to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A process that is killed when this handle is dropped.
pub(super) struct Child {
    process: process::Child,
    log: PathBuf,
    /// The process exits when this pipe closes, so it also ends if `bts up` is killed.
    _stdin: Option<ChildStdin>,
}

impl Child {
    /// Starts this program with `arguments` and `settings`. Its log file is beside the settings.
    pub(super) fn start(arguments: &[&str], settings: &Path) -> Result<Self, Failure> {
        let log = settings.with_extension("log");
        let spawn = || {
            let bts = bts_bench::program::command()?;
            let mut command = Command::new(&bts[0]);
            command.args(&bts[1..]);
            command.args(arguments).arg("--config").arg(settings);
            command.stdin(Stdio::piped()).stdout(Stdio::null());
            command.stderr(File::options().create(true).append(true).open(&log)?);
            // With a process group for each child, Ctrl-C reaches only `bts up`, which stops the processes in order.
            #[cfg(unix)]
            command.process_group(0);
            command.kill_on_drop(true).spawn()
        };
        let mut process = spawn().map_err(|error| {
            Failure::new(
                Exit::Failed,
                format!("cannot start a process for {}: {error}", settings.display()),
            )
        })?;
        let _stdin = process.stdin.take();
        Ok(Self {
            process,
            log,
            _stdin,
        })
    }

    /// If the process has ended, returns why.
    pub(super) fn ended(&mut self) -> Option<String> {
        let status = self.process.try_wait().ok()??;
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let last = log.lines().next_back().unwrap_or_default();
        Some(format!(
            "ended ({status}). The last line of {} is: {last}",
            self.log.display()
        ))
    }

    /// Stops the process. On Unix, first sends SIGTERM and waits up to `STOP_TIMEOUT`.
    pub(super) async fn stop(mut self) {
        #[cfg(unix)]
        if let Some(pid) = self
            .process
            .id()
            .and_then(|id| rustix::process::Pid::from_raw(id.cast_signed()))
        {
            // This fails only if the process has ended.
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
            let _ = tokio::time::timeout(STOP_TIMEOUT, self.process.wait()).await;
        }
        let _ = self.process.kill().await;
    }
}
