//! The state of the specification, for all replicas and generations.

use std::collections::{BTreeMap, BTreeSet};

use bts_core::ids::{ClientId, ReplicaId, TakeNumber};

use super::history::History;

#[derive(Debug, Default)]
pub(in crate::sim) struct Guards {
    /// By the number of the generation with which the logs began.
    pub(super) generations: BTreeMap<u64, Generation>,
    /// The highest watermark that each session has sent.
    pub(super) watermarks: BTreeMap<ClientId, TakeNumber>,
}

#[derive(Debug, Default)]
pub(super) struct Generation {
    pub(super) histories: BTreeMap<ReplicaId, History>,
    /// The replicas that have lost records. They count as faulty.
    pub(super) distrusted: BTreeSet<ReplicaId>,
}
