//! A replica process of a temporary cluster.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tokio::time::sleep;

/// Number of log lines that are shown when a replica exits unexpectedly.
pub(crate) const LOG_LINES_SHOWN: usize = 10;
/// How long a slow replica is suspended, and how long it then runs.
const SUSPENDED_FOR: Duration = Duration::from_millis(45);
const RUNNING_FOR: Duration = Duration::from_millis(5);

/// A process that is killed when this handle is dropped.
#[derive(Debug)]
pub(crate) struct Process(pub(crate) Child);

impl Drop for Process {
    fn drop(&mut self) {
        // Both calls fail only if the process has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A process with settings and a log file. Dropping the handle kills the process.
#[derive(Debug)]
pub struct Node {
    process: Process,
    log: PathBuf,
}

impl Node {
    /// Starts a program with the option `--config SETTINGS`. Its stderr goes to a log file beside the settings.
    pub fn start(command: &mut Command, settings: &Path) -> io::Result<Self> {
        let log = settings.with_extension("log");
        let child = command
            .arg("--config")
            .arg(settings)
            // With `--end-with-stdin`, a replica ends when this pipe is closed.
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(File::options().create(true).append(true).open(&log)?)
            .spawn()?;
        let process = Process(child);
        Ok(Self { process, log })
    }

    pub fn child(&mut self) -> &mut Child {
        &mut self.process.0
    }

    pub fn pid(&self) -> u32 {
        self.process.0.id()
    }

    /// Returns the exit status and the end of the log file, if the process has ended.
    pub(crate) fn exit_report(&mut self) -> Option<String> {
        let status = self.process.0.try_wait().ok()??;
        Some(format!("{status}\n{}", self.end_of_log(LOG_LINES_SHOWN)))
    }

    /// Returns the last `count` lines of the log file.
    pub fn end_of_log(&self, count: usize) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(count)..].join("\n")
    }

    pub fn log(&self) -> String {
        let bytes = fs::read(&self.log).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Truncates the log file, so that a long run does not fill the disk.
    pub fn clear_log(&self) {
        // This fails only if there is no log file yet.
        let _ = File::options().write(true).truncate(true).open(&self.log);
    }
}

/// Suspends a process for 45 of every 50 ms, until it exits. Works only on Unix.
pub(crate) async fn throttle(pid: u32) {
    while signal(pid, JobControl::Stop) {
        sleep(SUSPENDED_FOR).await;
        if !signal(pid, JobControl::Continue) {
            break;
        }
        sleep(RUNNING_FOR).await;
    }
}

#[derive(Clone, Copy, Debug)]
enum JobControl {
    Stop,
    Continue,
}

/// Sends a signal. Returns false if the process has ended.
#[cfg(unix)]
fn signal(pid: u32, action: JobControl) -> bool {
    use rustix::process::{Pid, Signal, kill_process};

    let signal = match action {
        JobControl::Stop => Signal::STOP,
        JobControl::Continue => Signal::CONT,
    };
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
    pid.is_some_and(|pid| kill_process(pid, signal).is_ok())
}

#[cfg(not(unix))]
fn signal(_pid: u32, _action: JobControl) -> bool {
    false
}
