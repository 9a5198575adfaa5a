//! Withholds and forges the contents of listings (R-4.6b, R-4.6c). Every [liar](super::liar) does
//! this, in addition to its other misbehaviors.

use bts_core::content::Content;
use bts_core::message::{Candidate, Disclosed, ReplyBody, Summary};
use bts_core::rank::Rank;

use super::false_candidates::{garble_candidate, invent};
use super::liar_context::LiarContext;

/// Changes some of the versions in a page.
pub(super) fn falsify_listing(context: &mut LiarContext, page: &mut ReplyBody) {
    match page {
        ReplyBody::Page { candidates, .. } => {
            candidates.retain(|_| !context.rng.once_in(8));
            for candidate in candidates {
                falsify_content(context, candidate);
            }
        }
        ReplyBody::Summaries { summaries, .. } => {
            summaries.retain(|_| !context.rng.once_in(8));
            summaries.extend(invent(context).map(summary_of));
            for summary in summaries {
                falsify_summary(context, summary);
            }
        }
        _ => {}
    }
}

/// Returns the summary of a candidate, without a rank and an outline.
pub(super) fn summary_of(candidate: Candidate) -> Summary {
    Summary {
        id: candidate.id,
        hash: candidate.hash,
        status: candidate.status,
        rank: None,
        outline: None,
    }
}

fn falsify_content(context: &mut LiarContext, candidate: &mut Candidate) {
    match (context.rng.below(5), &mut candidate.full) {
        (0, full) => *full = None,
        (1, _) => garble_candidate(context, candidate),
        // The hash does not cover the proof.
        (2, Some(Disclosed(Content::Signed(entry)))) => {
            context.rng.flip(&mut entry.signature.of_root);
        }
        (2, Some(Disclosed(Content::Replacement(decision)))) => {
            decision.certificate.votes.truncate(1);
        }
        _ => {}
    }
}

fn falsify_summary(context: &mut LiarContext, summary: &mut Summary) {
    match (context.rng.below(6), &mut summary.outline) {
        (0, _) => context.rng.flip(&mut summary.hash.0.0),
        (1, _) => summary.rank = Some(Rank { tier: 0, place: 0 }),
        (2, outline) => *outline = None,
        (3, Some(Disclosed(outline))) => context.rng.flip(&mut outline.signer.0),
        (4, Some(Disclosed(outline))) => outline.first_fields.0.fill("forged".into()),
        _ => {}
    }
}
