//! Checks that the wide mode creates every kind of message, even if the adversaries know nothing
//! but their private keys.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;

use bts_core::ids::{ReplicaId, Session};
use bts_test_signing::{Keys, key};
use serde::de::DeserializeOwned;

use super::super::forge::{ClientForge, ReplicaForge};
use super::{Adversaries, RandomMessages, Rng};

#[test]
fn random_messages_include_every_variant() {
    assert_every_variant(|random| random.request());
    assert_every_variant(|random| random.reply());
    assert_every_variant(|random| random.peer_message());
    assert_every_variant(|random| Some(random.refusal()));
    assert_every_variant(|random| Some(random.since()));
}

/// Fuzzing once found that the byte 255 caused an overflow here.
#[test]
fn random_alteration_changes_a_byte_for_every_input() {
    let adversaries = adversaries();
    for input in 0..=u8::MAX {
        let mut bytes = [0; 4];
        RandomMessages::wide(&adversaries, &mut Rng::from_input(&[input; 2])).alter(&mut bytes);
        assert_ne!(bytes, [0; 4], "{input}");
    }
}

/// Asserts that `create` returns each variant of an enum for some input, and never `None`.
fn assert_every_variant<T: Debug + DeserializeOwned>(
    create: fn(&mut RandomMessages<'_>) -> Option<T>,
) {
    // The error for an unknown variant lists all variants in backquotes, so the test also demands
    // those that are added later.
    let error = serde_json::from_str::<T>(r#""?""#).expect_err("no variant has this name");
    let error = error.to_string();
    let all: BTreeSet<_> = error
        .split('`')
        .skip(3)
        .step_by(2)
        .map(String::from)
        .collect();
    let (adversaries, mut inputs) = (adversaries(), Rng::new(1));
    let variant = |_| {
        let input: Vec<_> = (0..8).flat_map(|_| inputs.bytes()).collect();
        let mut rng = Rng::from_input(&input);
        let value = create(&mut RandomMessages::wide(&adversaries, &mut rng));
        let text = format!("{:?}", value.expect("the wide mode invents missing parts"));
        text.chars()
            .take_while(char::is_ascii_alphanumeric)
            .collect()
    };
    assert_eq!((0..500).map(variant).collect::<BTreeSet<String>>(), all);
}

/// Returns adversaries that have the private keys of one replica and one client.
fn adversaries() -> Adversaries {
    let configuration = Keys::of_four().configuration;
    let adversaries = Adversaries::new(Arc::clone(&configuration));
    adversaries.knowledge().replicas =
        vec![ReplicaForge::new(&configuration, ReplicaId(0), key(0))];
    adversaries.knowledge().clients = vec![ClientForge::new(&configuration, key(4), Session(1))];
    adversaries
}
