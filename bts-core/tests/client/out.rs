//! Tests of `out`, of repeated requests, and of operations that end before they are sent.

use bts_core::client::{Input, Op, Outcome};
use bts_core::content::NewTuple;
use bts_core::ids::{ReplicaId, RequestId};
use bts_core::limits::FIELDS_MAX;
use bts_core::message::{ClientBody, Refused, ReplyBody};
use bts_core::template::{Pattern, Template};
use bts_core::time::Span;
use bts_core::tuple::Tuple;

use crate::harness::{Harness, space, tuple};
use crate::reports::disk_full;

fn out(harness: &mut Harness) -> RequestId {
    harness.invoke(Op::Out {
        space: space(),
        new: NewTuple::from(tuple(1)),
    });
    let sent = harness.sent();
    assert_eq!(sent.len(), 4, "a request goes to all");
    sent[0].request
}

fn forbidden() -> ReplyBody {
    ReplyBody::Refused(Refused::Forbidden("no".to_owned()))
}

#[test]
fn out_is_done_at_q_acknowledgements() {
    let mut harness = Harness::new(4, 1);
    let request = out(&mut harness);
    harness.reply(0, request, ReplyBody::Ack);
    harness.reply(0, request, ReplyBody::Ack);
    harness.reply(3, request, ReplyBody::Ack);
    harness.assert_pending();
    harness.reply(1, request, ReplyBody::Ack);
    assert!(matches!(harness.outcome(), Outcome::Written(..)));
    assert!(harness.client.deadline().is_none(), "nothing is left to do");
}

#[test]
fn out_is_refused_by_f_plus_1() {
    let mut harness = Harness::new(4, 1);
    let request = out(&mut harness);
    harness.reply(3, request, forbidden());
    harness.reply(3, request, forbidden());
    harness.assert_pending();
    harness.reply(1, request, forbidden());
    assert!(matches!(
        harness.outcome(),
        Outcome::Refused(Refused::Forbidden(_))
    ));
}

#[test]
fn out_e6_is_repeated_after_a_refusal_by_a_limit() {
    let mut harness = Harness::new(4, 1);
    let request = out(&mut harness);
    for replica in 0..4 {
        let full = Refused::Limit("full".to_owned());
        harness.reply(replica, request, ReplyBody::Refused(full));
    }
    harness.assert_pending();
    harness.pass_ms(501);
    assert_eq!(harness.sent().len(), 4);
    harness.replies(0..3, request, &ReplyBody::Ack);
    assert!(matches!(harness.outcome(), Outcome::Written(..)));
}

#[test]
fn requests_without_answer_are_repeated_with_back_off() {
    let mut harness = Harness::new(4, 1);
    let request = out(&mut harness);
    harness.reply(0, request, ReplyBody::Ack);
    harness.pass_ms(501);
    let to = |harness: &mut Harness| {
        harness
            .sent()
            .iter()
            .map(|sent| sent.to)
            .collect::<Vec<_>>()
    };
    assert_eq!(to(&mut harness), [1, 2, 3]);
    harness.pass_ms(501);
    assert_eq!(to(&mut harness), [0; 0], "it waits twice as long");
    harness.pass_ms(501);
    assert_eq!(to(&mut harness), [1, 2, 3]);
    harness.input(Input::Connected(ReplicaId(0)));
    harness.input(Input::Connected(ReplicaId(2)));
    assert_eq!(
        to(&mut harness),
        [2],
        "a new connection asks at once what is open"
    );
}

#[test]
fn replies_count_only_from_replicas_that_were_asked() {
    let mut harness = Harness::new(4, 1);
    let request = out(&mut harness);
    for replica in [0, 1, 7] {
        harness.reply(replica, request, ReplyBody::Ack);
    }
    harness.reply(2, RequestId(99), ReplyBody::Ack);
    harness.assert_pending();
}

#[test]
fn malformed_operations_are_not_sent() {
    let mut harness = Harness::new(4, 1);
    let long = Tuple(vec![1u64.into(); FIELDS_MAX + 1]);
    harness.invoke(Op::Out {
        space: space(),
        new: NewTuple::from(long),
    });
    assert!(matches!(harness.outcome(), Outcome::Malformed(_)));
    harness.invoke(Op::Read {
        space: space(),
        template: Template(vec![Pattern::Any; FIELDS_MAX + 1]),
        wait: true,
    });
    assert!(matches!(harness.outcome(), Outcome::Malformed(_)));
    assert!(harness.sent().is_empty());
}

#[test]
fn inspect_ends_with_all_reports_or_by_cancel() {
    let mut harness = Harness::new(4, 1);
    let handle = harness.invoke(Op::Inspect);
    let request = harness.sent()[0].request;
    harness.reply(2, request, ReplyBody::Report(Box::default()));
    harness.assert_pending();
    assert_eq!(
        harness.client.answered(handle),
        [(ReplicaId(2), None)].into()
    );
    harness.input(Input::Cancel(handle));
    assert!(matches!(harness.outcome(), Outcome::Inspected(reports) if reports.len() == 1));

    harness.invoke(Op::Inspect);
    let sent = harness.sent();
    assert!(
        sent.iter()
            .all(|sent| matches!(sent.body, ClientBody::Inspect))
    );
    for replica in 0..4 {
        harness.reply(replica, sent[0].request, ReplyBody::Report(Box::default()));
    }
    assert!(matches!(harness.outcome(), Outcome::Inspected(reports) if reports.len() == 4));
}

/// The client repeats an `out` that has no room at least every 5 seconds, so that it does not miss room before its timeout.
#[test]
fn out_on_full_disks_is_repeated_every_5_seconds() {
    let mut harness = Harness::new(4, 1);
    harness.invoke(Op::Out {
        space: space(),
        new: tuple(1).into(),
    });
    let mut last = harness.time();
    for _ in 0..600 {
        for sent in harness.sent() {
            last = harness.time();
            harness.reply(sent.to, sent.request, disk_full());
        }
        harness.pass_ms(100);
        assert!(harness.time().since(last) <= Span::from_millis(5_100));
    }
}
