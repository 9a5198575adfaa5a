//! The state of the process around a replica: its [`Reconfigurer`] and its files.

use std::collections::BTreeMap;
use std::sync::Arc;

use bts_core::codec;
use bts_core::configuration::Configuration;
use bts_core::ids::PublicKey;
use bts_core::reconfiguration::{
    FileName, LogState, Preparation, Reconfigurer, StartError, Stored, Transition,
};
use bts_test_signing::archives::MemoryFiles;
use ed25519_dalek::SigningKey;

use crate::adversary::change_liar::ChangeLiar;
use crate::kit::node::Node;
use crate::sim::setup::public;

/// The reconfigurer of one process, and its files.
#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) key: PublicKey,
    /// The configuration in which the replica runs. `None` if the replica has stopped for a change,
    /// or is on standby.
    pub(crate) serves: Option<Arc<Configuration>>,
    pub(crate) files: BTreeMap<FileName, Vec<u8>>,
    pub(crate) archives: MemoryFiles,
    /// The generation to which the disk belongs.
    pub(crate) newest_store: u64,
    pub(crate) origin: LogOrigin,
    pub(crate) liar: Option<ChangeLiar>,
    pub(crate) reconfigurer: Reconfigurer,
    pub(crate) tick_us: Option<u64>,
}

/// Where the log on a disk comes from.
#[derive(Clone, Debug)]
pub(crate) enum LogOrigin {
    Missing,
    Prepared(Preparation),
    /// The replica with this key has begun it, in this configuration.
    Begun(PublicKey, Arc<Configuration>),
}

impl Host {
    /// Starts a process with these files.
    pub(crate) fn start(
        key: SigningKey,
        first: &Arc<Configuration>,
        files: BTreeMap<FileName, Vec<u8>>,
        archives: MemoryFiles,
        mut origin: LogOrigin,
        log: LogState,
    ) -> Result<Self, StartError> {
        let transitions = files.range(..FileName::Status);
        let configuration = files.get(&FileName::Configuration);
        let stored = Stored {
            configuration: configuration.map(|bytes| Arc::new(decode(bytes))),
            transitions: transitions.map(|(_, bytes)| decode(bytes)).collect(),
            status: files.get(&FileName::Status).map(|bytes| decode(bytes)),
            resumption: files.get(&FileName::Resumption).map(|bytes| decode(bytes)),
            dissent: files.get(&FileName::Dissent).map(|bytes| decode(bytes)),
            log,
            disk_bytes: None,
        };
        let newest_store = stored.newest_store();
        let reconfigurer = Reconfigurer::new(key.clone(), Arc::clone(first), stored, &archives)?;
        let configuration = Arc::clone(reconfigurer.configuration());
        if reconfigurer.is_serving() && !matches!(origin, LogOrigin::Begun(..)) {
            origin = LogOrigin::Begun(public(&key), Arc::clone(&configuration));
        }
        Ok(Self {
            key: public(&key),
            serves: reconfigurer.is_serving().then_some(configuration),
            files,
            archives,
            newest_store,
            origin,
            liar: None,
            reconfigurer,
            tick_us: None,
        })
    }

    /// Returns whether the replica runs in this configuration.
    pub(crate) fn is_serving(&self, configuration: &Configuration) -> bool {
        self.serves.as_deref().map(Configuration::hash) == Some(configuration.hash())
    }

    /// Returns the transition with which the process answers a Hello for this configuration.
    pub(crate) fn shown_transition(
        &mut self,
        ended: &Configuration,
        asker: Node,
    ) -> Option<Transition> {
        if self.reconfigurer.abstention().is_some() {
            return None;
        }
        let kept = self.reconfigurer.transitions();
        let stored = match asker {
            Node::Replica(_) if self.liar.is_none() => kept.next_after(ended.generation().number),
            Node::Replica(_) | Node::Client(_) => kept.after(ended.generation().number),
        };
        let genuine = stored.filter(|_| !self.is_serving(ended)).cloned();
        match &mut self.liar {
            Some(liar) => liar.transition(ended, genuine),
            None => genuine,
        }
    }
}

pub(crate) fn decode<T: codec::Payload>(bytes: &[u8]) -> T {
    codec::decode_peer(bytes).expect("the encoding of a value")
}
