//! The settings of a client.

use std::path::Path;
use std::time::Duration;

use bts_link::cluster::Cluster;
use bts_link::toml_file::TomlFile;
use bts_link::{Identity, LocalIdentity, Role};
use serde::Deserialize;

use crate::error::Error;
use crate::transitions::TransitionFile;

/// Default of the setting `operation_ms`.
pub(crate) const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);
/// Default of the setting `connect_ms`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The time limit of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timeout {
    /// The operation fails after this time. An operation that waits for a match fails only if no quorum was reachable for this
    /// time.
    ExceptWaiting(Duration),
    /// The operation fails after this time, even if it waits for a match.
    Total(Duration),
    Never,
}

impl Timeout {
    pub(crate) fn duration(self) -> Option<Duration> {
        match self {
            Self::ExceptWaiting(duration) | Self::Total(duration) => Some(duration),
            Self::Never => None,
        }
    }
}

/// The settings of a client. [`Config::load`] reads them from a file like this:
///
/// ```toml
/// cluster = "cluster.toml"    # paths are relative to this file
/// certificate = "alice.crt"
/// key = "alice.key"
/// ca = "ca.crt"               # optional; without it, the client trusts the public keys in the cluster file
///
/// [timeouts]                  # optional, and so is each setting below
/// operation_ms = 30000        # limit for an operation, not counting the wait for a match
/// connect_ms = 10000          # limit for connecting to a quorum of the replicas
/// ```
///
/// The client remembers changes of the cluster beside its certificate, here in `alice.transitions`, if it may write there.
#[derive(Clone, Debug)]
pub struct Config {
    pub(crate) cluster: Cluster,
    pub(crate) transitions: Option<TransitionFile>,
    pub(crate) identity: LocalIdentity,
    pub(crate) timeout: Timeout,
    pub(crate) connect_timeout: Duration,
}

impl Config {
    /// Creates settings from the contents of the files, for example from a store of secrets. `cluster` is TOML, and the others are
    /// PEM. Without an `authority`, the client trusts the public keys in the cluster file. The timeouts have their defaults.
    ///
    /// Such a client touches no file. So each start asks the replicas for the changes since `cluster`, and a renewed certificate
    /// needs a new client. Fails with [`Error::Config`].
    pub fn from_bytes(
        cluster: &[u8],
        certificate: &[u8],
        key: &[u8],
        authority: Option<&[u8]>,
    ) -> Result<Self, Error> {
        let text =
            str::from_utf8(cluster).map_err(|_| unusable("the cluster file is not UTF-8"))?;
        let cluster = Cluster::parse(&TomlFile::given("the cluster file", text));
        let cluster = cluster.map_err(unusable)?;
        let identity = LocalIdentity::from_pem_for_cluster(certificate, key, authority, &cluster);
        Self::new(cluster, identity.map_err(unusable)?)
    }

    /// Creates settings with the default timeouts.
    #[doc(hidden)]
    pub fn new(cluster: Cluster, identity: LocalIdentity) -> Result<Self, Error> {
        if identity.identity().role != Role::Client {
            return Err(unusable(format!(
                "the certificate is that of {}, but a client needs the certificate of a client",
                identity.identity()
            )));
        }
        Ok(Self {
            cluster,
            transitions: None,
            identity,
            timeout: Timeout::ExceptWaiting(OPERATION_TIMEOUT),
            connect_timeout: CONNECT_TIMEOUT,
        })
    }

    /// Reads a settings file, and the files that it names. Fails with [`Error::Config`].
    pub fn load(path: impl AsRef<Path>) -> Result<Self, Error> {
        Self::parse(&TomlFile::read(path.as_ref()).map_err(unusable)?)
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
        let identity = LocalIdentity::load_for_cluster(
            &certificate,
            &file.resolve(&settings.key),
            settings.ca.map(|ca| file.resolve(&ca)).as_deref(),
            &cluster,
        )
        .map_err(unusable)?;
        let mut config = Self::new(cluster, identity)?;
        config.transitions = Some(transitions);
        if let Some(ms) = settings.timeouts.operation_ms {
            config.timeout = Timeout::ExceptWaiting(Duration::from_millis(ms));
        }
        if let Some(ms) = settings.timeouts.connect_ms {
            config.connect_timeout = Duration::from_millis(ms);
        }
        Ok(config)
    }

    /// Sets a timeout for every operation, as [`Space::with_timeout`] does. `None` removes this timeout, as
    /// [`Space::without_timeout`] does.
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

    /// Returns the contents of the cluster file, or a newer configuration that the client has remembered.
    #[doc(hidden)]
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Returns the identity in the client's certificate.
    #[doc(hidden)]
    pub fn identity(&self) -> &Identity {
        self.identity.identity()
    }

    /// Returns a warning if the certificate in the client's file is near its end. Clients use a renewed file by themselves.
    #[doc(hidden)]
    pub fn expiry_warning(&self) -> Option<String> {
        self.identity.expiry_warning()?;
        let mut newest = self.identity.clone();
        let error = newest.renew().err().map(|it| format!(" ({it})"));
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
    ca: Option<String>,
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
        let build = |key: &str, authority: Option<&[u8]>| {
            let certificate = read("alice.crt");
            Config::from_bytes(&read("cluster.toml"), &certificate, &read(key), authority)
        };
        for authority in [Some(&read("ca.crt")[..]), None] {
            let config = build("alice.key", authority).expect("valid settings");
            assert_eq!(config.identity().name, "alice");
            assert_eq!(config.identity.has_authority(), authority.is_some());
        }
        let other = tempfile::tempdir().expect("a temporary directory");
        deployment(other.path());
        let foreign = std::fs::read(other.path().join("ca.crt")).expect("it is there");
        for (wrong, message) in [
            (build("replica-0.key", None), "is not the key"),
            (build("alice.key", Some(&foreign)), "(authority: "),
        ] {
            let error = wrong.expect_err(message);
            assert!(error.to_string().contains(message), "{error}");
        }
    }

    #[test]
    fn config_mistakes_are_refused_with_line_and_reason() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        deployment(directory.path());
        let path = settings_path(directory.path(), "alice");
        let good = std::fs::read_to_string(path).expect("it is there");
        for (from, to, message) in [
            ("cluster.toml", "no.toml", "cannot read"),
            ("ca = ", "cs = ", "unknown field `cs`"),
            (
                "ca.crt",
                "alice.crt",
                "alice.crt is not the certificate of an authority",
            ),
            (
                "alice.crt",
                "replica-0.crt",
                "is not the key of the certificate",
            ),
            (
                "alice.",
                "replica-0.",
                "the certificate is that of replica-0",
            ),
            (
                "ca.crt\"",
                "ca.crt\"
[timeouts]
x = 1",
                "test.toml:8: unknown field `x`",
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
