//! Tests of the last watermark of a closing client.

use bts_core::client::{Op, Outcome};
use bts_core::ids::TakeNumber;
use bts_core::message::{ClientBody, ReplyBody};

use crate::harness::Harness;

#[test]
fn sessions_r64_last_watermark_needs_q_acknowledgements() {
    let mut harness = Harness::of_four();
    harness.invoke(Op::Settle);
    let sent = harness.sent();
    assert_eq!(sent.len(), 4);
    assert!(sent.iter().all(|sent| sent.body == ClientBody::Settle));
    harness.replies([0, 0, 3], sent[0].request, &ReplyBody::Ack);
    harness.assert_pending();
    harness.reply(1, sent[0].request, ReplyBody::Ack);
    assert_eq!(harness.outcome(), Outcome::Settled);
}

/// Otherwise replicas could collect the decision and answer `Removed`, and the winner would believe
/// that it has lost.
#[test]
fn sessions_a5_last_watermark_covers_only_known_outcomes() {
    let (mut harness, _, request) = Harness::taking();
    assert_eq!(harness.settled_below(), TakeNumber(0));
    harness.invoke(Op::Settle);
    assert_eq!(harness.settled_below(), TakeNumber(0));
    harness.replies(0..4, request, &ReplyBody::Voted);
    harness.rdp();
    assert_eq!(harness.settled_below(), TakeNumber(1), "E4: each request");
    harness.invoke(Op::Settle);
    assert_eq!(harness.settled_below(), TakeNumber(1));
}
