//! The replica's part in the two-round proof that nothing matches (R-4.2c, R-4.2d). Round 1 begins
//! an *absence check*. Round 2 asks whether a match has arrived since.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::Readers;
use super::admission::waiting_limit;
use super::journal::Journal;
use crate::content::{Attributes, TakeRequest};
use crate::ids::{
    AbsenceCheckId, ClientId, Lsn, PublicKey, RequestId, Session, SpaceName, VersionId,
};
use crate::message::{ReadRequest, ReplyBody, Since};
use crate::replica::collections::Usage;
use crate::replica::context::Context;
use crate::replica::quota::charge_of_template;
use crate::template::{Provenance, Template};
use crate::verified::Verified;

/// Maximum number of undecided swaps examined for a new waiter, because a malicious client can keep
/// many open.
const EXPEDITE_SCAN_MAX: usize = 32;

/// The absence checks of all clients, with FIFO eviction, because clients never release a check.
/// Checks use the memory that the waiters of their client key leave free, which is at least a fixed
/// share. A new check or waiter evicts the oldest checks of the client key.
#[derive(Debug, Default)]
pub(super) struct AbsenceChecks {
    all: BTreeMap<(PublicKey, AbsenceCheckId), AbsenceCheck>,
    memory: Usage<PublicKey>,
    last: u64,
}

/// A template that matched nothing at a known instant. The client asks later whether anything has
/// matched since.
#[derive(Debug)]
struct AbsenceCheck {
    session: Session,
    space: SpaceName,
    template: Template,
    /// Whether the client looks for versions to take.
    is_take: bool,
    /// The last record that was logged at that instant, or `None` once a match may have arrived.
    since: Option<Lsn>,
}

impl Readers {
    /// Begins an absence check, and tells the client that nothing matches (R-4.2c, round 1).
    pub(super) fn answer_empty(
        &mut self,
        ctx: &mut Context,
        from: ClientId,
        request: RequestId,
        read: ReadRequest,
    ) {
        let check = AbsenceCheck {
            session: from.session,
            space: read.space,
            template: read.template,
            is_take: read.mode.is_take(),
            since: Some(ctx.kernel.last_lsn()),
        };
        let check = self
            .checks
            .begin(from.key, check, self.free_bytes_for_checks(ctx, &from.key));
        if check.is_none() {
            let limit = ctx.options.limits.waiting_bytes_per_client;
            return ctx.refuse(from, request, waiting_limit(limit));
        }
        let candidates = Vec::new();
        ctx.reply(from, request, ReplyBody::Found { candidates, check });
    }

    /// Tells the client whether nothing has matched since the absence check began (R-4.2c, round
    /// 2).
    pub(in crate::replica) fn on_still_empty(
        &mut self,
        ctx: &mut Context,
        from: ClientId,
        request: RequestId,
        check: AbsenceCheckId,
        nonce: u64,
    ) {
        let known = self.checks.all.get_mut(&(from.key, check));
        let since = match known.filter(|known| known.session == from.session) {
            None => Since::UnknownCheck,
            Some(known) => known.advance(ctx, &self.journal, &from),
        };
        let body = ReplyBody::EmptySince {
            nonce,
            check,
            since,
        };
        ctx.reply(from, request, body);
    }

    /// Returns the bytes that the waiters of a client key leave free for its absence checks.
    pub(super) fn free_bytes_for_checks(&self, ctx: &Context, key: &PublicKey) -> usize {
        let limit = ctx.options.limits.waiting_bytes_per_client;
        limit.saturating_sub(self.memory.of(key))
    }
}

impl AbsenceCheck {
    /// Returns whether a match may have arrived. If not, advances the check, so that earlier
    /// arrivals are not examined again.
    fn advance(&mut self, ctx: &Context, journal: &Journal, client: &ClientId) -> Since {
        let policy = ctx.options.configuration.policy();
        let (space, template, is_take) = (&self.space, &self.template, self.is_take);
        let sees =
            |attributes: Option<&Attributes>| policy.may(&client.key, space, attributes, is_take);
        let now = ctx.kernel.last_lsn();
        let was_empty = self
            .since
            .is_some_and(|since| journal.was_empty_since(since, space, template, sees))
            && undecided_swap(ctx, client, space, template, is_take, now).is_none();
        self.since = was_empty.then_some(now);
        if was_empty {
            Since::Nothing
        } else {
            Since::MaybeMatched
        }
    }
}

impl AbsenceChecks {
    /// Creates an empty list. The first check gets the number after `last`.
    pub(super) fn after(last: u64) -> Self {
        Self {
            last,
            ..Self::default()
        }
    }

    /// Returns the bytes that the checks of a client key use.
    pub(super) fn charged_to(&self, key: &PublicKey) -> usize {
        self.memory.of(key)
    }

    /// Adds a check, unless it needs more than `room`, the bytes for all checks of the client key.
    fn begin(
        &mut self,
        key: PublicKey,
        check: AbsenceCheck,
        room: usize,
    ) -> Option<AbsenceCheckId> {
        let bytes = charge_of_template(&check.template);
        self.shrink_to(key, room.checked_sub(bytes)?);
        self.memory.add(key, bytes);
        self.last = self.last.wrapping_add(1);
        self.all.insert((key, AbsenceCheckId(self.last)), check);
        Some(AbsenceCheckId(self.last))
    }

    /// Evicts the oldest checks of a client key until the others use at most `room` bytes.
    pub(super) fn shrink_to(&mut self, key: PublicKey, room: usize) {
        while self.memory.of(&key) > room
            && let Some((&oldest, _)) = self.all.range(all_of(key)).next()
        {
            self.remove(oldest);
        }
    }

    pub(super) fn drop_session(&mut self, client: ClientId) {
        let of_key = self.all.range(all_of(client.key));
        let of_session = of_key.filter(|(_, check)| check.session == client.session);
        let ids: Vec<_> = of_session.map(|(id, _)| *id).collect();
        ids.into_iter().for_each(|id| self.remove(id));
    }

    fn remove(&mut self, id: (PublicKey, AbsenceCheckId)) {
        if let Some(check) = self.all.remove(&id) {
            self.memory
                .release(&id.0, charge_of_template(&check.template));
        }
    }
}

fn all_of(key: PublicKey) -> RangeInclusive<(PublicKey, AbsenceCheckId)> {
    (key, AbsenceCheckId(0))..=(key, AbsenceCheckId(u64::MAX))
}

/// Sends the votes for an undecided swap at once, if a new waiter matches its replacement.
pub(super) fn expedite_swap(
    ctx: &mut Context,
    client: &ClientId,
    space: &SpaceName,
    template: &Template,
    is_take: bool,
) {
    let swaps = ctx.state().undecided_swaps(space, ctx.kernel.last_lsn());
    let swaps = swaps.take(EXPEDITE_SCAN_MAX);
    if let Some(id) = first_match(ctx, client, template, is_take, swaps) {
        ctx.mark_urgent(&id);
    }
}

/// Returns an undecided swap whose replacement matches. Ignores instances in which this replica
/// first voted or promised after `until`.
pub(super) fn undecided_swap(
    ctx: &Context,
    client: &ClientId,
    space: &SpaceName,
    template: &Template,
    is_take: bool,
    until: Lsn,
) -> Option<VersionId> {
    let swaps = ctx.state().undecided_swaps(space, until);
    first_match(ctx, client, template, is_take, swaps)
}

fn first_match<'a>(
    ctx: &Context,
    client: &ClientId,
    template: &Template,
    is_take: bool,
    mut swaps: impl Iterator<Item = &'a Verified<TakeRequest>>,
) -> Option<VersionId> {
    let policy = ctx.options.configuration.policy();
    let matches = |swap: &TakeRequest| {
        swap.replacement.as_ref().is_some_and(|replacement| {
            let attributes = replacement.attributes.as_ref();
            let from = Provenance::new(swap.id.next(), swap.client, attributes);
            template.selects(&replacement.tuple, &from)
                && policy.may(&client.key, swap.id.space(), attributes, is_take)
        })
    };
    let swap = swaps.find(|swap| matches(swap));
    swap.map(|swap| swap.id.clone())
}
