//! Contention avoidance for ranked takes. The *spread* is the number of ranked matches
//! among which a take of one template chooses.
//!
//! Without contention, a client takes ranked versions in their exact order. Competing clients would
//! all choose the first version, so each client widens its spread whenever it loses.

use std::collections::BTreeMap;

use crate::client::demands::Query;
use crate::limits::SPREAD_MAX;
use crate::time::{Span, Time};

/// The factor by which a lost take widens the spread.
const GROWTH: u16 = 8;
/// The spread halves after this many wins.
const HALVES_AFTER_WINS: u32 = 64;
/// The spread also halves after this time, so that a client with slow work soon returns to the
/// exact order.
const HALVES_AFTER: Span = Span::from_millis(1000);

/// The spreads of the templates for which the client has recently lost.
#[derive(Debug, Default)]
pub(in crate::client) struct Spreads(BTreeMap<Query, Spread>);

#[derive(Debug, Default)]
struct Spread {
    /// The size after the last loss, and the time of that loss.
    widened: Option<(u16, Time)>,
    /// The wins since then.
    wins: u32,
}

impl Spreads {
    /// Returns the spread for the next read of a take.
    pub(in crate::client) fn size(&self, query: &Query, now: Time) -> u16 {
        self.0.get(query).map_or(1, |spread| spread.size(now))
    }

    /// Notes that the client has competed for `count` ranked versions, and has lost.
    pub(in crate::client) fn widen(&mut self, query: &Query, now: Time, count: usize) {
        self.0.retain(|_, spread| spread.size(now) > 1);
        self.0.entry(query.clone()).or_default().on_lost(now, count);
    }

    pub(in crate::client) fn on_won(&mut self, query: &Query) {
        if let Some(spread) = self.0.get_mut(query) {
            spread.on_won();
        }
    }
}

impl Spread {
    fn size(&self, now: Time) -> u16 {
        let Some((size, at)) = self.widened else {
            return 1;
        };
        let by_time = now.since(at).as_micros() / HALVES_AFTER.as_micros();
        let halvings = by_time.max((self.wins / HALVES_AFTER_WINS).into());
        (size >> halvings.min(15)).max(1)
    }

    fn on_won(&mut self) {
        self.wins = self.wins.saturating_add(1);
    }

    /// Notes that the client has lost a competition for `count` versions.
    fn on_lost(&mut self, now: Time, count: usize) {
        let wanted = count.min(SPREAD_MAX.into()) as u16;
        let size = (self.size(now).max(wanted) * GROWTH).min(SPREAD_MAX);
        (self.widened, self.wins) = (Some((size, now)), 0);
    }
}
