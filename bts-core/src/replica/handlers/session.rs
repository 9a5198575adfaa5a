//! The end of sessions. A session is ended by its own client, or by another client with the same client key. Then no client
//! needs the outcomes of the session's take requests. So replicas may garbage-collect the decisions that the session won, and give
//! it no more first votes. A request that replicas already know may still win.

use crate::content::EndPayload;
use crate::counters;
use crate::crypto::sign::SignedBytes;
use crate::ids::{ClientId, ReplicaId, RequestId, TakeNumber};
use crate::limits::SESSIONS_PER_CLIENT_MAX;
use crate::message::{PeerMessage, Refused, ReplyBody};
use crate::replica::Principal;
use crate::replica::collector::Collector;
use crate::replica::context::Context;
use crate::verified::Verified;

/// Ends a session by a signed statement of its client key. Relays the statement, because the client may have reached only some
/// replicas.
pub(in crate::replica) fn on_end_session(
    ctx: &mut Context,
    collector: &mut Collector,
    from: ClientId,
    request: RequestId,
    end: SignedBytes,
) {
    let end = match ctx.verifier.end(end) {
        Ok(end) => end,
        Err(invalid) => return ctx.refuse_invalid(from, request, invalid),
    };
    // The number of ended sessions that a replica stores is limited for each client key. Without this check, a client could fill
    // the disks by signing with invented client keys.
    if end.key != from.key {
        let why = "a client can only end the sessions of its own client key".to_owned();
        return ctx.refuse(from, request, Refused::Forbidden(why));
    }
    if end_session(ctx, collector, &end) {
        ctx.broadcast(&PeerMessage::EndSession(end.signed().clone()));
    }
    ctx.kernel.acknowledge_end((from, request), &end.session());
}

/// Ends a session by a signed statement that a peer has relayed.
pub(in crate::replica) fn on_relayed_end(
    ctx: &mut Context,
    collector: &mut Collector,
    from: ReplicaId,
    end: SignedBytes,
) {
    match ctx.verifier.end(end) {
        // A faulty peer can invent client keys too. This check stops the peer only if the policy lists the clients.
        Ok(end) if !ctx.options.configuration.policy().admits(&end.key) => {}
        Ok(end) => _ = end_session(ctx, collector, &end),
        Err(invalid) => ctx.report_invalid(Principal::Replica(from), invalid),
    }
}

/// Tells a client which sessions of its client key are live, and which others are open.
pub(in crate::replica) fn on_sessions(ctx: &mut Context, from: ClientId, request: RequestId) {
    if ctx.sessions.is_starting(ctx.now) {
        // This does not count as a refusal, because the client only asks too early.
        return ctx.reply(from, request, ReplyBody::Refused(Refused::Starting));
    }
    let live = ctx.sessions.live(from.key, ctx.now);
    let open = ctx.state().open_sessions_of(from.key);
    let open = open.map(|open| open.session);
    let not_live = open.filter(|session| !live.contains(session));
    let not_live = not_live.take(SESSIONS_PER_CLIENT_MAX).collect();
    let live = live.into_iter().collect();
    ctx.reply(from, request, ReplyBody::Sessions { live, not_live });
}

/// Returns a refusal if take requests of this session get no first vote.
pub(super) fn check_session(ctx: &Context, session: ClientId) -> Option<Refused> {
    let state = ctx.state();
    if state.has_ended(&session) {
        return Some(Refused::SessionEnded);
    }
    let limit = ctx.options.limits.disconnected_sessions_per_client;
    if state.has_won(&session) || state.open_sessions(&session.key) < limit {
        return None;
    }
    let open = state.open_sessions_of(session.key);
    let disconnected = open.filter(|open| !ctx.sessions.connected().contains(open));
    (disconnected.take(limit).count() >= limit).then_some(Refused::TooManySessions)
}

/// Ends a session. Returns false if it had ended before.
fn end_session(ctx: &mut Context, collector: &mut Collector, end: &Verified<EndPayload>) -> bool {
    let session = end.session();
    if ctx.state().has_ended(&session) {
        return false;
    }
    ctx.kernel.end_session(end.clone());
    ctx.count(counters::SESSION_ENDED);
    collector.check_won(ctx, &session, TakeNumber(0)..TakeNumber(u64::MAX));
    true
}
