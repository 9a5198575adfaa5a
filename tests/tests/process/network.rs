//! An unreliable network between one client and the replicas. The other clients are not affected.

use std::collections::BTreeMap;
use std::time::Duration;

use bts_core::ids::ReplicaId;
use bts_tests::process::{Cluster, Deployment, NetworkConditions, Proxy, Workers};
use tokio::time::sleep;

use crate::NODE;

#[tokio::test]
async fn network_loss_and_delay_are_survived() {
    let rig = Fixture::start().await;
    let bad = NetworkConditions {
        loss_percent: 8,
        delay_ms_max: 30,
        ..NetworkConditions::default()
    };
    rig.conditions(0..4, bad);
    let mut workers = rig.workers().await;
    workers.start(8);
    workers.finish().await;
}

#[tokio::test]
async fn network_one_way_cuts_are_survived() {
    let rig = Fixture::start().await;
    let mut workers = rig.workers().await;
    workers.start(16);
    for replica in 0..4 {
        let towards = replica % 2 == 0;
        let cut = NetworkConditions {
            cut_towards: towards,
            cut_back: !towards,
            ..NetworkConditions::default()
        };
        rig.conditions(replica..replica + 1, cut);
        // The client does not wait for the replica that it cannot reach.
        workers.operations_of(0, 4).await;
        rig.conditions(0..4, NetworkConditions::default());
    }
    workers.finish().await;
}

#[tokio::test]
async fn network_cut_longer_than_the_idle_timeout_is_survived() {
    let rig = Fixture::start().await;
    let mut workers = rig.workers().await;
    workers.start(12);
    workers.operations(10).await;
    rig.conditions(0..4, NetworkConditions::CUT);
    // Connections end after ten seconds of silence.
    sleep(Duration::from_secs(12)).await;
    rig.conditions(0..4, NetworkConditions::default());
    workers.finish().await;
}

/// A cluster with a proxy in front of each replica.
struct Fixture {
    cluster: Cluster,
    proxies: BTreeMap<ReplicaId, Proxy>,
}

impl Fixture {
    async fn start() -> Self {
        let cluster = Cluster::start(NODE, Deployment::new(4, 1, 4), &[]).await;
        let mut proxies = BTreeMap::new();
        for replica in cluster.correct() {
            let address = cluster.deployment().address_of(replica);
            proxies.insert(replica, Proxy::before(address).await);
        }
        Self { cluster, proxies }
    }

    /// Connects the clients. Only the first one uses the proxies.
    async fn workers(&self) -> Workers {
        let deployment = self.cluster.deployment();
        let addresses = self
            .proxies
            .iter()
            .map(|(id, proxy)| (*id, proxy.address()))
            .collect();
        let mut workers = Workers::connect(deployment, []).await;
        workers
            .add(deployment, 1, deployment.cluster_through(&addresses))
            .await;
        workers
            .add(deployment, 2, deployment.cluster().clone())
            .await;
        workers
            .add(deployment, 3, deployment.cluster().clone())
            .await;
        workers
    }

    fn conditions(&self, replicas: std::ops::Range<u16>, conditions: NetworkConditions) {
        replicas.for_each(|replica| self.proxies[&ReplicaId(replica)].set(conditions));
    }
}
