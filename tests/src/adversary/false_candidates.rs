//! Invented and garbled candidates, for the replies of a [liar](super::liar) to reads and listings.

use bts_core::codec;
use bts_core::content::{Content, EntryPayload};
use bts_core::message::{Candidate, Disclosed};

use super::liar_context::LiarContext;
use crate::kit::messages::uncontested;

/// Returns any known version as a candidate, even if it was removed.
pub(super) fn invent(context: &mut LiarContext) -> Option<Candidate> {
    let (id, hash, content) = context.adversaries.some_content(&mut context.rng)?;
    let full = context.rng.chance(700).then_some(content);
    Some(uncontested(id, hash, full))
}

/// Changes the tuple under a signature, or the hash.
pub(super) fn garble_candidate(context: &mut LiarContext, candidate: &mut Candidate) {
    match &mut candidate.full {
        Some(Disclosed(Content::Signed(signed))) => {
            if let Ok(mut entry) = codec::decode_payload::<EntryPayload>(&signed.payload) {
                if let Some(field) = entry.tuple.0.last_mut() {
                    *field = context.rng.below(1000).into();
                }
                signed.payload = codec::encode(&entry);
            }
        }
        _ => context.rng.flip(&mut candidate.hash.0.0),
    }
}
