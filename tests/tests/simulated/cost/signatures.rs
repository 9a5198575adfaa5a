//! Finds signatures in messages.

use std::collections::BTreeSet;

use bts_core::crypto::sign::SignedBytes;
use bts_core::message::ReplyBody;
use bts_core::verified::Verifier;
use bts_tests::kit::parts::{self, HasParts, Part};

/// Adds all signatures in a message.
pub(crate) fn collect(message: &(impl HasParts + Clone), into: &mut BTreeSet<[u8; 64]>) {
    let mut add = |signature| _ = into.insert(signature);
    parts::visit(message, &mut |part| match part {
        Part::Entry(signed) | Part::Take(signed) | Part::Promise(signed) => {
            add(signed.signature.of_root)
        }
        Part::Votes(batch) => add(batch.signature),
        Part::Decision(decision) => {
            let votes = decision.certificate.votes.iter();
            votes.for_each(|(_, signature)| add(signature.of_root));
        }
    });
}

/// A signed entry that a client has received.
#[derive(Clone, Debug)]
pub(crate) struct Shown(SignedBytes);

impl Shown {
    /// Returns the signed entries in a reply.
    pub(crate) fn of(body: &ReplyBody) -> Vec<Self> {
        let mut shown = Vec::new();
        parts::visit(body, &mut |part| {
            if let Part::Entry(entry) = part {
                shown.push(Self(entry.clone()));
            }
        });
        shown
    }

    /// Returns whether the client has checked the entry before. `verifier` shares the client's
    /// memory of checked signatures.
    pub(crate) fn was_checked(&self, verifier: &Verifier) -> bool {
        let before = verifier.checks();
        let is_good = verifier.entry(self.0.clone()).is_ok();
        assert!(is_good, "nobody is faulty: {self:?}");
        verifier.checks() == before
    }

    pub(crate) fn signature(&self) -> [u8; 64] {
        self.0.signature.of_root
    }
}
