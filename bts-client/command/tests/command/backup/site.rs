//! A cluster with the operator `ann`, and the clients `bob` and `eve`. One of its four replicas lies.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use bts_certs::deployment::settings_path;
use bts_client::{Client, Config};
use bts_cluster::{Cluster, create_files, durable};
use bts_replica::Liar;
use tempfile::TempDir;

pub(crate) struct Site {
    replicas: Option<Cluster>,
    directory: TempDir,
}

impl Site {
    pub(crate) fn start() -> Self {
        let plan = durable(4, &["ann", "bob", "eve"], &["ann"]).expect("free ports");
        let (directory, replicas) = (create_files(&plan).expect("disk space"), None);
        // The store must hold the large values of the tests.
        bts_cluster::append_settings(directory.path(), 4, "[limits]\nstore_bytes = 1073741824")
            .expect("the directory is ours");
        let mut site = Self {
            replicas,
            directory,
        };
        site.start_replicas();
        site
    }

    /// Loses all data, and follows "Backup" in docs/operations.md.
    pub(crate) fn restore(&mut self, backup: &str) {
        self.replicas = None;
        for index in 0..4 {
            let data = self.directory.path().join(format!("replica-{index}.data"));
            fs::remove_dir_all(data).expect("it has stored data");
        }
        let restore = format!("restore {backup} --cluster cluster.toml --data-dir replica-2.data");
        self.expect("nobody", &restore, 0, &["restored: give cluster.toml"]);
        self.start_replicas();
    }

    fn start_replicas(&mut self) {
        let started = Cluster::open_with(self.directory.path(), 4, |index, replica| match index {
            0 => Box::new(Liar::to_readers(replica)),
            _ => Box::new(replica),
        });
        self.replicas = Some(started.expect("settings"));
    }

    /// Returns the path of a file of the deployment.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) async fn client(&self, name: &str) -> Client {
        let config = Config::load(settings_path(self.directory.path(), name)).expect("settings");
        Client::connect(config.with_connect_timeout(crate::backup::PATIENCE))
            .await
            .expect("a quorum")
    }

    pub(crate) fn command(&self, client: &str, arguments: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_bts"));
        command
            .current_dir(self.directory.path())
            .args(arguments.split(' '));
        command.env("BTS_CONFIG", settings_path(self.directory.path(), client));
        command
    }

    /// Runs `bts`, and checks its exit code and that it prints these texts.
    #[track_caller]
    pub(crate) fn expect(&self, client: &str, arguments: &str, code: i32, texts: &[&str]) {
        let output = self.command(client, arguments).output().expect("bts runs");
        let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
        println!("{client}$ bts {arguments}\n{text}");
        assert_eq!(output.status.code(), Some(code));
        for expected in texts {
            assert!(text.contains(expected), "{expected:?} is missing");
        }
    }
}
