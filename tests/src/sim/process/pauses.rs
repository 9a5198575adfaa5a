//! What a replica attests while it does not serve, and the means to make its pauses long
//! and uneven.

use bts_core::ids::ReplicaId;
use bts_core::message::{Attestation, PeerMessage};
use bts_core::replica::{self, Replica};

use super::pause_state::Hindrances;
use crate::kit::node::{Envelope, Message, Node};
use crate::sim::world::World;

impl World {
    pub fn hindrances(&mut self) -> &mut Hindrances {
        &mut self.changes.hindrances
    }

    /// Stops a replica as for a change that is given up, but at any time and without its peers. No
    /// safety may depend on the difference.
    pub fn suspend(&mut self, id: ReplicaId, after_us: u64, span_us: u64) {
        self.after(after_us, move |world| world.stop_replica(id));
        self.after(after_us + span_us, move |world| world.resume_replica(id));
    }

    /// Returns what a replica answers now to a question that arrived at this virtual time.
    pub fn attest(&self, id: ReplicaId, asked_us: u64) -> Option<Attestation> {
        let node = self.replicas.get(&id).filter(|node| node.alive)?;
        let [asked_at, now] = [asked_us, self.now_us()].map(|at_us| node.timing.local(at_us));
        node.paused.witness.attest(asked_at, now)
    }

    /// Lets a replica that runs the correct code count as faulty, so that a test may speak in its
    /// name.
    pub fn distrust(&mut self, id: ReplicaId) {
        self.node(id).correct = false;
        self.observer.distrust_replica(id);
    }

    /// Lets a faulty replica tell each peer that all its contents have expired.
    pub fn announce_all_expiries(&mut self, liar: ReplicaId) {
        let peers: Vec<_> = self
            .replicas
            .keys()
            .copied()
            .filter(|id| *id != liar)
            .collect();
        for peer in peers {
            for (id, hash) in self.replicas[&peer].machine.present_contents() {
                self.send(Envelope {
                    from: Node::Replica(liar),
                    to: Node::Replica(peer),
                    message: Message::Peer(PeerMessage::Expired(id, hash)),
                });
            }
        }
    }

    /// Returns the initial generation of a client, and its replicas in the order of their places.
    pub fn cluster_of_client(&self, client: usize) -> (u64, Vec<ReplicaId>) {
        let known = &self.clients[client].configuration;
        (known.initial_generation(), self.members(known))
    }

    pub(crate) fn begin_pause(&mut self, id: ReplicaId) {
        let now_us = self.now_us();
        let node = self.node(id);
        let ttls = node.machine.replica().map(Replica::remaining_ttls);
        node.paused.ttls = ttls.unwrap_or_default();
        node.paused.witness.on_stopped(node.timing.local(now_us));
    }

    pub(crate) fn end_pause(&mut self, id: ReplicaId) {
        let node = self.node(id);
        if let (Some(own), Some(supervisor)) = (&node.host.serves, &mut node.supervisor) {
            node.paused.witness.on_serving(own.initial_generation());
            supervisor.on_input(replica::Input::Serve(std::mem::take(&mut node.paused.ttls)));
        }
    }
}
