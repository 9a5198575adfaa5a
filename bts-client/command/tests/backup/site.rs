//! A cluster with the operator `ann`, and the clients `bob` and `eve`. One of its four replicas lies.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use bts_certs::deployment::{DeploymentPlan, create_deployment, settings_path};
use bts_certs::directory::Existing;
use bts_client::{Client, Config};
use bts_examples::cluster::{Machine, Running};
use bts_examples::faults::Liar;
use bts_replica::{Settings, Start, replica};
use tempfile::TempDir;

pub(crate) struct Site {
    replicas: Vec<Running>,
    directory: TempDir,
}

impl Site {
    pub(crate) fn start() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let clients = ["ann", "bob", "eve"].map(String::from).to_vec();
        let mut plan = DeploymentPlan::durable(4, clients).expect("free ports");
        plan.operators = vec!["ann".into()];
        create_deployment(directory.path(), &plan, Existing::Keep).expect("an empty directory");
        let replicas = Vec::new();
        let mut site = Self {
            replicas,
            directory,
        };
        site.start_replicas();
        site
    }

    /// Loses all data, and follows "Backup" in docs/operations.md.
    pub(crate) fn restore(&mut self, backup: &str) {
        for (index, mut replica) in self.replicas.drain(..).enumerate() {
            replica.stop().expect("it was running");
            let data = self.directory.path().join(format!("replica-{index}.data"));
            fs::remove_dir_all(data).expect("it has stored data");
        }
        let restore = format!("restore {backup} --cluster cluster.toml --data-dir replica-2.data");
        self.expect("nobody", &restore, 0, &["restored: give cluster.toml"]);
        self.start_replicas();
    }

    fn start_replicas(&mut self) {
        let start = |index: u32| {
            let settings = settings_path(self.directory.path(), &format!("replica-{index}"));
            let settings = Settings::load(&settings).expect("settings");
            Running::start(settings, move |start: Start<'_>| {
                Ok::<Machine, _>(match (index, replica(start)?) {
                    (0, replica) => Box::new(Liar::to_readers(replica)),
                    (_, replica) => Box::new(replica),
                })
            })
        };
        self.replicas = (0..4).map(start).collect();
    }

    /// Returns the path of a file of the deployment.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) async fn client(&self, name: &str) -> Client {
        let config = Config::load(settings_path(self.directory.path(), name)).expect("settings");
        Client::connect(config.with_connect_timeout(crate::PATIENCE))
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
