//! Creates a whole deployment in one directory: authority, private keys, certificates and settings.
//!
//! In addition to the files of [`crate::directory`], the directory contains `cluster.toml`, `replica-<index>.toml` for each
//! replica and `<client>.toml` for each client. Their paths are relative, so the directory can be moved. A host needs only
//! `ca.crt`, `cluster.toml` and the `.crt`, `.key` and `.toml` files of its replica or client.

use std::collections::VecDeque;
use std::io;
use std::net::{TcpListener, UdpSocket};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use bts_core::ids::{ClusterId, PublicKey};
use bts_core::quorum::ClusterSize;
use bts_link::Identity;
use bts_link::cluster::Cluster;

use crate::authority::{Authority, Issued, Validity};
use crate::code::{JoinCode, JoinRole, policy_of, replicas_of};
use crate::directory::{
    AUTHORITY, DirectoryError, Existing, Visibility, identity_files, write_files,
};
use crate::settings;
use crate::subject::Subject;

#[derive(Clone, Debug)]
pub struct DeploymentPlan {
    pub replicas: u32,
    pub clients: Vec<String>,
    /// How long all certificates are valid.
    pub validity: Validity,
    /// How many replicas may be Byzantine.
    pub faults: usize,
    /// Addresses of the replicas in order, `host:port`.
    pub addresses: Vec<String>,
    /// Names of the clients that approve changes of the cluster. There must be at least one. They need not be in `clients`.
    pub operators: Vec<String>,
    /// Whether the replicas store nothing, so that they cannot restart. This is only for tests.
    pub in_memory: bool,
}

/// The name of the operator, unless a plan names others.
pub(crate) const OPERATOR: &str = "operator";

/// Ports for temporary clusters. Systems choose the ports of clients from a higher range, so no client takes the port of a replica
/// before the replica has started.
const TEMPORARY_PORTS: RangeInclusive<u16> = 12_000..=31_000;
/// A process keeps this many of the ports that it chose last. Each needs a file descriptor.
const LOCKED_PORTS_MAX: usize = 128;

impl DeploymentPlan {
    /// Returns a plan for a cluster on free ports of this host, for tests and examples. Its replicas store nothing, and as many as
    /// possible may be faulty. Its operator is a client named `operator`.
    pub fn temporary(replicas: u32, clients: Vec<String>) -> io::Result<Self> {
        Ok(Self {
            replicas,
            clients,
            validity: Validity::days(2),
            faults: ClusterSize::faults_max(replicas as usize),
            addresses: free_addresses(replicas as usize)?,
            operators: vec![OPERATOR.into()],
            in_memory: true,
        })
    }

    /// Like [`temporary`](Self::temporary), but the replicas keep their data, and the certificates are valid for ten years.
    pub fn durable(replicas: u32, clients: Vec<String>) -> io::Result<Self> {
        let mut plan = Self::temporary(replicas, clients)?;
        plan.in_memory = false;
        plan.validity = Validity::days(3650);
        Ok(plan)
    }

    /// Returns the clients, and then the operators that are not among them.
    fn all_clients(&self) -> impl Iterator<Item = &String> {
        let is_new = |name: &&String| !self.clients.contains(name);
        self.clients
            .iter()
            .chain(self.operators.iter().filter(is_new))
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
    let authority = Authority::create(plan.validity)?;
    let own = Issued {
        certificate_pem: authority.certificate_pem().into(),
        key_pem: authority.key_pem(),
    };
    let mut files = Vec::from(identity_files(dir, AUTHORITY, own));
    let (mut identities, mut codes) = (Vec::new(), Vec::new());
    for (subject, role) in subjects(plan)? {
        let issued = authority.issue(&subject, plan.validity)?;
        let identity = issued.local(&authority)?.identity().clone();
        files.extend(identity_files(dir, &subject.name, issued));
        let (name, key) = (subject.name, PublicKey(identity.key));
        codes.push(JoinCode { role, name, key });
        identities.push(identity);
    }
    let policy = policy_of(&codes);
    let id = ClusterId(rand::random());
    let cluster = Cluster::new(id, plan.faults, &replicas_of(&codes), &policy)?;
    let mut add =
        |name: &str, text| files.push((settings_path(dir, name), text, Visibility::Public));
    add("cluster", cluster.to_toml());
    for (index, it) in cluster.replicas() {
        let text = settings::replica(&it.name, &it.address, Some(index), true, plan.in_memory);
        add(&it.name, text);
    }
    for name in plan.all_clients() {
        add(name, settings::client(name, true));
    }
    write_files(dir, &files, existing)?;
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

/// Returns the replicas in order, then the clients.
fn subjects(plan: &DeploymentPlan) -> Result<Vec<(Subject, JoinRole)>, DirectoryError> {
    let (replicas, addresses) = (plan.replicas as usize, plan.addresses.len());
    if replicas != addresses {
        return Err(DirectoryError::Addresses {
            replicas,
            addresses,
        });
    }
    let roles = plan.addresses.iter().cloned().map(JoinRole::Replica);
    let mut all: Vec<_> = (0..).map(Subject::replica).zip(roles).collect();
    for name in plan.all_clients() {
        let subject = Subject::client(name)?;
        if all.iter().any(|it| it.0.name.eq_ignore_ascii_case(name)) {
            return Err(DirectoryError::Twice(name.clone()));
        }
        let role = match plan.operators.contains(name) {
            true => JoinRole::Operator,
            false => JoinRole::Client,
        };
        all.push((subject, role));
    }
    Ok(all)
}
