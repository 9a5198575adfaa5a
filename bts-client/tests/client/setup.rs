//! Four replicas that survive one faulty replica, with the clients `alice` and `bob`.

use std::sync::LazyLock;

use bts_client::{Client, Space};
use bts_cluster::Cluster;

/// The cluster of all tests that stop no replica. Each test uses a space of its own.
pub(crate) static CLUSTER: LazyLock<Cluster> = LazyLock::new(start);

pub(crate) fn start() -> Cluster {
    Cluster::start(4, &["alice", "bob"]).expect("free ports and disk space")
}

/// Connects the client with this name, and returns it with a space.
pub(crate) async fn open(cluster: &Cluster, name: &str, space: &str) -> (Client, Space) {
    let client = cluster.client(name).await.expect("a quorum");
    let space = client.space(space).expect("a good name");
    (client, space)
}
