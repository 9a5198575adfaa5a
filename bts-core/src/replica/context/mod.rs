//! The context of the replica's handlers: the durable state, the effects of the handlers, and the connections. Each component of
//! the replica owns its other state, and receives the context with each event.

mod fetches;
mod room;
mod voting;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::deferred::{Deferred, DeferredMessages};
use super::expiries::Expiries;
use super::outputs::Effects;
use super::record::Change;
use super::state::DurableState;
use super::{Event, Options, Outgoing, Principal};
use crate::content::HeldContent;
use crate::crypto::sign::Signer;
use crate::ids::{ClientRef, EntryId, PublicKey, ReplicaId, ReplicaSet, RequestId, TakeHash};
use crate::invalid::InvalidMessage;
use crate::message::{PeerMessage, Refused, Reply, ReplyBody};
use crate::misbehavior::Evidence;
use crate::quorum::ClusterSize;
use crate::time::Time;
use crate::verified::Verifier;

pub(super) use fetches::Asked;
use fetches::Fetches;
pub use room::Room;
pub(super) use voting::{AllowedTake, FirstVoteOutcome, VotableTake};

/// The state that all handlers share.
#[derive(Debug)]
pub(super) struct Context {
    pub(super) options: Options,
    pub(super) size: ClusterSize,
    /// Private, so that the handlers can sign only through `voting.rs`.
    signer: Signer,
    pub(super) verifier: Verifier,
    pub(super) now: Time,
    /// The durable state. [`Context::log`] makes all changes that a restart must restore.
    pub(super) state: DurableState,
    pub(super) effects: Effects,
    pub(super) fetches: Fetches,
    pub(super) expiries: Expiries,
    /// Messages that wait until something happens to an entry.
    pub(super) deferred: DeferredMessages,
    /// Instances that a client or a read waits for. The replica continues them before it handles the next input, without waiting
    /// for their timers.
    pub(super) urgent: Vec<EntryId>,
    pub(super) connected: ReplicaSet,
    /// Connected clients.
    pub(super) clients: BTreeSet<ClientRef>,
    pub(super) room: Room,
    pub(super) refused: u64,
    pub(super) forged: BTreeMap<PublicKey, u64>,
    pub(super) equivocations: BTreeMap<PublicKey, u64>,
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
            effects: Effects::default(),
            fetches: Fetches::default(),
            expiries: Expiries::default(),
            deferred: DeferredMessages::default(),
            urgent: Vec::new(),
            connected: ReplicaSet::default(),
            clients: BTreeSet::new(),
            room: Room::default(),
            refused: 0,
            forged: BTreeMap::new(),
            equivocations: BTreeMap::new(),
            options,
        }
    }

    /// Logs a change, and applies it to the durable state.
    pub(super) fn log(&mut self, change: Change) {
        let logged = self.effects.log(change);
        self.state.apply(&logged);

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

    pub(super) fn refuse(&mut self, to: ClientRef, request: RequestId, why: Refused) {
        self.refused += 1;
        self.effects.tell(Event::Refused {
            by: Principal::Client(to),
            why: why.to_string(),
        });
        self.reply(to, request, ReplyBody::Refused(why));
    }

    /// Returns the public key that is charged for the work of this client or replica (C3).
    pub(super) fn key_of(&self, by: Principal) -> Option<PublicKey> {
        match by {
            Principal::Client(client) => Some(client.key),
            Principal::Replica(replica) => self.options.configuration.key_of(replica),
        }
    }

    /// Counts and reports an invalid message, and the client or replica that sent it.
    pub(super) fn report_invalid(&mut self, by: Principal, what: InvalidMessage) {
        if let Some(key) = self.key_of(by) {
            *self.forged.entry(key).or_default() += 1;
        }
        self.effects.tell(Event::Forged { by, what });
    }

    /// Counts and reports an invalid message of a client, and refuses the request.
    pub(super) fn refuse_invalid(
        &mut self,
        client: ClientRef,
        request: RequestId,
        what: InvalidMessage,
    ) {
        let refused = match &what {
            InvalidMessage::IllFormed(why) => Refused::IllFormed(why.to_string()),
            other => Refused::Forged(other.to_string()),
        };
        self.report_invalid(Principal::Client(client), what);
        self.reply(client, request, ReplyBody::Refused(refused));
    }

    /// Counts and reports evidence that a signer is faulty.
    pub(super) fn report_evidence(&mut self, evidence: Evidence) {
        let accused = match &evidence {
            Evidence::ContradictingPromises { replica, .. }
            | Evidence::ContradictingVotes { replica, .. } => {
                self.options.configuration.key_of(*replica)
            }
            Evidence::TwoContents { writer, .. } => Some(*writer),
        };
        let Some(accused) = accused else { return };
        let count = self.equivocations.entry(accused).or_default();
        *count += 1;
        self.effects.tell(Event::Equivocation(Box::new(evidence)));
    }

    pub(super) fn count(&mut self, what: &'static str) {
        self.effects.count(what, 1);
    }

    /// Defers a request until this instance has ended (R-4.2d). Until then, the replica cannot say whether the entry is present,
    /// or what replaces it.
    pub(super) fn defer(&mut self, id: &EntryId, request: Deferred, counter: &'static str) {
        self.count(counter);
        self.deferred.keep(id, request);
        self.mark_urgent(id);
    }

    /// Notes that a client or a read waits for the end of this instance. Does nothing if the disk is full, because the replica
    /// cannot vote then.
    pub(super) fn mark_urgent(&mut self, id: &EntryId) {
        if self.can_log() {
            self.urgent.push(id.clone());
        }
    }

    /// Returns a part of this replica's stream of decisions.
    pub(super) fn applied_news(
        &self,
        after: u64,
        items: Vec<(u64, EntryId, TakeHash)>,
    ) -> PeerMessage {
        let durable = self.effects.last();
        PeerMessage::Applied {
            after,
            items,
            durable,
        }
    }

    /// Tells a client that an entry is gone.
    pub(super) fn reply_removed(&mut self, to: ClientRef, request: RequestId, id: &EntryId) {
        let id = id.clone();
        self.reply(to, request, ReplyBody::Removed { id });
    }

    /// Tells a client whether its Take won an entry that is gone.
    pub(super) fn reply_outcome(
        &mut self,
        to: ClientRef,
        request: RequestId,
        id: &EntryId,
        hash: TakeHash,
    ) {
        match self.state.decision(id) {
            Some(decided) if decided.hash() == hash => self.reply(to, request, ReplyBody::Won),
            _ => self.reply_removed(to, request, id),
        }
    }

    /// Tells a peer how a version was removed (R-5.1d). If that decision is forgotten, sends `Forgotten` and the next kept
    /// decision. If the entry ended before this version, sends the decision that ended it.
    pub(super) fn tell_removed(&mut self, to: ReplicaId, id: &EntryId) {
        if to == self.options.id {
            return;
        }
        let kept = self.state.next_kept(id).or_else(|| self.state.end_of(id));
        let until = kept.map_or(u64::MAX, |kept| kept.decided.id().version());
        let forgotten = PeerMessage::Forgotten {
            id: id.clone(),
            until,
        };
        let forgotten = (until > id.version()).then_some(forgotten);
        let news = kept.filter(|kept| !kept.applied.contains(to));
        let decision = news.map(|kept| PeerMessage::Decide(kept.decided.to_wire()));
        for message in forgotten.into_iter().chain(decision) {
            self.effects.send_peer(to, message);
        }
    }

    /// Returns whether the client may read this content, or take it if `to_take` is true.
    pub(super) fn may(&self, client: &ClientRef, content: &HeldContent, to_take: bool) -> bool {
        let policy = self.options.configuration.policy();
        policy.may(
            &client.key,
            content.id.space(),
            content.attributes.as_ref(),
            to_take,
        )
    }
}
