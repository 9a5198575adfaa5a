//! The interfaces through which the simulator runs replicas and clients: the real state machines of
//! bts-core, or faulty ones. A real process can run the faulty replicas too.

use std::collections::BTreeSet;
use std::fmt::Debug;

use bts_core::client::{self, Client};
use bts_core::ids::{ClientId, ContentHash, ReplicaId, VersionId};
use bts_core::reconfiguration::Transition;
use bts_core::replica::{Input, Outputs, Replica};
use bts_core::time::Time;
use bts_replica::StateMachine;

/// A state machine that a server can run, and whose contents the simulator can examine.
pub trait ReplicaMachine: StateMachine + Debug + Send {
    /// Returns the contents that the replica holds. Faulty replicas return nothing.
    fn present_contents(&self) -> Vec<(VersionId, ContentHash)> {
        Vec::new()
    }

    /// Returns the versions whose decisions the replica keeps, and the clients that won them.
    fn kept(&self) -> Vec<(VersionId, ClientId)> {
        Vec::new()
    }
}

impl ReplicaMachine for Replica {
    fn present_contents(&self) -> Vec<(VersionId, ContentHash)> {
        self.present_contents().collect()
    }

    fn kept(&self) -> Vec<(VersionId, ClientId)> {
        let kept = Self::kept(self);
        kept.collect()
    }
}

/// The interface of a client's state machine.
pub trait ClientMachine: Debug + Send {
    fn handle(&mut self, now: Time, input: client::Input, out: &mut client::Outputs);
    /// Returns when the client wants a `Tick`, and what for.
    fn deadline(&self) -> Option<(Time, &'static str)> {
        None
    }

    /// Shows the transition that the next input follows.
    fn on_transition(&mut self, _transition: &Transition) {}

    /// Returns whether the client has nothing left to do in the background.
    fn is_idle(&self) -> bool {
        true
    }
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

/// Updates the set of replicas to which a malicious client is connected.
pub fn track_connections(connected: &mut BTreeSet<ReplicaId>, input: &client::Input) {
    match input {
        client::Input::Connected(replica) => _ = connected.insert(*replica),
        client::Input::Disconnected(replica) => _ = connected.remove(replica),
        client::Input::Reconfigured(_) => connected.clear(),
        _ => {}
    }
}

/// Lets a replica handle an input. All its records are durable at once.
pub fn handle(replica: &mut Replica, now: Time, input: Input, out: &mut Outputs) {
    replica.handle(now, input, out);
    sync(replica, now, out);
}

/// Tells a replica that its records are durable, until this causes no further records.
pub fn sync(replica: &mut Replica, now: Time, out: &mut Outputs) {
    let mut synced = None;
    while let Some(last) = out.records.last().map(|(last, _)| *last)
        && synced != Some(last)
    {
        replica.handle(now, Input::Synced(last), out);
        synced = Some(last);
    }
}
