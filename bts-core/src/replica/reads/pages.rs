//! Builds the pages of listings: with contents, with ids (R-4.6a), or with summaries
//! (R-4.6b).

use super::Readers;
use super::absence::undecided_swap;
use super::index::Viewer;
use crate::codec;
use crate::content::{Attributes, HeldContent};
use crate::counters;
use crate::ids::{ClientId, RequestId};
use crate::message::{Candidate, ReplyBody, Summary};
use crate::rank::tier_of;
use crate::replica::context::{Context, Deferred, Need, PageForm, PageRequest};

impl Readers {
    /// Sends one page of all versions that match. The page waits for undecided swaps whose
    /// replacements match, if this replica voted for them before the request arrived. The client of
    /// such a swap may already know that it has won.
    ///
    /// Summarized contents count for the length of the page too, so that the pages of all replicas
    /// end at about the same position.
    pub(super) fn answer_list(
        &mut self,
        ctx: &mut Context,
        from: ClientId,
        request: RequestId,
        viewer: &Viewer,
        listing: PageRequest,
    ) {
        let (space, template) = (&listing.space, &listing.template);
        let swap = undecided_swap(ctx, &from, space, template, false, listing.arrived);
        if let Some(id) = swap {
            ctx.count(counters::READ_DEFERRED);
            return ctx.defer(&id, Need::Votes, Deferred::List(from, request, listing));
        }
        let limits = &ctx.options.limits;
        let page = self
            .indexes
            .page(ctx.state(), &listing, viewer, limits.page_entries);
        let is_last = page.len() < limits.page_entries;
        let (mut next, mut bytes) = (None, 0);
        let (mut candidates, mut summaries) = (Vec::new(), Vec::new());
        for (position, id, hash) in page {
            if bytes > limits.reply_bytes {
                break;
            }
            next = Some(position);
            let is_full = listing.form != PageForm::Ids || tier_of(position.head()).is_some();
            let held = is_full.then(|| ctx.state().content(&id, &hash)).flatten();
            let disclose = |held| ctx.options.disclose_content(&from, held);
            let candidate = Candidate {
                full: held.as_ref().and_then(disclose),
                status: self.status(ctx, &id, &hash, from),
                id,
                hash,
            };
            bytes += codec::encoded_len(&candidate);
            if let (PageForm::Summaries(fields), Some(held)) = (listing.form, &held) {
                summaries.push(summarize(ctx, &from, &candidate, held, fields));
            }
            candidates.push(candidate);
        }
        let next = next.filter(|_| !is_last || bytes > limits.reply_bytes);
        let body = if summaries.is_empty() || bytes <= limits.small_page_bytes {
            ReplyBody::Page { candidates, next }
        } else {
            ReplyBody::Summaries { summaries, next }
        };
        ctx.reply(from, request, body);
    }
}

fn summarize(
    ctx: &Context,
    to: &ClientId,
    candidate: &Candidate,
    held: &HeldContent,
    outline_fields: Option<u8>,
) -> Summary {
    let mut status = candidate.status.clone();
    status.contents.retain(|hash| *hash != candidate.hash);
    Summary {
        id: candidate.id.clone(),
        hash: candidate.hash,
        status,
        rank: Attributes::rank_of(held.attributes.as_ref()),
        outline: outline_fields.and_then(|fields| ctx.options.disclose_outline(to, held, fields)),
    }
}
