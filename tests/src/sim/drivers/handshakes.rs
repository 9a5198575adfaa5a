//! The handshakes of new connections. They decide which replicas connect to each other, and when a
//! replica begins to serve (R-1.2, A8).

use bts_core::ids::ReplicaId;
use bts_core::peer_wals::{WalLoss, WalVerdict};

use crate::kit::node::Node;
use crate::sim::environment::events::Event;
use crate::sim::environment::network::Link;
use crate::sim::world::{ReplicaNode, World};

/// Time after which a refused replica connects again, in microseconds.
const REDIAL_US: u64 = 250_000;

impl World {
    /// Returns whether both ends accept a new connection. If not, the dialer tries again later.
    pub(crate) fn handshake(&mut self, link: Link) -> bool {
        match link {
            (Node::Replica(from), Node::Replica(to)) => {
                let goes_on = self.handshake_of_peers(from, to);
                if !goes_on {
                    let at_us = self.now_us() + REDIAL_US;
                    self.plan(at_us, Event::Connect(link));
                }
                goes_on
            }
            (Node::Client(_), Node::Replica(to)) => {
                let is_served = self.replicas[&to].wal_verdict() == WalVerdict::Accepted;
                if !is_served {
                    self.unserved.insert(link);
                }
                is_served
            }
            (_, Node::Client(_)) => unreachable!("nobody dials a client"),
        }
    }

    /// Lets both replicas check each other's log. Returns whether both accept.
    fn handshake_of_peers(&mut self, from: ReplicaId, to: ReplicaId) -> bool {
        if let Err(loss) = self.check_wal(to, from) {
            self.on_refused(to, from, &loss);
            if let Some(supervisor) = &mut self.node(from).supervisor {
                supervisor.on_rejected(to);
            }
            self.run_supervisor(from);
            return false;
        }
        let checked = self.check_wal(from, to);
        checked
            .inspect_err(|loss| self.on_refused(from, to, loss))
            .is_ok()
    }

    /// Lets a replica check the write-ahead log of a peer, and store the state of that log. Skips
    /// the check if either replica has no supervisor.
    fn check_wal(&mut self, id: ReplicaId, peer: ReplicaId) -> Result<(), WalLoss> {
        let other = &self.replicas[&peer];
        let presented = other.supervisor.as_ref().map(|_| other.disk.wal().clone());
        if let (Some(supervisor), Some(presented)) = (&mut self.node(id).supervisor, presented) {
            supervisor.check_peer(peer, &presented)?;
            self.node(id).on_handshake();
            self.run_supervisor(id);
        }
        Ok(())
    }

    fn on_refused(&mut self, by: ReplicaId, whom: ReplicaId, loss: &WalLoss) {
        self.trace(|| format!("{by} refuses {whom}: {loss}"));
        if !self.replicas[&whom].lost {
            self.violation(format!("{by} refuses {whom}, which lost nothing: {loss}"));
        }
    }

    /// Checks that enough peers durably remember the log of a replica that begins to serve. If the
    /// replica loses this log, they reject the next one (A8). Faulty peers count as if they
    /// remembered it.
    fn check_remembered(&mut self, id: ReplicaId) {
        let Some(configuration) = self.configuration_of(Node::Replica(id)) else {
            return;
        };
        let members = self.members(&configuration);
        let own = self.replicas.get(&id).map(|node| node.disk.incarnation());
        let remembers = |(other, node): &(&ReplicaId, &ReplicaNode)| {
            let known = node.disk.peers().get(&id).map(|known| known.incarnation);
            let is_faulty = !node.correct || node.lost || node.supervisor.is_none();
            let has_moved_on = node.host.newest_store > configuration.initial_generation();
            **other != id && members.contains(other) && (is_faulty || has_moved_on || known == own)
        };
        let count = self.replicas.iter().filter(remembers).count();
        let needed = configuration.size().all_but_f();
        if count + 1 < needed {
            let what = format!("{id} serves, but only {count} peers remember its log");
            self.violation(what);
        }
    }

    /// Lets clients connect to a replica that begins to serve.
    pub(crate) fn on_wal_accepted(&mut self, id: ReplicaId) {
        self.trace(|| format!("{id}: Accepted"));
        self.check_remembered(id);
        self.start_replicator(id);
        self.end_pause(id);
        let all = std::mem::take(&mut self.unserved);
        let (these, others) = all
            .into_iter()
            .partition(|link| link.1 == Node::Replica(id));
        self.unserved = others;
        self.dial_all(these);
    }
}
