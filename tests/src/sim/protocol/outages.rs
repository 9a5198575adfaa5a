//! Outages: a replica votes for a swap, and then hears nothing until its peers have
//! garbage-collected the decision. It must remove the version without that decision.
//! Ordinary cuts rarely cause this, because they only delay the votes of the peers.

use super::run::Run;
use crate::kit::node::{Envelope, Node};
use crate::sim::environment::network::link_of;

/// Maximum time to wait for the queries, and for the vote that begins an outage, in microseconds.
const WAIT_MAX_US: u64 = 1_000_000;

impl Run {
    /// Runs through one outage of a correct replica. The queries of round 2 (R-4.2c) reach this
    /// replica only after it has caught up, so that its absence checks span the outage.
    pub(crate) fn outage(&mut self) {
        let mut rng = self.fork();
        let Some(&id) = rng.pick(&self.params.always_correct()) else {
            return;
        };
        let away = Node::Replica(id);
        let is_query = move |envelope: &Envelope| envelope.to == away && envelope.is("still_empty");
        let queries = self.world.hold(is_query);
        let labels = self.params.workload.keys as usize;
        self.run(WAIT_MAX_US, |world| world.held(queries).len() >= labels);
        let votes = self.world.swap_votes_of(id);
        self.run(WAIT_MAX_US, |world| world.swap_votes_of(id) > votes);

        let mut others = self.world.nodes();
        others.retain(|node| *node != away);
        for other in &others {
            self.world.cut_one_way(*other, away);
        }
        self.run(rng.between(300_000, 900_000), |_| false);

        // A reset loses the delayed votes and decisions. The connections of clients stay, and with
        // them the absence checks.
        for peer in others
            .iter()
            .filter(|node| matches!(node, Node::Replica(_)))
        {
            self.world.reset(link_of(*peer, away));
            self.world.heal_one_way(*peer, away);
        }
        self.run(rng.between(50_000, 300_000), |_| false);
        self.world.release(queries);
        for other in others {
            self.world.heal_one_way(other, away);
        }
    }
}
