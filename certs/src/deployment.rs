//! Creates a whole deployment in one directory: authority, private keys, certificates and settings.
//!
//! In addition to the files of [`crate::directory`], the directory contains `cluster.toml`, `replica-<index>.toml` for each
//! replica and `<client>.toml` for each client. Their paths are relative, so the directory can be moved. A host needs only
//! `ca.crt`, `cluster.toml` and the `.crt`, `.key` and `.toml` files of its replica or client.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{TcpListener, UdpSocket};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use bts_core::configuration::{Allow, Policy};
use bts_core::ids::{ClusterId, PublicKey};
use bts_core::quorum::ClusterSize;
use bts_link::cluster::{Cluster, ReplicaInfo};
use bts_link::{Identity, Role, replica_name};
use ed25519_dalek::SigningKey;

use crate::authority::Validity;
use crate::code::JoinCode;
use crate::directory::{ClusterPlan, DirectoryError, Existing, create_cluster};
use crate::directory::{Visibility, check_absent, write_files};
use crate::settings;

#[derive(Clone, Debug)]
pub struct DeploymentPlan {
    pub certificates: ClusterPlan,
    /// How many replicas may be Byzantine.
    pub faults: usize,
    /// Addresses of the replicas in order, `host:port`.
    pub addresses: Vec<String>,
    /// Names of the clients that approve changes of the cluster. If there are any, only the clients that the cluster file lists
    /// may connect. Otherwise every client with a certificate may.
    pub operators: Vec<String>,
    /// Whether the replicas store nothing, so that they cannot restart. This is only for tests.
    pub in_memory: bool,
}

/// Ports for temporary clusters. Systems choose the ports of clients from a higher range, so no client takes the port of a replica
/// before the replica has started.
const TEMPORARY_PORTS: RangeInclusive<u16> = 12_000..=31_000;
/// A process keeps this many of the ports that it chose last. Each needs a file descriptor.
const LOCKED_PORTS_MAX: usize = 128;

impl DeploymentPlan {
    /// Returns a plan for a cluster on free ports of this host, for tests and examples. Its replicas store nothing, and as many as
    /// possible may be faulty.
    pub fn temporary(replicas: u32, clients: Vec<String>) -> io::Result<Self> {
        Ok(Self {
            certificates: ClusterPlan {
                replicas,
                clients,
                authority_validity: Validity::days(2),
                validity: Validity::days(2),
            },
            faults: ClusterSize::faults_max(replicas as usize),
            addresses: free_addresses(replicas as usize)?,
            operators: Vec::new(),
            in_memory: true,
        })
    }

    /// Like [`temporary`](Self::temporary), but the replicas keep their data, and the certificates are valid for ten years.
    pub fn durable(replicas: u32, clients: Vec<String>) -> io::Result<Self> {
        let mut plan = Self::temporary(replicas, clients)?;
        plan.in_memory = false;
        plan.certificates.validity = Validity::days(3650);
        plan.certificates.authority_validity = Validity::days(3650);
        Ok(plan)
    }
}

/// Returns `count` loopback addresses with free UDP ports.
///
/// A port is unbound until its replica starts, and while the replica is stopped. So this process holds the TCP port with the same
/// number, as a lock that keeps all processes from choosing the port for another cluster.
fn free_addresses(count: usize) -> io::Result<Vec<String>> {
    static LOCKS: Mutex<VecDeque<TcpListener>> = Mutex::new(VecDeque::new());
    let mut locks = LOCKS.lock().unwrap_or_else(PoisonError::into_inner);
    let mut addresses = Vec::with_capacity(count);
    for _ in 0..100 * count {
        let address = format!("127.0.0.1:{}", rand::random_range(TEMPORARY_PORTS));
        if addresses.len() < count
            && let Ok(lock) = TcpListener::bind(&address)
            && UdpSocket::bind(&address).is_ok()
        {
            locks.push_front(lock);
            locks.truncate(LOCKED_PORTS_MAX);
            addresses.push(address);
        }
    }
    match addresses.len() == count {
        true => Ok(addresses),
        false => Err(io::ErrorKind::AddrInUse.into()),
    }
}

/// Creates a deployment. Checks the subjects, the addresses and `faults` before it writes anything. Returns the replicas in order,
/// then the clients.
pub fn create_deployment(
    dir: &Path,
    plan: &DeploymentPlan,
    existing: Existing,
) -> Result<Vec<Identity>, DirectoryError> {
    let names = 0..plan.certificates.replicas;
    let paths: Vec<PathBuf> = ["cluster".into()]
        .into_iter()
        .chain(names.map(replica_name))
        .chain(plan.certificates.clients.iter().cloned())
        .map(|name| settings_path(dir, &name))
        .collect();
    check_absent(paths.iter(), existing)?;
    cluster_of(plan, &placeholder_keys(plan), Policy::default())?;
    let identities = create_cluster(dir, &plan.certificates, existing)?;
    let replicas = identities.iter().filter(|one| one.role == Role::Replica);
    let keys: Vec<PublicKey> = replicas.map(|one| PublicKey(one.key)).collect();
    let is_operator = |one: &&Identity| plan.operators.contains(&one.name);
    let operators = identities.iter().filter(is_operator);
    let clients = identities.iter().filter(|one| one.role == Role::Client);
    let names: BTreeMap<_, _> = clients
        .map(|one| (one.name.clone(), PublicKey(one.key)))
        .collect();
    let policy = Policy {
        // Without operators, nobody could add a client to the list.
        clients: match operators.clone().next() {
            Some(_) => Allow::Keys(names.values().copied().collect()),
            None => Allow::All,
        },
        operators: operators.map(|one| PublicKey(one.key)).collect(),
        names,
        ..Policy::default()
    };
    let cluster = cluster_of(plan, &keys, policy)?;
    write_files(dir, &settings_files(dir, plan, &cluster), existing)?;
    Ok(identities)
}

/// Writes the settings of a replica or client that is added later. Keeps existing settings.
pub fn add_settings(dir: &Path, code: &JoinCode) -> Result<(), DirectoryError> {
    let path = settings_path(dir, &code.name);
    if path.exists() {
        return Ok(());
    }
    let file = (path, settings::of(code, true), Visibility::Public);
    write_files(dir, &[file], Existing::Keep)
}

/// Returns the path of the settings of a replica or client, or of the cluster file if `name` is `cluster`.
pub fn settings_path(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.toml"))
}

/// Returns random public keys, to check a plan before the real ones are made.
fn placeholder_keys(plan: &DeploymentPlan) -> Vec<PublicKey> {
    let key = |_| SigningKey::from_bytes(&rand::random());
    (0..plan.certificates.replicas)
        .map(key)
        .map(|key| PublicKey(key.verifying_key().to_bytes()))
        .collect()
}

fn cluster_of(
    plan: &DeploymentPlan,
    keys: &[PublicKey],
    policy: Policy,
) -> Result<Cluster, DirectoryError> {
    if plan.addresses.len() != keys.len() {
        return Err(DirectoryError::Addresses {
            replicas: keys.len(),
            addresses: plan.addresses.len(),
        });
    }
    let replicas: Vec<ReplicaInfo> = (0..)
        .zip(keys)
        .zip(&plan.addresses)
        .map(|((index, key), address)| ReplicaInfo {
            name: replica_name(index),
            address: address.clone(),
            key: *key,
        })
        .collect();
    let id = ClusterId(rand::random());
    Ok(Cluster::new(id, plan.faults, &replicas, &policy)?)
}

fn settings_files(
    dir: &Path,
    plan: &DeploymentPlan,
    cluster: &Cluster,
) -> Vec<(PathBuf, String, Visibility)> {
    let mut files = vec![("cluster".to_owned(), cluster.to_toml())];
    for (replica, info) in cluster.replicas() {
        let text = settings::replica(
            &info.name,
            &info.address,
            Some(replica),
            true,
            plan.in_memory,
        );
        files.push((info.name.clone(), text));
    }
    for name in &plan.certificates.clients {
        files.push((name.clone(), settings::client(name, true)));
    }
    files
        .into_iter()
        .map(|(name, text)| (settings_path(dir, &name), text, Visibility::Public))
        .collect()
}
