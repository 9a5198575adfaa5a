//! Tests of `inp` and `in` (R-4.3b). The client tries one entry after the other, until it has taken
//! one.

use std::assert_matches;

use bts_core::client::{Input, Outcome};
use bts_core::content::TakeRequest;
use bts_core::ids::{ReplicaId, TakeNumber};
use bts_core::message::{ClientBody, Refused, ReplyBody};

use crate::harness::{Harness, payload_of};
use crate::reports::{
    by_hash, empty, forbidden, found, found_entry, in_full, not_held, quota_full, removed, reserved,
};

#[test]
fn take_is_won_with_a_fast_quorum_and_not_with_one_vote_less() {
    let (mut harness, entry, request) = Harness::taking();
    harness.replies([0, 1, 2, 2], request, &ReplyBody::Voted);
    harness.assert_pending();
    harness.reply(3, request, ReplyBody::Voted);
    harness.assert_taken(&entry);
    assert!(harness.sent().is_empty());
    assert!(harness.client.is_idle());
}

/// One replica may lie.
#[test]
fn take_a5_is_won_if_f_plus_1_replicas_say_so() {
    let (mut harness, entry, request) = Harness::taking();
    harness.replies(0..3, request, &ReplyBody::Voted);
    harness.replies([3, 3], request, &ReplyBody::Won);
    harness.assert_pending();
    harness.reply(0, request, ReplyBody::Won);
    harness.assert_taken(&entry);
}

/// One replica may lie, and replies about other entries do not count.
#[test]
fn take_is_lost_if_f_plus_1_replicas_say_so() {
    let mut harness = Harness::of_four();
    let (request, lost, next) = harness.take_one_of_two(0..3);
    harness.replies([3, 3], request, &removed(&lost));
    harness.reply(0, request, removed(&next));
    assert!(harness.sent().is_empty());
    harness.reply(1, request, removed(&lost));
    harness.assert_pending();
    harness.answer_read(0..3, &next);
    let sent = harness.sent();
    let takes = sent.iter().filter_map(|sent| match &sent.body {
        ClientBody::Take(take) => Some(payload_of(&take.take)),
        _ => None,
    });
    let takes: Vec<_> = takes.collect();
    assert_eq!(takes.len(), 4);
    assert_eq!(takes[0].id, next.id);
    assert_eq!(takes[0].number, TakeNumber(1), "a number of its own (E4)");
}

/// A replica may name an entry before it has stored it (A9). If it loses the entry in a crash, it
/// cannot vote without the content.
#[test]
fn take_a9_content_is_sent_to_replicas_that_lost_it() {
    let (mut harness, entry, request) = Harness::taking();
    for replica in 0..3 {
        harness.reply(replica, request, not_held(&entry));
        let sent = harness.takes();
        assert_eq!(sent.len(), 1);
        assert_eq!(sent[0].0, replica);
        assert_eq!(sent[0].2.content, Some(entry.content.clone()));
    }
    harness.reply(0, request, not_held(&entry));
    assert!(harness.takes().is_empty(), "it is sent only once");
    let other = harness.entry(2);
    harness.reply(1, request, not_held(&other));
    assert!(harness.takes().is_empty(), "another entry");
    harness.replies(0..4, request, &ReplyBody::Voted);
    harness.assert_taken(&entry);
}

/// The take request may win without the client knowing, so the client never gives up. It repeats
/// the take request to all replicas, also to those that have voted: they may know the outcome by
/// now.
#[test]
fn take_is_repeated_while_replicas_do_not_answer() {
    let (mut harness, entry, request) = Harness::taking();
    harness.reply(0, request, ReplyBody::Voted);
    harness.pass_ms(199);
    assert!(harness.takes().is_empty());
    harness.pass_ms(1_000);
    let mut to: Vec<_> = harness.takes().iter().map(|(to, ..)| *to).collect();
    to.sort_unstable();
    to.dedup();
    assert_eq!(to, [0, 1, 2, 3]);
    harness.pass_ms(3_600_000);
    harness.assert_pending();
    let again = harness.takes();
    assert!(again.len() > 40);
    let is_same = |take: &TakeRequest| (take.number, &take.id) == (TakeNumber(0), &entry.id);
    assert!(again.iter().all(|sent| is_same(&payload_of(&sent.2.take))));
}

/// When `q` replicas have voted, the last vote is late or missing. The client soon repeats its take
/// request, and then less and less often.
#[test]
fn take_is_repeated_soon_after_q_votes() {
    let (mut harness, _, request) = Harness::taking();
    harness.replies(0..3, request, &ReplyBody::Voted);
    harness.pass_ms(9);
    assert!(harness.takes().is_empty());
    harness.pass_ms(1);
    assert_eq!(harness.takes().len(), 3, "to those that have voted");
    for _ in 0..600 {
        harness.replies(0..3, request, &ReplyBody::Voted);
        harness.pass_ms(100);
    }
    let again = harness.takes().len();
    assert!((20..100).contains(&again), "{again} in a minute");
}

/// The time that a request has waited, for example for quota, says nothing about the speed of the
/// replicas.
#[test]
fn take_that_has_waited_for_an_hour_is_repeated_soon_after_q_votes() {
    let (mut harness, _, request) = Harness::taking();
    harness.pass_ms(3_600_000);
    harness.replies(0..3, request, &ReplyBody::Voted);
    harness.takes();
    harness.pass_ms(10_000);
    assert!(harness.takes().iter().any(|(to, ..)| *to == 0));
}

/// The replica whose vote is missing may know the decision already. A renewal must learn it within
/// the grace of its lease.
#[test]
fn take_r820_is_repeated_soon_after_the_q_votes_that_follow_a_pause() {
    let (mut harness, _, request) = Harness::taking();
    (0..4).for_each(|id| harness.input(Input::Disconnected(ReplicaId(id))));
    harness.pass_ms(60_000);
    (0..4).for_each(|id| harness.input(Input::Connected(ReplicaId(id))));
    harness.replies(0..3, request, &ReplyBody::Voted);
    harness.reply(3, request, ReplyBody::Won);
    harness.takes();
    harness.pass_ms(500);
    let asked: Vec<_> = harness.takes().iter().map(|take| take.0).collect();
    assert!(asked.contains(&0), "{asked:?}");
}

/// No vote is new after the pause, and the client has repeated its request ever more rarely.
#[test]
fn take_r820_is_repeated_soon_after_a_pause_that_follows_the_q_votes() {
    for pause_ms in (60_000..65_000).step_by(1_000) {
        let (mut harness, _, request) = Harness::taking();
        harness.replies(0..3, request, &ReplyBody::Voted);
        (0..4).for_each(|id| harness.input(Input::Disconnected(ReplicaId(id))));
        harness.pass_ms(pause_ms);
        (0..4).for_each(|id| harness.input(Input::Connected(ReplicaId(id))));
        harness.replies(0..3, request, &ReplyBody::Voted);
        harness.reply(3, request, ReplyBody::Won);
        harness.takes();
        harness.pass_ms(500);
        let asked: Vec<_> = harness.takes().iter().map(|take| take.0).collect();
        assert!(asked.contains(&0), "{pause_ms} ms: {asked:?}");
    }
}

#[test]
fn take_is_repeated_beside_a_replica_that_keeps_connecting() {
    let (mut harness, _, request) = Harness::taking();
    harness.replies(0..2, request, &ReplyBody::Voted);
    harness.takes();
    for _ in 0..20 {
        harness.input(Input::Disconnected(ReplicaId(3)));
        harness.input(Input::Connected(ReplicaId(3)));
        harness.pass_ms(50);
    }
    assert!(harness.takes().iter().any(|(to, ..)| *to == 0));
}

/// E6: a client that may read but not take must not wait forever.
#[test]
fn take_e6_ends_if_f_plus_1_replicas_forbid_it() {
    let (mut harness, _, request) = Harness::taking();
    harness.replies([3, 3], request, &forbidden());
    harness.reply(2, request, quota_full());
    harness.assert_pending();
    harness.reply(1, request, forbidden());
    assert_matches!(harness.outcome(), Outcome::Refused(Refused::Forbidden(_)));
}

/// If replicas refuse the take request of one entry, the client takes another one.
#[test]
fn take_e6_forbidden_entry_is_skipped() {
    let mut harness = Harness::of_four();
    let (request, _, next) = harness.take_one_of_two(0..3);
    harness.replies(0..2, request, &forbidden());
    assert_eq!(harness.take_request().1.id, next.id);
}

/// If fewer than `q` replicas report an entry, the client writes it back before it takes it.
#[test]
fn take_entry_of_fewer_than_q_is_written_back_first() {
    let (mut harness, request) = Harness::searching();
    let entry = harness.entry(1);
    harness.reply(3, request, found_entry(&entry));
    harness.reply(2, request, found(vec![by_hash(&entry)]));
    harness.reply(0, request, empty(1));
    harness.pass_ms(25);
    let sent = harness.sent();
    let is_take = |body: &ClientBody| matches!(body, ClientBody::Take(_));
    assert!(!sent.iter().any(|sent| is_take(&sent.body)));
    let is_write_back = |body: &ClientBody| matches!(body, ClientBody::WriteBack { .. });
    let asked = sent.iter().find(|sent| is_write_back(&sent.body));
    let asked = asked.expect("it is written back");
    harness.reply(0, asked.request, ReplyBody::Ack);
    assert_eq!(harness.take_request().1.id, entry.id);
}

#[test]
fn take_b6_reserved_entries_are_tried_last() {
    let mut harness = Harness::of_four();
    for number in 0..6 {
        harness.take(false, None);
        let (request, _) = harness.read_request();
        let [free, reserved_entry] = [0, 1].map(|i| harness.entry(10 * number + i));
        let both = found(vec![reserved(&reserved_entry), in_full(&free)]);
        harness.replies(0..3, request, &both);
        assert_eq!(harness.take_request().1.id, free.id);
    }
}

/// The only candidate is reserved for another client. The client waits for a while, and then takes
/// it.
#[test]
fn take_b6_only_candidate_is_taken_after_its_reservation() {
    let (mut harness, request) = Harness::searching();
    let reserved_entry = reserved(&harness.entry(1));
    harness.replies(0..4, request, &found(vec![reserved_entry]));
    harness.pass_ms(100);
    assert_eq!(harness.takes().len(), 0);
    harness.pass_ms(200);
    assert_eq!(harness.takes().len(), 4);
}

/// A take frees disk space, so it must not wait for the client's own swap of the same entry, which
/// exceeds the quota.
#[test]
fn take_does_not_wait_for_a_swap_beyond_the_quota() {
    let mut harness = Harness::of_four();
    let entry = harness.swap_beyond_quota();
    harness.take(false, None);
    harness.answer_read(0..3, &entry);
    let (request, take, _) = harness.take_request();
    assert_eq!(take.replacement, None);
    harness.replies(0..4, request, &ReplyBody::Voted);
    harness.assert_taken(&entry);
}

/// Replica 3 is faulty. It sends the entry with an invalid signature before the others send it.
/// Replica 2 still gets the entry.
#[test]
fn take_sends_a_valid_content_although_one_was_forged() {
    let (mut harness, search) = Harness::searching();
    let entry = harness.entry(1);
    harness.reply(3, search, found_entry(&harness.forged(&entry)));
    harness.replies(0..2, search, &found_entry(&entry));
    let (request, _, _) = harness.take_request();
    harness.reply(2, request, not_held(&entry));
    harness.pass_ms(50);
    let mut contents = harness
        .takes()
        .into_iter()
        .filter_map(|(.., take)| take.content);
    assert!(contents.any(|content| content == entry.content));
}
