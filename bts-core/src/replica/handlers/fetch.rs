//! Answers the fetches of peers and clients, and handles the contents and take requests that this replica has fetched.

use crate::content::TakeRequest;
use crate::ids::{ClientId, ContentHash, Lsn, ReplicaId, RequestId, VersionId};
use crate::message::{FetchReply, FetchTarget, PeerMessage, ReplyBody};
use crate::replica::context::Context;
use crate::replica::instances::Instances;
use crate::replica::{Principal, Replica};
use crate::verified::Verified;

/// Sends a client a content that it may read.
pub(in crate::replica) fn on_client_fetch(
    ctx: &mut Context,
    from: ClientId,
    request: RequestId,
    (id, hash): (VersionId, ContentHash),
) {
    if ctx.hides_key(&from, &id) {
        return ctx.refuse_key(from, request, &id);
    }
    if ctx.state().is_removed(&id) {
        return ctx.kernel.reply_removed((from, request), &id);
    }
    let content = ctx.state().content(&id, &hash);
    let content = content.and_then(|content| ctx.options.disclose_content(&from, &content));
    let answer = match content {
        Some(content) => ReplyBody::FetchReply { id, content },
        None => ReplyBody::NotHeld { id, hash },
    };
    ctx.reply(from, request, answer);
}

pub(in crate::replica) fn on_peer_fetch(
    ctx: &mut Context,
    instances: &Instances,
    from: ReplicaId,
    target: FetchTarget,
) {
    let id = version_of(&target).clone();
    if let Some(kept) = ctx
        .state()
        .kept(&id)
        .filter(|kept| kept.applied.contains(from))
    {
        // The peer has the decision, and asks only whether it is still kept here.
        let before = Lsn(kept.lsn.0.saturating_sub(1));
        ctx.kernel.send_applied(from, before, 1);
        return;
    }
    if ctx.state().is_removed(&id) {
        return ctx.kernel.send_outcome(from, &id);
    }
    let answer = match fetch_reply(ctx, instances, &target) {
        Some(reply) => PeerMessage::FetchReply(reply),
        None => PeerMessage::NotHeld(target),
    };
    ctx.send_peer(from, answer);
}

/// Handles a client's notice that a version is removed. If the replica still knows the version, it may have missed the decision,
/// and fetches it from the peers.
pub(in crate::replica) fn on_removal_hint(ctx: &mut Context, from: ClientId, id: &VersionId) {
    if ctx.state().is_known(id) {
        let target = FetchTarget::Decision(id.clone());
        ctx.fetch(target, Principal::Client(from));
    }
}

/// Returns whether the item of a fetch has arrived, or is no longer needed.
pub(in crate::replica) fn has_fetched(
    ctx: &Context,
    instances: &Instances,
    target: &FetchTarget,
) -> bool {
    match target {
        FetchTarget::Content(id, hash) => !ctx.state().lacks(id, hash),
        FetchTarget::Take(id, hash) => {
            ctx.state().is_removed(id) || instances.known_take(ctx.state(), id, hash).is_some()
        }
        FetchTarget::Decision(id) => ctx.state().is_removed(id),
    }
}

impl Replica {
    /// Handles an item that a peer sent, but only if this replica has asked for it, or for another content of the same version.
    /// Otherwise a peer could fill the disk.
    pub(in crate::replica) fn on_fetch_reply(&mut self, from: ReplicaId, reply: FetchReply) {
        let by = Principal::Replica(from);
        match reply {
            FetchReply::Content(id, content) => {
                let is_asked = self.ctx.fetches.contents_of(&id).next().is_some();
                if is_asked || self.anti_entropy.is_fetched_from(from, &id) {
                    if self.store_attached(by, content, &id).is_err() {
                        self.on_fetched_over_quota(from, &id);
                    }
                    self.anti_entropy.note_answer(from);
                }
            }
            FetchReply::Take(take) => match self.ctx.verifier.take(take) {
                Ok(take) => self.on_take_fetched(from, take),
                Err(invalid) => self.ctx.report_invalid(by, invalid),
            },
        }
    }

    /// Handles a peer's reply that it lacks an item. If the item is a decision that this replica keeps, sends it to the peer.
    ///
    /// A restart can bring back a decision that this replica had garbage-collected. To collect it again, the replica may need the
    /// peer to store it. But the stream of decisions may already be past this decision, and would not announce it.
    pub(in crate::replica) fn on_not_held(&mut self, from: ReplicaId, target: FetchTarget) {
        if let FetchTarget::Decision(id) = &target
            && self.ctx.state().kept(id).is_some()
        {
            self.ctx.kernel.send_outcome(from, id);
        }
        self.anti_entropy.on_not_held(from, target);
    }

    /// Handles a take request that was fetched because votes name it.
    fn on_take_fetched(&mut self, from: ReplicaId, take: Verified<TakeRequest>) {
        let target = FetchTarget::Take(take.id.clone(), take.hash());
        if !self.ctx.fetches.contains(&target) {
            return;
        }
        self.ctx.close_fetch(&target);
        self.anti_entropy.note_answer(from);
        self.instances.on_take_fetched(&mut self.ctx, take);
    }

    /// Stops fetching a version, because it does not fit on the disk or in its creator's quotas. The replica fetches the version
    /// again if something needs it.
    fn on_fetched_over_quota(&mut self, from: ReplicaId, id: &VersionId) {
        self.anti_entropy.skip_creator_of(from, id);
        let open: Vec<_> = self.ctx.fetches.contents_of(id).cloned().collect();
        open.iter().for_each(|target| self.ctx.close_fetch(target));
    }
}

fn fetch_reply(ctx: &Context, instances: &Instances, target: &FetchTarget) -> Option<FetchReply> {
    match target {
        FetchTarget::Content(id, hash) => {
            let content = ctx.state().content(id, hash)?;
            Some(FetchReply::Content(id.clone(), content.to_wire()))
        }
        FetchTarget::Take(id, hash) => Some(FetchReply::Take(
            instances
                .known_take(ctx.state(), id, hash)?
                .signed()
                .clone(),
        )),
        FetchTarget::Decision(_) => None,
    }
}

fn version_of(target: &FetchTarget) -> &VersionId {
    match target {
        FetchTarget::Content(id, _) | FetchTarget::Take(id, _) | FetchTarget::Decision(id) => id,
    }
}
