//! Tests of the two rounds that prove that nothing matches (R-4.2c).

use bts_core::client::{Input, Outcome};
use bts_core::ids::{AbsenceCheckId, ReplicaId, RequestId};
use bts_core::message::{ClientBody, ReadMode, ReplyBody, Since};

use crate::harness::{Harness, Sent, is_read};
use crate::reports::{empty, found_entry};

pub(crate) struct Round2 {
    to: u16,
    request: RequestId,
    check: AbsenceCheckId,
    nonce: u64,
}

pub(crate) fn round_2(harness: &mut Harness) -> Vec<Round2> {
    let question = |sent: Sent| match sent.body {
        ClientBody::StillEmpty { check, nonce } => Some(Round2 {
            to: sent.to,
            request: sent.request,
            check,
            nonce,
        }),
        _ => None,
    };
    harness.sent().into_iter().filter_map(question).collect()
}

fn answer(harness: &mut Harness, asked: &Round2, since: Since) {
    let body = ReplyBody::EmptySince {
        nonce: asked.nonce,
        check: asked.check,
        since,
    };
    harness.reply(asked.to, asked.request, body);
}

/// Answers to each of these questions that nothing has matched since round 1.
pub(crate) fn confirm_empty(harness: &mut Harness, asked: &[Round2]) {
    for asked in asked {
        answer(harness, asked, Since::Nothing);
    }
}

fn to(sent: &[Round2]) -> Vec<u16> {
    sent.iter().map(|round| round.to).collect()
}

#[test]
fn none_needs_q_answers_in_round_2() {
    let (mut harness, request) = Harness::reading();
    for replica in 0..3 {
        assert!(round_2(&mut harness).is_empty(), "too few replies");
        harness.reply(replica, request, empty(u64::from(replica)));
    }
    let sent = round_2(&mut harness);
    assert_eq!(to(&sent), [0, 1, 2]);
    answer(&mut harness, &sent[0], Since::Nothing);
    answer(&mut harness, &sent[0], Since::Nothing);
    answer(&mut harness, &sent[1], Since::Nothing);
    harness.assert_pending();
    answer(&mut harness, &sent[2], Since::Nothing);
    assert_eq!(harness.outcome(), Outcome::None);
}

/// The "empty" of s2 arrives after round 2 was sent. It does not count for this round 2, because
/// there may be no instant at which all three replicas had no match.
#[test]
fn none_b3_late_empty_does_not_count_for_the_current_round_2() {
    let (mut harness, request) = Harness::reading();
    harness.replies([0, 1, 3], request, &empty(1));
    let first = round_2(&mut harness);
    answer(&mut harness, &first[0], Since::Nothing);
    answer(&mut harness, &first[1], Since::Nothing);
    harness.reply(2, request, empty(1));
    harness.pass_ms(5);
    let late = Round2 {
        to: 2,
        request: first[0].request,
        check: AbsenceCheckId(1),
        nonce: first[0].nonce,
    };
    answer(&mut harness, &late, Since::Nothing);
    harness.assert_pending();

    let second = round_2(&mut harness);
    assert_eq!(to(&second), [0, 1, 2, 3], "s3 is silent");
    assert_ne!(second[0].nonce, first[0].nonce);
    for asked in &second[..3] {
        harness.assert_pending();
        answer(&mut harness, asked, Since::Nothing);
    }
    assert_eq!(harness.outcome(), Outcome::None);
}

/// An answer to round 2 counts only if it names the absence check and the nonce of the question.
#[test]
fn none_b3_answers_to_another_nonce_or_absence_check_do_not_count() {
    let (mut harness, request) = Harness::reading();
    harness.replies(0..3, request, &empty(5));
    let sent = round_2(&mut harness);
    answer(&mut harness, &sent[0], Since::Nothing);
    answer(&mut harness, &sent[1], Since::Nothing);
    for (check, nonce) in [(4, sent[2].nonce), (5, sent[2].nonce + 1)] {
        let body = ReplyBody::EmptySince {
            nonce,
            check: AbsenceCheckId(check),
            since: Since::Nothing,
        };
        harness.reply(2, sent[2].request, body);
    }
    harness.assert_pending();
}

#[test]
fn none_b3_lost_absence_check_repeats_round_1() {
    let (mut harness, request) = Harness::reading();
    harness.replies(0..3, request, &empty(1));
    let sent = round_2(&mut harness);
    answer(&mut harness, &sent[0], Since::Nothing);
    answer(&mut harness, &sent[1], Since::UnknownCheck);
    answer(&mut harness, &sent[2], Since::Nothing);
    harness.assert_pending();
    let again = harness.sent();
    assert_eq!(again.len(), 1);
    assert_eq!((again[0].to, again[0].request), (1, request));
    assert!(is_read(&again[0].body, ReadMode::Rdp));
    harness.reply(1, request, empty(2));
    harness.pass_ms(5);
    let second = round_2(&mut harness);
    assert_eq!(to(&second), [0, 1, 2]);
    confirm_empty(&mut harness, &second);
    assert_eq!(harness.outcome(), Outcome::None);
}

/// s3 names an old entry. This does not matter, because the other three replicas have no match.
#[test]
fn none_b3_is_returned_although_one_replica_reports_an_entry() {
    let (mut harness, request) = Harness::reading();
    let stale = harness.entry(1);
    harness.reply(3, request, found_entry(&stale));
    harness.replies(0..3, request, &empty(1));
    let sent = round_2(&mut harness);
    assert_eq!(to(&sent), [0, 1, 2]);
    confirm_empty(&mut harness, &sent);
    assert_eq!(harness.outcome(), Outcome::None);
}

/// A swap declined the tuple that it found. The tuple is removed before the client reads it again,
/// so the client searches again. Meanwhile s3 answers the first search late. This answer does not
/// count in the new search.
#[test]
fn none_after_a_declined_tuple_needs_new_answers() {
    let mut harness = Harness::of_four();
    let entry = harness.entry(1);
    let (search, again) = harness.declining(&entry);
    harness.reply(3, search, empty(1));
    harness.replies(0..3, again, &empty(1));
    let asked = round_2(&mut harness);
    confirm_empty(&mut harness, &asked);
    harness.assert_pending();
    let (request, read) = harness.read_request();
    assert_eq!(read.mode, ReadMode::Inp);
    for replica in [0, 1, 3] {
        harness.pass_ms(1);
        assert!(round_2(&mut harness).is_empty(), "too few new replies");
        harness.reply(replica, request, empty(2));
    }
    harness.pass_ms(5);
    let asked = round_2(&mut harness);
    assert_eq!(to(&asked), [0, 1, 3]);
    confirm_empty(&mut harness, &asked);
    assert_eq!(harness.outcome(), Outcome::None);
}

/// A connection has ended, and the absence check may be lost with it. The replica says so, and the
/// client repeats round 1 there.
#[test]
fn none_survives_a_reconnect() {
    let (mut harness, request) = Harness::reading();
    harness.reply(0, request, empty(1));
    harness.reply(1, request, empty(1));
    harness.input(Input::Disconnected(ReplicaId(2)));
    harness.input(Input::Connected(ReplicaId(2)));
    assert_eq!(harness.sent().len(), 1, "the unanswered read is repeated");
    harness.reply(2, request, empty(9));
    assert_eq!(to(&round_2(&mut harness)), [0, 1, 2]);
}
