//! Tests of the end of sessions: which sessions of its key a client ends, and what it does when its own has ended.

use bts_core::client::{Op, Outcome};
use bts_core::codec;
use bts_core::content::EndPayload;
use bts_core::ids::{RequestId, Session};
use bts_core::message::{ClientBody, Refused, ReplyBody};

use crate::harness::{Harness, Sent};
use crate::reports::forbidden;

fn listing(live: &[u64], not_live: &[u64]) -> ReplyBody {
    let sessions = |all: &[u64]| all.iter().copied().map(Session).collect();
    ReplyBody::Sessions {
        live: sessions(live),
        not_live: sessions(not_live),
    }
}

/// Returns what the client has just sent: its request to list the sessions of its key, and its requests to end sessions.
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

/// A working process is connected to `n - f` replicas, so any `q` replicas include a correct one that sees the process. The
/// client ends only sessions that `q` replicas do not see.
#[test]
fn sessions_f1_are_ended_only_if_q_replicas_do_not_see_them() {
    let mut harness = Harness::of_four();
    harness.invoke(Op::End { own: false });
    let (question, ends) = asked(&mut harness);
    assert_eq!(ends, []);
    let question = question.expect("a request for the sessions");
    harness.reply(0, question, listing(&[7, 8], &[1, 2]));
    harness.reply(1, question, listing(&[7], &[1, 2, 8]));
    assert_eq!(ended(&mut harness), Vec::<u64>::new(), "two are no quorum");
    harness.reply(2, question, listing(&[7, 2], &[1, 8]));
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

/// A faulty replica has already heard of a process that is just starting, and says that its session is open but not live. The
/// client does not end this session.
#[test]
fn sessions_f2_are_not_ended_if_one_replica_calls_them_disconnected() {
    let mut harness = Harness::of_four();
    harness.invoke(Op::End { own: false });
    let (question, _) = asked(&mut harness);
    let question = question.expect("a request for the sessions");
    harness.reply(3, question, listing(&[], &[7, 9]));
    harness.reply(0, question, listing(&[7], &[]));
    harness.reply(1, question, listing(&[7], &[]));
    assert_eq!(ended(&mut harness), Vec::<u64>::new());
    assert_eq!(harness.outcome(), Outcome::Ended);
}

/// When a client ends its own session, it does not wait for replicas that have just started and cannot list sessions yet.
#[test]
fn sessions_r69_own_session_is_ended_without_delay() {
    let mut harness = Harness::of_four();
    assert!(!harness.client.has_sent_take());
    harness.invoke(Op::End { own: true });
    let (question, ends) = asked(&mut harness);
    let (request, session) = ends[0];
    assert_eq!(session, 7);
    let question = question.expect("a request for the sessions");
    harness.reply(0, question, ReplyBody::Refused(Refused::Starting));
    for replica in 0..3 {
        harness.assert_pending();
        harness.reply(replica, request, ReplyBody::Ack);
    }
    assert_eq!(harness.outcome(), Outcome::Ended);
}

/// Replicas refuse a take request because too many sessions of the key have not ended. The client ends the dead ones, and repeats
/// the take request.
#[test]
fn sessions_r69_refused_take_ends_dead_sessions_and_is_repeated() {
    let (mut harness, _, request) = Harness::taking();
    let refused = || ReplyBody::Refused(Refused::TooManySessions);
    harness.replies(0..4, request, &refused());
    let (question, _) = asked(&mut harness);
    let question = question.expect("a request for the sessions");
    harness.replies(0..3, question, &listing(&[7], &[1]));
    let (_, ends) = asked(&mut harness);
    assert_eq!(ends.len(), 1);
    (0..3).for_each(|replica| harness.reply(replica, ends[0].0, ReplyBody::Ack));
    harness.pass_ms(200);
    let again = harness.takes().into_iter().filter(|(_, r)| *r == request);
    assert_eq!(again.count(), 4, "it is asked again");
    harness.assert_pending();
    assert!(harness.client.is_idle(), "the old session has ended");
}

/// If `f + 1` replicas say that its session has ended, a take ends without trying another entry. One replica may lie.
#[test]
fn sessions_f5_an_ended_session_takes_nothing() {
    let (mut harness, _, request) = Harness::taking();
    let ended = || ReplyBody::Refused(Refused::SessionEnded);
    harness.reply(3, request, ended());
    harness.reply(0, request, forbidden());
    harness.assert_pending();
    harness.reply(1, request, ended());
    assert_eq!(harness.outcome(), Outcome::Refused(Refused::SessionEnded));
}
