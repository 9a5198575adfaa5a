//! Clusters of real processes, and functions that run programs.

use std::path::PathBuf;
use std::process::{Child, Command, Output};

use bts_certs::deployment::settings_path;
use bts_cluster::{CLIENT, Processes, append_settings, create_files, durable};
use tempfile::TempDir;

/// A cluster in which each replica is a process with a disk. The processes are killed when this is
/// dropped.
pub(crate) struct RealCluster {
    replicas: Processes,
    directory: TempDir,
}

/// A process that is killed when this is dropped.
pub(crate) struct Process(pub(crate) Child);

impl RealCluster {
    /// Starts replicas, the last `liars` of which lie.
    pub(crate) fn start(replicas: u32, liars: u32) -> Self {
        let plan = durable(replicas, &[CLIENT], &["operator"]).expect("free ports");
        let directory = create_files(&plan).expect("the files of a cluster");
        // Without a limit, each replica keeps up to 1 GiB of the disk as headroom.
        append_settings(
            directory.path(),
            replicas,
            "[limits]\nstore_bytes = 268435456",
        )
        .expect("writable files");
        let replicas = Processes::start(directory.path(), 0..replicas, |index| {
            let mut command = Command::new(env!("CARGO_BIN_EXE_replica"));
            command.args((index + liars >= replicas).then_some("--lie"));
            command
        });
        let replicas = replicas.expect("the program starts");
        Self {
            replicas,
            directory,
        }
    }

    /// Returns the path of the settings of the client.
    pub(crate) fn config(&self) -> PathBuf {
        settings_path(self.directory.path(), CLIENT)
    }

    /// Kills a replica, as `kill -9` does.
    pub(crate) fn kill(&mut self, replica: u32) {
        self.replicas.remove(replica);
    }
}

impl Process {
    pub(crate) fn start(command: &mut Command) -> Self {
        Self(command.spawn().expect("the program starts"))
    }

    pub(crate) fn kill(&mut self) {
        // Both fail only if the process has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

pub(crate) fn run(command: &mut Command) -> Output {
    command.output().expect("the program starts")
}

/// Runs a program that must succeed, and returns its standard output.
pub(crate) fn succeed(command: &mut Command) -> String {
    let output = run(command);
    let (shown, errors) = (text(&output.stdout), text(&output.stderr));
    assert!(output.status.success(), "{command:?}\n{shown}\n{errors}");
    shown
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
