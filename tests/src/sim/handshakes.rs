//! The handshakes of new connections. They decide which replicas connect to each other, and when a replica takes part (R-1.2,
//! A8).

use std::collections::BTreeMap;

use bts_core::ids::ReplicaId;
use bts_core::peer_wals::{Presented, WalAcceptance, WalLoss, WalState};
use bts_core::replica::Input;

use super::network::Link;
use super::schedule::Event;
use super::wal_check::WalCheck;
use super::world::{ReplicaNode, World};
use crate::kit::node::Node;

/// Time after which a refused replica connects again, in microseconds.
const REDIAL_US: u64 = 250_000;

impl World {
    /// Returns whether both ends accept a new connection. If not, it is tried again later.
    pub(super) fn is_welcome(&mut self, link: Link) -> bool {
        match link {
            (Node::Replica(from), Node::Replica(to)) => {
                let goes_on = self.greet(from, to);
                if !goes_on {
                    let at_us = self.now_us() + REDIAL_US;
                    self.plan(at_us, Event::Connect(link));
                }
                goes_on
            }
            (Node::Client(_), Node::Replica(to)) => {
                let check = self.replicas[&to].wal_check.as_ref();
                let is_served = check.is_none_or(WalCheck::takes_part);
                if !is_served {
                    self.unserved.insert(link);
                }
                is_served
            }
            (_, Node::Client(_)) => unreachable!("nobody dials a client"),
        }
    }

    fn greet(&mut self, from: ReplicaId, to: ReplicaId) -> bool {
        let (dialer, listener) = (self.presented(from), self.presented(to));
        let mut meet = |who, whom, presented| {
            let node = self.replicas.get_mut(&who);
            let check = node.and_then(|node| Some((node.wal_check.as_mut()?, &mut node.disk)));
            match (check, presented) {
                (Some((check, disk)), Some(presented)) => check.check_peer(whom, presented, disk),
                _ => Ok(()),
            }
        };
        if let Err(loss) = meet(to, from, dialer) {
            self.on_refused(to, from, &loss);
            self.update_acceptance(from, |acceptance| acceptance.on_rejected(to));
            return false;
        }
        if let Err(loss) = meet(from, to, listener) {
            self.on_refused(from, to, &loss);
            return false;
        }
        true
    }

    /// Returns what a replica says about its store in a Hello. `None` for faulty replicas, which are always accepted.
    fn presented(&self, id: ReplicaId) -> Option<Presented> {
        let node = &self.replicas[&id];
        let check = node.wal_check.as_ref()?;
        Some(check.presented(&node.disk))
    }

    fn on_refused(&mut self, by: ReplicaId, whom: ReplicaId, loss: &WalLoss) {
        self.trace
            .line(self.now_us(), || format!("{by} refuses {whom}: {loss}"));
        if !self.replicas[&whom].lost {
            self.violation(format!("{by} refuses {whom}, which lost nothing: {loss}"));
        }
    }

    /// Notes what an input says about the logs. Returns the input if the state machine is to receive it.
    pub(super) fn check_logs(&mut self, id: ReplicaId, input: Input) -> Option<Input> {
        let node = self.replicas.get_mut(&id).filter(|node| node.alive)?;
        let Some(check) = &mut node.wal_check else {
            return Some(input);
        };
        let accepted_by = match &input {
            Input::PeerConnected(peer, _) => Some(*peer),
            _ => None,
        };
        let input = check.pass(input);
        if let Some(peer) = accepted_by {
            self.update_acceptance(id, |acceptance| acceptance.on_accepted(peer));
        }
        input
    }

    /// Handles the answer of a peer about the log of this replica. When enough peers accept the log, the replica begins to take
    /// part.
    pub(super) fn update_acceptance(
        &mut self,
        id: ReplicaId,
        update: impl FnOnce(&mut WalAcceptance),
    ) {
        let Some(node) = self.replicas.get_mut(&id) else {
            return;
        };
        let Some(check) = &mut node.wal_check else {
            return;
        };
        let Some(after) = check.update_acceptance(update, &mut node.disk) else {
            return;
        };
        self.trace
            .line(self.now_us(), || format!("{id}: {after:?}"));
        match after {
            WalState::Pending => {}
            WalState::Accepted => self.begin_to_take_part(id),
            WalState::Rejected => self.observer.coverage.mark("log rejected"),
        }
    }

    /// Checks that enough peers durably remember the log of a replica that takes part. If the replica loses this log, they reject
    /// the next one (A8). Faulty peers count as if they remembered it.
    fn check_remembered(&mut self, id: ReplicaId) {
        let Some(configuration) = self.configuration_of(Node::Replica(id)) else {
            return;
        };
        let members = self.members(&configuration);
        let own = self.replicas.get(&id).map(|node| node.disk.incarnation());
        let remembers = |(other, node): &(&ReplicaId, &ReplicaNode)| {
            let known = node.disk.peers().get(&id).map(|known| known.incarnation);
            let is_faulty = !node.correct || node.lost || node.wal_check.is_none();
            let has_moved_on = node.host.newest_log > configuration.number();
            **other != id && members.contains(other) && (is_faulty || has_moved_on || known == own)
        };
        let count = self.replicas.iter().filter(remembers).count();
        let needed = configuration.size().promise_quorum();
        if count + 1 < needed {
            let what = format!("{id} takes part, and {count} peers remember it");
            self.violation(what);
        }
    }

    /// Tells the state machine which peers are connected, and lets clients connect.
    fn begin_to_take_part(&mut self, id: ReplicaId) {
        self.check_remembered(id);
        let check = self
            .replicas
            .get(&id)
            .and_then(|node| node.wal_check.as_ref());
        let connected = check.map_or_else(BTreeMap::new, |check| check.connected.clone());
        for (peer, next) in connected {
            self.drive_machine(id, Input::PeerConnected(peer, next));
        }
        let all = std::mem::take(&mut self.unserved);
        let (these, others) = all
            .into_iter()
            .partition(|link| link.1 == Node::Replica(id));
        self.unserved = others;
        self.dial_all(these);
    }
}
