//! What a data directory holds, and whether a replica may start with it.
//!
//! A replica that has lost its write-ahead log cannot tell so from an empty disk. So only an
//! operator's command lets it begin a log, and only the votes of its peers let it replace one.

use thiserror::Error;

use super::dissent::Dissent;
use super::effects::StoppedStatus;
use crate::configuration::{Configuration, ConfigurationError};
use crate::crypto::sign::SigningContext;
use crate::hash::Digest;
use crate::ids::{DiskId, PublicKey};
use crate::peer_wals::{Peers, WalHistory, WalView};
use crate::reconfiguration::change::{Resumption, Transition};

/// The stored data from which a reconfigurer starts.
#[derive(Clone, Debug, Default)]
pub struct Stored {
    /// The transitions, in the order of their generations.
    pub transitions: Vec<Transition>,
    pub status: Option<StoppedStatus>,
    pub resumption: Option<Resumption>,
    pub dissent: Option<Dissent>,
    pub log: LogState,
}

/// Whether a data directory has a write-ahead log, or may get one.
#[derive(Clone, Debug)]
pub enum LogState {
    /// There is no log, and nobody has prepared the directory for one.
    Missing,
    Prepared(Preparation),
    /// The newest log.
    Begun(Box<LogSummary>),
}

/// The purpose for which a command has prepared an empty directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preparation {
    /// The replica has never voted, because it founds or joins a cluster, or the cluster was just
    /// restored.
    FirstStart,
    /// The replica has lost its log. It begins another one only after a change that names this
    /// disk.
    Repair(DiskId),
}

/// A write-ahead log, without its records.
#[derive(Clone, Debug)]
pub struct LogSummary {
    /// The generation in which the log began.
    pub generation: u64,
    /// `None` if this part of the log is damaged.
    pub writer: Option<LogWriter>,
}

/// What a log says about its replica. Nothing in it is signed.
#[derive(Clone, Debug)]
pub struct LogWriter {
    pub key: PublicKey,
    /// What the replica's votes have signed.
    pub context: SigningContext,
    /// The number and the [terms](Configuration::terms) of the configuration in which the log
    /// began.
    pub terms: (u64, Digest),
    pub wal: WalHistory,
    /// When the replica last wrote to the log, by its own clock, in milliseconds since 1970.
    pub written_at_ms: u64,
    /// Whether the peers have accepted the log.
    pub is_accepted: bool,
    /// What the replica knew about the logs of its peers.
    pub peers: Peers,
}

/// Why a replica must not start with a data directory. The directory stays as it is.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum StartError {
    #[error(
        "the replica's data is not here. Is its disk mounted? Only if the data is gone for good, run `bts replica prepare repair`, \
         or after `bts restore`, `bts replica prepare restore`"
    )]
    NoData,
    #[error(
        "this is the data of another replica, with the key {0}. Nothing was changed. Mount the right disk, or correct `data_dir` in \
         the settings"
    )]
    OtherReplica(PublicKey),
    #[error("the data is newer than the cluster file: use the newest cluster file")]
    NewerData,
    #[error(
        "the data was written with another cluster file, and may be the only copy. Nothing was changed. Start with the earlier file: \
         the replica learns of changes from its peers. If you have restored the cluster, move the data aside instead, and run \
         `bts replica prepare restore`"
    )]
    OtherClusterFile,
    #[error(transparent)]
    Configuration(#[from] ConfigurationError),
}

impl Default for LogState {
    fn default() -> Self {
        Self::Prepared(Preparation::FirstStart)
    }
}

impl LogSummary {
    /// Returns what the log knows about itself and the logs of the peers, unless that is damaged.
    pub(in crate::reconfiguration) fn view(&self) -> Option<WalView> {
        self.writer.as_ref().map(|writer| WalView {
            generation: self.generation,
            own: writer.wal.clone(),
            peers: writer.peers.clone(),
            lost: Vec::new(),
        })
    }
}

impl Stored {
    /// Returns the generation in which the newest log began, or 0 if there is none.
    pub fn newest_store(&self) -> u64 {
        match &self.log {
            LogState::Begun(log) => log.generation,
            LogState::Missing | LogState::Prepared(_) => 0,
        }
    }

    /// Checks that the replica with the key `me` may start. `current` follows from its cluster file
    /// and the stored transitions.
    pub fn check(&self, me: PublicKey, current: &Configuration) -> Result<(), StartError> {
        let log = match &self.log {
            LogState::Missing => return Err(StartError::NoData),
            LogState::Prepared(_) => return Ok(()),
            LogState::Begun(log) => log,
        };
        if let Some(writer) = log.writer.as_ref().filter(|writer| writer.key != me) {
            return Err(StartError::OtherReplica(writer.key));
        }
        if log.generation > current.initial_generation() {
            return Err(StartError::NewerData);
        }
        let fits = match &log.writer {
            _ if log.generation < current.initial_generation() => self.leads_to(current),
            Some(writer) => writer.context == *current.signing_context(),
            // A member opens the log, and reports the damage.
            None => current.replica_of(&me).is_some(),
        };
        fits.then_some(()).ok_or(StartError::OtherClusterFile)
    }

    /// Returns whether the last stored transition begins this configuration. The replica has
    /// verified each transition that it has stored, so these prove that the generation of its log
    /// has ended. A cluster file proves nothing.
    fn leads_to(&self, current: &Configuration) -> bool {
        let Some(last) = self.transitions.last() else {
            return false;
        };
        let ended = current.at(last.generation.saturating_sub(1), last.ended);
        let next = match last.change() {
            Some(_) => last.configuration(current).ok(),
            None => last.verify(&ended).ok(),
        };
        next.as_ref() == Some(current)
    }
}
