//! A replica or a worker in a process of its own.

use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use super::TIMEOUT;
use crate::faulty::Behavior;

/// Number of log lines that are shown if a test fails.
const LOG_LINES_SHOWN: usize = 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A correct replica.
    Replica,
    /// A replica that misbehaves in this way.
    Faulty(Behavior),
    Worker,
}

/// A child process. It is killed when the handle is dropped. Its log is in a file beside its settings.
#[derive(Debug)]
pub struct Node(bts_bench::Node);

impl Node {
    /// Starts the program of this command, with these settings. The program must accept the arguments of `bts-node`.
    pub fn start(mut command: Command, role: Role, settings: &Path) -> Self {
        match role {
            Role::Replica => command.arg("replica"),
            Role::Worker => command.arg("worker"),
            Role::Faulty(behavior) => command.args(["faulty", "--behavior", &behavior.name()]),
        };
        let node = bts_bench::Node::start(&mut command, settings);
        Self(node.expect("bts-node was built with the tests"))
    }

    /// Kills the process, like a crash or `kill -9`.
    pub fn kill(&mut self) {
        self.kill_without_waiting();
        // This fails only if the process has already ended.
        let _ = self.0.child().wait();
    }

    /// Kills the process, but does not wait until it has ended.
    pub(crate) fn kill_without_waiting(&mut self) {
        // This fails only if the process has already ended.
        let _ = self.0.child().kill();
    }

    /// Suspends the process.
    pub fn pause(&self) {
        self.signal("STOP");
    }

    /// Resumes the process after [`Node::pause`].
    pub fn resume(&self) {
        self.signal("CONT");
    }

    /// Asks the process to end, and waits until it has. Returns whether it reports success.
    pub fn stop(&mut self) -> bool {
        self.signal("TERM");
        let began = Instant::now();
        loop {
            match self.0.child().try_wait().expect("it is our child") {
                Some(status) => return status.success(),
                None => assert!(
                    began.elapsed() < TIMEOUT,
                    "it does not stop: {}",
                    self.log()
                ),
            }
            thread::sleep(Duration::from_millis(20));
        }
    }

    /// Returns whether the process is running or suspended.
    pub fn is_alive(&mut self) -> bool {
        self.0
            .child()
            .try_wait()
            .expect("it is our child")
            .is_none()
    }

    pub fn log(&self) -> String {
        self.0.log()
    }

    pub fn pid(&self) -> u32 {
        self.0.pid()
    }

    /// Deletes the log so far. Otherwise a long run could fill the disk.
    pub fn clear_log(&self) {
        self.0.clear_log();
    }

    /// Returns the end of the log.
    pub fn end_of_log(&self) -> String {
        self.0.end_of_log(LOG_LINES_SHOWN)
    }

    fn signal(&self, name: &str) {
        let pid = self.pid().to_string();
        let status = Command::new("kill").args(["-s", name, &pid]).status();
        let sent = status.is_ok_and(|status| status.success());
        assert!(sent, "SIG{name} cannot be sent to process {pid}");
    }
}
