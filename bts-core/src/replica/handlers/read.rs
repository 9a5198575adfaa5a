//! Reads, listings and counts. These handlers check the rights of the client, and wait for the index of the
//! template if necessary. [`Readers`] then finds the versions and replies.

use crate::counters;
use crate::ids::{ClientId, Lsn, RequestId, VersionId};
use crate::message::{ClientBody, CountRequest, ReadRequest, Refused};
use crate::replica::Replica;
use crate::replica::context::{Context, Deferred, Need, PageRequest};
use crate::replica::derived::index::Wanted;
use crate::replica::readers::Readers;

impl Replica {
    /// Handles a read, or defers it until the index for its template is complete.
    pub(in crate::replica) fn on_read(
        &mut self,
        from: ClientId,
        request: RequestId,
        read: ReadRequest,
    ) {
        let admitted = self.readers.admit_read(&self.ctx, &from, request, &read);
        let viewer = match admitted {
            Ok(viewer) => viewer,
            Err(refused) => return self.ctx.refuse(from, request, refused),
        };
        let wanted = (Wanted::by(&read.space, &read.template), &read.template);
        let again = || Deferred::Client(from, request, ClientBody::Read(read.clone()));
        if !self
            .deferred_for_index
            .defer(&mut self.ctx, (from, request), wanted, again)
        {
            self.readers
                .on_read(&mut self.ctx, from, request, &viewer, read);
        }
    }

    /// Handles a request for a page of a listing, or defers it until the index for its template is complete.
    pub(in crate::replica) fn on_list(
        &mut self,
        from: ClientId,
        request: RequestId,
        page: PageRequest,
    ) {
        let (space, template) = (&page.space, &page.template);
        let viewer = match self.readers.admit(&self.ctx, &from, space, template, false) {
            Ok(viewer) => viewer,
            Err(refused) => return self.ctx.refuse(from, request, refused),
        };
        let wanted = (Wanted::by(space, template), template);
        let again = || Deferred::List(from, request, page.clone());
        if !self
            .deferred_for_index
            .defer(&mut self.ctx, (from, request), wanted, again)
        {
            self.readers
                .on_list(&mut self.ctx, from, request, &viewer, page);
        }
    }

    /// Handles a request for a page of a count, or defers it until its index is complete. `arrived` is the last record that was
    /// logged when the request arrived.
    pub(in crate::replica) fn on_count(
        &mut self,
        from: ClientId,
        request: RequestId,
        count: CountRequest,
        arrived: Lsn,
    ) {
        let (space, template) = (&count.space, &count.template);
        if let Err(malformed) = template.check_grouping(&count.by) {
            let refused = Refused::Malformed(malformed.to_string());
            return self.ctx.refuse(from, request, refused);
        }
        let viewer = match self.readers.admit(&self.ctx, &from, space, template, false) {
            Ok(viewer) => viewer,
            Err(refused) => return self.ctx.refuse(from, request, refused),
        };
        let wanted = (Wanted::by_count(&count), template);
        let again = || Deferred::Count(from, request, count.clone(), arrived);
        if !self
            .deferred_for_index
            .defer(&mut self.ctx, (from, request), wanted, again)
        {
            Readers::on_count(&mut self.ctx, (from, request), &viewer, count, arrived);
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

/// Sends the current version of a key, or defers the request while `at_arrival` is contested. That version was current when the
/// request arrived. The reply does not wait for later versions, so frequent writes cannot starve a reader.
pub(in crate::replica) fn reply_current(
    ctx: &mut Context,
    from: ClientId,
    request: RequestId,
    at_arrival: &VersionId,
) {
    let disclose = |content| ctx.options.disclose_content(&from, &content);
    if !ctx.kernel.answer_get((from, request), at_arrival, disclose) {
        let again = Deferred::Get(from, request, at_arrival.clone());
        ctx.count(counters::GET_DEFERRED);
        ctx.defer(at_arrival, Need::Votes, again);
    }
}
