//! The event queue. Events happen in the order of time, and then in the order in which they were
//! planned.

use std::collections::BTreeMap;

use bts_core::ids::ReplicaId;
use bts_core::{client, replica};

use super::network::{Delivery, Link};
use crate::kit::node::Node;

/// An event in a simulated cluster of type `W`.
pub(crate) enum Event<W> {
    Arrival(Delivery),
    Connect(Link),
    /// A machine learns that a connection began or ended. Or a client learns that its application
    /// consumed an event of a watch.
    Notice(Node, Notice),
    Synced(ReplicaId),
    Tick(Node),
    Act(Box<dyn FnOnce(&mut W) + Send>),
}

impl<W> Event<W> {
    /// Returns the machine that the event concerns.
    pub(crate) fn node(&self) -> Option<Node> {
        match self {
            Self::Arrival(delivery) => Some(delivery.envelope.to),
            Self::Notice(node, _) | Self::Tick(node) => Some(*node),
            Self::Synced(id) => Some(Node::Replica(*id)),
            Self::Connect(_) | Self::Act(_) => None,
        }
    }
}

/// The input that a `Notice` event delivers.
#[derive(Debug)]
pub(crate) enum Notice {
    Replica(replica::Input),
    Client(client::Input),
}

/// The time of an event in microseconds, and the number of events that were planned before it.
pub(crate) type Slot = (u64, u64);

pub(crate) struct EventQueue<W> {
    events: BTreeMap<Slot, Event<W>>,
    planned: u64,
}

impl<W> EventQueue<W> {
    pub(crate) fn new() -> Self {
        Self {
            events: BTreeMap::new(),
            planned: 0,
        }
    }

    pub(crate) fn plan(&mut self, at_us: u64, event: Event<W>) {
        self.events.insert((at_us, self.planned), event);
        self.planned += 1;
    }

    /// Plans an event again for a later time. Among the events of that time, it keeps its place.
    pub(crate) fn postpone(&mut self, (_, order): Slot, event: Event<W>, at_us: u64) {
        self.events.insert((at_us, order), event);
    }

    /// Drops all notices about connections for this machine.
    pub(crate) fn drop_notices(&mut self, to: Node) {
        self.events.retain(|_, event| match event {
            Event::Notice(_, Notice::Client(client::Input::Consumed(..))) => true,
            Event::Notice(node, _) => *node != to,
            _ => true,
        });
    }

    pub(crate) fn next_us(&self) -> Option<u64> {
        self.events.keys().next().map(|(at_us, _)| *at_us)
    }

    pub(crate) fn pop(&mut self) -> Option<(Slot, Event<W>)> {
        self.events.pop_first()
    }
}
