//! A cluster without an authority, whose parties have made their own keys.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use bts_certs::JoinRole;
use bts_certs::deployment::{DeploymentPlan, settings_path};
use bts_certs::join::{check, combine, join};
use bts_client::Error;
use bts_client::admin::{ApprovalOutcome, Operator};
use bts_client::{Client, Config, template};
use bts_cluster::Process;

use crate::NODE;

const REPLICAS: [&str; 4] = ["paris", "lima", "oslo", "kyoto"];

fn start(dir: &Path, name: &str) -> Process {
    let mut command = Command::new(NODE);
    command.arg("replica");
    Process::start(command, &settings_path(dir, name)).expect("the program was built")
}

fn config(dir: &Path, name: &str) -> Config {
    let config = Config::load(settings_path(dir, name)).expect("the settings of a client");
    config.with_connect_timeout(Duration::from_secs(60))
}

#[tokio::test]
async fn join_cluster_serves_listed_clients_refuses_others_and_replaces_a_replica() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let dir = |party: &str| directory.path().join(party);
    let addresses = DeploymentPlan::temporary(5, Vec::new())
        .expect("ports")
        .addresses;
    let roles = addresses.iter().cloned().map(JoinRole::Replica);
    let roles = REPLICAS
        .into_iter()
        .zip(roles)
        .chain([("alice", JoinRole::Operator)]);
    let codes = roles.map(|(name, role)| join(&dir(name), name, role).expect("a new directory"));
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

    join(&dir("mallory"), "alice", JoinRole::Operator).expect("a new directory");
    hand_out(&file, "mallory").expect("a copy");
    match Client::connect(config(&dir("mallory"), "alice")).await {
        Err(error @ Error::NotAdmitted(_)) => {
            assert!(error.to_string().contains("does not list"), "{error}");
        }
        other => panic!("{other:?}"),
    }

    nodes[2].kill();
    let role = JoinRole::Replica(addresses[4].clone());
    let new = join(&dir("new"), "oslo", role).expect("a new directory");
    hand_out(&file, "new").expect("a copy");
    nodes[2] = start(&dir("new"), "oslo");
    let operator = Operator::connect(&config(&dir("alice"), "alice")).await;
    let mut operator = operator.expect("three replicas answer");
    let mut change = operator.cluster().unchanged();
    (change.replicas[2].key, change.replicas[2].address) = (new.key, addresses[4].clone());
    assert_eq!(
        operator.approve(change).await.expect("an operator"),
        ApprovalOutcome::Done
    );
    // The new replica must now be part of every quorum.
    nodes[0].kill();
    space.out(("n", 2u64)).await.expect("a quorum");
    let tuples = space.rd_all(template!["n", ?u64]).await.expect("a quorum");
    assert_eq!(tuples.len(), 2);
}
