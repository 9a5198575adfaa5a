//! Connections between nodes, and their faults: resets, cuts, and messages that a test delays or
//! drops.

use bts_core::{client, replica};

use crate::kit::node::{Envelope, Node};
use crate::sim::environment::events::{Event, Notice};
use crate::sim::environment::intercepts::{Interception, Verdict};
use crate::sim::environment::network::{Delivery, Link};
use crate::sim::world::World;

impl World {
    /// Plans the connections between all nodes, at random times within `spread_us` microseconds.
    pub fn connect_all(&mut self, spread_us: u64) {
        let ids: Vec<_> = self.replicas.keys().copied().collect();
        for &one in &ids {
            for &other in ids.iter().filter(|other| **other != one) {
                self.dial((Node::Replica(one), Node::Replica(other)), spread_us);
            }
        }
        for number in 0..self.clients.len() {
            self.connect_client(number, spread_us);
        }
    }

    /// Plans the connections from a client to all replicas.
    pub fn connect_client(&mut self, number: usize, spread_us: u64) {
        let ids: Vec<_> = self.replicas.keys().copied().collect();
        for id in ids {
            self.dial((Node::Client(number), Node::Replica(id)), spread_us);
        }
    }

    /// Ends a connection. The dialer learns of the end after a delay, and then connects again. If
    /// the dialer is a client, the replica learns of the end too.
    pub fn reset(&mut self, link: Link) {
        if !self.network.is_up(link) {
            return;
        }
        self.trace(|| format!("{} -- {} reset", link.0, link.1));
        let redial_us = self.close_link(link) + 1 + self.rng.below(20_000);
        self.plan(self.now_us() + redial_us, Event::Connect(link));
    }

    /// Delays what `from` sends to `to`.
    pub fn cut_one_way(&mut self, from: Node, to: Node) {
        self.trace(|| format!("{from} -> {to} cut"));
        self.network.block(from, to);
    }

    /// Delays the messages between two nodes in both directions.
    pub fn cut(&mut self, one: Node, other: Node) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Ends a cut, and delivers the messages that it delayed.
    pub fn heal_one_way(&mut self, from: Node, to: Node) {
        self.trace(|| format!("{from} -> {to} healed"));
        let deliveries = self.network.unblock(self.now_us(), from, to);
        self.plan_arrivals(deliveries);
        // A cut in one direction prevents connections from both sides.
        for link in [(from, to), (to, from)] {
            if self.undialled.remove(&link) {
                self.dial(link, 10_000);
            }
        }
    }

    /// Ends all cuts.
    pub fn heal_all(&mut self) {
        for (from, to) in self.network.blocked() {
            self.heal_one_way(from, to);
        }
    }

    /// Delays messages that the filter picks, until [`World::release`].
    pub fn hold(&mut self, filter: impl Fn(&Envelope) -> bool + Send + 'static) -> Interception {
        self.intercepts.add(Verdict::Hold, Box::new(filter))
    }

    /// Drops messages that the filter picks.
    pub fn lose(&mut self, filter: impl Fn(&Envelope) -> bool + Send + 'static) -> Interception {
        self.intercepts.add(Verdict::Drop, Box::new(filter))
    }

    /// Returns the delayed messages so far.
    pub fn held(&self, of: Interception) -> &[Envelope] {
        self.intercepts.held(of)
    }

    /// Ends an interception, and delivers the messages that it delayed, in order.
    pub fn release(&mut self, of: Interception) {
        for envelope in self.intercepts.end(of) {
            self.forward(envelope);
        }
    }

    /// Ends an interception, and drops the messages that it delayed.
    pub fn discard(&mut self, of: Interception) {
        self.intercepts.end(of);
    }

    /// Sends a message in the name of any node.
    pub fn send(&mut self, envelope: Envelope) {
        let correct = self.is_correct(envelope.from);
        self.observer.on_sent(self.moment, &envelope, correct);
        if let (Node::Replica(_), Node::Client(number), true) =
            (envelope.from, envelope.to, correct)
        {
            let client = self.clients[number].identity.key;
            self.observer.on_reply(&client, &envelope);
        }
        if let Some(envelope) = self.intercepts.pass(envelope) {
            self.forward(envelope);
        }
    }

    fn forward(&mut self, envelope: Envelope) {
        let deliveries = self.network.send(self.now_us(), envelope);
        self.plan_arrivals(deliveries);
    }

    fn plan_arrivals(&mut self, deliveries: Vec<Delivery>) {
        for mut delivery in deliveries {
            if self.rng.chance(self.setup.encoded_per_mille) {
                match delivery.envelope.message.over_the_wire() {
                    Ok(message) => delivery.envelope.message = message,
                    Err(error) => {
                        self.on_undecodable(&delivery.envelope, &error.to_string());
                        continue;
                    }
                }
            }
            self.plan(delivery.at_us, Event::Arrival(delivery));
        }
    }

    /// Handles a message that cannot be decoded. Reports a violation if its sender is correct.
    fn on_undecodable(&mut self, envelope: &Envelope, error: &str) {
        if self.is_correct(envelope.from) {
            let Envelope { from, to, message } = envelope;
            self.violation(format!(
                "{from} sent {to} a message that cannot be decoded, {error}: {message}"
            ));
        }
    }

    /// Returns whether a node is correct. It may have crashed.
    pub fn is_correct(&self, node: Node) -> bool {
        match node {
            Node::Replica(id) => self.replicas.get(&id).is_some_and(|node| node.correct),
            Node::Client(number) => self.clients.get(number).is_some_and(|node| node.correct),
        }
    }

    /// Returns whether a node runs.
    pub fn is_alive(&self, node: Node) -> bool {
        match node {
            Node::Replica(id) => self.replicas.get(&id).is_some_and(|node| node.alive),
            Node::Client(number) => self.clients.get(number).is_some_and(|node| node.alive),
        }
    }

    /// Plans these connections within the next 10 ms.
    pub(crate) fn dial_all(&mut self, links: impl IntoIterator<Item = Link>) {
        links.into_iter().for_each(|link| self.dial(link, 10_000));
    }

    fn dial(&mut self, link: Link, spread_us: u64) {
        let at_us = self.now_us() + self.rng.below(spread_us);
        self.plan(at_us, Event::Connect(link));
    }

    /// Opens a connection, if both ends accept it. The dialer learns of the connection up to 2 ms
    /// later.
    pub(crate) fn on_connect(&mut self, link: Link) {
        let (dialer, listener) = link;
        let both_alive = self.is_alive(dialer) && self.is_alive(listener);
        if !both_alive || self.network.is_up(link) {
            return;
        }
        // Real drivers report the end of a connection before the next one begins.
        if let Some(&at_us) = self
            .closed_at_us
            .get(&link)
            .filter(|at| **at >= self.now_us())
        {
            return self.plan(at_us + 1, Event::Connect(link));
        }
        if self.network.is_blocked(dialer, listener) || self.network.is_blocked(listener, dialer) {
            self.undialled.insert(link);
            return;
        }
        if !self.share_configuration(link) || !self.handshake(link) {
            return;
        }
        self.network.open(link);
        let welcome_us = self.now_us() + 1 + self.rng.below(2_000);
        let Node::Replica(to) = listener else {
            unreachable!("nobody dials a client");
        };
        match dialer {
            Node::Client(number) => {
                let identity = self.clients[number].identity;
                let arrived = Notice::Replica(replica::Input::ClientConnected(identity));
                self.plan(self.now_us(), Event::Notice(listener, arrived));
                let welcome = Notice::Client(client::Input::Connected(to));
                self.plan(welcome_us, Event::Notice(dialer, welcome));
            }
            Node::Replica(from) => {
                let own = self.configuration_of(dialer);
                let place = own.and_then(|own| self.place_of(&own, from));
                let next = self.replicas[&to]
                    .machine
                    .stream_next(place.unwrap_or(from));
                let welcome = Notice::Replica(replica::Input::PeerConnected(to, next));
                self.plan(welcome_us, Event::Notice(dialer, welcome));
            }
        }
    }

    pub(crate) fn end_links_of(&mut self, node: Node) {
        for link in self.network.links() {
            if link.0 == node || link.1 == node {
                self.close_link(link);
            }
        }
    }

    /// Ends a connection, and plans no new one. Returns the microseconds within which all notices
    /// arrive.
    fn close_link(&mut self, link: Link) -> u64 {
        self.network.close(link);
        let (dialer, listener) = link;
        let delays_us = (3_000 + self.rng.below(5_000), 3_000 + self.rng.below(5_000));
        let Node::Replica(to) = listener else {
            unreachable!("nobody dials a client");
        };
        let at_us = self.now_us() + delays_us.0;
        match dialer {
            Node::Client(number) => {
                let identity = self.clients[number].identity;
                let notice = Notice::Replica(replica::Input::ClientDisconnected(identity));
                self.plan(self.now_us() + delays_us.1, Event::Notice(listener, notice));
                let end = Notice::Client(client::Input::Disconnected(to));
                self.plan(at_us, Event::Notice(dialer, end));
            }
            Node::Replica(_) => {
                let end = Notice::Replica(replica::Input::PeerDisconnected(to));
                self.plan(at_us, Event::Notice(dialer, end));
            }
        }
        let within_us = delays_us.0.max(delays_us.1);
        self.closed_at_us.insert(link, self.now_us() + within_us);
        within_us
    }
}

#[cfg(test)]
mod tests {
    use bts_core::ids::ReplicaId;

    use crate::kit::node::{Node, replica};
    use crate::sim::cluster::Cluster;

    /// A dial that was planned earlier can come just after a reset.
    #[test]
    fn links_end_of_a_connection_precedes_the_next_one() {
        let mut cluster = Cluster::new(1, 0, &[]);
        let client = cluster.client();
        cluster.world.reset((Node::Client(client), replica(0)));
        cluster.world.connect_client(client, 1);
        cluster.run_ms(50);
        let machine = &cluster.world.replicas[&ReplicaId(0)].machine;
        assert_eq!(machine.summary().sessions, 1);
    }
}
