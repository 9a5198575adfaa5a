//! The event queue. Events happen in the order of time, and then in the order in which they were planned.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use bts_core::ids::ReplicaId;
use bts_core::{client, replica};

use super::network::{Delivery, Link};
use crate::kit::node::Node;

/// An event in a simulated cluster of type `W`.
pub(super) enum Event<W> {
    Arrival(Delivery),
    Connect(Link),
    /// A machine learns of the beginning or the end of a connection.
    Notice(Node, Notice),
    Synced(ReplicaId),
    Tick(Node),
    Act(Box<dyn FnOnce(&mut W) + Send>),
}

impl<W> Event<W> {
    /// Returns the machine that the event concerns.
    pub(super) fn node(&self) -> Option<Node> {
        match self {
            Self::Arrival(delivery) => Some(delivery.flight.to),
            Self::Notice(node, _) | Self::Tick(node) => Some(*node),
            Self::Synced(id) => Some(Node::Replica(*id)),
            Self::Connect(_) | Self::Act(_) => None,
        }
    }
}

/// The input that tells a machine about a connection.
#[derive(Debug)]
pub(super) enum Notice {
    Replica(replica::Input),
    Client(client::Input),
}

/// An event with its place in the order.
pub(super) struct Planned<W> {
    pub(super) at_us: u64,
    order: u64,
    pub(super) event: Event<W>,
}

pub(super) struct Schedule<W> {
    planned: BinaryHeap<Planned<W>>,
    orders: u64,
}

impl<W> Default for Schedule<W> {
    fn default() -> Self {
        Self {
            planned: BinaryHeap::new(),
            orders: 0,
        }
    }
}

impl<W> Schedule<W> {
    pub(super) fn plan(&mut self, at_us: u64, event: Event<W>) {
        let order = self.orders;
        self.orders += 1;
        self.planned.push(Planned {
            at_us,
            order,
            event,
        });
    }

    /// Plans an event again for a later time. Among the events of that time, it keeps its place.
    pub(super) fn postpone(&mut self, mut planned: Planned<W>, at_us: u64) {
        planned.at_us = at_us;
        self.planned.push(planned);
    }

    /// Drops all notices about connections for this machine.
    pub(super) fn drop_notices(&mut self, to: Node) {
        let is_for_it = |planned: &Planned<W>| match planned.event {
            Event::Notice(_, Notice::Client(client::Input::Consumed(..))) => false,
            Event::Notice(node, _) => node == to,
            _ => false,
        };
        self.planned.retain(|planned| !is_for_it(planned));
    }

    pub(super) fn next_us(&self) -> Option<u64> {
        self.planned.peek().map(|planned| planned.at_us)
    }

    pub(super) fn pop(&mut self) -> Option<Planned<W>> {
        self.planned.pop()
    }
}

impl<W> Ord for Planned<W> {
    /// Orders earlier events as greater, because the heap returns the greatest one first.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at_us, other.order).cmp(&(self.at_us, self.order))
    }
}

impl<W> PartialOrd for Planned<W> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<W> PartialEq for Planned<W> {
    fn eq(&self, other: &Self) -> bool {
        self.order == other.order
    }
}

impl<W> Eq for Planned<W> {}
