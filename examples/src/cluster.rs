//! A cluster inside this process, with one thread per replica, for examples and tests. It stores nothing on disk but its
//! settings. A real deployment runs `bts-replica` on separate machines, as the README shows.

use std::io;
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};

use bts_certs::deployment::{DeploymentPlan, create_deployment, settings_path};
use bts_certs::directory::{DirectoryError, Existing};
use bts_client::{Client, Config, Space};
use bts_core::replica::Unreplayable;
use bts_replica::{RunError, Settings, Start, StateMachine};
use tempfile::TempDir;
use tokio::sync::oneshot;

use crate::faulty_replica::FaultyReplica;

/// Why the cluster could not be made.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// Keys, certificates or settings could not be written.
    #[error("cannot create a temporary cluster: {0}")]
    Folder(#[from] DirectoryError),
    /// The operating system provided no folder or port.
    #[error("cannot create a temporary cluster: {0}")]
    System(#[from] io::Error),
}

/// Starts four replicas, one of which lies, and returns a space in this cluster.
pub async fn playground() -> Result<(Cluster, Space), Box<dyn std::error::Error>> {
    let cluster = Cluster::start_with_faulty(4, 1, &["alice"])?;
    let client = Client::connect(Config::load(cluster.settings("alice"))?).await?;
    Ok((cluster, client.space("demo")?))
}

/// Replicas that run until this is dropped.
#[derive(Debug)]
pub struct Cluster {
    folder: TempDir,
    replicas: Vec<Running>,
}

/// A replica that runs on a thread of its own.
#[derive(Debug)]
pub struct Running {
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<Result<(), RunError>>>,
}

impl Cluster {
    /// Starts `replicas` replicas, and makes certificates for these clients.
    pub fn start(replicas: u32, clients: &[&str]) -> Result<Self, ClusterError> {
        Self::start_with_faulty(replicas, 0, clients)
    }

    /// Does the same, but the last `faulty` replicas lie to clients.
    pub fn start_with_faulty(
        replicas: u32,
        faulty: u32,
        clients: &[&str],
    ) -> Result<Self, ClusterError> {
        let folder = create_files(replicas, clients)?;
        let start = |index| {
            let settings = settings_path(folder.path(), &format!("replica-{index}"));
            let settings = Settings::load(&settings).expect("the settings were just written");
            match index + faulty >= replicas {
                true => Running::start(settings, FaultyReplica::new),
                false => Running::start(settings, bts_replica::replica),
            }
        };
        let replicas = (0..replicas).map(start).collect();
        Ok(Self { folder, replicas })
    }

    /// Returns the path of the settings of a client.
    pub fn settings(&self, client: &str) -> PathBuf {
        settings_path(self.folder.path(), client)
    }

    /// Returns the folder with all settings. It is deleted when the cluster is dropped.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Stops a replica permanently.
    pub fn stop(&mut self, replica: usize) {
        // If the replica failed, it has printed the error.
        let _ = self.replicas[replica].stop();
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // All replicas stop at the same time.
        for replica in &mut self.replicas {
            replica.stop = None;
        }
        for replica in 0..self.replicas.len() {
            self.stop(replica);
        }
    }
}

impl Running {
    /// Starts a replica with the state machine that `make` returns.
    pub fn start<M: StateMachine>(
        settings: Settings,
        make: impl FnMut(Start<'_>) -> Result<M, Unreplayable> + Send + 'static,
    ) -> Self {
        let (stop, stopped) = oneshot::channel();
        let thread = thread::spawn(move || run_replica(settings, make, stopped));
        Self {
            stop: Some(stop),
            thread: Some(thread),
        }
    }

    /// Stops the replica, and returns how it ended.
    pub fn stop(&mut self) -> Result<(), RunError> {
        self.stop = None;
        match self.thread.take().map(JoinHandle::join) {
            None => Ok(()),
            Some(Ok(ended)) => ended,
            Some(Err(_)) if thread::panicking() => Ok(()),
            Some(Err(_)) => panic!("a replica panicked"),
        }
    }
}

fn run_replica<M: StateMachine>(
    settings: Settings,
    make: impl FnMut(Start<'_>) -> Result<M, Unreplayable>,
    stopped: oneshot::Receiver<()>,
) -> Result<(), RunError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.expect("the operating system lets a thread wait for sockets and timers");
    // The sender sends nothing: it is dropped.
    let stopped = async { drop(stopped.await) };
    let ended = runtime.block_on(bts_replica::run(settings, make, stopped));
    ended.inspect_err(|error| eprintln!("a replica failed: {error}"))
}

/// Creates a CA, certificates and settings in a temporary folder, for replicas on loopback.
pub fn create_files(replicas: u32, clients: &[&str]) -> Result<TempDir, ClusterError> {
    let folder = tempfile::tempdir()?;
    let clients = clients.iter().map(|name| (*name).into()).collect();
    let plan = DeploymentPlan::temporary(replicas, clients)?;
    create_deployment(folder.path(), &plan, Existing::Keep)?;
    Ok(folder)
}
