//! Requests to take an entry (R-4.3a): the first vote of ballot 0.

use super::context::{AllowedTake, FirstVoteOutcome};
use super::deferred::Deferred;
use super::outcome::reply_outcome;
use super::streams::EXPECT_WITHIN;
use super::{Principal, Replica};
use crate::content::{Content, TakePayload};
use crate::counters;
use crate::ids::{ClientRef, RequestId, TakeNumber};
use crate::limits::UNSETTLED_TAKES_MAX;
use crate::message::{ClientBody, FetchKey, Refused, ReplyBody, TakeRequest};
use crate::verified::Verified;

impl Replica {
    /// Gives a first vote if the replica holds the content, has neither promised a ballot nor voted for another Take of this
    /// entry, and if policy and limits allow the Take (R-4.3a).
    pub(super) fn on_take(
        &mut self,
        from: ClientRef,
        request: RequestId,
        message: TakeRequest,
        settled_below: TakeNumber,
    ) {
        let settled_below = settled_below.max(self.collector.settled_by(&from));
        let take = match self.ctx.verifier.take(message.take) {
            Ok(take) => take,
            Err(invalid) => return self.ctx.refuse_invalid(from, request, invalid),
        };
        if self.ctx.hides_key(&from, &take.id) {
            return self.ctx.refuse_key(from, request, &take.id);
        }
        let Some(take) = self.admit_take(from, request, take, message.content) else {
            return;
        };
        let own = take.client == from.key && take.session == from.session;
        if !own {
            let why = "a client can only send takes that it signed".to_owned();
            return self.ctx.refuse(from, request, Refused::IllFormed(why));
        }
        if let Some(refusal) = self.over_limit(&take, settled_below) {
            return self.ctx.refuse(from, request, refusal);
        }
        let (instances, ctx) = (&mut self.instances, &mut self.ctx);
        instances.add_take(ctx, take.clone(), None);
        instances.add_client(&take.id, from, request, take.hash());
        match ctx.first_vote(&take) {
            FirstVoteOutcome::New => {
                self.readers.note_answer_to_offer(ctx, &take.id, from);
                ctx.reply(from, request, ReplyBody::Voted);
            }
            FirstVoteOutcome::Repeated => {
                // The client repeats the request, because it still waits.
                ctx.mark_urgent(&take.id);
                ctx.reply(from, request, ReplyBody::Voted);
            }
            FirstVoteOutcome::Refused => {
                // The client will be told the outcome.
                ctx.count(counters::TAKE_CONTENDED);
                ctx.mark_urgent(&take.id);
            }
        }
        instances.advance(ctx, &take.id);
    }

    /// Checks a Take, and stores the content that came with it. Returns `None` if the client was answered, or if the request was
    /// deferred.
    fn admit_take(
        &mut self,
        from: ClientRef,
        request: RequestId,
        take: Verified<TakePayload>,
        content: Option<Content>,
    ) -> Option<AllowedTake> {
        let by = Principal::Client(from);
        let mut brought = None;
        if let Some(content) = content
            && !self.ctx.is_votable(&take)
            && !self.ctx.state.is_removed(&take.id)
        {
            let content = match self.ctx.verifier.content(content, &take.id) {
                Ok(content) => content,
                Err(invalid) => {
                    self.ctx.refuse_invalid(from, request, invalid);
                    return None;
                }
            };
            brought = Some(content.to_wire());
            if let Err(refused) = self.store_attached_verified(by, content) {
                self.ctx.refuse(from, request, refused);
                return None;
            }
        }
        if self.ctx.state.is_removed(&take.id) {
            // Replicas forget the decisions of an ended session, so the client may have won. `Removed` would wrongly tell it that
            // another client took the entry.
            let is_forgotten = self.ctx.state.kept(&take.id).is_none();
            match is_forgotten && take.taker() == from && self.ctx.state.has_ended(&from) {
                true => self.ctx.refuse(from, request, Refused::SessionEnded),
                false => reply_outcome(&mut self.ctx, from, request, &take.id, take.hash()),
            }
            return None;
        }
        if !self.ctx.is_votable(&take) {
            if let Some(earlier) = self.ctx.state.undecided_before(&take.id) {
                let checked = TakeRequest {
                    take: take.signed().clone(),
                    content: brought,
                };
                let again = Deferred::again(from, request, ClientBody::Take(checked));
                self.ctx.deferred_for_entry.keep(&earlier, again);
                self.ctx.mark_urgent(&earlier);
                self.ctx
                    .fetch_after(FetchKey::Decision(earlier), by, EXPECT_WITHIN);
                return None;
            }
            let (id, hash) = (take.id.clone(), take.content);
            self.ctx
                .reply(from, request, ReplyBody::NotHeld { id, hash });
            return None;
        }
        let allowed = self.ctx.allow(&take);
        if allowed.is_none() {
            let why = format!("no right to take {}, or to insert its replacement", take.id);
            self.ctx.refuse(from, request, Refused::Forbidden(why));
        }
        allowed
    }

    /// Returns a refusal if the client has reached a limit, such as that of unsettled Takes. Limits apply only here,
    /// because refusing a first vote is always safe (C6).
    fn over_limit(&self, take: &Verified<TakePayload>, settled: TakeNumber) -> Option<Refused> {
        if self.ctx.state.acceptor(&take.id).first() == Some(take.hash()) {
            return None;
        }
        if let Some(refusal) = self.refuses_session(take.taker()) {
            return Some(refusal);
        }
        let limits = &self.ctx.options.limits;
        if take.number.0 >= settled.0.saturating_add(UNSETTLED_TAKES_MAX) {
            let why = format!("at most {UNSETTLED_TAKES_MAX} unfinished takes for each session");
            return Some(Refused::Limit(why));
        }
        let same_number = take.number..TakeNumber(take.number.0.saturating_add(1));
        if self
            .ctx
            .state
            .won_between(&take.taker(), same_number)
            .next()
            .is_some()
        {
            let why = format!(
                "take {} of this session has taken another entry",
                take.number.0
            );
            return Some(Refused::IllFormed(why));
        }
        if self.ctx.state.open_votes_of(&take.client) >= limits.open_votes_per_client {
            let why = format!(
                "at most {} undecided takes for each client key",
                limits.open_votes_per_client
            );
            return Some(Refused::Limit(why));
        }
        self.ctx.refuse_growth(take)
    }
}
