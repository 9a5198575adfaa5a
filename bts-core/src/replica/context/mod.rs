//! The context that each handler of the replica receives. It contains only what several components need:
//!
//! - facts: the options, the time, the connections, and the room on the disk (`room.rs`);
//! - the durable state, and the only way to vote or promise (`voting.rs`);
//! - effects: records, messages, timers and events, also for rejected messages (`rejections.rs`);
//! - work that a handler leaves for later: fetches (`fetches.rs`), deferred messages, and urgent instances.

mod fetches;
mod rejections;
mod room;
mod voting;

use std::collections::BTreeSet;
use std::sync::Arc;

use super::deferred::{Deferred, DeferredForEntry};
use super::expiries::AgreedExpiries;
use super::index::Indexes;
use super::outputs::Effects;
use super::record::Mutation;
use super::state::DurableState;
use super::{Options, Outgoing, Principal};
use crate::crypto::sign::Signer;
use crate::ids::{ClientRef, EntryId, PublicKey, ReplicaId, ReplicaSet, RequestId};
use crate::message::{PeerMessage, Reply, ReplyBody};
use crate::quorum::ClusterSize;
use crate::time::Time;
use crate::verified::Verifier;

pub(super) use fetches::FetchOutcome;
use fetches::Fetches;
use rejections::Rejections;
pub use room::Room;
pub(super) use voting::{AllowedTake, FirstVoteOutcome, VotableTake};

/// The state that all handlers share.
#[derive(Debug)]
pub(super) struct Context {
    pub(super) options: Options,
    pub(super) size: ClusterSize,
    pub(super) now: Time,
    /// Connected peers.
    pub(super) connected: ReplicaSet,
    /// Connected clients.
    pub(super) clients: BTreeSet<ClientRef>,
    pub(super) room: Room,

    /// The durable state. [`Context::log`] makes all changes that a restart must restore.
    pub(super) state: DurableState,
    pub(super) indexes: Indexes,
    pub(super) agreed_expiries: AgreedExpiries,
    /// Private, so that the handlers can sign only through `voting.rs`.
    signer: Signer,
    pub(super) verifier: Verifier,

    pub(super) effects: Effects,
    pub(super) rejections: Rejections,

    pub(super) fetches: Fetches,
    /// Deferred messages that wait until an entry arrives or ends.
    pub(super) deferred_for_entry: DeferredForEntry,
    /// Instances that a client or a read waits for. The replica continues them before it handles the next input, without waiting
    /// for their timers.
    pub(super) urgent: Vec<EntryId>,
}

impl Context {
    pub(super) fn new(options: Options) -> Self {
        let configuration = Arc::clone(&options.configuration);
        let context = *configuration.signing_context();
        let signer = Signer::new(options.key.clone(), context).remembering(options.roots.clone());
        assert_eq!(
            configuration.key_of(options.id),
            Some(signer.public()),
            "the key of replica {} is not the one in the cluster file",
            options.id
        );
        Self {
            size: configuration.size(),
            signer,
            verifier: Verifier::sharing(configuration, options.roots.clone()),
            now: Time::ZERO,
            state: DurableState::new(options.limits.journal_removals),
            indexes: Indexes::of(&DurableState::default()),
            effects: Effects::default(),
            fetches: Fetches::default(),
            agreed_expiries: AgreedExpiries::default(),
            deferred_for_entry: DeferredForEntry::default(),
            urgent: Vec::new(),
            connected: ReplicaSet::default(),
            clients: BTreeSet::new(),
            room: Room::default(),
            rejections: Rejections::default(),
            options,
        }
    }

    /// Logs a change, and applies it to the durable state.
    pub(super) fn log(&mut self, change: Mutation) {
        let logged = self.effects.log(change);
        self.state.apply(&logged, &mut self.indexes);
        self.effects.discard(self.state.take_obsolete());
    }

    pub(super) fn reply(&mut self, to: ClientRef, request: RequestId, body: ReplyBody) {
        self.effects
            .send(Outgoing::Client(to, Reply { request, body }));
    }

    pub(super) fn send_peers(&mut self, to: &[ReplicaId], message: &PeerMessage) {
        for peer in to.iter().filter(|peer| **peer != self.options.id) {
            self.effects.send_peer(*peer, message.clone());
        }
    }

    pub(super) fn peers(&self) -> Vec<ReplicaId> {
        let me = self.options.id;
        self.options
            .configuration
            .replicas()
            .filter(|replica| *replica != me)
            .collect()
    }

    /// Returns the public key that is charged for the work of this client or replica (C3).
    pub(super) fn key_of(&self, by: Principal) -> Option<PublicKey> {
        match by {
            Principal::Client(client) => Some(client.key),
            Principal::Replica(replica) => self.options.configuration.key_of(replica),
        }
    }

    pub(super) fn count(&mut self, what: &'static str) {
        self.effects.count(what, 1);
    }

    /// Defers a request until this instance has ended (R-4.2d). Until then, the replica cannot say whether the entry is present,
    /// or what replaces it.
    pub(super) fn defer(&mut self, id: &EntryId, request: Deferred, counter: &'static str) {
        self.count(counter);
        self.deferred_for_entry.keep(id, request);
        self.mark_urgent(id);
    }

    /// Notes that a client or a read waits for the end of this instance. Does nothing if the disk is full, because the replica
    /// cannot vote then.
    pub(super) fn mark_urgent(&mut self, id: &EntryId) {
        if self.can_log() {
            self.urgent.push(id.clone());
        }
    }
}
