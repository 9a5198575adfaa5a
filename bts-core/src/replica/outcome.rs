//! Messages that tell a peer how the instance of a removed version ended.

use super::context::Context;
use crate::ids::{ReplicaId, VersionId};
use crate::message::PeerMessage;

/// Tells a peer how a version was removed (R-5.1d). If that decision is forgotten, sends `Forgotten` and the next kept decision.
/// If the entry ended before this version, sends the decision that ended it.
pub(super) fn send_outcome(ctx: &mut Context, to: ReplicaId, id: &VersionId) {
    if to == ctx.options.id {
        return;
    }
    let kept = ctx
        .state()
        .next_kept(id)
        .or_else(|| ctx.state().final_decision(id));
    let until = kept.map_or(u64::MAX, |kept| kept.decided.id().version());
    let forgotten = PeerMessage::Forgotten {
        id: id.clone(),
        until,
    };
    let forgotten = (until > id.version()).then_some(forgotten);
    let lacking = kept.filter(|kept| !kept.applied.contains(to));
    let decision = lacking.map(|kept| PeerMessage::Decide(kept.decided.to_wire()));
    for message in forgotten.into_iter().chain(decision) {
        ctx.send_peer(to, message);
    }
}
