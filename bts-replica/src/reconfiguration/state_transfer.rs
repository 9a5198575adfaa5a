//! Receives the initial state of the next configuration, and stores it beside the old write-ahead log.

use std::path::PathBuf;

use bts_core::codec;
use bts_core::hash::{Digest, Hasher};
use bts_core::ids::{Lsn, PublicKey};
use bts_core::replica::Record;
use bts_core::replica::reconfiguration::state_hasher;
use bts_link::cluster::{Cluster, Genesis, reconfiguration_id};
use bts_link::toml_file::TomlFile;
use serde_bytes::ByteBuf;

use crate::home;
use crate::settings::{Durability, Settings};
use crate::store::{Commit, DiskStore, Store, StoreIdentity};

/// The transfer of an initial state from the operator. Errors are texts for the operator.
pub(super) struct StateTransfer {
    home: PathBuf,
    text: String,
    cluster: Cluster,
    genesis: Genesis,
    store: DiskStore,
    hasher: Hasher,
    received: u64,
}

impl StateTransfer {
    /// Creates an empty store for the configuration in this cluster file. Fails unless the replica has stopped for this
    /// configuration.
    pub(super) fn new(settings: &Settings, stopped: Digest, text: String) -> Result<Self, String> {
        let Durability::Sync(home) = &settings.durability else {
            return Err("this replica stores nothing (durability = memory)".into());
        };
        let file = TomlFile::given("the new cluster file", text.clone());
        let cluster = Cluster::parse(&file).map_err(|error| error.to_string())?;
        let genesis = follows(&settings.cluster, &cluster, stopped)?;
        let key = PublicKey(settings.identity.identity().key);
        let replica = cluster.configuration().replica_of(&key);
        let replica = replica.ok_or("this replica is not in the new cluster file")?;
        if genesis.empty.contains(&replica) {
            return Err(
                "this replica must start the new configuration with an empty data directory".into(),
            );
        }
        let configuration = cluster.configuration();
        let dir = home::unfinished_dir(home, configuration.number());
        let failed = |error: &dyn std::fmt::Display| format!("{}: {error}", dir.display());
        home::remove_if_there(&dir).map_err(|error| failed(&error))?;
        let identity = StoreIdentity {
            configuration: configuration.signing_context().configuration,
            replica,
            ..settings.store_identity()
        };
        let opened = DiskStore::open(&dir, &identity);
        let (mut store, _) = opened.map_err(|error| failed(&error))?;
        let read = store.replay(&mut |log| log.for_each(drop));
        read.map_err(|error| failed(&error))?;
        Ok(Self {
            home: home.clone(),
            text,
            genesis,
            store,
            hasher: state_hasher(),
            received: 0,
            cluster,
        })
    }

    /// Stores the next records. Returns how many have arrived in total.
    pub(super) fn add(&mut self, skip: u64, records: Vec<ByteBuf>) -> Result<u64, String> {
        if skip != self.received {
            return Err(format!(
                "{} records have arrived, not {skip}",
                self.received
            ));
        }
        let mut commit = Commit::default();
        let mut hasher = self.hasher.clone();
        for (lsn, bytes) in (skip + 1..).map(Lsn).zip(&records) {
            let record: Record = codec::decode_peer(bytes)
                .map_err(|error| format!("record {lsn} cannot be read: {error}"))?;
            // The store encodes the records again, but the hash covers the bytes that arrived.
            if codec::encode(&record) != **bytes {
                return Err(format!("record {lsn} does not have the canonical encoding"));
            }
            hasher = hasher.part(bytes);
            commit.records.push((lsn, record));
        }
        self.hasher = hasher;
        self.received += records.len() as u64;
        match self.store.commit(commit) {
            Ok(_) => Ok(self.received),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Verifies that the state is complete, and makes this configuration the current one.
    pub(super) fn finish(self) -> Result<Cluster, String> {
        if self.hasher.finish() != self.genesis.state_hash {
            return Err(format!(
                "the {} records that arrived do not match the hash in the new cluster file",
                self.received
            ));
        }
        self.store.close().map_err(|error| error.to_string())?;
        let number = self.cluster.configuration().number();
        home::activate(&self.home, number, &self.text)
            .map_err(|error| format!("cannot switch to the new configuration: {error}"))?;
        Ok(self.cluster)
    }
}

/// Returns the `[genesis]` section of `next`. Fails unless `next` follows `ending`, and differs from it only by the change of
/// members for which the replica has stopped.
fn follows(ending: &Cluster, next: &Cluster, stopped: Digest) -> Result<Genesis, String> {
    let genesis = next
        .genesis()
        .ok_or("the new cluster file has no [genesis] section")?
        .clone();
    let members: Vec<_> = next.members().map(|(_, member)| member.clone()).collect();
    if reconfiguration_id(ending, &members) != stopped {
        return Err("this replica has stopped for another reconfiguration".into());
    }
    let expected = ending.next(&members, genesis.clone());
    let expected = expected.map_err(|error| error.to_string())?;
    match expected.to_toml() == next.to_toml() {
        true => Ok(genesis),
        false => Err("the new cluster file changes more than the replicas".into()),
    }
}
