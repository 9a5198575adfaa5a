//! The settings of a client.

pub(crate) mod transitions;

use std::env;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bts_core::ids::PublicKey;
use bts_link::cluster::Cluster;
use bts_link::os::xdg;
use bts_link::toml_file::TomlFile;
use bts_link::{Identity, LocalIdentity, Role};
use serde::Deserialize;

use crate::config::transitions::TransitionFile;
use crate::error::Error;

/// Default of the setting `operation_ms`.
pub(crate) const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);
/// Default of the setting `connect_ms`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The time limit of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timeout {
    /// The operation fails after this time. An operation that waits for a match fails only if no
    /// quorum was reachable for this time. A pause of the cluster does not count, nor does the wait
    /// in a local queue while earlier calls finish.
    ExceptWaiting(Duration),
    /// Like `ExceptWaiting`, but the wait for a match counts.
    ExceptPauses(Duration),
    /// The operation fails after this time, even if it waits for a match or for the end of a pause.
    Total(Duration),
    Never,
}

impl Timeout {
    pub(crate) fn duration(self) -> Option<Duration> {
        match self {
            Self::ExceptWaiting(duration)
            | Self::ExceptPauses(duration)
            | Self::Total(duration) => Some(duration),
            Self::Never => None,
        }
    }

    /// Returns whether a take whose request is sent ignores this timeout. Only an explicit timeout
    /// ends such a take, and only if the client could put the tuple back.
    pub(crate) fn awaits_decision(self, may_insert: bool) -> bool {
        !(may_insert && matches!(self, Self::Total(_)))
    }

    /// Returns the same timeout, but counting the wait for a match.
    pub(crate) fn including_waits(self) -> Self {
        match self {
            Self::ExceptWaiting(duration) => Self::ExceptPauses(duration),
            other => other,
        }
    }
}

/// The settings of a client. [`Config::load`] reads them from a file like this:
///
/// ```toml
/// cluster = "cluster.toml"    # paths are relative to this file
/// certificate = "alice.crt"   # followed by its intermediate certificates, if any
/// key = "alice.key"
///
/// [timeouts]                  # optional, and so is each setting below
/// operation_ms = 30000        # limit for an operation, not counting the wait for a match
/// connect_ms = 10000          # limit for connecting to a quorum of the replicas
/// ```
///
/// The client caches configuration changes of the cluster next to its certificate, here in
/// `alice.transitions`, if the client may write there.
#[derive(Clone, Debug)]
pub struct Config {
    pub(crate) cluster: Cluster,
    pub(crate) transitions: Option<TransitionFile>,
    pub(crate) identity: LocalIdentity,
    file: Option<PathBuf>,
    key_file: Option<PathBuf>,
    pub(crate) timeout: Timeout,
    pub(crate) connect_timeout: Duration,
}

impl Config {
    /// Creates settings from the contents of the files, for example from a secret store. `cluster`
    /// is TOML, and `certificate` and `key` are PEM. The timeouts have their defaults.
    ///
    /// The client then accesses no files. As a result, each start asks the replicas for the changes
    /// since `cluster`, and a renewed certificate needs a new client.
    ///
    /// # Errors
    ///
    /// [`Error::Config`] if the cluster file, the certificate or the key cannot be used.
    pub fn from_bytes(cluster: &[u8], certificate: &[u8], key: &[u8]) -> Result<Self, Error> {
        let text =
            str::from_utf8(cluster).map_err(|_| unusable("the cluster file is not UTF-8"))?;
        let cluster = Cluster::parse(&TomlFile::given("the cluster file", text));
        let cluster = cluster.map_err(unusable)?;
        let identity = LocalIdentity::from_pem(certificate, key);
        Self::new(cluster, identity.map_err(unusable)?)
    }

    /// Creates settings with the default timeouts.
    #[doc(hidden)]
    pub fn new(cluster: Cluster, identity: LocalIdentity) -> Result<Self, Error> {
        let identity = identity.named_by(&cluster);
        let key = PublicKey(identity.identity().key);
        if cluster.configuration().replica_of(&key).is_some() {
            return Err(unusable(format!(
                "the certificate belongs to {}, but a client certificate is required",
                identity.identity()
            )));
        }
        Ok(Self {
            cluster,
            transitions: None,
            file: None,
            key_file: None,
            identity,
            timeout: Timeout::ExceptWaiting(OPERATION_TIMEOUT),
            connect_timeout: CONNECT_TIMEOUT,
        })
    }

    /// Returns the default path of the settings file: the value of `BTS_CONFIG`, or else
    /// `client.toml` in the current directory if it exists, or else the file that
    /// `bts cluster join` creates, usually `~/.config/bts/client.toml`.
    pub fn default_path() -> PathBuf {
        let set = env::var_os("BTS_CONFIG").filter(|path| !path.is_empty());
        let here = || Some(PathBuf::from("client.toml")).filter(|path| path.exists());
        let joined = || xdg::settings_dir().join("client.toml");
        set.map(PathBuf::from).or_else(here).unwrap_or_else(joined)
    }

    /// Reads a settings file, and the files that it names.
    ///
    /// # Errors
    ///
    /// [`Error::Config`] if one of the files cannot be read or used. The message names the file.
    pub fn load(path: impl AsRef<Path>) -> Result<Self, Error> {
        let mut config = Self::parse(&TomlFile::read(path.as_ref()).map_err(unusable)?)?;
        config.file = std::path::absolute(path).ok();
        Ok(config)
    }

    /// Returns the absolute path of the file that [`load`](Self::load) has read.
    #[doc(hidden)]
    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Reads the settings from a loaded file, and the files that it names.
    #[doc(hidden)]
    pub fn parse(file: &TomlFile) -> Result<Self, Error> {
        let settings: ConfigFile = file.parse().map_err(unusable)?;
        let certificate = file.resolve(&settings.certificate);
        let path = certificate.with_extension("transitions");
        let transitions = TransitionFile {
            // The program may change its working directory.
            path: std::path::absolute(&path).unwrap_or(path),
            given: Cluster::load(&file.resolve(&settings.cluster)).map_err(unusable)?,
        };
        let cluster = transitions.newest();
        let key_file = file.resolve(&settings.key);
        let identity = LocalIdentity::load(&certificate, &key_file);
        let mut config = Self::new(cluster, identity.map_err(unusable)?)?;
        config.transitions = Some(transitions);
        config.key_file = Some(std::path::absolute(&key_file).unwrap_or(key_file));
        if let Some(ms) = settings.timeouts.operation_ms {
            config.timeout = Timeout::ExceptWaiting(Duration::from_millis(ms));
        }
        if let Some(ms) = settings.timeouts.connect_ms {
            config.connect_timeout = Duration::from_millis(ms);
        }
        Ok(config)
    }

    /// Returns the path of the private key file, so that a worker can check that the programs it
    /// runs cannot read the key.
    #[doc(hidden)]
    pub fn key_file(&self) -> Option<&Path> {
        self.key_file.as_deref()
    }

    /// Sets a timeout for every operation, as [`Space::with_timeout`] does. `None` removes this
    /// timeout, as [`Space::without_timeout`] does.
    ///
    /// [`Space::with_timeout`]: crate::Space::with_timeout
    /// [`Space::without_timeout`]: crate::Space::without_timeout
    #[must_use]
    pub fn with_timeout(mut self, timeout: Option<Duration>) -> Self {
        self.timeout = timeout.map_or(Timeout::Never, Timeout::Total);
        self
    }

    /// Sets how long [`Client::connect`](crate::Client::connect) may take.
    #[must_use]
    pub fn with_connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Starts from a later configuration of the same cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn with_cluster(mut self, cluster: Cluster) -> Self {
        self.cluster = cluster;
        self
    }

    /// Returns the contents of the cluster file, or a newer configuration that the client has
    /// cached.
    #[doc(hidden)]
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Returns the identity in the client's certificate.
    #[doc(hidden)]
    pub fn identity(&self) -> &Identity {
        self.identity.identity()
    }

    /// Returns a warning if the certificate in the client's file is about to expire. Clients reload
    /// a renewed file automatically.
    #[doc(hidden)]
    pub fn expiry_warning(&self) -> Option<String> {
        self.identity.expiry_warning()?;
        let mut newest = self.identity.clone();
        let error = newest.renew(&self.cluster, Role::Client).err();
        let error = error.map(|error| format!(" ({error})"));
        Some(newest.expiry_warning()? + &error.unwrap_or_default())
    }
}

fn unusable(why: impl ToString) -> Error {
    Error::Config(why.to_string())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ConfigFile {
    cluster: String,
    certificate: String,
    key: String,
    #[serde(default)]
    timeouts: Timeouts,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Timeouts {
    operation_ms: Option<u64>,
    connect_ms: Option<u64>,
}

#[cfg(test)]
mod tests {
    use bts_certs::deployment::{DeploymentPlan, create_deployment, settings_path};
    use bts_certs::directory::{self, Existing};

    use super::*;

    fn deployment(directory: &Path) {
        let plan = DeploymentPlan::temporary(4, vec!["alice".into()]).expect("free ports");
        create_deployment(directory, &plan, Existing::Keep).expect("a new directory");
    }

    fn load(directory: &Path, text: &str) -> Result<Config, Error> {
        let path = directory.join("test.toml");
        std::fs::write(&path, text).expect("the directory can be written to");
        Config::load(path)
    }

    #[test]
    fn config_of_a_generated_deployment_loads() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        deployment(directory.path());
        let path = settings_path(directory.path(), "alice");
        let config = Config::load(&path).expect("valid settings");
        assert_eq!(config.identity().name, "alice");
        assert_eq!(config.cluster().replicas().count(), 4);
        let usual = Timeout::ExceptWaiting(OPERATION_TIMEOUT);
        assert_eq!(config.timeout, usual);
        let text = std::fs::read_to_string(path).expect("it is there");
        let timeouts = format!("{text}\n[timeouts]\noperation_ms = 5\n");
        let config = load(directory.path(), &timeouts).expect("known settings");
        let short = Timeout::ExceptWaiting(Duration::from_millis(5));
        assert_eq!(config.timeout, short);
        assert_eq!(config.connect_timeout, CONNECT_TIMEOUT);
    }

    #[test]
    fn config_from_bytes_is_checked_like_the_files() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        deployment(directory.path());
        let read = |name: &str| std::fs::read(directory.path().join(name)).expect(name);
        let build = |key| Config::from_bytes(&read("cluster.toml"), &read("alice.crt"), &read(key));
        let config = build("alice.key").expect("valid settings");
        assert_eq!(config.identity().name, "alice");
        let error = build("replica-0.key").expect_err("another key");
        assert!(
            error.to_string().contains("does not match the certificate"),
            "{error}"
        );
    }

    #[test]
    fn config_mistakes_are_refused_with_line_and_reason() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        deployment(directory.path());
        let path = settings_path(directory.path(), "alice");
        let good = std::fs::read_to_string(path).expect("it is there");
        for (from, to, message) in [
            ("cluster.toml", "no.toml", "cannot read"),
            ("key = ", "kex = ", "unknown field `kex`"),
            (
                "alice.crt",
                "replica-0.crt",
                "does not match the certificate",
            ),
            (
                "alice.",
                "replica-0.",
                "the certificate belongs to replica-0",
            ),
            (
                ".key\"",
                ".key\"
[timeouts]
x = 1",
                "test.toml:7: unknown field `x`",
            ),
        ] {
            let changed = good.replace(from, to);
            assert_ne!(changed, good, "{from} is not in the file");
            let found = load(directory.path(), &changed)
                .expect_err(message)
                .to_string();
            assert!(found.contains(message), "{found:?} should say {message:?}");
        }
        let missing = directory::load_identity(directory.path(), "bob");
        assert!(missing.is_err(), "the deployment has no client bob");
    }
}
