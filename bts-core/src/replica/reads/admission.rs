//! Admission control for reads: checks the client's permissions, and the limits on its waiters.

use super::Readers;
use super::index::Viewer;
use super::waiters::{Waiter, WaiterKind};
use crate::ids::{ClientId, RequestId, SpaceName};
use crate::limits::WAITING_SHAPES_PER_CLIENT_MAX;
use crate::message::Refused;
use crate::replica::context::Context;
use crate::replica::quota::charge_of_template;
use crate::template::Template;
use crate::tuple::TupleError;

/// Waiters leave this fraction of the limit of their client key to absence checks.
const CHECKS_FRACTION: usize = 8;
/// The waiters of a session may use this many times the bytes that their client key has left, so
/// that each further session finds free bytes (the dynamic threshold of Choudhury and Hahne, 1998).
const SESSION_FACTOR: usize = 7;

impl Readers {
    /// Checks the template, and whether the policy lets the client read the space, or take from it.
    pub(super) fn admit(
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
            Refused::Forbidden(format!("no permission to {what} space {space}"))
        })
    }

    /// Returns a refusal if this waiter would exceed a limit.
    pub(super) fn check_waiter_limits(
        &self,
        ctx: &Context,
        from: ClientId,
        request: RequestId,
        space: &SpaceName,
        template: &Template,
        kind: WaiterKind,
    ) -> Option<Refused> {
        let waiters = &self.waiters;
        let limit = ctx.options.limits.waiting_bytes_per_client;
        let before = waiters.get(&(from, request)).map_or(0, Waiter::bytes);
        let added = charge_of_template(template).saturating_sub(before);
        let of_session = self.memory_of_sessions.of(&from);
        let left = (limit - limit / CHECKS_FRACTION).checked_sub(self.memory.of(&from.key) + added);
        let fits = left.is_some_and(|left| of_session <= left.saturating_mul(SESSION_FACTOR));
        if added > 0 && !fits {
            return Some(waiting_limit(limit));
        }
        let is_allowed = waiters.allows_shape(&from.key, space, template, kind);
        (!is_allowed).then(|| {
            let why = "the blocked operations of each client key may use at most";
            Refused::Limit(format!(
                "{why} {WAITING_SHAPES_PER_CLIENT_MAX} template shapes"
            ))
        })
    }
}

/// Returns the refusal of a waiter or an absence check that does not fit into this limit.
pub(super) fn waiting_limit(limit: usize) -> Refused {
    Refused::Limit(format!(
        "too many blocked operations: those of each client key may use at most {limit} bytes \
         (the setting `waiting_bytes_per_client` of the replicas)"
    ))
}
