//! What readers, replicas and operators conclude from the answers of replicas, `f` of which may
//! lie.

use std::collections::{BTreeMap, BTreeSet};

use super::{FileReport, Lack};
use crate::configuration::Configuration;
use crate::hash::Digest;
use crate::ids::PublicKey;

/// What an operator does first about files that replicas report as lost. `bts status` and
/// `--drop-lost-files` both print this.
pub const LOST_FILES_ADVICE: &str = "start all replicas, also removed ones. If only a removed replica has a file, copy the file from its directory `files` into that of a current replica";

/// The replicas that have said that they lack a block of one file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lacking(pub BTreeMap<PublicKey, Lack>);

impl Lacking {
    /// Returns whether a reader gives up. `q` replicas cannot call a stored file absent. A
    /// lost one may still be at a replica that is down, so all replicas must have answered.
    pub fn is_missing(&self, configuration: &Configuration) -> bool {
        let size = configuration.size();
        self.count(configuration, &[Lack::Absent]) >= size.quorum()
            || self.count(configuration, &[Lack::Absent, Lack::Lost]) == size.replicas()
    }

    /// Returns whether `q` replicas call the file lost.
    pub fn is_lost(&self, configuration: &Configuration) -> bool {
        self.count(configuration, &[Lack::Lost]) >= configuration.size().quorum()
    }

    /// Returns whether a replica may have a copy of a lost file, because it has not denied that
    ///
    pub fn may_be_at(&self, replica: &PublicKey) -> bool {
        !self.0.contains_key(replica)
    }

    /// Returns whether these answers of its peers show a replica that `n-f` replicas, including
    /// itself, lack a stored file. Peers that call the file absent do not count, because they may
    /// have learnt of its removal first.
    pub fn may_be_lost(&self, configuration: &Configuration) -> bool {
        let peers = self.count(configuration, &[Lack::Behind, Lack::Lost]);
        peers + 1 >= configuration.size().all_but_f()
    }

    /// Returns how many replicas of the configuration have given one of these answers.
    fn count(&self, configuration: &Configuration, answers: &[Lack]) -> usize {
        let given = configuration
            .keys()
            .iter()
            .filter_map(|key| self.0.get(key));
        given.filter(|lack| answers.contains(lack)).count()
    }
}

/// Returns the [names](super::FileRef::name) of the files that `q` replicas report as lost
///
pub fn lost_files(
    configuration: &Configuration,
    reports: &BTreeMap<PublicKey, FileReport>,
) -> BTreeSet<Digest> {
    let mut reporters = BTreeMap::<Digest, BTreeSet<PublicKey>>::new();
    for (replica, report) in reports {
        for name in &report.lost {
            reporters.entry(*name).or_default().insert(*replica);
        }
    }
    reporters.retain(|_, replicas| replicas.len() >= configuration.size().quorum());
    reporters.into_keys().collect()
}
