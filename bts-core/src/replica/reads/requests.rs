//! Reads, listings and counts. These handlers check the client's permissions,
//! and wait for the index of the template if necessary. `matches.rs` and `pages.rs` then find the
//! versions and reply.

use super::Readers;
use super::index::{IndexId, named_version};
use crate::ids::{ClientId, ContentHash, Lsn, RequestId, VersionId};
use crate::message::{ClientBody, CountRequest, ReadRequest, Refused, ReplyBody};
use crate::replica::context::{Context, Deferred, Need, PageRequest};

impl Readers {
    /// Handles a read, or defers it until the index for its template is complete.
    pub(in crate::replica) fn on_read(
        &mut self,
        ctx: &mut Context,
        from: ClientId,
        request: RequestId,
        read: ReadRequest,
    ) {
        let admitted = self.admit(ctx, &from, &read.space, &read.template, read.mode.is_take());
        let viewer = match admitted {
            Ok(viewer) => viewer,
            Err(refused) => return ctx.refuse(from, request, refused),
        };
        if named_version(ctx.state(), &read.template).is_some() {
            return self.answer_read(ctx, from, request, &viewer, read);
        }
        let wanted = IndexId::by(&read.space, &read.template);
        // If other shapes occupy all indexes, a short scan may save the build of an index.
        if self.indexes.is_crowded_out(&wanted, from.key, ctx.now)
            && self.has_early_match(ctx, &from, &viewer, &read)
        {
            return self.answer_read(ctx, from, request, &viewer, read);
        }
        let again = || Deferred::Client(from, request, ClientBody::Read(read.clone()));
        if !self.deferred_for_index.defer(
            ctx,
            &mut self.indexes,
            (from, request),
            wanted,
            &read.template,
            again,
        ) {
            self.answer_read(ctx, from, request, &viewer, read);
        }
    }

    /// Handles a request for a page of a listing, or defers it until the index for its template is
    /// complete.
    pub(in crate::replica) fn on_list(
        &mut self,
        ctx: &mut Context,
        from: ClientId,
        request: RequestId,
        page: PageRequest,
    ) {
        let (space, template) = (&page.space, &page.template);
        let viewer = match self.admit(ctx, &from, space, template, false) {
            Ok(viewer) => viewer,
            Err(refused) => return ctx.refuse(from, request, refused),
        };
        if named_version(ctx.state(), template).is_some() {
            return self.answer_list(ctx, from, request, &viewer, page);
        }
        let wanted = IndexId::by(space, template);
        let again = || Deferred::List(from, request, page.clone());
        if !self.deferred_for_index.defer(
            ctx,
            &mut self.indexes,
            (from, request),
            wanted,
            template,
            again,
        ) {
            self.answer_list(ctx, from, request, &viewer, page);
        }
    }

    /// Handles a request for a page of a count, or defers it until its index is complete. `arrived`
    /// is the last record that was logged when the request arrived.
    pub(in crate::replica) fn on_count(
        &mut self,
        ctx: &mut Context,
        from: ClientId,
        request: RequestId,
        count: CountRequest,
        arrived: Lsn,
    ) {
        let (space, template) = (&count.space, &count.template);
        if let Err(malformed) = template.check_grouping(&count.by) {
            let refused = Refused::Malformed(malformed.to_string());
            return ctx.refuse(from, request, refused);
        }
        let viewer = match self.admit(ctx, &from, space, template, false) {
            Ok(viewer) => viewer,
            Err(refused) => return ctx.refuse(from, request, refused),
        };
        let wanted = IndexId::by_count(&count);
        let again = || Deferred::Count(from, request, count.clone(), arrived);
        if !self.deferred_for_index.defer(
            ctx,
            &mut self.indexes,
            (from, request),
            wanted,
            template,
            again,
        ) {
            self.answer_count(ctx, from, request, &viewer, count, arrived);
        }
    }
}

/// Handles the read of a key, which is an entry that clients address by name.
pub(in crate::replica) fn on_get(
    ctx: &mut Context,
    from: ClientId,
    request: RequestId,
    id: &VersionId,
) {
    if !id.is_key() || ctx.hides_key(&from, id) {
        return ctx.refuse_key(from, request, id);
    }
    let current = ctx.state().current(id);
    reply_current(ctx, from, request, &current);
}

/// Sends the current version of a key, or defers the request while `at_arrival` is contested. That
/// version was current when the request arrived. The reply does not wait for later versions, so
/// frequent writes cannot starve a reader.
pub(in crate::replica) fn reply_current(
    ctx: &mut Context,
    from: ClientId,
    request: RequestId,
    at_arrival: &VersionId,
) {
    let disclose = |content| ctx.options.disclose_content(&from, &content);
    if !ctx.kernel.answer_get((from, request), at_arrival, disclose) {
        let again = Deferred::Get(from, request, at_arrival.clone());
        ctx.defer(at_arrival, Need::Votes, again);
    }
}

/// Sends a client a content that it may read.
pub(in crate::replica) fn on_fetch(
    ctx: &mut Context,
    from: ClientId,
    request: RequestId,
    id: VersionId,
    hash: ContentHash,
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
