//! Processes that run the workers of an example. They end when the main process ends.

use std::env;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// The environment variable with the client settings of a worker. In the main process, it is not set.
pub(crate) const SETTINGS: &str = "BTS_EXAMPLE_WORKER";

/// Returns the path of the client settings if a [`Worker`] has started this process. The process then ends with the main one.
pub fn settings_of_worker() -> Option<PathBuf> {
    let settings = env::var_os(SETTINGS)?;
    std::thread::spawn(exit_with_main_process);
    Some(settings.into())
}

/// The main process holds the other end of stdin, so stdin ends with it.
fn exit_with_main_process() {
    let _ = io::stdin().read_to_end(&mut Vec::new());
    std::process::exit(1);
}

/// A worker process. It is killed when this is dropped.
#[derive(Debug)]
pub struct Worker(Child);

impl Worker {
    /// Starts this program again, as a worker with these client settings.
    pub fn start(settings: &Path) -> io::Result<Self> {
        let mut command = Command::new(env::current_exe()?);
        command.env(SETTINGS, settings).stdin(Stdio::piped());
        command.spawn().map(Self)
    }

    /// Kills the worker, as `kill -9` does.
    pub fn kill(&mut self) -> io::Result<()> {
        self.0.kill()
    }

    /// Suspends the worker, as `kill -STOP` does.
    pub fn suspend(&self) -> io::Result<()> {
        let mut kill = Command::new("kill");
        kill.args(["-STOP", &self.0.id().to_string()]);
        kill.status().map(drop)
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // Both fail only if the process has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
