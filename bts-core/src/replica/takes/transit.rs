//! Contents in transit. A replica votes only for a content that it holds, so a tuple that
//! fewer than `q` replicas had room for could never be taken. Therefore a replica stores a content
//! beyond its limits if the content comes from a peer, and a take request waits to remove it.
//!
//! A client cannot use this to store new data, because a peer must have admitted the content, and
//! because the take request opens an instance whose decision removes the content.

use super::Instances;
use super::requests::{again, check_limits};
use crate::content::{HeldContent, TakeRequest};
use crate::crypto::sign::SignedBytes;
use crate::ids::{ClientId, PublicKey, RequestId, VersionId};
use crate::limits::{OPEN_VOTE_BYTES, TRANSIT_BYTES_PER_CLIENT_MAX};
use crate::message::{ClientBody, PeerMessage};
use crate::replica::context::{Context, Deferred, Need};
use crate::verified::Verified;

/// Maximum number of deferred take requests that the replica examines for one content.
const EXAMINED_MAX: usize = 32;

/// Fetches the content that a take request without a replacement names, and defers the request
/// until the content arrives.
pub(in crate::replica) fn await_content(
    ctx: &mut Context,
    from: ClientId,
    request: RequestId,
    take: &Verified<TakeRequest>,
) {
    if only_removes(take) && take.taker() == from && take.id.version() == 0 {
        let need = Need::Contents(vec![take.content]);
        ctx.defer(&take.id, need, again(from, request, take, None));
    }
}

impl Instances {
    /// Returns the client key for whose take the replica stores this content in transit, or `None`
    /// if there is none. The take request is deferred, alone or in the promise of a peer.
    pub(in crate::replica) fn taker_in_transit(
        &self,
        ctx: &Context,
        content: &HeldContent,
    ) -> Option<PublicKey> {
        let policy = ctx.options.configuration.policy();
        let bytes_max = self.transit_bytes_max(ctx, &content.id);
        let deferred = ctx.deferred_for_version.waiting_for(&content.id);
        let mut takes = deferred
            .flat_map(takes_in)
            .take(EXAMINED_MAX)
            .filter(|signed| signed.payload.len() < OPEN_VOTE_BYTES)
            .filter_map(|signed| ctx.verifier.take(signed.clone()).ok());
        let take = takes.find(|take| {
            (&take.id, take.content) == (&content.id, content.hash)
                && only_removes(take)
                && policy.allows(take, content.attributes.as_ref())
                && check_limits(ctx, self, take).is_none()
                && ctx.fits_in_transit(content, take.client, bytes_max)
        })?;
        Some(take.client)
    }

    /// Returns the limit on the taker's bytes in transit. It is higher once `f+1` replicas have
    /// voted, because replicas may have used up the usual limit for different contents, and would
    /// otherwise wait for each other.
    fn transit_bytes_max(&self, ctx: &Context, id: &VersionId) -> usize {
        let votes = self.pending.get(id).map(|pending| &pending.instance.votes);
        let peers = ctx.kernel.peers().iter();
        let voters = peers.filter(|peer| votes.is_some_and(|votes| votes.has_voted(*peer)));
        if voters.count() >= ctx.size.weak_quorum() {
            2 * TRANSIT_BYTES_PER_CLIENT_MAX
        } else {
            TRANSIT_BYTES_PER_CLIENT_MAX
        }
    }
}

/// Returns whether a client has signed the request, and the request has no replacement.
fn only_removes(take: &TakeRequest) -> bool {
    take.replacement.is_none() && !take.is_expiry()
}

fn takes_in(message: &Deferred) -> &[SignedBytes] {
    match message {
        Deferred::Client(.., ClientBody::Take(message)) => std::slice::from_ref(&message.take),
        Deferred::Peer(_, PeerMessage::Promise { takes, .. }) => takes,
        _ => &[],
    }
}
