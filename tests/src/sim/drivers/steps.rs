//! Passes inputs to the state machines, and carries out their outputs.

use std::sync::Arc;

use bts_core::configuration::Configuration;
use bts_core::counters;
use bts_core::ids::{ClientId, Lsn, ReplicaId};
use bts_core::precheck::{Prechecked, SignedPart};
use bts_core::replica::{Outgoing, Record};
use bts_core::supervisor::{Action, Supervisor};
use bts_core::time::Time;
use bts_core::verified::Verifier;
use bts_core::{client, replica};

use crate::kit::node::{Envelope, Message, Node};
use crate::sim::world::World;

impl World {
    /// Passes an input to a replica, when its processor is free.
    pub(crate) fn drive_replica(&mut self, id: ReplicaId, input: replica::Input) {
        if let Some(input) = self.await_cpu(id, input) {
            self.supervise(id, input);
        }
    }

    /// Passes an input to a replica, if its supervisor admits the input.
    pub(crate) fn supervise(&mut self, id: ReplicaId, input: replica::Input) {
        let Some(node) = self.replicas.get_mut(&id).filter(|node| node.alive) else {
            return;
        };
        match &mut node.supervisor {
            Some(supervisor) => supervisor.on_input(input),
            None => return self.drive_machine(id, input),
        }
        self.run_supervisor(id);
    }

    /// Executes the disk operations and actions of a replica's supervisor.
    pub(crate) fn run_supervisor(&mut self, id: ReplicaId) {
        loop {
            self.start_batch(id);
            let supervisor = self.node(id).supervisor.as_mut();
            match supervisor.and_then(Supervisor::next_action) {
                Some(Action::Deliver(input)) => self.drive_machine(id, input),
                Some(Action::Answer(..)) => {}
                Some(Action::Serve) => self.on_wal_accepted(id),
                Some(Action::Refuse) => {
                    self.trace(|| format!("{id}: Rejected"));
                    self.observer.coverage.mark("log rejected");
                }
                None => return,
            }
        }
    }

    /// Passes an input to the state machine of a replica, and carries out the outputs.
    fn drive_machine(&mut self, id: ReplicaId, mut input: replica::Input) {
        use replica::Input::{Peer, PeerConnected, PeerDisconnected};
        let now_us = self.now_us();
        let Some(own) = self.configuration_of(Node::Replica(id)) else {
            return;
        };
        if let Peer(peer, _) | PeerConnected(peer, _) | PeerDisconnected(peer) = &mut input {
            *peer = self.place_of(&own, *peer).unwrap_or(*peer);
        }
        if let replica::Input::Client(client, request) = &input {
            self.note_request(id, *client, request);
        }
        let prechecked = self.precheck(id, &own, &input);
        let Some(node) = self.replicas.get_mut(&id).filter(|node| node.alive) else {
            return;
        };
        let mut out = replica::Outputs::default();
        let (machine, now) = (&mut node.machine, node.timing.local(now_us));
        if let Some(prechecked) = prechecked {
            machine.handle(now, replica::Input::Prechecked(prechecked), &mut out);
        }
        let handle = |input, out: &mut replica::Outputs| machine.handle(now, input, out);
        let input_us = node.cpu.as_mut().map_or(0, |cpu| cpu.cost_of(&input));
        let peers = own.keys().len() as u64 - 1;
        let excess = node.work_limits.watch(input, peers, &mut out, handle);
        if let Some(cpu) = &mut node.cpu {
            cpu.charge(now_us, input_us, &out);
        }
        if let Some(excess) = excess.filter(|_| node.correct) {
            self.violation(format!("{id} works too much: {excess}"));
        }
        self.carry_out(id, out);
    }

    /// In half of the random runs, verifies a message as the network thread of a correct replica
    /// does.
    fn precheck(
        &self,
        id: ReplicaId,
        own: &Arc<Configuration>,
        input: &replica::Input,
    ) -> Option<Prechecked> {
        let prechecks = self.guards.is_some() && self.setup.seed.is_multiple_of(2);
        if !prechecks || !self.replicas.get(&id)?.correct {
            return None;
        }
        let part = match input {
            replica::Input::Client(_, request) => SignedPart::of_request(&request.body),
            replica::Input::Peer(from, message) => SignedPart::of_peer(*from, message),
            _ => None,
        }?;
        let roots = self.setup.roots.clone();
        Prechecked::new(&Verifier::sharing(Arc::clone(own), roots), part).ok()
    }

    /// Carries out the outputs of a replica.
    pub(crate) fn carry_out(&mut self, id: ReplicaId, mut out: replica::Outputs) {
        if self.replicas.get(&id).is_some_and(|node| node.correct) {
            self.note_contents(id, &out.records);
            self.check_outputs(id, &out);
        }
        let now_us = self.now_us();
        let Some(own) = self.configuration_of(Node::Replica(id)) else {
            return;
        };
        if self.is_correct(Node::Replica(id)) {
            self.note_votes(id, &own, &out.records);
            self.relay_decisions(&own, &out.records);
        }
        let members = self.members(&own);
        let Some(node) = self.replicas.get_mut(&id) else {
            return;
        };
        if node.correct {
            self.observer
                .on_replica_events(id, &out.events, &own, &members);
            self.observer.on_records(self.moment, id, &out.records);
        }
        let crash_at_write = node.crash_at_write.take_if(|_| !out.records.is_empty());
        // Simulated supervisors and links name replicas by key numbers.
        out.send.retain_mut(|outgoing| match outgoing {
            Outgoing::Client(..) => true,
            Outgoing::Peer(to, _) => members
                .get(usize::from(to.0))
                .map(|member| *to = *member)
                .is_some(),
        });
        node.append(Time::from_micros(now_us), &mut out);
        self.start_batch(id);
        if let Some(away_us) = crash_at_write {
            let within_us = self.rng.below(self.setup.sync_us.1 + 1);
            self.after(within_us, move |world| world.crash_for(id, away_us));
        }
        for outgoing in out.send {
            let (to, message) = match outgoing {
                Outgoing::Client(to, reply) => (self.client_at(to), Message::Reply(reply)),
                Outgoing::Peer(to, message) => (Some(Node::Replica(to)), Message::Peer(message)),
            };
            if let Some(to) = to {
                self.send(Envelope {
                    from: Node::Replica(id),
                    to,
                    message,
                });
            }
        }
        self.show_anchors(id, &out.events);
        self.arm(Node::Replica(id));
    }

    /// Notes and checks the contents in the records of a correct replica.
    pub(crate) fn note_contents(&mut self, id: ReplicaId, records: &[(Lsn, Record)]) {
        for (_, record) in records {
            if let Err(why) = self.contents.on_record(self.now_us(), record) {
                self.violation(format!("{id} {why}"));
            }
        }
    }

    /// Passes an input to a client, and carries out the outputs.
    pub(crate) fn drive_client(&mut self, number: usize, mut input: client::Input) {
        use client::Input::{Connected, Disconnected, Reply};
        let now_us = self.now_us();
        let Some(own) = self.configuration_of(Node::Client(number)) else {
            return;
        };
        if let Connected(from) | Disconnected(from) | Reply(from, _) = &mut input {
            *from = self.place_of(&own, *from).unwrap_or(*from);
        }
        let members = self.members(&own);
        let Some(node) = self.clients.get_mut(number).filter(|node| node.alive) else {
            return;
        };
        if let Connected(by) = input {
            node.accepted_by.insert(by);
        }
        let mut out = client::Outputs::default();
        node.machine
            .handle(node.timing.local(now_us), input, &mut out);
        if node.correct {
            self.observer
                .on_client_events(number, &out.faults, &members);
        }
        for (to, request) in out.send {
            let message = Message::Request(Arc::unwrap_or_clone(request));
            if let Some(to) = members.get(usize::from(to.0)) {
                let (from, to) = (Node::Client(number), Node::Replica(*to));
                self.send(Envelope { from, to, message });
            }
        }
        for (_, event) in &out.watched {
            self.on_watched(number, event);
        }
        for (handle, outcome) in out.done {
            self.on_done(number, handle, outcome);
        }
        self.arm(Node::Client(number));
    }

    /// Reads the counters of correct replicas, and counts the coverage marks that no message shows.
    pub(crate) fn note_counters(&mut self) {
        for node in self.replicas.values().filter(|node| node.correct) {
            let mut counters = node.machine.summary().counters.into_iter();
            if counters.any(|(name, _)| name == counters::READ_DEFERRED) {
                self.observer.coverage.mark("read deferred");
            }
        }
    }

    fn client_at(&self, identity: ClientId) -> Option<Node> {
        let at = self
            .clients
            .iter()
            .position(|node| node.identity == identity)?;
        Some(Node::Client(at))
    }
}
