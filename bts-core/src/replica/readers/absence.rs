//! The replica's part in the proof that nothing matches (R-4.2c, R-4.2d). Round 1 begins an absence check. Round 2 asks whether
//! a match has arrived since.

use super::{Readers, SessionState};
use crate::codec;
use crate::content::{Attributes, NewTuple};
use crate::ids::{AbsenceCheckId, ClientId, Lsn, RequestId, SpaceName, VersionId};
use crate::limits::{ABSENCE_CHECKS_PER_SESSION_MAX, WAITER_OVERHEAD_BYTES};
use crate::message::{ReadRequest, ReplyBody, Since};
use crate::replica::context::Context;
use crate::template::Template;

/// A template that matched nothing at a known instant. The client asks later whether anything has matched since.
#[derive(Clone, Debug)]
pub(super) struct AbsenceCheck {
    space: SpaceName,
    template: Template,
    /// Whether the client looks for versions to take.
    is_take: bool,
    /// The last record that was logged at that instant, or `None` once a match may have arrived.
    since: Option<Lsn>,
}

impl AbsenceCheck {
    pub(super) fn bytes(&self) -> usize {
        codec::encoded_len(&self.template) + WAITER_OVERHEAD_BYTES
    }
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

    /// Begins an absence check, and evicts the oldest ones of the session if necessary. Returns `None` if the check still does not
    /// fit, because waiters or other sessions use up the memory of the client key.
    fn begin_check(
        &mut self,
        client: &ClientId,
        check: AbsenceCheck,
        memory_limit: usize,
    ) -> Option<AbsenceCheckId> {
        let mut used = self.memory.of(&client.key) + check.bytes();
        let mut freed = 0;
        loop {
            let state = self.sessions.get_mut(client)?;
            let is_full =
                state.checks.len() >= ABSENCE_CHECKS_PER_SESSION_MAX || used > memory_limit;
            let Some((_, oldest)) = is_full.then(|| state.checks.pop_front()).flatten() else {
                break;
            };
            freed += oldest.bytes();
            used -= oldest.bytes();
        }
        let state = self.sessions.get_mut(client)?;
        let fits = used <= memory_limit;
        if fits {
            self.memory.add(client.key, check.bytes());
            self.next_check = self.next_check.wrapping_add(1);
            let id = AbsenceCheckId(self.next_check);
            state.checks.push_back((id, check));
        }
        self.memory.release(&client.key, freed);
        fits.then_some(AbsenceCheckId(self.next_check))
    }

    fn check_of(&self, client: &ClientId, id: AbsenceCheckId) -> Option<&AbsenceCheck> {
        let state = self.sessions.get(client)?;
        state
            .checks
            .get(state.index_of(id)?)
            .map(|(_, check)| check)
    }

    fn check_mut(&mut self, client: &ClientId, id: AbsenceCheckId) -> Option<&mut AbsenceCheck> {
        let state = self.sessions.get_mut(client)?;
        let index = state.index_of(id)?;
        state.checks.get_mut(index).map(|(_, check)| check)
    }

    /// Advances an absence check to the record `since`, so that the replica does not examine earlier arrivals again. `None` marks
    /// the check as failed.
    fn advance_check(&mut self, client: &ClientId, id: AbsenceCheckId, since: Option<Lsn>) {
        if let Some(check) = self.check_mut(client, id) {
            check.since = since;
        }
    }
}

impl SessionState {
    fn index_of(&self, check: AbsenceCheckId) -> Option<usize> {
        self.checks.binary_search_by_key(&check, |(id, _)| *id).ok()
    }
}

/// Returns an undecided swap whose replacement matches. Ignores instances in which this replica first voted or promised after
/// `until`.
pub(super) fn undecided_swap(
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
