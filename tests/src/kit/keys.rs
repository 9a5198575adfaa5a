//! The named keys, logs and TTLs of random runs.

use bts_core::expiry::Expiry;
use bts_core::ids::VersionId;
use bts_core::key;

use super::constants::shared;
use super::rng::Rng;

/// The names of two keys and of the log.
pub const NAMES: [&str; 3] = ["a", "b", LOG];
pub const LOG: &str = "log";

/// A TTL that lasts longer than any run.
pub const LONG_TTL_MS: u64 = 3_600_000;

/// Upper bound on the random wall-clock times at which replicas start and contents are written.
pub const WALL_CLOCK_MAX_MS: u64 = 3 * LONG_TTL_MS;

/// Returns version 0 of a key. Only the log uses `index`.
pub fn id(name: &str, index: u64) -> VersionId {
    match name {
        LOG => key::log_id(&shared(), name, index),
        _ => key::id(&shared(), name, 0),
    }
}

pub fn draw_expiry(rng: &mut Rng) -> Expiry {
    let ttls = [rng.below(20), rng.below(100), rng.below(600), LONG_TTL_MS];
    Expiry {
        ttl_ms: ttls[rng.index(ttls.len())],
        written_at_ms: rng.below(WALL_CLOCK_MAX_MS),
        parent: rng.chance(300).then(|| Box::new(draw_parent(rng))),
    }
}

/// Draws an early version of a key, which the workload may replace.
fn draw_parent(rng: &mut Rng) -> VersionId {
    id(rng.one_of(NAMES), 0).at(rng.below(3))
}
