//! Reads: the versions that match, and the two rounds of the proof that none does (R-4.2 to R-4.2d, R-4.3, R-4.4).

use std::ops::ControlFlow;

use super::waiters::{Waiter, WaiterKind};
use super::{AbsenceCheck, Readers};
use crate::codec;
use crate::content::{Attributes, NewTuple};
use crate::counters;
use crate::hash::Digest;
use crate::ids::{AbsenceCheckId, ClientId, ContentHash, Lsn, RequestId, SpaceName, VersionId};
use crate::limits::{CANDIDATES_MAX, NOTIFICATIONS_PER_WAITER_MAX, WAITING_SHAPES_PER_CLIENT_MAX};
use crate::message::{
    Candidate, ClientBody, ReadRequest, Refused, ReplyBody, Since, VersionStatus,
};
use crate::replica::context::{Context, Deferred, Need, PageRequest};
use crate::replica::derived::index::Viewer;
use crate::replica::kernel::MatchReply;
use crate::template::Template;
use crate::tuple::TupleError;

/// The order of versions in a reply. Those that are reserved for another client come last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Preference {
    Free,
    Reserved,
}

/// The versions that match a read.
#[derive(Debug, Default)]
struct Matches {
    /// Uncontested versions, in the order of the reply.
    named: Vec<(Preference, (VersionId, ContentHash))>,
    /// A contested version, which may be taken already.
    contested: Option<VersionId>,
}

impl Readers {
    /// Replies with the uncontested versions that match. Registers an `rd` or `in` as a waiter. If an `rdp` or `inp` finds
    /// no such version, begins an absence check. Defers the request instead if a contested version or the replacement of an
    /// undecided swap matches (R-4.2d).
    pub(in crate::replica) fn on_read(
        &mut self,
        ctx: &mut Context,
        from: ClientId,
        request: RequestId,
        viewer: &Viewer,
        read: ReadRequest,
    ) {
        let Matches { named, contested } = self.matches(ctx, &from, viewer, &read);
        if read.mode.is_take() {
            self.reserve_first(ctx, &from, &named);
        }
        let full = read.full == ctx.options.id;
        if named.is_empty() && !read.mode.waits() {
            let sought = (&read.space, &read.template, read.mode.is_take());
            let swap = || undecided_swap(ctx, &from, sought, ctx.kernel.last_lsn());
            return match contested.or_else(swap) {
                Some(id) => {
                    let again = Deferred::Client(from, request, ClientBody::Read(read));
                    ctx.count(counters::READ_DEFERRED);
                    ctx.defer(&id, Need::Votes, again);
                }
                None => self.answer_empty(ctx, from, request, read),
            };
        }
        let candidates = self.candidates(ctx, &from, named.into_iter().map(|(_, c)| c), full);
        let mode = read.mode;
        if mode.waits() {
            let waiter = Waiter {
                space: read.space,
                template: read.template,
                kind: WaiterKind::of(mode),
                full,
                credit: NOTIFICATIONS_PER_WAITER_MAX,
            };
            self.add_waiter((from, request), waiter);
        }
        ctx.kernel
            .send_matches((from, request), mode, MatchReply::Found(candidates));
    }

    /// Begins an absence check, and tells the client that nothing matches (R-4.2c, round 1).
    fn answer_empty(
        &mut self,
        ctx: &mut Context,
        from: ClientId,
        request: RequestId,
        read: ReadRequest,
    ) {
        let check = AbsenceCheck {
            space: read.space,
            template: read.template,
            is_take: read.mode.is_take(),
            since: Some(ctx.kernel.last_lsn()),
        };
        let limit = ctx.options.limits.waiting_bytes_per_client;
        // Without an absence check, the client has to ask again.
        let check = self.begin_check(&from, check, limit);
        let candidates = Vec::new();
        ctx.reply(from, request, ReplyBody::Found { candidates, check });
    }

    /// Tells the client whether nothing has matched since the absence check began (R-4.2c, round 2).
    pub(in crate::replica) fn on_still_empty(
        &mut self,
        ctx: &mut Context,
        from: ClientId,
        request: RequestId,
        check: AbsenceCheckId,
        nonce: u64,
    ) {
        let known = self.check_of(&from, check).cloned();
        let since = match known {
            None => Since::UnknownCheck,
            Some(known) if !self.was_empty_since(ctx, &from, &known) => {
                self.advance_check(&from, check, None);
                Since::MaybeMatched
            }
            Some(_) => {
                let instant = Some(ctx.kernel.last_lsn());
                self.advance_check(&from, check, instant);
                Since::Nothing
            }
        };
        let body = ReplyBody::EmptySince {
            nonce,
            check,
            since,
        };
        ctx.reply(from, request, body);
    }

    fn was_empty_since(&self, ctx: &Context, client: &ClientId, check: &AbsenceCheck) -> bool {
        let policy = ctx.options.configuration.policy();
        let (space, template) = (&check.space, &check.template);
        let sees = |attributes: Option<&Attributes>| {
            policy.may(&client.key, space, attributes, check.is_take)
        };
        let journal = &ctx.derived.journal;
        let sought = (space, template, check.is_take);
        check
            .since
            .is_some_and(|since| journal.was_empty_since(since, space, template, sees))
            && undecided_swap(ctx, client, sought, ctx.kernel.last_lsn()).is_none()
    }

    /// Sends one page of all versions that match. The page waits for undecided swaps whose replacements match, if this
    /// replica voted for them before the request arrived. The client of such a swap may already know that it has won.
    pub(in crate::replica) fn on_list(
        &mut self,
        ctx: &mut Context,
        from: ClientId,
        request: RequestId,
        viewer: &Viewer,
        listing: PageRequest,
    ) {
        let (space, template, after) = (&listing.space, &listing.template, listing.after);
        let swap = undecided_swap(ctx, &from, (space, template, false), listing.arrived);
        if let Some(id) = swap {
            ctx.count(counters::READ_DEFERRED);
            return ctx.defer(&id, Need::Votes, Deferred::List(from, request, listing));
        }
        let (entries_max, bytes_max) = {
            let limits = &ctx.options.limits;
            (limits.page_entries, limits.reply_bytes)
        };
        let page = ctx
            .derived
            .indexes
            .page(space, template, viewer, after, entries_max);
        let is_last = page.len() < entries_max;
        let mut next = None;
        let mut bytes = 0;
        let mut candidates = Vec::new();
        for (id_hash, id, hash) in page {
            if bytes > bytes_max {
                break;
            }
            next = Some(id_hash);
            let described = self.candidates(ctx, &from, [(id, hash)].into_iter(), true);
            bytes += described.iter().map(codec::encoded_len).sum::<usize>();
            candidates.extend(described);
        }
        let next = next.filter(|_| !is_last || bytes > bytes_max);
        ctx.reply(from, request, ReplyBody::Page { candidates, next });
    }

    /// Converts versions to the candidates of a reply. With `full`, contents are included until `reply_bytes` is reached.
    pub(in crate::replica) fn candidates(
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

    /// Returns the status of a version. It lists `content` first, if this replica holds it.
    pub(in crate::replica) fn status(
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
        let reserved = self.reserved_for(id, ctx.now);
        VersionStatus {
            contents: contents.collect(),
            is_contested: ctx.state().is_contested(id),
            is_reserved: reserved.is_some_and(|(client, _)| client != asker),
        }
    }

    /// Checks the template, and whether the policy lets the client read the space, or take from it.
    pub(in crate::replica) fn admit(
        &self,
        ctx: &Context,
        from: &ClientId,
        space: &SpaceName,
        template: &Template,
        is_take: bool,
    ) -> Result<Viewer, Refused> {
        let malformed = |error: TupleError| Refused::Malformed(error.to_string());
        template.check().map_err(malformed)?;
        let policy = ctx.options.configuration.policy();
        Viewer::admit(policy, from.key, space, is_take).ok_or_else(|| {
            let what = if is_take { "take from" } else { "read" };
            Refused::Forbidden(format!("no right to {what} space {space}"))
        })
    }

    /// Checks a read. If it waits for matches, also checks that it may be registered.
    pub(in crate::replica) fn admit_read(
        &self,
        ctx: &Context,
        from: &ClientId,
        request: RequestId,
        read: &ReadRequest,
    ) -> Result<Viewer, Refused> {
        let viewer = self.admit(ctx, from, &read.space, &read.template, read.mode.is_take())?;
        if !read.mode.waits() {
            return Ok(viewer);
        }
        let kind = WaiterKind::of(read.mode);
        self.check_waiter_limits(ctx, (*from, request), &read.space, &read.template, kind)
            .map_or(Ok(viewer), Err)
    }

    /// Returns a refusal if this waiter would exceed a limit.
    pub(super) fn check_waiter_limits(
        &self,
        ctx: &Context,
        (from, request): (ClientId, RequestId),
        space: &SpaceName,
        template: &Template,
        kind: WaiterKind,
    ) -> Option<Refused> {
        let waiters = &self.waiters;
        let limit = ctx.options.limits.waiting_bytes_per_client;
        let before = waiters.get(&(from, request)).map_or(0, Waiter::bytes);
        let after = Waiter::bytes_with(template);
        let others = self.memory.of(&from.key) - before;
        if after > before && others + after > limit {
            let why =
                format!("the blocked operations of each client key may use at most {limit} bytes");
            return Some(Refused::Limit(why));
        }
        let is_allowed = waiters.allows_shape(&from.key, space, template, kind);
        (!is_allowed).then(|| {
            let why = "the blocked operations of each client key may use at most";
            Refused::Limit(format!(
                "{why} {WAITING_SHAPES_PER_CLIENT_MAX} template shapes"
            ))
        })
    }

    /// Finds versions that match. Includes reserved ones only if there are too few free ones.
    fn matches(
        &self,
        ctx: &mut Context,
        from: &ClientId,
        viewer: &Viewer,
        read: &ReadRequest,
    ) -> Matches {
        let mut start = Digest([0; 32]);
        start.0[..8].copy_from_slice(&read.start.to_be_bytes());
        let limit = usize::from(read.candidates).clamp(1, CANDIDATES_MAX);
        let is_take = read.mode.is_take();
        let now = ctx.now;
        let (mut found, mut free) = (Matches::default(), 0);
        ctx.derived.indexes.visit_matches(
            ctx.kernel.state(),
            (&read.space, &read.template),
            viewer,
            start,
            ctx.options.limits.scanned_entries,
            |matching| {
                if matching.is_contested {
                    found.contested.get_or_insert(matching.id);
                    return ControlFlow::Continue(());
                }
                let reserved = match is_take {
                    true => self.reserved_for(&matching.id, now),
                    false => None,
                };
                let preference = match reserved.is_some_and(|(client, _)| client != *from) {
                    true => Preference::Reserved,
                    false => Preference::Free,
                };
                free += usize::from(preference == Preference::Free);
                let named = (matching.id, matching.held.hash());
                found.named.push((preference, named));
                match free < limit {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                }
            },
        );
        found.named.sort_by_key(|(preference, _)| *preference);
        found.named.truncate(limit);
        found
    }

    /// Reserves the first free version for the client. Versions that are reserved for others are offered again when their
    /// reservations end.
    fn reserve_first(
        &mut self,
        ctx: &mut Context,
        from: &ClientId,
        named: &[(Preference, (VersionId, ContentHash))],
    ) {
        let until = ctx.now + ctx.options.reservation;
        if let Some((Preference::Free, (id, _))) = named.first() {
            self.reserve(id, *from, ctx.now, until);
        }
        let reserved = named.iter().filter(|(p, _)| *p == Preference::Reserved);
        for (_, (id, _)) in reserved {
            let ends = self.reserved_for(id, ctx.now).map_or(until, |(_, end)| end);
            self.note_wanted(id);
            self.offer_at(ctx, id, ends);
        }
    }
}

/// Returns an undecided swap whose replacement matches. Ignores instances in which this replica first voted or promised after
/// `until`.
fn undecided_swap(
    ctx: &Context,
    client: &ClientId,
    (space, template, is_take): (&SpaceName, &Template, bool),
    until: Lsn,
) -> Option<VersionId> {
    let policy = ctx.options.configuration.policy();
    let matches = |replacement: &NewTuple| {
        template.matches(&replacement.tuple)
            && policy.may(&client.key, space, replacement.attributes.as_ref(), is_take)
    };
    let mut swaps = ctx.state().undecided_swaps(space, until);
    let swap = swaps.find(|swap| swap.replacement.as_ref().is_some_and(matches));
    swap.map(|swap| swap.id.clone())
}
