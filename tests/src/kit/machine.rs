//! The interfaces through which the simulator runs replicas and clients: the real state machines of bts-core, or faulty ones. A
//! real process can run the faulty replicas too.

use std::fmt::Debug;

use bts_core::client::{self, Client};
use bts_core::ids::{ClientRef, ContentHash, EntryId, ReplicaId};
use bts_core::replica::{self, Replica};
use bts_core::time::Time;

/// The interface of a replica's state machine.
pub trait ReplicaMachine: Debug + Send {
    fn handle(&mut self, now: Time, input: replica::Input, out: &mut replica::Outputs);
    /// Returns when the replica wants a `Tick`, and what for.
    fn deadline(&self) -> Option<(Time, &'static str)>;
    /// Returns the number after the last decision in this peer's stream that the replica knows.
    fn stream_next(&self, peer: ReplicaId) -> u64;
    /// Returns the contents that the replica holds. Faulty replicas return nothing.
    fn live(&self) -> Vec<(EntryId, ContentHash)> {
        Vec::new()
    }
    /// Returns the entries whose decisions the replica keeps, and the clients that won them.
    fn kept(&self) -> Vec<(EntryId, ClientRef)> {
        Vec::new()
    }
}

impl ReplicaMachine for Replica {
    fn handle(&mut self, now: Time, input: replica::Input, out: &mut replica::Outputs) {
        Self::handle(self, now, input, out);
    }

    fn deadline(&self) -> Option<(Time, &'static str)> {
        Self::deadline(self)
    }

    fn stream_next(&self, peer: ReplicaId) -> u64 {
        Self::stream_next(self, peer)
    }

    fn live(&self) -> Vec<(EntryId, ContentHash)> {
        let live = Self::live(self);
        live.collect()
    }

    fn kept(&self) -> Vec<(EntryId, ClientRef)> {
        let kept = Self::kept(self);
        kept.collect()
    }
}

/// The interface of a client's state machine.
pub trait ClientMachine: Debug + Send {
    fn handle(&mut self, now: Time, input: client::Input, out: &mut client::Outputs);
    /// Returns when the client wants a `Tick`, and what for.
    fn deadline(&self) -> Option<(Time, &'static str)>;
    /// Returns whether the client has nothing left to do in the background.
    fn is_idle(&self) -> bool;
}

impl ClientMachine for Client {
    fn handle(&mut self, now: Time, input: client::Input, out: &mut client::Outputs) {
        Self::handle(self, now, input, out);
    }

    fn deadline(&self) -> Option<(Time, &'static str)> {
        Self::deadline(self)
    }

    fn is_idle(&self) -> bool {
        Self::is_idle(self)
    }
}
