//! Handles the take requests of clients, and gives first votes (R-4.3a).

use super::out::is_forbidden;
use crate::content::{Content, ContentProof, TakeRequest};
use crate::counters;
use crate::ids::{ClientId, RequestId, TakeNumber, VersionId};
use crate::invalid::InvalidMessage;
use crate::limits::UNSETTLED_TAKES_MAX;
use crate::message::{ClientBody, Refused, ReplyBody, TakeMessage};
use crate::replica::context::{Context, Deferred, Need};
use crate::replica::instances::Instances;
use crate::replica::kernel::{FirstVotableTake, FirstVoteOutcome};
use crate::replica::{Principal, Replica};
use crate::verified::Verified;

/// The reason why a take request gets no vote now.
enum NoVote {
    Invalid(InvalidMessage),
    Refused(Refused),
    /// The version is removed.
    Removed(Verified<TakeRequest>),
    /// The replica lacks the content.
    NotHeld(Verified<TakeRequest>),
    /// The request, with its content, waits for the decision about this earlier version.
    After(VersionId, Verified<TakeRequest>, Option<Box<Content>>),
}

impl From<Refused> for NoVote {
    fn from(refused: Refused) -> Self {
        Self::Refused(refused)
    }
}

impl Replica {
    /// Gives a first vote to a take request, if policy and limits allow it (R-4.3a). The replica must hold the content, and must
    /// have neither promised a ballot nor voted for another request.
    pub(in crate::replica) fn on_take(
        &mut self,
        from: ClientId,
        request: RequestId,
        message: TakeMessage,
    ) {
        let take = match self.ctx.verifier.take(message.take) {
            Ok(take) => take,
            Err(invalid) => return self.ctx.refuse_invalid(from, request, invalid),
        };
        // A client may learn that it has won, even if it has lost its rights since.
        let decided = self.ctx.state().decision(&take.id);
        let has_won = take.taker() == from && decided.is_some_and(|it| it.hash() == take.hash());
        if !has_won && self.ctx.hides_key(&from, &take.id) {
            return self.ctx.refuse_key(from, request, &take.id);
        }
        let take = match self.admit_take(from, take, message.content) {
            Ok(take) => take,
            Err(why) => return answer_without_vote(&mut self.ctx, from, request, why),
        };
        let (instances, ctx) = (&mut self.instances, &mut self.ctx);
        if instances.must_wait(ctx, &take) {
            instances.hold_back(ctx, &take.id, from.key);
            return ctx.defer(&take.id, Need::Room, again(from, request, &take, None));
        }
        instances.add_take(ctx, take.clone(), None);
        instances.add_client(&take, request);
        match ctx.kernel.first_vote(&take) {
            FirstVoteOutcome::New => {
                self.readers.note_answer_to_offer(ctx, &take.id, from);
                if self.readers.has_line(&take.id) {
                    ctx.mark_urgent(&take.id);
                }
                ctx.kernel.reply_voted((from, request), &take);
            }
            FirstVoteOutcome::Repeated => {
                // The client repeats the request, because it still waits.
                ctx.mark_urgent(&take.id);
                ctx.kernel.reply_voted((from, request), &take);
            }
            FirstVoteOutcome::Refused => {
                // The replica tells the client the outcome when the instance closes.
                ctx.count(counters::TAKE_CONTENDED);
                ctx.mark_urgent(&take.id);
            }
        }
        instances.advance(ctx, &take.id);
    }

    /// Checks whether the replica may vote for a take request. Stores the content that came with it.
    fn admit_take(
        &mut self,
        from: ClientId,
        take: Verified<TakeRequest>,
        content: Option<Content>,
    ) -> Result<FirstVotableTake, NoVote> {
        let is_lacking =
            !self.ctx.kernel.is_votable(&take) && !self.ctx.state().is_removed(&take.id);
        let content = content.filter(|_| is_lacking);
        let content = content
            .map(|it| self.store_content_of(from, &take, it))
            .transpose()?;
        if self.ctx.state().is_removed(&take.id) {
            return Err(NoVote::Removed(take));
        }
        if !self.ctx.kernel.is_votable(&take) {
            return Err(match self.ctx.state().undecided_before(&take.id) {
                Some(earlier) => NoVote::After(earlier, take, content.map(Box::new)),
                None => NoVote::NotHeld(take),
            });
        }
        let Some(allowed) = self.ctx.kernel.first_votable(&take) else {
            let why = format!("no right to take {}, or to insert its replacement", take.id);
            return Err(Refused::Forbidden(why).into());
        };
        let own = take.client == from.key && take.session == from.session;
        if !own {
            let why = "a client can only send takes that it signed".to_owned();
            return Err(Refused::Malformed(why).into());
        }
        match check_limits(&self.ctx, &self.instances, &take) {
            Some(refused) => Err(refused.into()),
            None => Ok(allowed),
        }
    }

    /// Verifies and stores the content that came with a take request, and returns it in wire format.
    fn store_content_of(
        &mut self,
        from: ClientId,
        take: &TakeRequest,
        content: Content,
    ) -> Result<Content, NoVote> {
        let content = self
            .ctx
            .verifier
            .content(content, &take.id)
            .map_err(NoVote::Invalid)?;
        // A change of the policy has dropped the version, so the request cannot win any more.
        if matches!(&content.proof, ContentProof::Entry(entry) if is_forbidden(&self.ctx, entry)) {
            let why = format!("the creator of {} has no right to insert it", take.id);
            return Err(Refused::Forbidden(why).into());
        }
        let wire = content.to_wire();
        self.store_attached_verified(Principal::Client(from), content)?;
        Ok(wire)
    }
}

fn answer_without_vote(ctx: &mut Context, from: ClientId, request: RequestId, why: NoVote) {
    match why {
        NoVote::Invalid(invalid) => ctx.refuse_invalid(from, request, invalid),
        NoVote::Refused(refused) => ctx.refuse(from, request, refused),
        NoVote::Removed(take) => ctx
            .kernel
            .reply_outcome((from, request), &take.id, take.hash()),
        NoVote::NotHeld(take) => {
            let (id, hash) = (take.id.clone(), take.content);
            ctx.reply(from, request, ReplyBody::NotHeld { id, hash });
        }
        NoVote::After(earlier, take, content) => {
            let again = again(from, request, &take, content.map(|it| *it));
            ctx.defer(&earlier, Need::VotesThenDecision, again);
        }
    }
}

fn again(
    from: ClientId,
    request: RequestId,
    take: &Verified<TakeRequest>,
    content: Option<Content>,
) -> Deferred {
    let take = take.signed().clone();
    Deferred::Client(
        from,
        request,
        ClientBody::Take(TakeMessage { take, content }),
    )
}

/// Returns a refusal if the client has reached a limit, such as the one on unsettled requests. Limits apply only to first
/// votes, because a later refusal could block a decided request (R-4.3a).
fn check_limits(
    ctx: &Context,
    instances: &Instances,
    take: &Verified<TakeRequest>,
) -> Option<Refused> {
    if ctx.state().acceptor(&take.id).first() == Some(take.hash()) {
        return None;
    }
    let limits = &ctx.options.limits;
    let settled = ctx.kernel.reported_watermark(&take.taker());
    if take.number.0 >= settled.0.saturating_add(UNSETTLED_TAKES_MAX) {
        let why = format!("at most {UNSETTLED_TAKES_MAX} unfinished takes for each session");
        return Some(Refused::Limit(why));
    }
    let same_number = take.number..TakeNumber(take.number.0.saturating_add(1));
    if ctx
        .state()
        .won_between(&take.taker(), same_number)
        .next()
        .is_some()
    {
        let why = format!(
            "take {} of this session has taken another entry",
            take.number.0
        );
        return Some(Refused::Malformed(why));
    }
    if instances.open_votes_of(&take.client) >= limits.open_votes_per_client {
        let why = format!(
            "at most {} undecided takes for each client key",
            limits.open_votes_per_client
        );
        return Some(Refused::Limit(why));
    }
    ctx.check_take_fits(take)
}
