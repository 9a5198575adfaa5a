//! The cluster file: the replicas, their addresses and public keys, how many replicas may be
//! faulty, and the permissions of clients.
//!
//! Two processes that connect must agree on everything except the names and addresses of replicas.
//! Errors in the file are reported with line and reason. [`Cluster::new`] formats a cluster file
//! and parses it, so that all checks are in one place.

pub(crate) mod policy_file;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::path::Path;
use std::sync::Arc;

pub use bts_core::configuration::ReplicaInfo;
use bts_core::configuration::{Configuration, ConfigurationError, Genesis, Policy};
use bts_core::generation::Generation;
use bts_core::hash::{Digest, Domain, FileId, Hasher};
use bts_core::ids::{ClusterId, PublicKey, ReplicaId};
use bts_core::quorum::ClusterSize;
use bts_core::reconfiguration::{Abstention, ConfigurationChange, InvalidChange, Transition};
use rustls::pki_types::DnsName;
use serde::Deserialize;
use toml::Spanned;

use crate::cluster::policy_file::{PolicyFile, render_policy};
use crate::identity::{hex, is_usable_name};
use crate::toml_file::{FileError, TomlFile, bytes_of_hex, key_of, quoted};

/// A cluster, as its file describes it.
#[derive(Clone, Debug)]
pub struct Cluster {
    replicas: Vec<ReplicaInfo>,
    removed: Vec<ReplicaInfo>,
    configuration: Arc<Configuration>,
}

impl Cluster {
    /// Creates the first configuration of a cluster. `replicas` are numbered in this order, and
    /// `faults` of them may be Byzantine. An error names the invalid line of [`Cluster::to_toml`].
    pub fn new(
        id: ClusterId,
        faults: usize,
        replicas: &[ReplicaInfo],
        policy: &Policy,
    ) -> Result<Self, FileError> {
        let text = render(&id, None, faults, replicas, policy);
        Self::parse(&TomlFile::given("cluster.toml", text))
    }

    /// Works like [`new`](Self::new), but the id is the hash of the replicas, `f` and the policy.
    /// This prevents cross-cluster replay: clients' signatures are valid in every cluster with the
    /// same id, so anybody who could choose the id could replay the entries of another cluster.
    pub fn with_derived_id(
        faults: usize,
        replicas: &[ReplicaInfo],
        policy: &Policy,
    ) -> Result<Self, FileError> {
        Self::new(
            derive_id(replicas, faults, policy),
            faults,
            replicas,
            policy,
        )
    }

    /// Returns a no-op change, as the starting point for an operator's edits.
    pub fn unchanged(&self) -> ConfigurationChange {
        let current = &self.configuration;
        let (faults, policy) = (current.size().faults(), current.policy().clone());
        ConfigurationChange::new(current, self.replicas.clone(), faults, policy)
    }

    /// Returns the change to the replicas, `f` and policy of an edited copy of this file. Returns
    /// `None` if `edited` is a copy of another configuration, because that copy could undo later
    /// changes, for example the removal of a compromised client.
    pub fn change_to(&self, edited: &Self) -> Option<ConfigurationChange> {
        let version = |cluster: &Self| (cluster.id(), cluster.configuration.number());
        (version(edited) == version(self)).then(|| ConfigurationChange {
            after: self.configuration.terms(),
            ..edited.unchanged()
        })
    }

    /// Verifies that a transition ends this configuration, in this generation or a later
    /// generation, and returns the next configuration.
    pub fn after(&self, transition: &Transition) -> Result<Self, InvalidChange> {
        transition.verify(&self.configuration)?;
        Ok(self.after_verified(transition)?)
    }

    /// Returns the configuration after a transition that the caller has verified.
    pub fn after_verified(&self, transition: &Transition) -> Result<Self, ConfigurationError> {
        let change = transition.change();
        let replicas = change.map_or(&self.replicas, |change| &change.replicas);
        let is_removed = |known: &&ReplicaInfo| replicas.iter().all(|next| next.key != known.key);
        let known = self.removed.iter().chain(&self.replicas);
        Ok(Self {
            replicas: replicas.clone(),
            removed: known.filter(is_removed).cloned().collect(),
            configuration: Arc::new(transition.configuration(&self.configuration)?),
        })
    }

    /// Returns a cluster with these replicas and this policy that continues the cluster `saved`
    /// from a restored state. The id of `saved` is kept, because the signatures of clients
    /// cover the id. The configuration number is derived from the clock, like the key floor, so
    /// that no approval or transition from after the backup matches it.
    pub fn restored(&self, saved: &Self, genesis: Genesis) -> Result<Self, FileError> {
        let own = &self.configuration;
        let history = History {
            number: genesis.generation.restored_configuration_number(),
            generation: genesis.generation.number,
            genesis: Some(genesis),
            removed: Vec::new(),
        };
        let faults = own.size().faults();
        let text = render(
            &saved.id(),
            Some(&history),
            faults,
            &self.replicas,
            own.policy(),
        );
        Self::parse(&TomlFile::given("cluster.toml", text))
    }

    /// Returns the same replicas and policy at the start of another genesis.
    #[must_use]
    pub fn after_checkpoint(&self, genesis: Genesis) -> Self {
        Self {
            replicas: self.replicas.clone(),
            removed: self.removed.clone(),
            configuration: Arc::new(self.configuration.after_checkpoint(Some(genesis))),
        }
    }

    pub fn load(path: &Path) -> Result<Self, FileError> {
        Self::parse(&TomlFile::read(path)?)
    }

    /// Parses and checks a cluster file.
    pub fn parse(file: &TomlFile) -> Result<Self, FileError> {
        let content: ClusterFile = file.parse()?;
        let replicas = replicas_of(file, &content.replicas)?;
        let faults = *content.faults.get_ref();
        let wrong_size = |reason: String| file.wrong(content.faults.span(), reason);
        ClusterSize::new(replicas.len(), faults).map_err(|error| wrong_size(error.to_string()))?;
        let keys: Vec<PublicKey> = replicas.iter().map(|replica| replica.key).collect();
        let policy = content.policy.unwrap_or_default().policy(file, &replicas)?;
        let id = ClusterId(bytes_of_hex(file, &content.id)?);
        let history = content.history.map(|table| table.parse(file)).transpose()?;
        let history = history.unwrap_or_default();
        let configuration = Configuration::new(id, history.number, keys, faults, policy)
            .map_err(|error| wrong_size(error.to_string()))?
            .at(history.generation, history.genesis);
        Ok(Self {
            replicas,
            removed: history.removed,
            configuration: Arc::new(configuration),
        })
    }

    /// Returns the text of the cluster file.
    pub fn to_toml(&self) -> String {
        let faults = self.configuration.size().faults();
        let history = History {
            number: self.configuration.number(),
            generation: self.configuration.generation().number,
            genesis: self.configuration.genesis(),
            removed: self.removed.clone(),
        };
        let history = (history.generation > 0).then_some(&history);
        let policy = self.configuration.policy();
        render(&self.id(), history, faults, &self.replicas, policy)
    }

    pub fn id(&self) -> ClusterId {
        self.configuration.signing_context().cluster
    }

    /// Returns the parts of the cluster file that the protocol needs.
    pub fn configuration(&self) -> &Arc<Configuration> {
        &self.configuration
    }

    /// Returns all replicas in order.
    pub fn replicas(&self) -> impl Iterator<Item = (ReplicaId, &ReplicaInfo)> {
        self.configuration.replicas().zip(&self.replicas)
    }

    /// Returns the replicas that changes have removed since the cluster was founded or last
    /// restored. These replicas may still have files.
    pub fn removed(&self) -> &[ReplicaInfo] {
        &self.removed
    }

    /// Explains why the replica with this name does not participate, and what operators can do.
    pub fn describe_abstention(&self, name: &str, abstention: &Abstention) -> String {
        let Abstention::Dissents(dissent) = abstention else {
            let faults = self.configuration.size().faults();
            return format!(
                "its disk is empty: run `bts cluster repair {name}`. If more than {faults} of the disks are empty, mount the \
                 correct disks, or use `bts cluster rescue`"
            );
        };
        let name_of = |key| self.name_of(key).unwrap_or("an unknown replica");
        let accused: Vec<_> = dissent.accused.iter().map(name_of).collect();
        format!(
            "it claims that {} have lost records, so it may have the last copy of the data. Erase no disk, and see \
             `When a replica dissents` in docs/recovering.md",
            accused.join(", ")
        )
    }

    /// Returns the name of the replica or client with this public key.
    pub fn name_of(&self, key: &PublicKey) -> Option<&str> {
        let replica = self.replicas.iter().find(|replica| replica.key == *key);
        let replica = replica.map(|replica| replica.name.as_str());
        replica.or_else(|| self.configuration.policy().name_of(key))
    }

    /// Returns the name of the replica with this index, for messages.
    pub fn name_at(&self, index: ReplicaId) -> &str {
        let replica = self.replica(index);
        replica.map_or("an unknown replica", |replica| &replica.name)
    }

    pub fn replica(&self, replica: ReplicaId) -> Option<&ReplicaInfo> {
        self.replicas.get(usize::from(replica.0))
    }
}

fn derive_id(replicas: &[ReplicaInfo], faults: usize, policy: &Policy) -> ClusterId {
    let hasher = Hasher::new(Domain::Configuration)
        .part(b"cluster id")
        .number(faults as u64)
        .part(&policy.hash().0);
    let hasher = replicas.iter().fold(hasher, |hasher, replica| {
        hasher
            .part(&replica.key.0)
            .part(replica.name.as_bytes())
            .part(replica.address.as_bytes())
    });
    ClusterId(hasher.finish().0)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClusterFile {
    id: Spanned<String>,
    history: Option<HistoryTable>,
    faults: Spanned<usize>,
    #[serde(rename = "replica")]
    replicas: Vec<ReplicaEntry>,
    policy: Option<PolicyFile>,
}

/// The position of a cluster in its history of configurations and generations.
#[derive(Default)]
struct History {
    number: u64,
    generation: u64,
    genesis: Option<Genesis>,
    removed: Vec<ReplicaInfo>,
}

/// The table `[history]`, which is absent in the first generation of a cluster.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HistoryTable {
    number: u64,
    generation: NonZeroU64,
    genesis: Option<GenesisTable>,
    #[serde(default)]
    removed: Vec<ReplicaEntry>,
}

impl HistoryTable {
    fn parse(self, file: &TomlFile) -> Result<History, FileError> {
        let removed = self.removed.iter().map(|entry| entry.parse(file));
        Ok(History {
            number: self.number,
            generation: self.generation.get(),
            genesis: self.genesis.map(|table| table.parse(file)).transpose()?,
            removed: removed.collect::<Result<_, _>>()?,
        })
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct GenesisTable {
    generation: NonZeroU64,
    first_recent: u64,
    key_floor: u64,
    decisions_root: Spanned<String>,
    state_hash: Spanned<String>,
    state_bytes: u64,
}

impl GenesisTable {
    fn parse(self, file: &TomlFile) -> Result<Genesis, FileError> {
        Ok(Genesis {
            generation: Generation {
                number: self.generation.get(),
                first_recent: self.first_recent,
                key_floor: self.key_floor,
            },
            decisions_root: Digest(bytes_of_hex(file, &self.decisions_root)?),
            state: FileId {
                hash: Digest(bytes_of_hex(file, &self.state_hash)?),
                length: self.state_bytes,
            },
        })
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReplicaEntry {
    name: Spanned<String>,
    address: Spanned<String>,
    key: Spanned<String>,
}

impl ReplicaEntry {
    fn parse(&self, file: &TomlFile) -> Result<ReplicaInfo, FileError> {
        let name = self.name.get_ref().clone();
        if !is_usable_name(&name) {
            let reason = format!("`{name}` is not a valid replica name");
            return Err(file.wrong(self.name.span(), reason));
        }
        let address = self.address.get_ref().clone();
        check_address(&address).map_err(|reason| file.wrong(self.address.span(), reason))?;
        let key = key_of(file, &self.key)?;
        Ok(ReplicaInfo { name, address, key })
    }
}

fn replicas_of(file: &TomlFile, entries: &[ReplicaEntry]) -> Result<Vec<ReplicaInfo>, FileError> {
    let (mut names, mut addresses, mut keys) = (Seen::new(), Seen::new(), Seen::new());
    let mut replicas = Vec::new();
    for entry in entries {
        let replica = entry.parse(file)?;
        let ReplicaInfo { name, address, key } = &replica;
        check_unique(
            file,
            &mut names,
            name,
            &entry.name,
            name.to_ascii_lowercase(),
        )?;
        check_unique(
            file,
            &mut addresses,
            name,
            &entry.address,
            address.to_ascii_lowercase(),
        )?;
        check_unique(file, &mut keys, name, &entry.key, hex(&key.0))?;
        replicas.push(replica);
    }
    Ok(replicas)
}

/// Values that must be unique, and the name of the replica that has each.
type Seen = BTreeMap<String, String>;

fn check_unique(
    file: &TomlFile,
    seen: &mut Seen,
    name: &str,
    entry: &Spanned<String>,
    value: String,
) -> Result<(), FileError> {
    match seen.insert(value, name.into()) {
        None => Ok(()),
        Some(first) => {
            let reason = format!("{first} and {name} both have {}", entry.get_ref());
            Err(file.wrong(entry.span(), reason))
        }
    }
}

/// Checks that an address has the form `host:port`. The error says what is wrong.
pub fn check_address(address: &str) -> Result<(), String> {
    let wrong = |what: &str| Err(format!("`{address}` is not a valid address: {what}"));
    let (host, port) = match address.parse::<SocketAddr>() {
        Ok(socket) if socket.ip().is_unspecified() => return wrong("use the address of a host"),
        Ok(socket) => {
            return if socket.port() == 0 {
                wrong("the port must be 1 to 65535")
            } else {
                Ok(())
            };
        }
        Err(_) => address.rsplit_once(':').unwrap_or((address, "")),
    };
    match port.parse::<u16>() {
        Ok(0) | Err(_) => wrong("expected `host:port`, with a port from 1 to 65535"),
        Ok(_) if DnsName::try_from(host).is_err() => {
            wrong("the host is neither an IP address nor a DNS name")
        }
        Ok(_) => Ok(()),
    }
}

fn render(
    id: &ClusterId,
    history: Option<&History>,
    faults: usize,
    replicas: &[ReplicaInfo],
    policy: &Policy,
) -> String {
    let mut text = format!(
        "# A BTS cluster. This file is the same on every host; it contains no secrets.\n\n\
         # An id, which never changes.\nid = \"{}\"\n\n\
         # Number of replicas that may be faulty. A cluster of {} replicas tolerates at most {}.\n\
         faults = {faults}\n",
        hex(&id.0),
        replicas.len(),
        ClusterSize::faults_max(replicas.len()),
    );
    if let Some(history) = history {
        text.push_str(&format!(
            "\n# The numbers of this configuration and its generation. Do not edit this table.\n\
             [history]\nnumber = {}\ngeneration = {}\n",
            history.number, history.generation,
        ));
    }
    if let Some(genesis) = history.and_then(|history| history.genesis) {
        text.push_str(&format!(
            "\n# The state after the last full change or checkpoint. Do not edit this table.\n\
             [history.genesis]\ngeneration = {}\nfirst_recent = {}\nkey_floor = {}\ndecisions_root = \"{}\"\nstate_hash = \"{}\"\nstate_bytes = {}\n",
            genesis.generation.number,
            genesis.generation.first_recent,
            genesis.generation.key_floor,
            hex(&genesis.decisions_root.0),
            hex(&genesis.state.hash.0),
            genesis.state.length,
        ));
    }
    for removed in history.iter().flat_map(|history| &history.removed) {
        text.push_str(&render_replica("history.removed", removed));
    }
    for replica in replicas {
        text.push_str(&render_replica("replica", replica));
    }
    text.push_str(&render_policy(policy));
    text
}

fn render_replica(table: &str, replica: &ReplicaInfo) -> String {
    format!(
        "\n[[{table}]]\nname = {}\naddress = {}\nkey = \"{}\"\n",
        quoted(&replica.name),
        quoted(&replica.address),
        hex(&replica.key.0)
    )
}

#[cfg(test)]
mod tests {
    use bts_core::configuration::Allow;
    use bts_core::ids::SpaceName;
    use ed25519_dalek::SigningKey;

    use super::*;

    #[test]
    fn cluster_written_file_is_read_back() {
        let client = key(9);
        let mut policy = policy();
        policy.clients.insert(client);
        policy.others.insert = Allow::Keys([client].into());
        let jobs = SpaceName::new("jobs \"\u{e9}\".x").expect("a name");
        policy.spaces.entry(jobs).or_default().take = Allow::Keys([].into());
        let one = Cluster::new(ClusterId([7; 32]), 1, &replicas(4), &policy).expect("a cluster");
        let text = one.to_toml();
        let two = Cluster::parse(&TomlFile::given("c.toml", text)).expect("the same cluster");
        assert_eq!(one.configuration(), two.configuration());
        assert_eq!(one.id(), two.id());
        assert_eq!(two.configuration().policy(), &policy);
        assert!(one.replicas().eq(two.replicas()));
        assert_eq!(two.replica(ReplicaId(3)), replicas(4).last());
        assert_eq!(two.replica(ReplicaId(4)), None);
    }

    #[test]
    fn cluster_contradictions_are_refused_with_line_and_reason() {
        let good = text();
        let key_0 = hex(&key(0).0);
        let (key_1, key_3) = (hex(&key(1).0), hex(&key(3).0));
        let cases = [
            (
                "faults = 1",
                "faults = 2",
                7,
                "at least 3f+1 = 7 are needed",
            ),
            ("faults = 1", "faults = -1", 7, "invalid value"),
            ("faults = 1", "fault = 1", 7, "unknown field `fault`"),
            ("id = \"07", "id = \"0g", 4, "not 64 hexadecimal digits"),
            ("id = \"07", "id = \"0", 4, "not 64 hexadecimal digits"),
            (&key_1, &key_0, 17, "replica-0 and replica-1 both have"),
            (&key_3, &hex(&[0; 32]), 27, "is not an Ed25519 public key"),
            (&key_3, "ab", 27, "not 64 hexadecimal digits"),
            (
                "127.0.0.1:7402",
                "127.0.0.1:7400",
                21,
                "replica-0 and replica-2",
            ),
            (
                "127.0.0.1:7402",
                "0.0.0.0:7402",
                21,
                "the address of a host",
            ),
            (
                "127.0.0.1:7402",
                "127.0.0.1:0",
                21,
                "port must be 1 to 65535",
            ),
            ("127.0.0.1:7402", "host", 21, "`host:port`"),
            ("127.0.0.1:7402", "a b:7402", 21, "neither an IP address"),
            ("replica-1", "Replica-0", 15, "replica-0 and Replica-0"),
            ("replica-1", "re plica", 15, "not a valid replica name"),
            ("= [", "= \"nobody\" #", 31, "or a list"),
            ("= [", "= [\"zz\", ", 31, "not 64 hexadecimal digits"),
            (
                "= [",
                &format!("= [\"{key_3}\", "),
                31,
                "belongs to replica-3",
            ),
            ("clients = ", "client = ", 31, "unknown field `client`"),
        ];
        for (from, to, line, reason) in cases {
            let changed = good.replacen(from, to, 1);
            assert_ne!(changed, good, "{from} is not in the file");
            expect_wrong(&changed, line, reason);
        }
    }

    #[test]
    fn cluster_right_for_an_unlisted_client_is_refused() {
        let (one, two) = (hex(&key(8).0), hex(&key(9).0));
        let text = text();
        let rights = format!("\n[policy.spaces.jobs]\ninsert = [\n\"{one}\",\n\"{two}\"]\n");
        expect_wrong(&format!("{text}{rights}"), 38, "not in `policy.clients`");
        let twice = format!("\n[policy.others]\nread = [\"{one}\", \"{one}\"]\n");
        expect_wrong(&format!("{text}{twice}"), 36, "listed twice");
        let unknown = "\n[policy.spaces.jobs]\nwrite = \"all\"\n";
        expect_wrong(&format!("{text}{unknown}"), 36, "unknown field `write`");
        let nameless = "\n[policy.spaces.\"\"]\nread = \"all\"\n";
        expect_wrong(&format!("{text}{nameless}"), 35, "invalid space name");
    }

    #[test]
    fn cluster_without_a_list_of_clients_or_an_operator_is_refused() {
        let (no_clients, no_operator) = ("must list its clients", "needs an operator");
        let text = text();
        let end = text.find("# Who may").expect("the policy comes last");
        expect_wrong(&text[..end], 1, no_clients);
        for (from, to, line, reason) in [
            ("clients = ", "# ", 1, no_clients),
            ("clients = ", "clients = \"all\" # ", 31, no_clients),
            ("operators = ", "# ", 31, no_operator),
            ("operators = ", "operators = [] # ", 31, no_operator),
        ] {
            expect_wrong(&text.replace(from, to), line, reason);
        }
    }

    fn expect_wrong(text: &str, line: usize, reason: &str) {
        let file = TomlFile::given("c.toml", text);
        let error = Cluster::parse(&file).expect_err(reason).to_string();
        assert!(
            error.starts_with(&format!("c.toml:{line}: ")) && error.contains(reason),
            "expected line {line} and {reason:?}: {error}"
        );
    }

    fn text() -> String {
        render(&ClusterId([7; 32]), None, 1, &replicas(4), &policy())
    }

    fn policy() -> Policy {
        Policy {
            clients: [key(8)].into(),
            operators: [key(7)].into(),
            ..Policy::default()
        }
    }

    fn replicas(n: u8) -> Vec<ReplicaInfo> {
        (0..n)
            .map(|i| ReplicaInfo {
                name: format!("replica-{i}"),
                address: format!("127.0.0.1:{}", 7400 + u16::from(i)),
                key: key(i),
            })
            .collect()
    }

    fn key(seed: u8) -> PublicKey {
        let key = SigningKey::from_bytes(&[seed; 32]);
        PublicKey(key.verifying_key().to_bytes())
    }
}
