//! The end of sessions (R-6.9; A5, C3, E7). After the end of a session, no client needs the outcomes of its take requests. So
//! replicas may forget the decisions that the session won, and its take requests get no more first votes. A take request that
//! replicas already know may still win. A session is ended by its own client, or by another client with the same client key.

use super::{Principal, Replica};
use crate::content::EndPayload;
use crate::counters;
use crate::crypto::sign::SignedBytes;
use crate::ids::{ClientRef, EntryId, Lsn, ReplicaId, RequestId, TakeNumber};
use crate::limits::SESSIONS_PER_CLIENT_MAX;
use crate::message::{PeerMessage, Refused, ReplyBody};
use crate::verified::Verified;

impl Replica {
    /// Ends a session by a signed statement of its client key, and tells the peers. The client may have reached only some of
    /// them.
    pub(super) fn on_end_session(&mut self, from: ClientRef, request: RequestId, end: SignedBytes) {
        let end = match self.ctx.verifier.end(end) {
            Ok(end) => end,
            Err(invalid) => return self.ctx.refuse_invalid(from, request, invalid),
        };
        if self.end_session(&end) {
            let signed = end.signed().clone();
            self.ctx
                .send_peers(&self.ctx.peers(), &PeerMessage::EndSession(signed));
        }
        self.ctx.reply(from, request, ReplyBody::Ack);
    }

    /// Ends a session whose signed end a peer has relayed.
    pub(super) fn on_session_ended(&mut self, from: ReplicaId, end: SignedBytes) {
        match self.ctx.verifier.end(end) {
            Ok(end) => {
                self.end_session(&end);
            }
            Err(invalid) => self.ctx.report_invalid(Principal::Replica(from), invalid),
        }
    }

    /// Tells a client which sessions of its client key are connected, and which others are unended. For the time
    /// `session_lingers` after its start, a replica does not know yet which sessions are connected.
    pub(super) fn on_sessions(&mut self, from: ClientRef, request: RequestId) {
        let lingers = self.ctx.options.limits.session_lingers;
        if self.ctx.now.since(self.began.unwrap_or(self.ctx.now)) < lingers {
            // This does not count as a refusal, because the client only asks too early.
            return self
                .ctx
                .reply(from, request, ReplyBody::Refused(Refused::Starting));
        }
        let live = self.readers.live_sessions(&from.key, self.ctx.now, lingers);
        let open = self.ctx.state().unended_sessions_of(from.key);
        let gone = open.map(|open| open.session);
        let gone = gone.filter(|session| !live.contains(session));
        let gone = gone.take(SESSIONS_PER_CLIENT_MAX).collect();
        let live = live.into_iter().collect();
        self.ctx
            .reply(from, request, ReplyBody::Sessions { live, gone });
    }

    /// Returns a refusal if take requests of this session get no first vote.
    pub(super) fn refuses_session(&self, session: ClientRef) -> Option<Refused> {
        if self.ctx.state().has_ended(&session) {
            return Some(Refused::SessionEnded);
        }
        let limit = self.ctx.options.limits.disconnected_sessions_per_client;
        if self.ctx.state().has_won(&session)
            || self.ctx.state().unended_sessions(&session.key) < limit
        {
            return None;
        }
        let open = self.ctx.state().unended_sessions_of(session.key);
        let gone = open.filter(|open| !self.ctx.clients.contains(open));
        (gone.take(limit).count() >= limit).then_some(Refused::TooManySessions)
    }

    /// Returns the entries whose decisions are kept, and their winners.
    pub fn kept(&self) -> impl Iterator<Item = (EntryId, ClientRef)> {
        let kept = self
            .ctx
            .state()
            .numbered(Lsn(0))
            .map(|(_, kept)| &kept.decided);
        kept.map(|decided| (decided.id().clone(), decided.take().taker()))
    }

    /// Notes that a session disconnected.
    pub(super) fn leave(&mut self, client: ClientRef) {
        let lingers = self.ctx.options.limits.session_lingers;
        self.readers.leave(client, self.ctx.now, lingers);
    }

    /// Ends a session. Returns false if it had ended before.
    fn end_session(&mut self, end: &Verified<EndPayload>) -> bool {
        let session = end.session();
        if self.ctx.state().has_ended(&session) {
            return false;
        }
        self.ctx.kernel.end(end.clone());
        self.ctx.count(counters::SESSION_ENDED);
        let all = TakeNumber(0)..TakeNumber(u64::MAX);
        let won = self.ctx.state().won_between(&session, all);
        let won: Vec<_> = won.cloned().collect();
        won.into_iter()
            .for_each(|id| self.collector.check(&mut self.ctx, id));
        true
    }
}
