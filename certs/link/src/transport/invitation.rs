//! Bootstrapping by invitation: one line of text with which a new member downloads the cluster file
//! from the replicas.
//!
//! The line contains the replicas' addresses, and a hash of the cluster's id, `f` and the replicas'
//! keys. The new member accepts a file only if the file matches this hash, and if `f+1` of the
//! listed replicas have proved their keys and sent the same file. Therefore, neither the network
//! nor `f` replicas can alter the file. An invitation grants no permissions, and stays valid until
//! the replicas or `f` change.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use bts_core::hash::{Domain, Hasher};
use bts_core::ids::PublicKey;
use data_encoding::BASE32_DNSSEC;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quinn::{RecvStream, SendStream};
use tokio::time::{Instant, sleep, timeout_at};

use crate::cluster::{Cluster, check_address};
use crate::local::LocalIdentity;
use crate::toml_file::{FILE_BYTES_MAX, TomlFile};
use crate::transport::dial::{ReplicaDialer, failed_greeting, open_stream};
use crate::transport::error::LinkError;
use crate::transport::link::{Closer, LinkLimits};

/// The greeting of a newcomer. The hash of its invitation follows.
pub(crate) const GREETING: [u8; 4] = *b"BTS?";
/// Timeout for downloading the cluster file.
const FETCH_TIMEOUT: Duration = Duration::from_secs(7);
/// Delay before a replica is asked again.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The data that a new member needs to find a cluster: `cluster/HASH/ADDRESS,ADDRESS,...`. An
/// invitation contains no secrets, but must come from a trusted source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invitation {
    hash: [u8; 32],
    addresses: Vec<String>,
}

/// Why an invitation leads to no cluster.
#[derive(Debug, thiserror::Error)]
pub enum InvitationError {
    #[error(
        "this is not a complete invitation: `bts cluster invite` prints one, which begins with `cluster/`"
    )]
    Damaged,
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The text says what each address has answered.
    #[error("too few replicas sent the cluster file of this invitation:{0}")]
    Unconfirmed(String),
}

/// The cluster file that a replica serves to new members.
#[derive(Debug)]
pub(crate) struct ServedFile {
    hash: [u8; 32],
    file: String,
}

impl Invitation {
    /// Returns the invitation to a cluster.
    pub fn to(cluster: &Cluster) -> Self {
        Self {
            hash: hash_of(cluster),
            addresses: cluster
                .replicas()
                .map(|replica| replica.1.address.clone())
                .collect(),
        }
    }

    /// Downloads the cluster file from the replicas. `local` need not be a member. Times out after
    /// seven seconds.
    pub async fn fetch(&self, local: &LocalIdentity) -> Result<Cluster, InvitationError> {
        let dialer = &ReplicaDialer::bind(local, LinkLimits::default())?;
        let ask = |index: usize, pause| async move {
            sleep(pause).await;
            (index, self.ask(dialer, &self.addresses[index]).await)
        };
        let all = 0..self.addresses.len();
        let mut asking: FuturesUnordered<_> = all.map(|index| ask(index, Duration::ZERO)).collect();
        let mut answers = vec!["no answer".to_owned(); self.addresses.len()];
        let mut files = BTreeMap::new();
        let deadline = Instant::now() + FETCH_TIMEOUT;
        while let Ok(Some((index, answer))) = timeout_at(deadline, asking.next()).await {
            asking.push(ask(index, RETRY_DELAY));
            answers[index] = match answer {
                Ok((replica, cluster)) => {
                    let file = cluster.to_toml();
                    files.insert(replica, file.clone());
                    let agreeing = files.values().filter(|other| **other == file).count();
                    if agreeing >= cluster.configuration().size().weak_quorum() {
                        return Ok(cluster);
                    }
                    "it sent a file that too few other replicas confirmed".into()
                }
                Err(error) => error.to_string(),
            };
        }
        let answers = self.addresses.iter().zip(answers);
        let lines = answers.map(|(address, answer)| format!("\n  {address}: {answer}"));
        Err(InvitationError::Unconfirmed(lines.collect()))
    }

    /// Returns a cluster that matches the invitation's hash, and the key of the replica that sent
    /// it.
    async fn ask(
        &self,
        dialer: &ReplicaDialer,
        address: &str,
    ) -> Result<(PublicKey, Cluster), LinkError> {
        let peer = dialer.reach(address, None).await?;
        let request = [GREETING.as_slice(), &self.hash].concat();
        let (_send, mut recv) = open_stream(&peer.closer, &request).await?;
        let text = recv.read_to_end(FILE_BYTES_MAX as usize).await;
        let text = text.map_err(|_| failed_greeting(&peer.closer))?;
        let file = TomlFile::given("cluster.toml", String::from_utf8_lossy(&text));
        let sender = PublicKey(peer.subject.key);
        let is_genuine = |cluster: &Cluster| {
            hash_of(cluster) == self.hash && cluster.configuration().replica_of(&sender).is_some()
        };
        let cluster = Cluster::parse(&file).ok().filter(is_genuine);
        Ok((sender, cluster.ok_or(LinkError::NotInvited)?))
    }
}

impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hash = BASE32_DNSSEC.encode(&self.hash);
        write!(f, "cluster/{hash}/{}", self.addresses.join(","))
    }
}

impl FromStr for Invitation {
    type Err = InvitationError;

    fn from_str(text: &str) -> Result<Self, InvitationError> {
        let text = crate::text::unwrap_word(text);
        let ["cluster" | "Cluster" | "CLUSTER", hash, addresses] =
            text.split('/').collect::<Vec<_>>()[..]
        else {
            return Err(InvitationError::Damaged);
        };
        let hash = BASE32_DNSSEC.decode(hash.as_bytes()).unwrap_or_default();
        let hash = hash.try_into().map_err(|_| InvitationError::Damaged)?;
        let addresses: Vec<_> = addresses.split(',').map(String::from).collect();
        if addresses
            .iter()
            .all(|address| check_address(address).is_ok())
        {
            Ok(Self { hash, addresses })
        } else {
            Err(InvitationError::Damaged)
        }
    }
}

impl ServedFile {
    pub(crate) fn of(cluster: &Cluster) -> Self {
        Self {
            hash: hash_of(cluster),
            file: cluster.to_toml(),
        }
    }

    /// Sends the cluster file to a newcomer that knows the hash.
    pub(crate) async fn serve(
        &self,
        closer: &Closer,
        mut send: SendStream,
        mut recv: RecvStream,
    ) -> Result<(), LinkError> {
        let mut hash = [0; 32];
        if recv.read_exact(&mut hash).await.is_err() || hash != self.hash {
            return Err(LinkError::NotInvited);
        }
        let written = send.write_all(self.file.as_bytes()).await;
        written.map_err(|_| failed_greeting(closer))?;
        drop(send);
        closer.closed().await;
        Ok(())
    }
}

fn hash_of(cluster: &Cluster) -> [u8; 32] {
    let configuration = cluster.configuration();
    let hasher = Hasher::new(Domain::Configuration)
        .part(b"invitation")
        .part(&cluster.id().0)
        .number(configuration.size().faults() as u64);
    let keys = configuration.keys().iter();
    keys.fold(hasher, |hasher, key| hasher.part(&key.0))
        .finish()
        .0
}
