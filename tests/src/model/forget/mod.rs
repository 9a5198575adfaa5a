//! The rules for forgetting of docs/generations.md. These models run no code of bts-core.
//! They take agreement for granted, which [`instance`](super::instance) checks.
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
