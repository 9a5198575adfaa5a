//! The end of sessions: which sessions of its key a client ends, and what it does when its own has ended.

use bts_core::client::{Op, Outcome};
use bts_core::codec;
use bts_core::content::EndPayload;
use bts_core::ids::{RequestId, Session};
use bts_core::message::{ClientBody, Refused, ReplyBody};

use crate::harness::{Harness, Sent};
use crate::reports::{in_full, named};

fn told(live: &[u64], gone: &[u64]) -> ReplyBody {
    let sessions = |all: &[u64]| all.iter().copied().map(Session).collect();
    ReplyBody::Sessions {
        live: sessions(live),
        gone: sessions(gone),
    }
}

/// Returns the question for the sessions of the key, and the ends of sessions that were sent to all replicas.
fn asked(harness: &mut Harness) -> (Option<RequestId>, Vec<(RequestId, u64)>) {
    let sent = harness.sent();
    let question = |sent: &Sent| matches!(sent.body, ClientBody::Sessions).then_some(sent.request);
    let end = |sent: &Sent| match &sent.body {
        ClientBody::EndSession(end) if sent.to == 0 => {
            let end: EndPayload = codec::decode_payload(&end.payload).expect("an end");
            Some((sent.request, end.session.0))
        }
        _ => None,
    };
    let ends = sent.iter().filter_map(end).collect();
    (sent.iter().find_map(question), ends)
}

fn ended(harness: &mut Harness) -> Vec<u64> {
    let (_, ends) = asked(harness);
    ends.into_iter().map(|(_, session)| session).collect()
}

/// A working process is connected to `n - f` replicas, so a correct one of any `q` sees it. The client ends only sessions that
/// `q` replicas do not see.
#[test]
fn ends_f1_only_sessions_that_q_replicas_do_not_see() {
    let mut harness = Harness::new(4, 1);
    harness.invoke(Op::End { own: false });
    let (question, ends) = asked(&mut harness);
    assert_eq!(ends, []);
    let question = question.expect("it asks who is there");
    harness.reply(0, question, told(&[7, 8], &[1, 2]));
    harness.reply(1, question, told(&[7], &[1, 2, 8]));
    assert_eq!(ended(&mut harness), Vec::<u64>::new(), "two are no quorum");
    harness.reply(2, question, told(&[7, 2], &[1, 8]));
    let (_, ends) = asked(&mut harness);
    assert_eq!(ends.iter().map(|(_, s)| *s).collect::<Vec<_>>(), [1]);
    let (request, _) = ends[0];
    harness.reply(0, request, ReplyBody::Ack);
    harness.reply(0, request, ReplyBody::Ack);
    harness.reply(3, request, ReplyBody::Ack);
    harness.assert_pending();
    harness.reply(1, request, ReplyBody::Ack);
    assert_eq!(harness.outcome(), Outcome::Ended);
}

/// A faulty replica has already heard of a process that is just starting, and calls its session gone. The client does not end
/// this session.
#[test]
fn ends_f2_no_session_that_one_replica_calls_gone() {
    let mut harness = Harness::new(4, 1);
    harness.invoke(Op::End { own: false });
    let (question, _) = asked(&mut harness);
    let question = question.expect("it asks who is there");
    harness.reply(3, question, told(&[], &[7, 9]));
    harness.reply(0, question, told(&[7], &[]));
    harness.reply(1, question, told(&[7], &[]));
    assert_eq!(ended(&mut harness), Vec::<u64>::new());
    assert_eq!(harness.outcome(), Outcome::Ended);
}

/// When a client ends its own session, it does not wait for replicas that have just started and cannot list sessions yet.
#[test]
fn ends_r69_own_session_without_delay() {
    let mut harness = Harness::new(4, 1);
    assert!(!harness.client.has_sent_take());
    harness.invoke(Op::End { own: true });
    let (question, ends) = asked(&mut harness);
    let (request, session) = ends[0];
    assert_eq!(session, 7);
    harness.reply(
        0,
        question.expect("it asks as well"),
        ReplyBody::Refused(Refused::Starting),
    );
    for replica in 0..3 {
        harness.assert_pending();
        harness.reply(replica, request, ReplyBody::Ack);
    }
    assert_eq!(harness.outcome(), Outcome::Ended);
}

/// Replicas refuse a take request because too many sessions of the key have not ended. The client ends the dead ones, and repeats
/// the take request.
#[test]
fn ends_r69_refused_take_ends_dead_sessions_and_is_repeated() {
    let mut harness = Harness::new(4, 1);
    let request = sent_take(&mut harness);
    let refused = || ReplyBody::Refused(Refused::TooManySessions);
    harness.replies(0..4, request, &refused());
    let (question, _) = asked(&mut harness);
    let question = question.expect("it asks who is there");
    harness.replies(0..3, question, &told(&[7], &[1]));
    let (_, ends) = asked(&mut harness);
    assert_eq!(ends.len(), 1);
    (0..3).for_each(|replica| harness.reply(replica, ends[0].0, ReplyBody::Ack));
    harness.pass_ms(200);
    let takes = harness.sent_of(|body| matches!(body, ClientBody::Take(_)).then_some(()));
    let again = takes.iter().filter(|(_, r, ())| *r == request);
    assert_eq!(again.count(), 4, "it is asked again");
    harness.assert_pending();
    assert!(harness.client.is_idle(), "the ending is over");
}

/// If `f + 1` replicas say that its session has ended, a take ends without trying another entry. One replica may lie.
#[test]
fn ends_f5_an_ended_session_takes_nothing() {
    let mut harness = Harness::new(4, 1);
    let request = sent_take(&mut harness);
    let ended = || ReplyBody::Refused(Refused::SessionEnded);
    harness.reply(3, request, ended());
    let no = Refused::Forbidden("no".to_owned());
    harness.reply(0, request, ReplyBody::Refused(no));
    harness.assert_pending();
    harness.reply(1, request, ended());
    assert_eq!(harness.outcome(), Outcome::Refused(Refused::SessionEnded));
}

/// Begins an `inp` that has found one entry and sent its take request.
fn sent_take(harness: &mut Harness) -> RequestId {
    harness.take(false, None);
    let (request, _) = harness.read_request();
    let entry = harness.entry(1);
    harness.replies(0..3, request, &named(vec![in_full(&entry)]));
    let (request, _, _) = harness.take_request();
    assert!(harness.client.has_sent_take());
    request
}
