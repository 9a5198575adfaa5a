//! The unsigned messages on which others rely when they finish a write, or remove an entry: `Ack`, `Voted`, `Won`, `Removed`,
//! `Decide`, `Applied`, `Forgotten` and `Expired`. A bug in one of them would affect every replica, and could lose an entry or
//! remove it twice. So the kernel builds them from its own state, and [`Kernel::send`] panics if other code passes one.

use super::Kernel;
use super::outbox::Outgoing;
use super::record::Mutation;
use super::voting::FirstVotableTake;
use crate::ids::{ClientId, ContentHash, Lsn, ReplicaId, RequestId, TakeHash, VersionId};
use crate::message::{PeerMessage, Reply, ReplyBody};

/// The client and the request that a reply goes to.
type ReplyTo = (ClientId, RequestId);

impl Kernel {
    /// Acknowledges a content (R-4.1, R-4.2b).
    pub(crate) fn acknowledge(&mut self, to: ReplyTo, id: &VersionId, hash: &ContentHash) {
        let is_stored = !self.state.lacks(id, hash);
        assert!(
            is_stored,
            "only stored or removed contents are acknowledged"
        );
        self.reply(to, ReplyBody::Ack);
    }

    /// Acknowledges the end of a session.
    pub(crate) fn acknowledge_end(&mut self, to: ReplyTo, session: &ClientId) {
        let has_ended = self.state.has_ended(session);
        assert!(has_ended, "only a stored end is acknowledged");
        self.reply(to, ReplyBody::Ack);
    }

    /// Tells a client that its take request has this replica's first vote (R-4.3b).
    pub(crate) fn reply_voted(&mut self, to: ReplyTo, take: &FirstVotableTake) {
        let has_voted = self.state.acceptor(&take.id).first() == Some(take.hash());
        assert!(has_voted, "a replica reports only the vote that it gave");
        self.reply(to, ReplyBody::Voted);
    }

    /// Tells a client whether its take request has won a removed version (R-4.3b).
    pub(crate) fn reply_outcome(&mut self, to: ReplyTo, id: &VersionId, hash: TakeHash) {
        match self.state.decision(id) {
            Some(decided) if decided.hash() == hash => self.reply(to, ReplyBody::Won),
            _ => self.reply_removed(to, id),
        }
    }

    /// Tells a client that a version is removed. Panics if it is not.
    pub(crate) fn reply_removed(&mut self, to: ReplyTo, id: &VersionId) {
        assert!(
            self.state.is_removed(id),
            "cannot report {id} as removed: it is not"
        );
        self.reply(to, ReplyBody::Removed { id: id.clone() });
    }

    /// Tells a peer how a version was removed (R-5.1d). If that decision is forgotten, sends `Forgotten` and the next kept
    /// decision. If the entry ended before this version, sends the decision that ended it.
    pub(crate) fn send_outcome(&mut self, to: ReplicaId, id: &VersionId) {
        assert!(
            self.state.is_removed(id),
            "cannot report {id} as removed: it is not"
        );
        if to == self.me {
            return;
        }
        let state = &self.state;
        let kept = state.next_kept(id).or_else(|| state.final_decision(id));
        let until = kept.map_or(u64::MAX, |kept| kept.decided.id().version());
        if until > id.version() {
            let id = id.clone();
            self.outbox
                .send(Outgoing::Peer(to, PeerMessage::Forgotten { id, until }));
        }
        if let Some(kept) = kept.filter(|kept| !kept.applied.contains(to)) {
            self.outbox.send(Outgoing::Peer(
                to,
                PeerMessage::Decide(kept.decided.to_wire()),
            ));
        }
    }

    /// Sends a peer a part of this replica's stream: at most `count` kept decisions that follow the record `after`.
    pub(crate) fn send_applied(&mut self, to: ReplicaId, after: Lsn, count: usize) {
        let kept = self.state.kept_from(Lsn(after.0 + 1)).take(count);
        let items = kept.map(|(lsn, kept)| (lsn.0, kept.decided.id().clone(), kept.decided.hash()));
        let applied = PeerMessage::Applied {
            after: after.0,
            items: items.collect(),
            durable: self.last_lsn(),
        };
        self.outbox.send(Outgoing::Peer(to, applied));
    }

    /// Tells all peers that a content has expired. Logs this first, because peers count the announcement.
    pub(crate) fn announce_expiry(&mut self, id: &VersionId, hash: ContentHash) {
        if !self.state.has_announced_expiry(id, &hash) {
            self.log(&Mutation::Expired(id.clone(), hash));
        }
        for peer in self
            .verifier
            .configuration()
            .replicas()
            .filter(|peer| *peer != self.me)
        {
            self.outbox
                .send(Outgoing::Peer(peer, PeerMessage::Expired(id.clone(), hash)));
        }
    }

    /// Sends any other message. If it must wait for the disk, it leaves when everything logged so far is durable.
    pub(crate) fn send(&mut self, message: Outgoing) {
        assert!(
            !is_state_report(&message),
            "a method in state_reports.rs must build this message"
        );
        self.outbox.send(message);
    }

    fn reply(&mut self, (to, request): ReplyTo, body: ReplyBody) {
        self.outbox
            .send(Outgoing::Client(to, Reply { request, body }));
    }
}

fn is_state_report(message: &Outgoing) -> bool {
    match message {
        Outgoing::Client(_, reply) => matches!(
            reply.body,
            ReplyBody::Ack | ReplyBody::Voted | ReplyBody::Won | ReplyBody::Removed { .. }
        ),
        Outgoing::Peer(_, message) => matches!(
            message,
            PeerMessage::Decide(_)
                | PeerMessage::Applied { .. }
                | PeerMessage::Forgotten { .. }
                | PeerMessage::Expired(..)
        ),
    }
}
