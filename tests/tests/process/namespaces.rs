//! Each replica and each client has its own network namespace. Links are cut in one or both
//! directions, processes are paused and killed, and the history of the clients is checked.

use std::net::SocketAddr;
use std::sync::Arc;

use bts_tests::process::{
    Cluster, Deployment, HistoryRecorder, Lab, NamespaceThread, Workers,
    has_passed_in_user_namespace, space_name, until,
};
use tokio::time::{Duration, sleep};

use crate::NODE;

const REPLICAS: usize = 4;
const CLIENTS: usize = 3;
/// The port of all replicas. In its own namespace, each of them can use the same one.
const PORT: u16 = 7400;
/// Number of rounds of each client, and its pause in each round.
const ROUNDS: usize = 24;
const REST: Duration = Duration::from_millis(60);

#[test]
#[cfg_attr(not(has_namespaces), ignore = "needs `ip` and namespaces")]
fn namespaces_links_cut_one_after_the_other_are_survived() {
    with_lab(async |testbed| {
        for replica in 0..REPLICAS {
            testbed.lab.cut(replica);
            testbed.operations(8).await;
            testbed.lab.mend(replica);
        }
        // Cut off the first client. Its operations must wait instead of failing.
        testbed.lab.cut(REPLICAS);
        testbed.operations(8).await;
        testbed.lab.mend(REPLICAS);
    });
}

#[test]
#[cfg_attr(not(has_namespaces), ignore = "needs `ip` and namespaces")]
fn namespaces_one_way_cuts_are_survived() {
    with_lab(async |testbed| {
        for replica in 0..REPLICAS {
            let others = (0..REPLICAS + CLIENTS).filter(|other| *other != replica);
            // The replica receives all messages but can send none, or the other way round.
            let closed: Vec<_> = match replica % 2 {
                0 => others.map(|other| (replica, other)).collect(),
                _ => others.map(|other| (other, replica)).collect(),
            };
            closed
                .iter()
                .for_each(|(from, to)| testbed.lab.lose(*from, *to));
            testbed.operations(8).await;
            closed
                .iter()
                .for_each(|(from, to)| testbed.lab.pass(*from, *to));
        }
        // These senders get errors from their own system.
        testbed.lab.refuse(1, 2);
        testbed.lab.refuse(REPLICAS + 1, 1);
        testbed.operations(8).await;
        testbed.lab.allow(1, 2);
        testbed.lab.allow(REPLICAS + 1, 1);
    });
}

#[test]
#[cfg_attr(not(has_namespaces), ignore = "needs `ip` and namespaces")]
fn namespaces_split_in_halves_delays_operations() {
    with_lab(async |testbed| {
        let between = |act: fn(&Lab, usize, usize)| {
            for (one, other) in [(0, 2), (0, 3), (1, 2), (1, 3)] {
                act(&testbed.lab, one, other);
                act(&testbed.lab, other, one);
            }
            for client in REPLICAS..REPLICAS + CLIENTS {
                act(&testbed.lab, client, 3);
                act(&testbed.lab, 2, client);
            }
        };
        between(Lab::lose);
        let before = testbed.recorder.ended();
        // During this time, the clients repeat their requests without reaching a quorum.
        sleep(Duration::from_secs(2)).await;
        let ended = testbed.recorder.ended() - before;
        assert!(
            ended <= 2 * CLIENTS,
            "{ended} operations ended without a quorum"
        );
        between(Lab::pass);
    });
}

#[test]
#[cfg_attr(not(has_namespaces), ignore = "needs `ip` and namespaces")]
fn namespaces_stop_cut_and_kill_together_are_survived() {
    with_lab(async |testbed| {
        testbed.cluster.node(0).pause();
        testbed.operations(6).await;
        testbed.lab.cut(0);
        testbed.cluster.node(0).resume();
        testbed.operations(6).await;
        testbed.lab.mend(0);
        testbed.cluster.wait_ready(0).await;
        testbed.lab.lose(1, 2);
        testbed.operations(6).await;
        testbed.lab.pass(1, 2);
        testbed.cluster.node(3).kill();
    });
}

/// A cluster in a network of its own, with clients at work.
struct Testbed {
    lab: Arc<Lab>,
    cluster: Cluster,
    recorder: Arc<HistoryRecorder>,
    clients: Vec<NamespaceThread<()>>,
}

impl Testbed {
    /// Waits until this many further operations have ended.
    async fn operations(&self, count: usize) {
        let wanted = self.recorder.ended() + count;
        until("more operations", async || {
            let at_work = self.clients.iter().any(|client| !client.is_over());
            let done = self.recorder.ended() >= wanted;
            assert!(done || at_work, "the work ended: give it more rounds");
            done.then_some(())
        })
        .await;
    }
}

/// Starts clients, each in its own namespace.
fn at_work(
    lab: &Arc<Lab>,
    deployment: &Deployment,
    recorder: &Arc<HistoryRecorder>,
) -> Vec<NamespaceThread<()>> {
    let client = |number: usize| {
        let config = deployment.config(1 + number);
        let recorder = Arc::clone(recorder);
        lab.within(REPLICAS + number, async move || {
            let mut workers = Workers::writing(recorder, number).resting(REST);
            workers.join(config).await;
            workers.start(ROUNDS);
            workers.leave().await;
        })
    };
    (0..CLIENTS).map(client).collect()
}

/// Runs `faults` while clients work, and checks their history.
fn with_lab<F>(faults: F)
where
    F: AsyncFnOnce(&mut Testbed) + Send + 'static,
{
    if has_passed_in_user_namespace() {
        return;
    }
    // The last host is the test itself.
    let lab = Lab::new(REPLICAS + CLIENTS + 1).expect("namespaces");
    let inner = Arc::clone(&lab);
    let test = async move || {
        let address = |replica| SocketAddr::new(inner.address(replica), PORT);
        let addresses: Vec<_> = (0..REPLICAS).map(address).collect();
        let deployment = Deployment::at(&addresses, 1, CLIENTS + 1);
        let cluster = Cluster::start_in(&inner, NODE, deployment).await;
        let recorder = Arc::new(HistoryRecorder::new(&space_name()));
        let mut testbed = Testbed {
            clients: at_work(&inner, cluster.deployment(), &recorder),
            lab: inner,
            cluster,
            recorder,
        };
        testbed.operations(10).await;
        faults(&mut testbed).await;
        for client in std::mem::take(&mut testbed.clients) {
            until("the end of a client's work", async || {
                client.is_over().then_some(())
            })
            .await;
            client.join();
        }
        let mut last = Workers::writing(Arc::clone(&testbed.recorder), CLIENTS);
        last.join(testbed.cluster.deployment().config(0)).await;
        last.finish().await;
        testbed.cluster.stop(1).await;
    };
    lab.within(REPLICAS + CLIENTS, test).join();
}
