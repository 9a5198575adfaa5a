//! Clusters with malicious replicas: one of four that misbehaves in each known way, and two of
//! seven together.

use std::time::{Duration, Instant};

use bts_client::evidence::VerifiedEvidence;
use bts_core::ids::{PublicKey, ReplicaId};
use bts_core::message::StatusReport;
use bts_tests::faulty::Behavior;
use bts_tests::process::{Cluster, Deployment, TIMEOUT, Workers, until};

use crate::{NODE, logged};

const FAULTY: u16 = 1;

#[tokio::test]
async fn faulty_forger_is_survived_and_reported() {
    let cluster = survives(Behavior::Forger).await;
    noticed(async || forgeries_of(&cluster, FAULTY).await).await;
    let names_it = format!("peer replica-{FAULTY} relayed a forged message");
    let mut cluster = cluster;
    assert!(
        cluster.node(0).log().contains(&names_it),
        "no line names it"
    );
}

#[tokio::test]
async fn faulty_inventor_is_survived_and_reported() {
    let cluster = survives(Behavior::Inventor).await;
    noticed(async || forgeries_of(&cluster, FAULTY).await).await;
}

#[tokio::test]
async fn faulty_wrong_certificates_are_survived_and_reported() {
    let cluster = survives(Behavior::WrongCertificates).await;
    noticed(async || forgeries_of(&cluster, FAULTY).await).await;
}

/// Here s2 is malicious instead of s1, because all tests in this process share one log. So only
/// this test can cause lines about s2.
#[tokio::test]
async fn faulty_altered_entries_are_survived_and_reported() {
    logged::start();
    survives_at(2, Behavior::Altered).await;
    let lines = logged::lines_with(&["faulty replica", "replica=replica-2"]);
    assert!(!lines.is_empty(), "no client noticed");
}

#[tokio::test]
async fn faulty_two_votes_are_survived_and_proven() {
    let cluster = survives(Behavior::TwoVotes).await;
    let client = cluster.client(0).await;
    let collect = async || client.evidence(TIMEOUT).await.expect("replicas answer");
    let space = client.space("evidence").expect("a name");
    noticed(async || {
        // The replica lies at random, so these operations give it further chances to lie.
        space.out(("job",)).await.expect("a quorum");
        space
            .take(bts_client::template!["job"])
            .await
            .expect("a quorum");
        collect().await.len() as u64
    })
    .await;
    let text: String = collect()
        .await
        .iter()
        .map(VerifiedEvidence::to_text)
        .collect();
    let proofs = VerifiedEvidence::check(&text, &cluster.deployment().cluster().to_toml())
        .expect("it is valid");
    assert_eq!(
        proofs
            .iter()
            .map(VerifiedEvidence::replica)
            .collect::<Vec<_>>(),
        ["replica-1"]
    );
    assert!(VerifiedEvidence::check(&text, &Deployment::new(4, 1, 1).cluster().to_toml()).is_err());
}

#[tokio::test]
async fn faulty_twins_are_survived() {
    survives(Behavior::Twins).await;
}

#[tokio::test]
async fn faulty_stale_state_is_survived() {
    survives(Behavior::Stale).await;
}

#[tokio::test]
async fn faulty_silence_to_some_clients_is_survived() {
    survives(Behavior::Silent).await;
}

#[tokio::test]
async fn faulty_slow_replica_does_not_delay_operations() {
    let cluster = survives(Behavior::Slow).await;
    let workers = Workers::connect(cluster.deployment(), [1]).await;
    // Each answer of the slow replica takes half a second on average. A busy machine may need
    // several attempts.
    until("15 writes take less than 3 seconds", async || {
        let began = Instant::now();
        for number in 0..15u64 {
            let written = workers.space().out(("written", number)).await;
            written.expect("three of four are quick");
        }
        (began.elapsed() < Duration::from_secs(3)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn faulty_garbage_is_survived_and_reported() {
    let cluster = survives(Behavior::Garbage).await;
    noticed(async || broken_by(&cluster, FAULTY).await).await;
}

#[tokio::test]
async fn faulty_endless_frames_are_survived_and_reported() {
    let cluster = survives(Behavior::Endless).await;
    noticed(async || broken_by(&cluster, FAULTY).await).await;
}

#[tokio::test]
async fn faulty_liar_is_survived_and_reported() {
    let cluster = survives(Behavior::Liar).await;
    noticed(async || forgeries_of(&cluster, FAULTY).await).await;
}

#[tokio::test]
async fn faulty_two_of_seven_are_survived() {
    let faulty = [(1, Behavior::Liar), (4, Behavior::TwoVotes)];
    let cluster = Cluster::start(NODE, Deployment::new(7, 2, 4), &faulty).await;
    Workers::working(cluster.deployment(), 6)
        .await
        .finish()
        .await;
    noticed(async || forgeries_of(&cluster, 1).await).await;
}

async fn survives(behavior: Behavior) -> Cluster {
    survives_at(FAULTY, behavior).await
}

async fn survives_at(faulty: u16, behavior: Behavior) -> Cluster {
    let deployment = Deployment::new(4, 1, 4).without_reservations();
    let cluster = Cluster::start(NODE, deployment, &[(faulty, behavior)]).await;
    Workers::working(cluster.deployment(), 10)
        .await
        .finish()
        .await;
    cluster
}

/// Waits until `count` returns more than 0. The clients may finish before the first invalid message
/// arrives.
async fn noticed(count: impl AsyncFn() -> u64) {
    until("somebody notices", async || {
        (count().await > 0).then_some(())
    })
    .await;
}

/// Returns how many forgeries this replica has relayed, according to the others.
async fn forgeries_of(cluster: &Cluster, faulty: u16) -> u64 {
    let key = key_of(cluster, faulty);
    sum_of(cluster, &key, |report| report.forged).await
}

/// Returns how many undecodable messages this replica has sent, according to the others.
async fn broken_by(cluster: &Cluster, faulty: u16) -> u64 {
    let name = format!("broke the protocol ({:.8})", key_of(cluster, faulty));
    sum_of(cluster, &name, |report| report.counters).await
}

/// Adds up the counts with this name in the reports of all correct replicas.
async fn sum_of<N: PartialEq>(
    cluster: &Cluster,
    name: &N,
    counts: impl Fn(StatusReport) -> Vec<(N, u64)>,
) -> u64 {
    let mut scripted = cluster.scripted_client().await;
    let mut sum = 0;
    for replica in cluster.correct() {
        let counts = counts(*scripted.report(replica).await);
        let found = counts.iter().filter(|(counted, _)| counted == name);
        sum += found.map(|(_, count)| count).sum::<u64>();
    }
    sum
}

fn key_of(cluster: &Cluster, replica: u16) -> PublicKey {
    let configuration = cluster.deployment().cluster().configuration();
    let key = configuration.key_of(ReplicaId(replica));
    key.expect("a replica of this cluster")
}
