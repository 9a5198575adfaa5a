//! The context that each handler of the replica receives. It contains only what several components
//! need:
//!
//! - facts: the options, the time, the connected peers, the sessions (`sessions.rs`), the disk, and
//!   the load (`backlog.rs`);
//! - the kernel, which holds the durable state and sends all messages, and the used quotas;
//! - effects: timers, counters and events, also for rejected messages (`rejections.rs`);
//! - work that a handler leaves for later: fetches (`fetches.rs`), deferred messages
//!   (`deferred.rs`), and urgent instances.

mod backlog;
mod deferred;
mod fetches;
mod rejections;
mod sessions;

use std::sync::Arc;

use super::collections::drain;
use super::kernel::{DurableState, Kernel, Outgoing};
use super::options::{Options, PublicOptions};
use super::outputs::{Effects, Outputs, Principal};
use super::quota::accounts::Accounts;
use crate::configuration::Configuration;
use crate::ids::{ClientId, PublicKey, ReplicaId, ReplicaSet, RequestId, VersionId};
use crate::message::{PeerMessage, ReplyBody};
use crate::precheck::Prechecks;
use crate::quorum::ClusterSize;
use crate::time::Time;
use crate::verified::Verifier;

use backlog::Backlog;
pub(super) use backlog::QUEUES_IN_A_ROW;
use deferred::DeferredForVersion;
pub(super) use deferred::{Deferred, Need, PageForm, PageRequest};
use fetches::Fetches;
pub(super) use fetches::{EXPECT_WITHIN, FetchOutcome};
use rejections::Rejections;
use sessions::Sessions;

/// How full a replica's disk is. The strings give the reason, for operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum DiskState {
    /// More than the headroom is free.
    #[default]
    Normal,
    /// Only the headroom is left. Operations must not store more than they remove.
    Low(String),
    /// Nothing can be stored, so the replica logs no more records. All earlier records must be
    /// durable. Otherwise the driver must first restore the replica from its write-ahead log.
    Full(String),
}

impl DiskState {
    /// Returns why the disk is low or full, or `None` if it is neither.
    pub fn warning(&self) -> Option<&String> {
        match self {
            Self::Normal => None,
            Self::Low(why) | Self::Full(why) => Some(why),
        }
    }

    /// Returns whether nothing can be stored.
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Full(_))
    }
}

/// The state that all handlers share.
#[derive(Debug)]
pub(super) struct Context {
    pub(super) options: PublicOptions,
    pub(super) size: ClusterSize,
    pub(super) now: Time,
    pub(super) connected: ReplicaSet,
    pub(super) sessions: Sessions,
    pub(super) disk: DiskState,
    pub(super) backlog: Backlog,

    pub(super) kernel: Kernel,
    pub(super) accounts: Accounts,
    pub(super) verifier: Verifier,
    pub(super) prechecks: Prechecks,

    pub(super) effects: Effects,
    pub(super) rejections: Rejections,

    pub(super) fetches: Fetches,
    /// Deferred messages that wait until a version arrives or is removed.
    pub(super) deferred_for_version: DeferredForVersion,
    /// Instances that a client or a read waits for. The replica advances these instances before it
    /// handles the next input, without waiting for their timers.
    pub(super) urgent: Vec<VersionId>,
}

impl Context {
    pub(super) fn new(kernel: Kernel, accounts: Accounts, options: Options) -> Self {
        let configuration = Arc::clone(&options.configuration);
        Self {
            size: configuration.size(),
            verifier: Verifier::sharing(configuration, options.roots.clone()),
            prechecks: Prechecks::default(),
            now: Time::ZERO,
            accounts,
            kernel,
            effects: Effects::default(),
            fetches: Fetches::default(),
            deferred_for_version: DeferredForVersion::default(),
            urgent: Vec::new(),
            connected: ReplicaSet::default(),
            sessions: Sessions::default(),
            disk: DiskState::default(),
            backlog: Backlog::default(),
            rejections: Rejections::default(),
            options: options.into(),
        }
    }

    /// Switches to the configuration after a light change. The accounts need no update,
    /// because the zones stay the same.
    pub(super) fn enter(&mut self, next: Arc<Configuration>) {
        self.kernel.enter(&next);
        self.verifier.enter(&next);
        self.options.configuration = next;
    }

    pub(super) fn state(&self) -> &DurableState {
        self.kernel.state()
    }

    /// Moves the records, the events, and the messages that need not wait for the disk to `out`.
    pub(super) fn drain_into(&mut self, out: &mut Outputs) {
        self.kernel
            .drain_into(&mut out.records, &mut out.obsolete, &mut out.send);
        drain(&mut self.effects.events, &mut out.events);
    }

    pub(super) fn reply(&mut self, to: ClientId, request: RequestId, body: ReplyBody) {
        self.kernel.send(Outgoing::reply((to, request), body));
    }

    pub(super) fn send_peer(&mut self, to: ReplicaId, message: PeerMessage) {
        self.kernel.send(Outgoing::Peer(to, message));
    }

    pub(super) fn send_peers(&mut self, to: ReplicaSet, message: &PeerMessage) {
        for peer in to.iter() {
            self.send_peer(peer, message.clone());
        }
    }

    pub(super) fn broadcast(&mut self, message: &PeerMessage) {
        self.send_peers(self.kernel.peers(), message);
    }

    /// Returns the public key that is charged for the work of this client or replica.
    pub(super) fn key_of(&self, by: Principal) -> Option<PublicKey> {
        match by {
            Principal::Client(client) => Some(client.key),
            Principal::Replica(replica) => self.options.configuration.key_of(replica),
        }
    }

    /// Returns whether the deadline for a peer's message, extended by the backlog, has passed.
    pub(super) fn is_overdue(&self, due: Option<Time>) -> bool {
        due.is_some_and(|due| self.backlog.extend(due) <= self.now)
    }

    pub(super) fn count(&mut self, what: &'static str) {
        self.effects.count(what, 1);
    }

    /// Notes that a client or a read waits for the end of this instance. Does nothing if the disk
    /// is full, because the replica cannot vote then.
    pub(super) fn mark_urgent(&mut self, id: &VersionId) {
        if self.can_log() {
            self.urgent.push(id.clone());
        }
    }
}
