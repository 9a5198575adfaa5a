//! Cursor-based watches. The replica answers each request with a page of its journal. After
//! the last page, the replica registers the request like a blocked `rd`, and notifies the client
//! once when something matches. Nothing is buffered for a slow client.

use super::Readers;
use super::absence::expedite_swap;
use super::journal::Journal;
use super::waiters::{Waiter, WaiterKind};
use crate::content::{Attributes, NewTuple};
use crate::ids::{ClientId, RequestId, VersionId};
use crate::limits::CONTENTS_PER_STATUS_MAX;
use crate::message::{
    Cursor, JournalChange, JournalEvent, JournalPage, ReadMode, ReplyBody, WatchRequest,
};
use crate::replica::context::Context;
use crate::template::Provenance;

impl Readers {
    pub(in crate::replica) fn on_watch(
        &mut self,
        ctx: &mut Context,
        from: ClientId,
        request: RequestId,
        watch: WatchRequest,
    ) {
        let (space, template, kind) = (&watch.space, &watch.template, WaiterKind::Watch);
        let forbidden = self.admit(ctx, &from, space, template, false).err();
        let over_limit = || self.check_waiter_limits(ctx, from, request, space, template, kind);
        if let Some(refused) = forbidden.or_else(over_limit) {
            return ctx.refuse(from, request, refused);
        }
        let page = match watch.cursor {
            Some(cursor) => read_journal(ctx, &self.journal, &from, &watch, cursor),
            // A watch starts without waiting for pending instances, because a malicious client can
            // keep one undecided.
            None => JournalPage {
                from: None,
                events: Vec::new(),
                next: Cursor::at(ctx.kernel.last_lsn()),
                has_gap: false,
                has_more: true,
            },
        };
        if !page.has_more {
            expedite_swap(ctx, &from, &watch.space, &watch.template, false);
            let waiter = Waiter {
                run: 1,
                space: watch.space,
                template: watch.template,
                kind,
                mode: ReadMode::Rd,
                full: false,
                credit: 1,
                queued_since: None,
            };
            self.add_waiter(ctx, (from, request), waiter);
        }
        ctx.reply(from, request, ReplyBody::Journal(Box::new(page)));
    }

    /// Notifies the matching watches that a version is about to be removed.
    pub(in crate::replica) fn on_removing(&mut self, ctx: &Context, id: &VersionId) {
        if self
            .waiters
            .keys(id.space(), WaiterKind::Watch)
            .next()
            .is_some()
        {
            for content in ctx.state().contents(id).take(CONTENTS_PER_STATUS_MAX) {
                self.notify_all(ctx, WaiterKind::Watch, &content);
            }
        }
    }
}

/// Returns the page that follows a cursor. The limits of a page also count the events that do not
/// match, so a page may be empty.
fn read_journal(
    ctx: &Context,
    journal: &Journal,
    client: &ClientId,
    watch: &WatchRequest,
    cursor: Cursor,
) -> JournalPage {
    let (policy, limits) = (ctx.options.configuration.policy(), &ctx.options.limits);
    let gap = journal.gap(&watch.space, cursor);
    let since = gap.unwrap_or(cursor.since);
    let mut page = JournalPage {
        from: Some(cursor),
        events: Vec::new(),
        next: Cursor { since, ..cursor },
        has_gap: gap.is_some(),
        has_more: true,
    };
    let mut bytes = 0;
    for (count, item) in journal.after(&watch.space, cursor.after).enumerate() {
        if count >= limits.page_entries || bytes > limits.reply_bytes {
            return page;
        }
        page.next.after = item.position();
        if item.removed_at.is_some_and(|at| at <= since) {
            continue;
        }
        let is_renewal = journal.is_renewal(&watch.space, item.at);
        // A watch of existing tuples has not seen the version before an earlier renewal.
        let is_existing = item.at <= since;
        let change = match (item.is_removal(), is_renewal) {
            (false, true) if !is_existing => JournalChange::Renewed,
            (false, _) => JournalChange::Written,
            (true, false) if watch.with_taken => JournalChange::Taken,
            (true, _) => continue,
        };
        bytes += item.held.bytes();
        let NewTuple { tuple, attributes } = &item.held.body();
        let from = Provenance::new(item.held.id(), item.held.author(), attributes.as_ref());
        if watch.template.selects(tuple, &from)
            && policy.may_read(&client.key, &watch.space, attributes.as_ref())
        {
            // The watch may begin at a different renewal at each replica, so their reports are
            // equal only without the version number.
            let id = item.held.id();
            let stands_for_lease = is_renewal && is_existing && !id.is_key();
            page.events.push(JournalEvent {
                id: if stands_for_lease { id.at(0) } else { id },
                signer: item.held.author(),
                is_anonymous: Attributes::are_anonymous(attributes.as_ref()),
                tuple: tuple.clone(),
                change,
                leased_at_ms: Attributes::leased_at_ms(item.held.author(), attributes.as_ref()),
            });
        }
    }
    page.next = Cursor::at(ctx.kernel.last_lsn());
    page.has_more = false;
    page
}
