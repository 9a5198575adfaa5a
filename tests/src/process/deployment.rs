//! A temporary deployment: keys, certificates, cluster file and settings in a directory that is
//! removed with it.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use bts_certs::JoinRole;
use bts_certs::deployment::{DeploymentPlan, add_member, settings_path};
use bts_certs::directory::load_identity;
use bts_client::Config;
use bts_core::ids::ReplicaId;
use bts_core::reconfiguration::Preparation;
use bts_link::cluster::{Cluster, ReplicaInfo};
use bts_link::{LocalIdentity, replica_name};
use tempfile::TempDir;

use super::TIMEOUT;
use super::disk::SmallDisk;
use super::loop_disk::{FileSystem, LoopDisk};

/// A temporary deployment. Clients are called `c0`, `c1`, ..., the first of which is an operator.
/// By default, replicas store nothing, and the files are removed when the deployment is dropped.
#[derive(Debug)]
pub struct Deployment {
    /// These are unmounted before the directory is removed.
    disks: Vec<SmallDisk>,
    loop_disks: Vec<LoopDisk>,
    directory: TempDir,
    cluster: Cluster,
    /// The program `bts-replica`. Without it, the program of the tests acts as the correct
    /// replicas.
    pub(crate) replica_program: Option<PathBuf>,
}

impl Deployment {
    /// Creates a deployment with this many replicas and clients. Up to `faults` replicas may be
    /// faulty.
    pub fn new(replicas: u32, faults: usize, clients: usize) -> Self {
        Self::create(&plan(replicas, faults, clients))
    }

    /// Creates a deployment whose first clients are this many operators.
    pub fn with_operators(replicas: u32, faults: usize, clients: usize, operators: usize) -> Self {
        Self::create(&DeploymentPlan {
            operators: (0..operators).map(client_name).collect(),
            ..plan(replicas, faults, clients)
        })
    }

    /// Creates a deployment whose replicas listen at these addresses.
    pub fn at(addresses: &[SocketAddr], faults: usize, clients: usize) -> Self {
        let replicas = u32::try_from(addresses.len()).expect("few replicas");
        Self::create(&DeploymentPlan {
            addresses: addresses.iter().map(SocketAddr::to_string).collect(),
            ..plan(replicas, faults, clients)
        })
    }

    fn create(plan: &DeploymentPlan) -> Self {
        let directory = bts_cluster::create_files(plan).expect("disk space");
        let file = settings_path(directory.path(), "cluster");
        let cluster = Cluster::load(&file).expect("the cluster file was just written");
        Self {
            disks: Vec::new(),
            loop_disks: Vec::new(),
            directory,
            cluster,
            replica_program: None,
        }
    }

    /// Makes the replicas store their logs, each in [`Deployment::data_of`].
    #[must_use]
    pub fn durable(self) -> Self {
        for replica in self.cluster.configuration().replicas() {
            let file = self.settings_of(replica);
            let text = fs::read_to_string(&file).expect("every replica has settings");
            let changed = text.replace("durability = \"memory\"", "durability = \"sync\"");
            fs::write(&file, changed).expect("a writable directory");
            self.prepare(replica, Preparation::FirstStart);
        }
        self
    }

    /// Gives a replica a disk of this many MiB. If this process may not mount, returns false.
    #[must_use]
    pub fn mount_small_disk(&mut self, replica: u16, mib: u32) -> bool {
        let Some(disk) = SmallDisk::mount(&self.data_of(ReplicaId(replica)), mib) else {
            return false;
        };
        self.disks.push(disk);
        self.prepare(ReplicaId(replica), Preparation::FirstStart);
        true
    }

    /// Gives a replica a disk whose power can be cut.
    pub(crate) fn mount_loop_disk(&mut self, replica: u16, file_system: FileSystem) {
        let disk = LoopDisk::mount(&self.data_of(ReplicaId(replica)), file_system);
        self.loop_disks
            .push(disk.expect("root, loop devices, mkfs.ext4 and xfsprogs"));
        self.prepare(ReplicaId(replica), Preparation::FirstStart);
    }

    pub(crate) fn loop_disks(&self) -> &[LoopDisk] {
        &self.loop_disks
    }

    /// Keeps the files when the deployment is dropped.
    pub(super) fn keep_files(&mut self) {
        self.directory.disable_cleanup(true);
    }

    /// Returns where a replica has its store.
    pub fn data_of(&self, replica: ReplicaId) -> PathBuf {
        self.settings_of(replica).with_extension("data")
    }

    /// Deletes the data of a stopped replica, and prepares its disk.
    pub fn erase(&self, replica: ReplicaId, purpose: Preparation) {
        fs::remove_dir_all(self.data_of(replica)).expect("the replica has data");
        self.prepare(replica, purpose);
    }

    fn prepare(&self, replica: ReplicaId, purpose: Preparation) {
        let data = self.data_of(replica);
        bts_link::data_dir::prepare(&data, purpose).expect("a writable directory");
    }

    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    pub fn settings_of(&self, replica: ReplicaId) -> PathBuf {
        settings_path(self.path(), &replica_name(replica.0.into()))
    }

    /// Turns off reservations, so that clients compete for an entry.
    #[must_use]
    pub fn without_reservations(self) -> Self {
        self.with_settings("timing", "reservation_ms = 0")
    }

    /// Adds these lines to the limits of all replicas.
    #[must_use]
    pub fn with_limits(self, lines: &str) -> Self {
        self.with_settings("limits", lines)
    }

    /// Adds these lines to a section of the settings of all replicas.
    #[must_use]
    pub(crate) fn with_settings(self, section: &str, lines: &str) -> Self {
        let replicas = self.cluster.replicas().count() as u32;
        bts_cluster::append_settings(self.path(), replicas, &format!("[{section}]\n{lines}"))
            .expect("a writable directory");
        self
    }

    pub fn address_of(&self, replica: ReplicaId) -> SocketAddr {
        let address = &self.info(replica).address;
        address.parse().expect("addresses here are numbers")
    }

    /// Returns the key and the certificate of a client.
    pub fn client(&self, number: usize) -> LocalIdentity {
        load(self.path(), number).1
    }

    /// Returns the settings of a client. They always name the first configuration.
    pub fn config(&self, number: usize) -> Config {
        let config = Config::new(self.cluster.clone(), self.client(number));
        config
            .expect("a client's certificate")
            .with_connect_timeout(TIMEOUT)
    }

    /// Makes the key, the certificate and the settings of a further replica. The cluster does not
    /// contain it yet.
    pub fn add_replica(&self, index: u16) -> ReplicaInfo {
        let free = DeploymentPlan::temporary(1, Vec::new()).expect("a free port");
        let address = free.addresses.concat();
        let name = replica_name(index.into());
        let code = add_member(self.path(), &name, JoinRole::Replica(address.clone()));
        ReplicaInfo {
            name,
            address,
            key: code.expect("a writable directory").key,
        }
    }

    /// Makes the key and the certificate of a further client. The cluster does not admit it yet.
    pub fn add_client(&self, number: usize) {
        let added = add_member(self.path(), &client_name(number), JoinRole::Client);
        added.expect("a writable directory");
    }

    /// Returns the same cluster with other addresses for these replicas.
    pub fn cluster_through(&self, addresses: &BTreeMap<ReplicaId, SocketAddr>) -> Cluster {
        let moved = |(id, info): (ReplicaId, &ReplicaInfo)| match addresses.get(&id) {
            Some(address) => ReplicaInfo {
                address: address.to_string(),
                ..info.clone()
            },
            None => info.clone(),
        };
        let replicas: Vec<ReplicaInfo> = self.cluster.replicas().map(moved).collect();
        let configuration = self.cluster.configuration();
        let faults = configuration.size().faults();
        Cluster::new(self.cluster.id(), faults, &replicas, configuration.policy())
            .expect("only addresses changed")
    }

    fn info(&self, replica: ReplicaId) -> &ReplicaInfo {
        self.cluster
            .replica(replica)
            .expect("a replica of this cluster")
    }
}

/// Loads the cluster file and the key and certificate of a client from the directory of a
/// deployment.
pub(crate) fn load(directory: &Path, number: usize) -> (Cluster, LocalIdentity) {
    let cluster = Cluster::load(&settings_path(directory, "cluster"));
    let client = load_identity(directory, &client_name(number));
    let cluster = cluster.expect("the cluster file was written with the deployment");
    (cluster, client.expect("as many clients were made"))
}

fn client_name(number: usize) -> String {
    format!("c{number}")
}

fn plan(replicas: u32, faults: usize, clients: usize) -> DeploymentPlan {
    let clients = (0..clients).map(client_name).collect();
    let plan = DeploymentPlan::temporary(replicas, clients).expect("free ports");
    DeploymentPlan {
        faults,
        operators: vec![client_name(0)],
        ..plan
    }
}
