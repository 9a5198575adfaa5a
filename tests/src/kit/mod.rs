//! The building blocks that the simulator, the adversaries and the other tools share. This module
//! imports none of these tools.

pub mod constants;
pub mod keys;
pub mod machine;
pub mod messages;
pub mod node;
pub mod parts;
pub mod rng;
pub mod runs;
pub mod tuples;

/// Returns the size of a check. `cargo test` runs the short form, and `cargo test --release` the
/// long one.
pub const fn short_or_long<T: Copy>(short: T, long: T) -> T {
    if cfg!(debug_assertions) { short } else { long }
}
