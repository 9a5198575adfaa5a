//! An unreliable network between one client and the replicas. The other clients are not affected.

use std::time::Duration;

use bts_client::{Client, Config, Field, Tuple};
use bts_tests::process::{Cluster, Deployment, NetworkConditions, Proxies, Workers};
use tokio::time::sleep;

use crate::NODE;

#[tokio::test]
async fn network_loss_and_delay_are_survived() {
    let (cluster, proxies) = start().await;
    let bad = NetworkConditions {
        loss_percent: 8,
        delay_ms_max: 30,
        ..NetworkConditions::default()
    };
    proxies.set(0..4, bad);
    let mut workers = connect(&cluster, &proxies).await;
    workers.start(8);
    workers.finish().await;
}

#[tokio::test]
async fn network_one_way_cuts_are_survived() {
    let (cluster, proxies) = start().await;
    let mut workers = connect(&cluster, &proxies).await;
    workers.start(16);
    for replica in 0..4 {
        let towards = replica % 2 == 0;
        let cut = NetworkConditions {
            cut_towards: towards,
            cut_back: !towards,
            ..NetworkConditions::default()
        };
        proxies.set(replica..replica + 1, cut);
        // The client does not wait for the replica that it cannot reach.
        workers.operations_of(0, 4).await;
        proxies.set(0..4, NetworkConditions::default());
    }
    workers.finish().await;
}

#[tokio::test]
async fn network_cut_longer_than_the_idle_timeout_is_survived() {
    let (cluster, proxies) = start().await;
    let mut workers = connect(&cluster, &proxies).await;
    workers.start(12);
    workers.operations(10).await;
    proxies.set(0..4, NetworkConditions::CUT);
    // Connections end after ten seconds of silence.
    sleep(Duration::from_secs(12)).await;
    proxies.set(0..4, NetworkConditions::default());
    workers.finish().await;
}

/// The lease is shorter than the idle timeout, so new connections would come too late.
#[tokio::test]
async fn network_client_keeps_its_lock_when_a_nat_changes_its_port()
-> Result<(), Box<dyn std::error::Error>> {
    let (cluster, proxies) = start().await;
    let config = Config::new(proxies.cluster.clone(), cluster.deployment().client(1))?;
    let space = Client::connect(config).await?.space("jobs")?;
    let ttl = Duration::from_secs(9);
    let lease = space.with_lease_ttl(ttl).mutex("m").lock().await?;
    let changed = NetworkConditions {
        mapping: 1,
        ..NetworkConditions::default()
    };
    proxies.set(0..4, changed);
    sleep(ttl).await;
    Ok(lease.release().await?)
}

/// The value needs longer than the lease lasts.
#[tokio::test]
async fn network_client_keeps_its_lock_while_it_fills_its_uplink()
-> Result<(), Box<dyn std::error::Error>> {
    let (cluster, proxies) = start().await;
    let config = Config::new(proxies.cluster.clone(), cluster.deployment().client(1))?;
    let space = Client::connect(config).await?.space("jobs")?;
    let space = space.with_lease_ttl(Duration::from_secs(9));
    let lease = space.mutex("m").lock().await?;
    let slow = NetworkConditions {
        bytes_per_second: Some(125_000),
        ..NetworkConditions::default()
    };
    proxies.set(0..4, slow);
    space
        .out(Tuple(vec![Field::Bytes(vec![7; 3 << 19])]))
        .await?;
    assert!(lease.is_held());
    Ok(lease.release().await?)
}

async fn start() -> (Cluster, Proxies) {
    let cluster = Cluster::start(NODE, Deployment::new(4, 1, 4), &[]).await;
    let proxies = Proxies::start(cluster.deployment()).await;
    (cluster, proxies)
}

/// Connects three clients. Only the first one uses the proxies.
async fn connect(cluster: &Cluster, proxies: &Proxies) -> Workers {
    let deployment = cluster.deployment();
    let mut workers = Workers::connect(deployment, []).await;
    let proxied = Config::new(proxies.cluster.clone(), deployment.client(1));
    workers.join(proxied.expect("a client")).await;
    workers.join(deployment.config(2)).await;
    workers.join(deployment.config(3)).await;
    workers
}
