//! The part of a server that detects lost logs (R-1.2, A8). As in the real server, `bts_core::peer_wals` decides which peers a
//! replica accepts, and when the replica takes part. Unlike there, new peers are stored at once. Peers cannot notice that,
//! because a server replies to a Hello only when it has stored the peer.

use std::collections::BTreeMap;

use bts_core::ids::ReplicaId;
use bts_core::message::PeerMessage;
use bts_core::peer_wals::{PeerWals, Presented, WalAcceptance, WalLoss, WalState};
use bts_core::quorum::ClusterSize;
use bts_core::replica::Input;

use super::disk::Disk;

/// Minimum time between two writes of the positions of peers, in microseconds.
const POSITIONS_US: u64 = 100_000;

/// The knowledge of a correct replica about the logs of its peers, and their answers about its own log.
#[derive(Debug)]
pub(super) struct WalCheck {
    run: u64,
    peer_wals: PeerWals,
    acceptance: WalAcceptance,
    /// The peers that accepted the replica, and the number at which its stream to each of them continues.
    pub(super) connected: BTreeMap<ReplicaId, u64>,
    positions_noted_us: u64,
}

impl WalCheck {
    /// Begins for a replica that starts with this disk.
    pub(super) fn started(size: ClusterSize, disk: &Disk, run: u64) -> Self {
        Self {
            run,
            peer_wals: PeerWals::new(disk.peers().clone()),
            acceptance: WalAcceptance::new(size, disk.is_accepted()),
            connected: BTreeMap::new(),
            positions_noted_us: 0,
        }
    }

    /// Begins for a replica that takes part from the beginning.
    pub(super) fn settled(size: ClusterSize, disk: &Disk) -> Self {
        let mut check = Self::started(size, disk, 0);
        check.acceptance.on_stored();
        check
    }

    /// Returns whether the replica takes part.
    pub(super) fn takes_part(&self) -> bool {
        self.acceptance.state() == WalState::Accepted
    }

    /// Returns whether the replica knows that its log lost records.
    pub(super) fn is_rejected(&self) -> bool {
        self.acceptance.state() == WalState::Rejected
    }

    /// Returns whether messages may leave the replica.
    pub(super) fn may_send(&self) -> bool {
        self.acceptance.state().may_send()
    }

    /// Returns the input if the state machine is to receive it.
    pub(super) fn pass(&mut self, input: Input) -> Option<Input> {
        if let Input::Peer(peer, PeerMessage::Applied { durable, .. }) = &input {
            self.peer_wals.on_position(*peer, *durable);
        }
        match input {
            Input::PeerConnected(peer, next) => {
                self.connected.insert(peer, next);
            }
            Input::PeerGone(peer) => {
                self.connected.remove(&peer);
            }
            _ => {}
        }
        self.acceptance.state().admits(&input).then_some(input)
    }

    /// Forgets how far the logs of the peers were durable.
    pub(super) fn forget_positions(&mut self, disk: &mut Disk) {
        disk.forget_positions();
        self.peer_wals = PeerWals::new(disk.peers().clone());
    }

    /// Returns what the replica says about its store in a Hello.
    pub(super) fn presented(&self, disk: &Disk) -> Presented {
        Presented {
            incarnation: disk.incarnation(),
            position: disk.position(),
            run: self.run,
        }
    }

    /// Fails if a peer lost records, according to what it says about its store.
    pub(super) fn check_peer(
        &mut self,
        peer: ReplicaId,
        presented: Presented,
        disk: &mut Disk,
    ) -> Result<(), WalLoss> {
        self.peer_wals.check(peer, presented)?;
        if let Some(news) = self.peer_wals.take_changes() {
            disk.remember(news);
        }
        Ok(())
    }

    /// Stores the positions of the peers with the next sync, unless they were stored shortly before.
    pub(super) fn note_positions(&mut self, now_us: u64, disk: &mut Disk) {
        if now_us < self.positions_noted_us + POSITIONS_US {
            return;
        }
        self.positions_noted_us = now_us;
        if let Some(news) = self.peer_wals.take_changes() {
            disk.note(news);
        }
    }

    /// Handles the answer of a peer about the log of this replica. Returns the new state if it has changed.
    pub(super) fn update_acceptance(
        &mut self,
        update: impl FnOnce(&mut WalAcceptance),
        disk: &mut Disk,
    ) -> Option<WalState> {
        let before = self.acceptance.state();
        update(&mut self.acceptance);
        if self.acceptance.must_store() {
            disk.set_accepted();
            self.acceptance.on_stored();
        }
        let after = self.acceptance.state();
        (before != after).then_some(after)
    }
}
