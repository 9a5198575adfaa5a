//! Four replicas that survive one faulty replica, with the clients `alice` and `bob`.

use std::path::PathBuf;
use std::sync::LazyLock;

use bts_client::{Client, Config};

/// The cluster of all tests that stop no replica. Each test uses a space of its own.
pub(crate) static CLUSTER: LazyLock<Cluster> = LazyLock::new(Cluster::start);

pub(crate) struct Cluster(bts_cluster::Cluster);

impl Cluster {
    pub(crate) fn start() -> Self {
        let cluster = bts_cluster::Cluster::start(4, &["alice", "bob"]);
        Self(cluster.expect("free ports and disk space"))
    }

    pub(crate) fn config_path(&self, name: &str) -> PathBuf {
        self.0.settings(name)
    }

    /// Returns a path for a file of the test.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.0.directory().join(name)
    }

    pub(crate) fn config(&self, name: &str) -> Config {
        Config::load(self.config_path(name)).expect("valid settings")
    }

    pub(crate) async fn client(&self, name: &str) -> Client {
        let client = Client::connect(self.config(name)).await;
        client.unwrap_or_else(|error| panic!("{name} cannot connect: {error}"))
    }

    /// Stops a replica permanently.
    pub(crate) fn stop(&mut self, index: usize) {
        self.0.stop(index);
    }
}
