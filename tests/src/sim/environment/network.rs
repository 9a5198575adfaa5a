//! The simulated network. It computes whether and when a message arrives. The caller plans the
//! arrival.
//!
//! The real transport is reliable and ordered within a connection: a cut delays messages, and only
//! the end of a connection loses them. [`NetworkConditions`] can also lose, duplicate and reorder
//! messages, because the state machines must tolerate that.

use std::collections::{BTreeMap, VecDeque};

use crate::kit::node::{Envelope, Message, Node};
use crate::kit::rng::Rng;

/// How the network treats messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NetworkConditions {
    /// Minimum and maximum normal delay, in microseconds.
    pub delay_us: (u64, u64),
    /// How many of a thousand messages are delayed much longer.
    pub slow_per_mille: u64,
    /// Maximum of this additional delay, in microseconds.
    pub slow_us: u64,
    /// How many of a thousand messages vanish.
    pub lose_per_mille: u64,
    /// How many of a thousand messages arrive twice.
    pub double_per_mille: u64,
    /// Whether messages of a replica may overtake earlier ones.
    pub reorder: bool,
}

impl NetworkConditions {
    /// Delivers every message after this delay.
    pub const fn reliable(delay_us: u64) -> Self {
        Self {
            delay_us: (delay_us, delay_us),
            slow_per_mille: 0,
            slow_us: 0,
            lose_per_mille: 0,
            double_per_mille: 0,
            reorder: false,
        }
    }

    /// Returns whether messages may get lost although their connection lasts.
    pub fn loses(&self) -> bool {
        self.lose_per_mille > 0
    }
}

/// A connection: the node that dialled, and the node that listens.
pub type Link = (Node, Node);

/// A message that will arrive, unless its connection ends before.
#[derive(Clone, Debug)]
pub struct Delivery {
    pub at_us: u64,
    pub envelope: Envelope,
    /// Distinguishes the connection from earlier and later ones between the same nodes.
    pub generation: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct State {
    up: bool,
    generation: u64,
}

#[derive(Debug, Default)]
struct Channel {
    blocked: bool,
    waiting: VecDeque<Message>,
    last_arrival_us: u64,
}

/// All connections, and the messages that cuts delay.
#[derive(Debug)]
pub struct Network {
    pub conditions: NetworkConditions,
    links: BTreeMap<Link, State>,
    channels: BTreeMap<(Node, Node), Channel>,
    rng: Rng,
}

/// Returns the connection over which `from` sends to `to`. Replicas answer clients on the
/// connections of the clients. Peers use one connection for each direction.
pub fn link_of(from: Node, to: Node) -> Link {
    match (from, to) {
        (Node::Replica(_), Node::Client(_)) => (to, from),
        _ => (from, to),
    }
}

impl Network {
    pub fn new(conditions: NetworkConditions, rng: Rng) -> Self {
        Self {
            conditions,
            links: BTreeMap::new(),
            channels: BTreeMap::new(),
            rng,
        }
    }

    pub fn open(&mut self, link: Link) {
        let state = self.links.entry(link).or_default();
        state.up = true;
        state.generation += 1;
    }

    /// Ends a connection. Messages on their way are lost.
    pub fn close(&mut self, (dialer, listener): Link) {
        self.links.entry((dialer, listener)).or_default().up = false;
        for channel in [(dialer, listener), (listener, dialer)] {
            if link_of(channel.0, channel.1) == (dialer, listener)
                && let Some(channel) = self.channels.get_mut(&channel)
            {
                channel.waiting.clear();
            }
        }
    }

    pub fn is_up(&self, link: Link) -> bool {
        self.links.get(&link).is_some_and(|state| state.up)
    }

    /// Returns the open connections.
    pub fn links(&self) -> Vec<Link> {
        let up = self.links.iter().filter(|(_, state)| state.up);
        up.map(|(link, _)| *link).collect()
    }

    /// Delays whatever `from` sends to `to`.
    pub fn block(&mut self, from: Node, to: Node) {
        self.channels.entry((from, to)).or_default().blocked = true;
    }

    pub fn is_blocked(&self, from: Node, to: Node) -> bool {
        self.channels
            .get(&(from, to))
            .is_some_and(|channel| channel.blocked)
    }

    /// Ends a cut, and sends the messages that it delayed.
    pub fn unblock(&mut self, now_us: u64, from: Node, to: Node) -> Vec<Delivery> {
        let Some(channel) = self.channels.get_mut(&(from, to)) else {
            return Vec::new();
        };
        channel.blocked = false;
        let waiting = std::mem::take(&mut channel.waiting);
        let envelopes = waiting
            .into_iter()
            .map(|message| Envelope { from, to, message });
        envelopes
            .flat_map(|envelope| self.send(now_us, envelope))
            .collect()
    }

    /// Returns the directions in which messages are delayed.
    pub fn blocked(&self) -> Vec<(Node, Node)> {
        let blocked = self.channels.iter().filter(|(_, channel)| channel.blocked);
        blocked.map(|(direction, _)| *direction).collect()
    }

    /// Sends a message. It arrives once, twice or not at all.
    pub fn send(&mut self, now_us: u64, envelope: Envelope) -> Vec<Delivery> {
        let state = self
            .links
            .get(&link_of(envelope.from, envelope.to))
            .copied();
        let Some(State {
            up: true,
            generation,
        }) = state
        else {
            return Vec::new();
        };
        let channel = self
            .channels
            .entry((envelope.from, envelope.to))
            .or_default();
        if channel.blocked {
            channel.waiting.push_back(envelope.message);
            return Vec::new();
        }
        if self.rng.chance(self.conditions.lose_per_mille) {
            return Vec::new();
        }
        let copies = 1 + usize::from(self.rng.chance(self.conditions.double_per_mille));
        let arrive = |envelope: Envelope| Delivery {
            at_us: self.arrival(now_us, envelope.from, envelope.to),
            envelope,
            generation,
        };
        std::iter::repeat_n(envelope, copies).map(arrive).collect()
    }

    /// Returns the delays of the copies of a message that needs no lasting connection. A cut loses
    /// the message.
    pub fn delays(&mut self, from: Node, to: Node) -> Vec<u64> {
        if self.is_blocked(from, to) || self.rng.chance(self.conditions.lose_per_mille) {
            return Vec::new();
        }
        let copies = 1 + usize::from(self.rng.chance(self.conditions.double_per_mille));
        (0..copies).map(|_| self.delay()).collect()
    }

    /// Returns whether the connection of a message still exists.
    pub fn arrives(&self, delivery: &Delivery) -> bool {
        let link = link_of(delivery.envelope.from, delivery.envelope.to);
        let state = self.links.get(&link).copied().unwrap_or_default();
        state.up && state.generation == delivery.generation
    }

    fn delay(&mut self) -> u64 {
        let (least, most) = self.conditions.delay_us;
        let slow = self.rng.chance(self.conditions.slow_per_mille);
        let extra = if slow {
            self.rng.below(self.conditions.slow_us)
        } else {
            0
        };
        self.rng.between(least, most) + extra
    }

    fn arrival(&mut self, now_us: u64, from: Node, to: Node) -> u64 {
        let arrival = now_us + self.delay();
        if self.conditions.reorder && matches!(from, Node::Replica(_)) {
            return arrival;
        }
        let channel = self.channels.entry((from, to)).or_default();
        channel.last_arrival_us = arrival.max(channel.last_arrival_us);
        channel.last_arrival_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kit::node::replica;
    use bts_core::ids::VersionId;
    use bts_core::message::{FetchTarget, PeerMessage};

    fn envelope() -> Envelope {
        let space = bts_core::ids::SpaceName::new("s").expect("a valid name");
        let id = VersionId::written(
            space,
            bts_core::ids::PublicKey([0; 32]),
            bts_core::ids::Session(1),
            bts_core::ids::Seq(1),
        );
        Envelope {
            from: replica(0),
            to: replica(1),
            message: Message::Peer(PeerMessage::Fetch(FetchTarget::Decision(id))),
        }
    }

    fn network(conditions: NetworkConditions) -> Network {
        let mut network = Network::new(conditions, Rng::new(1));
        network.open((replica(0), replica(1)));
        network
    }

    #[test]
    fn network_keeps_order_unless_told_otherwise() {
        let mut conditions = NetworkConditions::reliable(1);
        conditions.delay_us = (1, 1000);
        let arrivals = |conditions| {
            let mut network = network(conditions);
            let sent = (0..50).flat_map(|now| network.send(now, envelope()));
            sent.map(|delivery| delivery.at_us).collect::<Vec<_>>()
        };
        assert!(arrivals(conditions).is_sorted());
        conditions.reorder = true;
        assert!(!arrivals(conditions).is_sorted());
    }

    #[test]
    fn network_loses_messages_in_flight_when_a_connection_ends() {
        let mut network = network(NetworkConditions::reliable(5));
        let sent = network.send(0, envelope()).pop().expect("it will arrive");
        assert!(network.arrives(&sent));
        network.close((replica(0), replica(1)));
        assert!(network.send(1, envelope()).is_empty());
        network.open((replica(0), replica(1)));
        assert!(!network.arrives(&sent), "of the connection before");
    }

    #[test]
    fn network_cut_holds_back_until_healed() {
        let mut network = network(NetworkConditions::reliable(5));
        network.block(replica(0), replica(1));
        assert!(network.send(0, envelope()).is_empty());
        assert_eq!(network.unblock(100, replica(0), replica(1))[0].at_us, 105);
        assert_eq!(network.send(200, envelope()).len(), 1);
    }

    #[test]
    fn network_loses_and_duplicates_as_configured() {
        let mut conditions = NetworkConditions::reliable(1);
        conditions.lose_per_mille = 1000;
        assert!(network(conditions).send(0, envelope()).is_empty());
        conditions.lose_per_mille = 0;
        conditions.double_per_mille = 1000;
        assert_eq!(network(conditions).send(0, envelope()).len(), 2);
    }
}
