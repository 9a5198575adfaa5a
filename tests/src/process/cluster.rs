//! A running cluster: one process per replica.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use bts_client::{Client, Space};
use bts_cluster::{Process, Processes};
use bts_core::configuration::ReplicaInfo;
use bts_core::ids::ReplicaId;
use bts_core::message::StatusReport;

use super::TIMEOUT;
use super::deployment::Deployment;
use super::lab::Lab;
use super::scripted::ScriptedClient;
use super::until;
use crate::faulty::Behavior;

/// A running cluster. Its processes end when it is dropped. If the test has failed, it prints the
/// ends of their logs.
#[derive(Debug)]
pub struct Cluster {
    nodes: Processes,
    deployment: Deployment,
    program: PathBuf,
    /// The network namespaces of the replicas, if they do not use the network of this machine.
    lab: Option<Arc<Lab>>,
    faulty: BTreeMap<ReplicaId, Behavior>,
}

impl Cluster {
    /// Starts all replicas of the deployment with `program`, which must be able to run as a
    /// replica, like `bts-tests`. Those in `faulty` misbehave. Waits until the others accept
    /// clients.
    pub async fn start(
        program: impl AsRef<Path>,
        deployment: Deployment,
        faulty: &[(u16, Behavior)],
    ) -> Self {
        Self::start_at(program, None, deployment, faulty).await
    }

    /// Starts all replicas, each in the namespace of its number. The caller must run in a namespace
    /// of the same network.
    pub async fn start_in(
        lab: &Arc<Lab>,
        program: impl AsRef<Path>,
        deployment: Deployment,
    ) -> Self {
        Self::start_at(program, Some(Arc::clone(lab)), deployment, &[]).await
    }

    async fn start_at(
        program: impl AsRef<Path>,
        lab: Option<Arc<Lab>>,
        deployment: Deployment,
        faulty: &[(u16, Behavior)],
    ) -> Self {
        let mut cluster = Self {
            lab,
            nodes: Processes::new(deployment.path()),
            deployment,
            program: program.as_ref().to_owned(),
            faulty: faulty
                .iter()
                .map(|(id, behavior)| (ReplicaId(*id), *behavior))
                .collect(),
        };
        for replica in cluster.replicas() {
            cluster.restart(replica.0);
        }
        for replica in cluster.correct() {
            cluster.wait_ready(replica.0).await;
        }
        cluster
    }

    /// Connects the client of this number.
    pub async fn client(&self, number: usize) -> Client {
        let config = self.deployment.config(number).with_timeout(Some(TIMEOUT));
        Client::connect(config).await.expect("a quorum")
    }

    /// Connects the client of this number, and returns one of its spaces. Blocking operations wait
    /// without a time limit.
    pub async fn space(&self, number: usize, name: &str) -> Space {
        let client = Client::connect(self.deployment.config(number)).await;
        client.expect("a quorum").space(name).expect("a valid name")
    }

    pub fn deployment(&self) -> &Deployment {
        &self.deployment
    }

    /// Returns the replicas that are not faulty.
    pub fn correct(&self) -> Vec<ReplicaId> {
        let mut all = self.replicas();
        all.retain(|replica| !self.faulty.contains_key(replica));
        all
    }

    pub fn node(&mut self, replica: u16) -> &mut Process {
        self.nodes
            .get(replica.into())
            .expect("a replica of this cluster")
    }

    /// Connects a scripted client to all correct replicas.
    pub async fn scripted_client(&self) -> ScriptedClient {
        ScriptedClient::new(&self.deployment, 0)
            .connect_to(&self.correct())
            .await
    }

    /// Returns the status report of a replica.
    pub async fn report(&self, replica: ReplicaId) -> Box<StatusReport> {
        let scripted = ScriptedClient::new(&self.deployment, 0);
        scripted.connect_to(&[replica]).await.report(replica).await
    }

    /// Starts a replica. Kills it first if it is running.
    pub fn restart(&mut self, replica: u16) {
        let behavior = self
            .faulty
            .get(&ReplicaId(replica))
            .map(|behavior| behavior.name());
        let (program, arguments) = match (&behavior, &self.deployment.replica_program) {
            (Some(behavior), _) => (&self.program, vec!["faulty", "--behavior", behavior]),
            (None, Some(program)) => (program, Vec::new()),
            (None, None) => (&self.program, vec!["replica"]),
        };
        let mut command = match &self.lab {
            Some(lab) => lab.command(usize::from(replica), program),
            None => Command::new(program),
        };
        command.args(arguments);
        self.nodes
            .restart(replica.into(), command)
            .expect("the program was built");
    }

    /// Asks a replica to end, and waits until it has. Panics unless it reports success.
    pub async fn stop(&mut self, replica: u16) {
        assert!(self.node(replica).stop(TIMEOUT).await, "unclean exit");
    }

    /// Fails if a replica has ended.
    pub(crate) fn check_alive(&mut self) -> Result<(), super::Failure> {
        Ok(self.nodes.check()?)
    }

    /// Keeps the files when the cluster is dropped, and returns their directory.
    pub(crate) fn keep_files(&mut self) -> &Path {
        self.deployment.keep_files();
        self.deployment.path()
    }

    pub(crate) fn program(&self) -> &Path {
        &self.program
    }

    /// Starts a further replica, which is on standby until operators add it.
    pub fn add_replica(&mut self, index: u16) -> ReplicaInfo {
        let info = self.deployment.add_replica(index);
        self.restart(index);
        info
    }

    /// Kills these replicas at nearly the same moment. Unlike in a power failure, writes that were
    /// not synced survive.
    pub fn kill(&mut self, replicas: &[u16]) {
        for replica in replicas {
            self.node(*replica).start_kill();
        }
        for replica in replicas {
            self.node(*replica).kill();
        }
    }

    pub async fn wait_ready(&mut self, replica: u16) {
        let what = format!("replica {replica} welcomes clients");
        until(&what, async || {
            assert!(self.node(replica).is_alive(), "replica {replica} ended");
            let mut scripted = ScriptedClient::new(&self.deployment, 0);
            scripted.connect(ReplicaId(replica)).await.ok()
        })
        .await;
    }

    /// Waits until the log of a replica contains this text.
    pub async fn wait_for_log(&mut self, replica: u16, text: &str) {
        let is_logged = async || self.node(replica).log().contains(text).then_some(());
        until(&format!("replica {replica} logs {text:?}"), is_logged).await;
    }

    fn replicas(&self) -> Vec<ReplicaId> {
        self.deployment
            .cluster()
            .configuration()
            .replicas()
            .collect()
    }
}
