//! Finds signatures in messages.

use std::collections::BTreeSet;

use bts_core::crypto::sign::SignedBytes;
use bts_core::message::ReplyBody;
use bts_core::verified::Verifier;
use bts_tests::kit::parts::{self, Part};
use serde::Serialize;
use serde_json::Value;

/// Adds all signatures in a message. Nothing else in a message has this name.
pub(crate) fn collect(message: &impl Serialize, into: &mut BTreeSet<String>) {
    let value = serde_json::to_value(message).expect("messages have names and lists only");
    walk(&value, into);
}

fn walk(value: &Value, into: &mut BTreeSet<String>) {
    match value {
        Value::Array(values) => values.iter().for_each(|value| walk(value, into)),
        Value::Object(members) => {
            for (name, value) in members {
                match name == "signature" {
                    true => drop(into.insert(value.to_string())),
                    false => walk(value, into),
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// A signed entry that a client has received.
#[derive(Clone, Debug)]
pub(crate) struct Shown(SignedBytes);

impl Shown {
    /// Returns the signed entries in a reply.
    pub(crate) fn of(body: &ReplyBody) -> Vec<Self> {
        let mut shown = Vec::new();
        parts::of_reply(body, &mut |part| {
            if let Part::Entry(entry) = part {
                shown.push(Self(entry.clone()));
            }
        });
        shown
    }

    /// Returns whether the client has checked the entry before. `verifier` shares the client's memory of checked signatures.
    pub(crate) fn was_checked(&self, verifier: &Verifier) -> bool {
        let before = verifier.checks();
        let is_good = verifier.entry(self.0.clone()).is_ok();
        assert!(is_good, "nobody is faulty: {self:?}");
        verifier.checks() == before
    }

    pub(crate) fn signature(&self) -> [u8; 64] {
        self.0.seal.signature
    }
}
