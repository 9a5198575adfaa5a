//! Dissent. If more than `f` replicas have lost records, their quorums prove nothing, and
//! a replica that still has the records may hold the last copy. Such a replica stops for good,
//! keeps its data, and tells the operators.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::codec;
use crate::configuration::Configuration;
use crate::crypto::sign::SignedBytes;
use crate::ids::{DiskId, PublicKey, ReplicaId};
use crate::limits::REPLICAS_MAX;
use crate::peer_wals::WalView;
use crate::reconfiguration::change::Transition;
use crate::reconfiguration::state::snapshot::SnapshotHeader;

/// A replica's claim that more than `f` of its peers have lost records. Nobody else can verify it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dissent {
    #[serde(deserialize_with = "codec::at_most::<REPLICAS_MAX, _, _>")]
    pub accused: Vec<PublicKey>,
}

/// Why a running process takes no part in its cluster until operators act.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Abstention {
    /// Its disk is prepared for a repair, which must name this id.
    AwaitsRepair(DiskId),
    Dissents(Dissent),
}

impl Dissent {
    /// Returns the dissent of a replica that has rejected too many logs in handshakes.
    pub(in crate::reconfiguration) fn after_handshakes(
        view: &WalView,
        current: &Configuration,
    ) -> Option<Self> {
        Self::against(view.lost.iter().copied().collect(), current)
    }

    /// Returns the dissent of the replica `me`, if it must not follow this verified transition. Its
    /// disk may have been away while others decided it, perhaps with an older copy of this very
    /// disk.
    pub(in crate::reconfiguration) fn from_transition(
        transition: &Transition,
        me: PublicKey,
        view: &WalView,
        current: &Configuration,
    ) -> Option<Self> {
        if transition.ended == current.genesis() {
            let has_lost = |signed: &SignedBytes| {
                let peer = current.replica_of(&signed.signer)?;
                let header: SnapshotHeader = codec::decode_payload(&signed.payload).ok()?;
                let known = if signed.signer == me {
                    view.own.end()
                } else {
                    *view.peers.get(&peer)?
                };
                let is_behind = !header.wal?.contains(known);
                (is_behind || view.lost.contains(&peer)).then_some(peer)
            };
            let merged = transition.successor.snapshots.iter();
            return Self::against(merged.filter_map(has_lost).collect(), current);
        }
        // The replica may have missed checkpoints, but none that began a generation through which
        // it has lived.
        let began = transition.ended_since();
        let is_fork = began <= current.generation().number;
        let voters = transition.certificate.votes.iter().map(|(voter, _)| *voter);
        Self::against(voters.filter(|_| is_fork).collect(), current)
    }

    fn against(peers: BTreeSet<ReplicaId>, current: &Configuration) -> Option<Self> {
        let keys = peers.into_iter().filter_map(|peer| current.key_of(peer));
        let accused: Vec<_> = keys.collect();
        (accused.len() > current.size().faults()).then_some(Self { accused })
    }
}
