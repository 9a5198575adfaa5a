//! A cluster without an authority, whose parties have made their own keys.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use bts_certs::JoinRole;
use bts_certs::deployment::{DeploymentPlan, settings_path};
use bts_certs::join::{check, combine, join};
use bts_client::admin::{Reconfiguration, replace};
use bts_client::{Client, Config, ConnectError, ReplicaId};
use bts_tests::process::{Node, Role};

use crate::NODE;
use crate::replace::numbers;

const REPLICAS: [&str; 4] = ["paris", "lima", "oslo", "kyoto"];

fn start(dir: &Path, name: &str) -> Node {
    Node::start(Command::new(NODE), Role::Replica, &settings_path(dir, name))
}

fn config(dir: &Path, name: &str) -> Config {
    let config = Config::load(settings_path(dir, name)).expect("the settings of a client");
    config.with_connect_deadline(Duration::from_secs(60))
}

#[tokio::test]
async fn join_cluster_serves_members_refuses_others_and_replaces_a_replica() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let dir = |party: &str| folder.path().join(party);
    let addresses = DeploymentPlan::temporary(5, Vec::new())
        .expect("ports")
        .addresses;
    let roles = addresses.iter().cloned().map(JoinRole::Replica);
    let members = REPLICAS
        .into_iter()
        .zip(roles)
        .chain([("alice", JoinRole::Operator)]);
    let codes = members.map(|(name, role)| join(&dir(name), name, role).expect("a new folder"));
    let file = combine(&dir("office"), &codes.collect::<Vec<_>>(), None).expect("good codes");
    let hand_out = |file: &Path, party| fs::copy(file, dir(party).join("cluster.toml"));
    for party in REPLICAS.into_iter().chain(["alice"]) {
        hand_out(&file, party).expect("a copy");
        check(&dir(party), None).expect("the file is unaltered");
    }
    let mut nodes = REPLICAS.map(|name| start(&dir(name), name));
    let client = Client::connect(config(&dir("alice"), "alice")).await;
    let space = client.expect("a quorum").space("jobs").expect("a name");
    space.out(("n", 1u64)).await.expect("a quorum");

    join(&dir("mallory"), "alice", JoinRole::Operator).expect("a new folder");
    hand_out(&file, "mallory").expect("a copy");
    match Client::connect(config(&dir("mallory"), "alice")).await {
        Err(error @ ConnectError::Refused(_)) => {
            assert!(error.to_string().contains("does not list"), "{error}");
        }
        other => panic!("{other:?}"),
    }

    nodes[2].kill();
    let role = JoinRole::Replica(addresses[4].clone());
    let change = Reconfiguration {
        replica: ReplicaId(2),
        key: Some(join(&dir("new"), "oslo", role).expect("a new folder").key),
        address: Some(addresses[4].clone()),
        lost: [ReplicaId(2)].into(),
        timeout: Duration::from_secs(60),
    };
    let operator = config(&dir("alice"), "alice");
    let replaced = replace(&operator, &change, &dir("work"), &mut |_| {}).await;
    replaced.expect("three replicas have their data");
    for party in ["new", "alice"] {
        hand_out(&dir("work/cluster.toml"), party).expect("a copy");
    }
    nodes[2] = start(&dir("new"), "oslo");
    // The new replica must now be part of every quorum.
    nodes[0].kill();
    let client = Client::connect(config(&dir("alice"), "alice")).await;
    let space = client.expect("a quorum").space("jobs").expect("a name");
    space.out(("n", 2u64)).await.expect("a quorum");
    assert_eq!(numbers(&space).await, [1, 2]);
}
