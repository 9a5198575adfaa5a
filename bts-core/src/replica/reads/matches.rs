//! Finds the versions that match a read, and counts them.

use std::ops::ControlFlow;

use super::Readers;
use super::absence::{expedite_swap, undecided_swap};
use super::index::Viewer;
use super::waiters::{Waiter, WaiterKey, WaiterKind};
use crate::codec;
use crate::counters;
use crate::ids::{ClientId, ContentHash, Lsn, RequestId, VersionId};
use crate::limits::{GROUPS_PER_PAGE_ENTRY, SPREAD_MAX};
use crate::message::{
    Candidate, ClientBody, CountPage, CountRequest, ReadMode, ReadRequest, ReplyBody, VersionStatus,
};
use crate::rank::ReadOrder;
use crate::replica::context::{Context, Deferred, Need};
use crate::replica::kernel::MatchReply;

/// The order of versions in a reply. Versions that are reserved for another client come last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Preference {
    Free,
    Reserved,
}

/// The versions that match a read.
#[derive(Debug)]
struct Matches {
    /// Uncontested versions, in the order of the reply.
    named: Vec<(Preference, (VersionId, ContentHash))>,
    /// A contested version, which may be taken already.
    contested: Option<VersionId>,
}

impl Readers {
    /// Replies with the uncontested versions that match. Registers an `rd` or `in` as a
    /// waiter. If an `rdp` or `inp` finds no such version, begins an absence check. Defers the
    /// request instead if a contested version or the replacement of an undecided swap matches
    /// (R-4.2d). Beyond the limits on waiters, answers only with present versions.
    pub(super) fn answer_read(
        &mut self,
        ctx: &mut Context,
        from: ClientId,
        request: RequestId,
        viewer: &Viewer,
        read: ReadRequest,
    ) {
        let Matches {
            mut named,
            contested,
        } = self.matches(ctx, &from, viewer, &read);
        if read.mode.is_take() {
            self.reserve_found(ctx, (from, request), read.mode, &named);
        }
        let is_queued = read.mode == ReadMode::In && read.space.holds_keys();
        if is_queued {
            named.retain(|(preference, _)| *preference == Preference::Free);
        }
        if is_queued || (named.is_empty() && read.mode.waits()) {
            expedite_swap(ctx, &from, &read.space, &read.template, read.mode.is_take());
        }
        let full = read.full == ctx.options.id;
        if named.is_empty() && !read.mode.waits() {
            let swap = || {
                undecided_swap(
                    ctx,
                    &from,
                    &read.space,
                    &read.template,
                    read.mode.is_take(),
                    ctx.kernel.last_lsn(),
                )
            };
            return match contested.or_else(swap) {
                Some(id) => {
                    let again = Deferred::Client(from, request, ClientBody::Read(read));
                    ctx.count(counters::READ_DEFERRED);
                    ctx.defer(&id, Need::Votes, again);
                }
                None => self.answer_empty(ctx, from, request, read),
            };
        }
        let mode = read.mode;
        let kind = WaiterKind::of(mode);
        let check =
            || self.check_waiter_limits(ctx, from, request, &read.space, &read.template, kind);
        let over_limit = mode.waits().then(check).flatten();
        let may_wait = mode.waits() && over_limit.is_none();
        if let Some(refused) = over_limit.filter(|_| named.is_empty()) {
            return ctx.refuse(from, request, refused);
        }
        let candidates = self.candidates(ctx, &from, named.into_iter().map(|(_, c)| c), full);
        if may_wait {
            // A waiter that ignores its offer leaves the wait queue, until its client asks again.
            let credit = if is_queued {
                1
            } else {
                mode.credit(limit_of(&read))
            };
            let waiter = Waiter {
                run: mode.run(limit_of(&read)).into(),
                space: read.space,
                template: read.template,
                kind,
                mode,
                full,
                credit,
                queued_since: is_queued.then_some(read.start),
            };
            self.add_waiter(ctx, (from, request), waiter);
        }
        ctx.kernel
            .send_matches((from, request), mode, MatchReply::Found(candidates));
    }

    /// Returns whether [`answer_read`](Self::answer_read) finds a free version without an index.
    pub(super) fn has_early_match(
        &self,
        ctx: &mut Context,
        from: &ClientId,
        viewer: &Viewer,
        read: &ReadRequest,
    ) -> bool {
        let named = self.matches(ctx, from, viewer, read).named;
        named
            .iter()
            .any(|(preference, _)| *preference == Preference::Free)
    }

    /// Sends one page of a count. Like a page of a listing, the page waits for undecided
    /// swaps whose replacements match. It also waits for the swaps of the client's own key, which
    /// may remove a match.
    pub(super) fn answer_count(
        &mut self,
        ctx: &mut Context,
        from: ClientId,
        request: RequestId,
        viewer: &Viewer,
        count: CountRequest,
        arrived: Lsn,
    ) {
        let swap = undecided_swap(ctx, &from, &count.space, &count.template, false, arrived);
        let own = || {
            let mut takes = ctx.state().undecided_swaps(&count.space, arrived);
            let own = takes.find(|take| take.client == from.key);
            own.map(|take| take.id.clone())
        };
        if let Some(id) = swap.or_else(own) {
            ctx.count(counters::READ_DEFERRED);
            let again = Deferred::Count(from, request, count, arrived);
            return ctx.defer(&id, Need::Votes, again);
        }
        let limit = GROUPS_PER_PAGE_ENTRY * ctx.options.limits.page_entries;
        let (groups, next) = self.indexes.count(&count, viewer, limit);
        let page = CountPage {
            groups,
            next,
            quota_bytes: ctx.accounts.quota_bytes(),
        };
        ctx.reply(from, request, ReplyBody::Counts(page));
    }

    /// Converts versions to the candidates of a reply. With `full`, contents are included until
    /// `reply_bytes` is reached.
    pub(super) fn candidates(
        &self,
        ctx: &Context,
        client: &ClientId,
        named: impl Iterator<Item = (VersionId, ContentHash)>,
        full: bool,
    ) -> Vec<Candidate> {
        let mut bytes = 0;
        let mut candidate = |(id, hash): (VersionId, ContentHash)| {
            let is_included = full && bytes < ctx.options.limits.reply_bytes;
            let content = is_included
                .then(|| ctx.state().content(&id, &hash))
                .flatten();
            let content =
                content.and_then(|content| ctx.options.disclose_content(client, &content));
            bytes += content.as_ref().map_or(0, codec::encoded_len);
            let status = self.status(ctx, &id, &hash, *client);
            Candidate {
                id,
                hash,
                full: content,
                status,
            }
        };
        named.map(&mut candidate).collect()
    }

    /// Returns the status of a version. The status lists `content` first, if this replica holds
    /// that content.
    pub(super) fn status(
        &self,
        ctx: &Context,
        id: &VersionId,
        content: &ContentHash,
        asker: ClientId,
    ) -> VersionStatus {
        let asked = ctx.state().holds(id, content).then_some(*content);
        let others = ctx.state().hashes(id).filter(|hash| hash != content);
        let contents = asked.into_iter().chain(others);
        let contents = contents.take(ctx.options.limits.contents_per_status);
        let reserved = self.reservations.holder_of(id, ctx.now);
        VersionStatus {
            contents: contents.collect(),
            is_contested: ctx.state().is_contested(id),
            is_reserved: reserved.is_some_and(|(client, _)| client != asker),
        }
    }

    /// Finds versions that match. Includes reserved ones only if there are too few free ones.
    fn matches(
        &self,
        ctx: &mut Context,
        from: &ClientId,
        viewer: &Viewer,
        read: &ReadRequest,
    ) -> Matches {
        let order = ReadOrder {
            start: read.start,
            spread: read.spread.min(SPREAD_MAX),
        };
        let limit = limit_of(read);
        let is_take = read.mode.is_take();
        let now = ctx.now;
        let (mut found, mut free, mut contested) = (Vec::new(), 0, None);
        self.indexes.visit_matches(
            ctx.kernel.state(),
            read,
            viewer,
            order,
            ctx.options.limits.scanned_entries,
            |matching| {
                if matching.is_contested {
                    contested.get_or_insert(matching.id);
                    return ControlFlow::Continue(());
                }
                let reserved = if is_take {
                    self.reservations.holder_of(&matching.id, now)
                } else {
                    None
                };
                let preference = if reserved.is_some_and(|(client, _)| client != *from) {
                    Preference::Reserved
                } else {
                    Preference::Free
                };
                free += usize::from(preference == Preference::Free);
                let named = (matching.id, matching.held.hash());
                found.push(((preference, order.key(matching.held.head())), named));
                if free < limit {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            },
        );
        found.sort_by_key(|(order, _)| *order);
        let first = found.into_iter().take(limit);
        let named = first.map(|((preference, _), named)| (preference, named));
        Matches {
            named: named.collect(),
            contested,
        }
    }

    /// Reserves the first free version for the client, or all of them (R-4.3d). Versions
    /// that are reserved for others are offered again when their reservations end.
    fn reserve_found(
        &mut self,
        ctx: &mut Context,
        read: WaiterKey,
        mode: ReadMode,
        named: &[(Preference, (VersionId, ContentHash))],
    ) {
        let (count, until) = if mode.reserves_all() {
            (named.len(), self.next_round_at(ctx, &read.0.key, 0))
        } else {
            (1, ctx.now + ctx.options.reservation)
        };
        let free = named.iter().filter(|(p, _)| *p == Preference::Free);
        for (_, (id, _)) in free.take(count) {
            let is_timed = mode.reserves_all();
            self.reservations
                .reserve(id, read, ctx.now, until, is_timed);
        }
        let reserved = named.iter().filter(|(p, _)| *p == Preference::Reserved);
        for (_, (id, _)) in reserved {
            let ends = self
                .reservations
                .holder_of(id, ctx.now)
                .map_or(until, |(_, end)| end);
            self.reservations.note_wanted(id);
            self.offer_at(ctx, id, ends);
        }
    }
}

/// Returns the maximum number of versions in the reply to a read.
fn limit_of(read: &ReadRequest) -> usize {
    usize::from(read.candidates).clamp(1, read.mode.candidates_max())
}
