//! The settings file of one replica.
//!
//! The replica refuses to start if a setting is unknown, or contradicts the certificate or the
//! cluster file. The error names the line.

use std::net::SocketAddr;
use std::ops::{Range, RangeInclusive};
use std::path::{Path, PathBuf};

use std::time::Duration;

use bts_core::expiry::CLOCK_SKEW_MAX;
use bts_core::ids::{PublicKey, ReplicaId};
use bts_core::limits::SESSIONS_PER_CLIENT_MAX;
use bts_core::reconfiguration::Transition;
use bts_core::replica::Limits;
use bts_core::time::Span;
use bts_link::cluster::Cluster;
use bts_link::os::memory::host_memory;
use bts_link::toml_file::{FileError, TomlFile};
use bts_link::{Identity, LocalIdentity, Members};
use serde::Deserialize;
use toml::Spanned;

use crate::store::{STORE_BYTES_MIN, StoreIdentity};

/// The default for `store_bytes` is at most the host's memory divided by this, because all stored
/// data is also in memory.
const MEMORY_FRACTION: u64 = 3;
/// Minimum for `stored_bytes_per_client`: enough for the largest swap.
pub(crate) const CLIENT_BYTES_MIN: u64 = 1 << 20;

/// The settings of one replica.
///
/// ```toml
/// cluster = "cluster.toml"                  # paths are relative to this file
/// index = 0                                 # optional: checks this replica's index in the first configuration
/// certificate = "replica-0.crt"             # followed by its intermediate certificates, if any
/// key = "replica-0.key"
/// listen = "[::]:7400"                      # UDP and TCP, on all addresses of IPv4 and IPv6
/// http = "127.0.0.1:7401"                   # optional: serves /metrics, /livez and /readyz
/// data_dir = "replica-0.data"               # data directory; the replica never creates it
/// durability = "sync"                       # "memory" stores nothing; only for tests
///
/// [limits]                                  # optional, like each setting below
/// waiting_bytes_per_client = 16777216       # memory for the waiters and absence checks of one client key
/// store_bytes = 8589934592                  # default: a third of the memory; at most half of the disk divided by n+4
/// stored_bytes_per_client = 2147483648      # quota of a client key in a zone; default: about a tenth of store_bytes
/// file_bytes = 500000000000                 # capacity for uploads; default and maximum: about half of what the store does not need
/// file_bytes_per_client = 100000000000      # quota of a client key for files in a zone; default: half of file_bytes
/// sessions = 4096                           # connected client sessions
/// sessions_per_client = 256                 # connected sessions of one client key
///
/// [timing]
/// ballot_timeout_ms = 200                   # time until recovery of an undecided take; split votes start it at once
/// reservation_ms = 50                       # minimum time for a client to take a version that is reserved for it
/// generation_ms = 1200000                   # minimum time between two checkpoints, which discard old data
/// disk_check_ms = 60000                     # time between two test writes; scrubs are at least five times as far apart
/// ```
#[allow(missing_docs)]
#[derive(Clone, Debug)]
pub struct Settings {
    pub cluster: Cluster,
    /// Who may connect.
    pub members: Members,
    pub identity: LocalIdentity,
    pub listen: SocketAddr,
    /// Where the replica serves `/metrics`, `/livez` and `/readyz`.
    pub http: Option<SocketAddr>,
    /// Where the replica stores its write-ahead log.
    pub durability: Durability,
    /// Limits of the protocol. A replica with a disk ignores `stored_bytes_per_client` here, and
    /// uses the value in `storage`.
    pub limits: Limits,
    /// Limits of the store.
    pub storage: StorageLimits,
    /// Limits of the connections.
    pub connections: ConnectionLimits,
    /// See [`Options::ballot_timeout`](bts_core::replica::Options::ballot_timeout).
    pub ballot_timeout: Span,
    /// See [`Options::reservation`](bts_core::replica::Options::reservation).
    pub reservation: Span,
    /// How long this replica serves in a generation before it may vote for a checkpoint.
    pub generation: Duration,
    /// How often an idle replica writes to its disk, to detect a disk failure.
    pub disk_check: Duration,
}

/// Where a replica stores its log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Durability {
    /// Nowhere. After a restart, the replica cannot rejoin the cluster.
    Memory,
    /// In this directory.
    Sync(PathBuf),
}

/// Storage quotas. `None` means the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StorageLimits {
    /// Disk space for the write-ahead log, including the headroom (the reserve for operations that
    /// free space). Other files, such as the ballast, do not count.
    pub store_bytes: Option<u64>,
    /// Bytes that one client key may have stored.
    pub stored_bytes_per_client: Option<u64>,
    /// Disk space for the files of all clients, and of one client key in one zone.
    pub file_bytes: Option<u64>,
    #[allow(missing_docs)]
    pub file_bytes_per_client: Option<u64>,
}

/// Limits on connections, and on their send queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// Maximum number of client sessions. The first session of each client key is allowed even
    /// above this limit.
    pub sessions: usize,
    /// Maximum number of sessions of one client key.
    pub sessions_per_client: usize,
    /// Maximum number of unsent bytes for one connection. A single frame may exceed this limit.
    pub send_queue_bytes_per_connection: usize,
    /// Limit on the unsent bytes for one client key. The replica checks this limit only at
    /// intervals, so the queues may exceed it by a few MiB.
    pub send_queue_bytes_per_client: usize,
    /// Limit on the unsent bytes for all clients, checked at the same intervals.
    pub send_queue_bytes_total: usize,
    /// A client is disconnected if it reads none of its queued replies for this time, or up to
    /// twice this time.
    pub send_timeout: Duration,
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        Self {
            sessions: 4096,
            sessions_per_client: 256,
            send_queue_bytes_per_connection: 8 << 20,
            send_queue_bytes_per_client: 32 << 20,
            send_queue_bytes_total: 256 << 20,
            send_timeout: Duration::from_secs(10),
        }
    }
}

impl Settings {
    /// Reads the settings file, and the files that it refers to.
    pub fn load(path: &Path) -> Result<Self, FileError> {
        Self::parse(&TomlFile::read(path)?)
    }

    /// Parses the text of a settings file, and reads the files that it refers to.
    pub fn parse(file: &TomlFile) -> Result<Self, FileError> {
        Self::parse_with(file, None)
    }

    /// Like [`Self::parse`], but `data_dir` overrides the directory in the file.
    pub(crate) fn parse_with(file: &TomlFile, data_dir: Option<&Path>) -> Result<Self, FileError> {
        let content: SettingsFile = file.parse()?;
        let durability = content.durability(file, data_dir)?;
        let listen = address(file, &content.listen)?;
        let cluster = Cluster::load(&file.resolve(&content.cluster))?;
        let identity = LocalIdentity::load(
            &file.resolve(content.certificate.get_ref()),
            &file.resolve(&content.key),
        )
        .map_err(|error| file.wrong(content.certificate.span(), error.to_string()))?
        .named_by(&cluster);
        content.check_identity(file, &cluster, identity.identity(), &durability)?;
        let mut settings = Self {
            members: Members::of(&cluster),
            cluster,
            identity,
            listen,
            http: content.http.map(|http| address(file, &http)).transpose()?,
            durability,
            limits: Limits::default(),
            storage: StorageLimits::default(),
            connections: ConnectionLimits::default(),
            ballot_timeout: Span::from_millis(200),
            reservation: Span::from_millis(50),
            // A replica that restarts during a checkpoint also restarts the TTL timers, which may
            // then run for `CLOCK_SKEW_MAX` (R-8.4).
            generation: Duration::from_micros(CLOCK_SKEW_MAX.times(2).as_micros()),
            disk_check: Duration::from_secs(60),
        };
        content.limits.apply(file, &mut settings)?;
        content.timing.apply(file, &mut settings)?;
        Ok(settings)
    }

    /// Returns the index of this replica, or `None` if the replica is not in the configuration.
    pub fn id(&self) -> Option<ReplicaId> {
        self.cluster.configuration().replica_of(&self.public_key())
    }

    /// Returns the configured or default limit of the store. The disk may be smaller.
    pub(crate) fn store_bytes(&self) -> Option<u64> {
        let default = || Some((host_memory()? / MEMORY_FRACTION).max(STORE_BYTES_MIN));
        self.storage.store_bytes.or_else(default)
    }

    pub(crate) fn public_key(&self) -> PublicKey {
        PublicKey(self.identity.identity().key)
    }

    /// Switches to the configuration that a verified transition begins, if that configuration is
    /// newer than the current one.
    pub(crate) fn follow(&mut self, transition: &Transition) {
        if transition.generation > self.cluster.configuration().generation().number
            && let Ok(next) = self.cluster.after_verified(transition)
        {
            self.members = self.members.followed_by(&next);
            self.identity = self.identity.clone().named_by(&next);
            self.cluster = next;
        }
    }

    /// Returns the identity that the store of this replica must have, or `None` if the replica is
    /// not in the configuration.
    pub(crate) fn store_identity(&self) -> Option<StoreIdentity> {
        let configuration = self.cluster.configuration();
        Some(StoreIdentity {
            cluster: self.cluster.id(),
            configuration: configuration.signing_context().configuration,
            terms: (configuration.number(), configuration.terms()),
            replica: self.id()?,
            key: self.public_key(),
        })
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SettingsFile {
    cluster: String,
    index: Option<Spanned<u16>>,
    certificate: Spanned<String>,
    key: String,
    listen: Spanned<String>,
    http: Option<Spanned<String>>,
    data_dir: Option<String>,
    durability: Option<Spanned<String>>,
    #[serde(default)]
    limits: LimitsFile,
    #[serde(default)]
    timing: TimingFile,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct LimitsFile {
    waiting_bytes_per_client: Option<Spanned<u64>>,
    store_bytes: Option<Spanned<u64>>,
    stored_bytes_per_client: Option<Spanned<u64>>,
    file_bytes: Option<Spanned<u64>>,
    file_bytes_per_client: Option<Spanned<u64>>,
    sessions: Option<Spanned<u64>>,
    sessions_per_client: Option<Spanned<u64>>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct TimingFile {
    ballot_timeout_ms: Option<Spanned<u64>>,
    reservation_ms: Option<Spanned<u64>>,
    generation_ms: Option<Spanned<u64>>,
    disk_check_ms: Option<Spanned<u64>>,
}

impl SettingsFile {
    fn durability(
        &self,
        file: &TomlFile,
        data_dir: Option<&Path>,
    ) -> Result<Durability, FileError> {
        let data_dir = match (data_dir, &self.data_dir) {
            (Some(given), _) => Some(given.to_owned()),
            (None, in_file) => in_file.as_ref().map(|dir| file.resolve(dir)),
        };
        let durability = self.durability.as_ref();
        match (durability.map(|value| value.get_ref().as_str()), data_dir) {
            (Some("memory"), _) => Ok(Durability::Memory),
            (Some("sync") | None, Some(dir)) => Ok(Durability::Sync(dir)),
            (Some("sync") | None, None) => {
                let span = durability.map_or(self.fallback_span(), Spanned::span);
                let reason = "`data_dir` is missing: set it here, or use --data-dir. For tests, set \
                              `durability = \"memory\"` instead: then nothing is stored, and peers refuse the \
                              replica after a restart";
                Err(file.wrong(span, reason))
            }
            (Some(other), _) => {
                let span = durability.map_or(self.fallback_span(), Spanned::span);
                let reason = format!(
                    "unknown durability `{other}`: use \"sync\", or \"memory\" for tests, which stores nothing"
                );
                Err(file.wrong(span, reason))
            }
        }
    }

    /// Checks the certificate and the index against the cluster file. A replica that is not in the
    /// cluster waits until operators add it, except with `Durability::Memory`, where this is an
    /// error.
    fn check_identity(
        &self,
        file: &TomlFile,
        cluster: &Cluster,
        identity: &Identity,
        durability: &Durability,
    ) -> Result<(), FileError> {
        let wrong = |reason: String| Err(file.wrong(self.certificate.span(), reason));
        let key = PublicKey(identity.key);
        if cluster.configuration().policy().admits(&key) {
            return wrong(format!(
                "the certificate belongs to client {identity}: create a replica key with `bts cluster join --replica`"
            ));
        }
        // Configuration changes may move a replica to another index.
        let configuration = cluster.configuration();
        let index = self.index.as_ref().filter(|_| configuration.number() == 0);
        let Some(id) = configuration.replica_of(&key) else {
            let reason = format!(
                "the public key {} of the certificate does not belong to a replica in the cluster file",
                identity.key_hex()
            );
            return match (durability, index) {
                (Durability::Memory, _) => wrong(reason),
                (Durability::Sync(_), Some(index)) => Err(file.wrong(index.span(), reason)),
                (Durability::Sync(_), None) => Ok(()),
            };
        };
        let Some(index) = index.filter(|index| ReplicaId(*index.get_ref()) != id) else {
            return Ok(());
        };
        let last = configuration.size().replicas() - 1;
        let fact = if usize::from(*index.get_ref()) > last {
            format!("the cluster has the indexes 0 to {last}")
        } else {
            format!(
                "the public key of the certificate belongs to the replica with the index {}",
                id.0
            )
        };
        let reason = format!("the index is {}, but {fact}", index.get_ref());
        Err(file.wrong(index.span(), reason))
    }

    /// Returns the position in the file that an error about a missing setting points to.
    fn fallback_span(&self) -> Range<usize> {
        let index = self.index.as_ref();
        index.map_or(self.certificate.span(), Spanned::span)
    }
}

pub(crate) fn address(file: &TomlFile, setting: &Spanned<String>) -> Result<SocketAddr, FileError> {
    let text = setting.get_ref();
    text.parse().map_err(|_| {
        let reason =
            format!("`{text}` is not an IP address with a port, such as [::]:7400 or 0.0.0.0:7400");
        file.wrong(setting.span(), reason)
    })
}

impl LimitsFile {
    fn apply(&self, file: &TomlFile, settings: &mut Settings) -> Result<(), FileError> {
        let bytes = |setting, min| within(file, setting, min..=1 << 60);
        settings.storage = StorageLimits {
            store_bytes: bytes(&self.store_bytes, STORE_BYTES_MIN)?,
            stored_bytes_per_client: bytes(&self.stored_bytes_per_client, CLIENT_BYTES_MIN)?,
            file_bytes: bytes(&self.file_bytes, 0)?,
            file_bytes_per_client: bytes(&self.file_bytes_per_client, 0)?,
        };
        let (limits, connections) = (&mut settings.limits, &mut settings.connections);
        for (setting, max, target) in [
            (
                &self.waiting_bytes_per_client,
                1 << 32,
                &mut limits.waiting_bytes_per_client,
            ),
            (&self.sessions, 1 << 20, &mut connections.sessions),
            (
                &self.sessions_per_client,
                SESSIONS_PER_CLIENT_MAX,
                &mut connections.sessions_per_client,
            ),
        ] {
            if let Some(value) = within(file, setting, 1..=max as u64)? {
                *target = usize::try_from(value).unwrap_or(max);
            }
        }
        Ok(())
    }
}

impl TimingFile {
    fn apply(&self, file: &TomlFile, settings: &mut Settings) -> Result<(), FileError> {
        if let Some(millis) = within(file, &self.ballot_timeout_ms, 1..=60_000)? {
            settings.ballot_timeout = Span::from_millis(millis);
        }
        if let Some(millis) = within(file, &self.reservation_ms, 0..=60_000)? {
            settings.reservation = Span::from_millis(millis);
        }
        if let Some(millis) = within(file, &self.generation_ms, 100..=u32::MAX.into())? {
            settings.generation = Duration::from_millis(millis);
        }
        if let Some(millis) = within(file, &self.disk_check_ms, 2_000..=u32::MAX.into())? {
            settings.disk_check = Duration::from_millis(millis);
        }
        Ok(())
    }
}

/// Returns the value of a setting, if it has one. Fails if the value is out of range.
fn within(
    file: &TomlFile,
    setting: &Option<Spanned<u64>>,
    range: RangeInclusive<u64>,
) -> Result<Option<u64>, FileError> {
    let Some(setting) = setting else {
        return Ok(None);
    };
    let (value, min, max) = (*setting.get_ref(), range.start(), range.end());
    if range.contains(&value) {
        return Ok(Some(value));
    }
    let reason = format!("{value} is out of range: use {min} to {max}");
    Err(file.wrong(setting.span(), reason))
}
