//! The rules for forgetting that docs/generations.md proposes. bts-core does not implement them yet, so these models run none of
//! its code. They take agreement for granted, which [`instance`](super::instance) checks.
//!
//! * [`entry`]: an entry is written, taken and forgotten
//! * [`key`]: a key is written, deleted and forgotten
//!
//! In both, a faulty replica may replay every signed message at any time, and the client may sleep through any changes.

pub mod entry;
pub mod key;

/// Returns whether replicas still accept a message that was signed `age` changes ago.
fn is_recent(age: u8) -> bool {
    age < 2
}
