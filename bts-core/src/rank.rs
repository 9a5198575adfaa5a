//! Ranks, which order the matches of a template.

use serde::{Deserialize, Serialize};

/// The place of a content among the matches of a template. Lower ranks come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Rank {
    /// At most [`Rank::TIER_MAX`].
    pub tier: u8,
    /// The order within a tier, at most [`Rank::PLACE_MAX`]. Competing takes keep this order only roughly.
    pub place: u64,
}

impl Rank {
    pub const TIER_MAX: u8 = 7;
    pub const PLACE_MAX: u64 = (1 << 48) - 1;
}
