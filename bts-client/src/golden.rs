//! Reads `golden.txt`, which has the stored forms that the archives in `tests/frozen` may lack.
//! JSON names and variant numbers are derived from the Rust types, so a mere renaming or reordering
//! would break the promises of docs/compatibility.md.

use bts_core::codec;
use bts_core::state::State;
use data_encoding::HEXLOWER;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Returns the text of the line with this name.
pub(crate) fn text(name: &str) -> &'static str {
    let mut lines = include_str!("golden.txt").lines();
    let line = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.expect("golden.txt has this line")
}

pub(crate) fn bytes(name: &str) -> Vec<u8> {
    HEXLOWER.decode(text(name).as_bytes()).expect("hex digits")
}

/// Decodes a binary line, and checks that it round-trips exactly.
pub(crate) fn decode<T: Serialize + DeserializeOwned>(name: &str) -> T {
    let value = codec::decode_payload(&bytes(name)).expect("a stored form");
    assert_eq!(codec::encode(&value), bytes(name), "{name}");
    value
}

#[test]
fn frozen_states_are_kept() {
    let note = || vec![9].into();
    let states = [
        State::Free,
        State::Anonymous { deliveries: 2 },
        State::Claimed { deliveries: 3 },
        State::Committed(note()),
        State::Unfinished(note()),
        State::Staged { ttl_ms: Some(4) },
    ];
    assert_eq!(decode::<[State; 6]>("states"), states);
}
