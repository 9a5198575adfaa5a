//! Tests of candidate prefetch (R-4.3c). A client that takes in a loop asks for its next candidates
//! during each take. So the next take can begin with its take request. Candidates are used only for
//! takes, and only for as long as a reservation lasts.

use bts_core::client::TakeCallback;
use bts_core::ids::RequestId;
use bts_core::message::{ClientBody, ReadMode, ReplyBody};

use crate::harness::{Entry, Harness, payload_of, tuple};
use crate::reports::{contested, empty, forbidden, found, in_full, removed};
use crate::steps::{swap_for, take};

#[test]
fn take_r43c_prefetched_entry_is_taken_in_one_round_trip() {
    let (mut harness, next) = looping();
    harness.take(false, None);
    let (request, take, _) = harness.take_request();
    assert_eq!(take.id, next.id, "no read precedes the take request");
    harness.replies(0..4, request, &ReplyBody::Voted);
    harness.assert_taken(&next);
}

#[test]
fn take_r43c_first_take_does_not_prefetch() {
    let mut harness = Harness::of_four();
    harness.take(false, None);
    let entry = harness.entry(1);
    harness.answer_read(0..4, &entry);
    assert!(harness.reads().is_empty(), "no prefetch");
}

#[test]
fn take_r43c_expired_candidates_are_not_tried() {
    let (mut harness, _) = looping();
    harness.pass_ms(600);
    harness.take(false, None);
    let (_, read) = harness.read_request();
    assert_eq!(read.mode, ReadMode::Inp);
}

#[test]
fn take_r43c_candidates_last_longer_if_takes_are_slow() {
    let mut harness = Harness::of_four();
    harness.raise_rtt_estimate();
    let next = take_twice(&mut harness);
    harness.pass_ms(900);
    harness.take(false, None);
    let (_, take, _) = harness.take_request();
    assert_eq!(take.id, next.id);
}

/// A client keeps candidates for each template. Here it has many workers, each with its own queue.
#[test]
fn take_r43c_candidates_are_kept_per_template() {
    let mut harness = Harness::of_four();
    let take_of = |harness: &mut Harness, queue: u64| {
        harness.invoke(take(tuple(queue).into(), false, TakeCallback::any()));
    };
    for queue in 0..200 {
        take_of(&mut harness, queue);
        let (request, _) = harness.read_request();
        let entries = [0, 1].map(|nth| harness.entry_of(2 * queue + nth, tuple(queue)));
        harness.replies(0..4, request, &found(entries.iter().map(in_full).collect()));
        let (request, _, _) = harness.take_request();
        win(&mut harness, request);
    }
    for queue in 0..200 {
        take_of(&mut harness, queue);
        harness.take_request();
        harness.sent();
    }
}

#[test]
fn take_r43c_removed_candidate_does_not_prove_absence() {
    let (mut harness, next) = looping();
    harness.take(false, None);
    let (request, _, _) = harness.take_request();
    harness.replies(0..4, request, &removed(&next));
    harness.assert_pending();
    let (_, request, read) = harness.reads().pop().expect("a new read");
    assert_eq!(read.mode, ReadMode::Inp);
    harness.replies(0..3, request, &empty(1));
    harness.assert_pending();
}

#[test]
fn take_r43c_loop_waits_for_no_read_and_prefetches_more_and_more() {
    let mut harness = Harness::of_four();
    let mut held = entries(&harness, 200);
    inp(&mut harness, &mut held);
    let mut counts = Vec::new();
    for _ in 0..100 {
        let (requested, has_waited) = inp(&mut harness, &mut held);
        assert!(!has_waited);
        counts.extend(requested);
    }
    assert!(counts.len() <= 12 && counts[0] < counts[5], "{counts:?}");
}

/// The take is still undecided when the demand stops prefetching.
#[test]
fn take_r43c_prefetch_ends_while_a_take_is_slow() {
    let mut harness = Harness::of_four();
    let mut held = entries(&harness, 200);
    inp(&mut harness, &mut held);
    for _ in 0..3 {
        harness.take(false, None);
    }
    harness.pass_ms(5_000);
    harness.sent();
    harness.pass_ms(5_000);
    assert_eq!(harness.reads(), []);
}

#[test]
fn take_r43c_contested_entry_is_not_prefetched() {
    let (mut harness, request) = Harness::searching();
    let listed = vec![in_full(&harness.entry(1)), contested(&harness.entry(2))];
    harness.replies(0..4, request, &found(listed));
    let (request, _, _) = harness.take_request();
    win(&mut harness, request);
    harness.take(false, None);
    harness.read_request();
}

/// A hand-off, or the swap of one tuple again and again, has no further match.
#[test]
fn take_r43c_no_prefetch_without_further_matches() {
    let mut harness = Harness::of_four();
    for seq in 0..5 {
        let mut held = vec![harness.entry(seq)];
        assert_eq!(inp(&mut harness, &mut held).0.len(), 1);
    }
}

/// The other versions of a read are probably stale too.
#[test]
fn take_r43c_lost_candidate_drops_the_others() {
    let mut harness = Harness::of_four();
    let mut held = entries(&harness, 3);
    inp(&mut harness, &mut held);
    harness.take(false, None);
    let (request, take, _) = harness.take_request();
    harness.replies(0..2, request, &ReplyBody::Removed { id: take.id });
    harness.read_request();
}

/// Two operations of one client do not compete for an entry. The second one waits until the first
/// one has ended.
#[test]
fn take_r43_operations_of_one_client_do_not_compete() {
    let mut harness = Harness::of_four();
    let (one, two) = (harness.entry(1), harness.entry(2));
    harness.take(false, None);
    harness.answer_read(0..4, &one);
    let (sent_take, _, _) = harness.take_request();
    harness.take(false, None);
    let request = harness.answer_read(0..4, &one);
    harness.pass_ms(40);
    assert_eq!(harness.takes(), []);
    harness.replies(0..4, sent_take, &ReplyBody::Voted);
    harness.assert_taken(&one);
    // A replica that does not know this yet names the entry again. The client does not try it
    // again.
    let named_both = || found(vec![in_full(&one), in_full(&two)]);
    harness.sent();
    harness.replies(0..3, request, &named_both());
    let (_, take, _) = harness.take_request();
    assert_eq!(take.id, two.id);
}

/// An operation waits because another one of the client is taking the entry. It continues when the
/// take request of the other one is refused.
#[test]
fn take_r43_operation_continues_when_another_take_is_refused() {
    let mut harness = Harness::of_four();
    let one = harness.entry(1);
    harness.take(false, swap_for(tuple(2)));
    harness.answer_read(0..4, &one);
    let (sent_take, _, _) = harness.take_request();
    harness.take(false, None);
    harness.answer_read(0..4, &one);
    assert!(harness.sent().is_empty(), "it waits");
    harness.replies(0..2, sent_take, &forbidden());
    let (_, take, _) = harness.take_request();
    assert_eq!((take.id, take.replacement), (one.id, None));
}

/// Runs an `inp` at replicas that hold these entries, and that answer its reads before they vote.
/// Returns the number of versions that each read requested, and whether the take had to wait for
/// one.
fn inp(harness: &mut Harness, held: &mut Vec<Entry>) -> (Vec<u8>, bool) {
    harness.take(false, None);
    let (mut counts, mut take, mut has_waited) = (Vec::new(), None, false);
    while let sent = harness.sent()
        && !sent.is_empty()
    {
        for sent in sent.into_iter().filter(|sent| sent.to == 0) {
            match sent.body {
                ClientBody::Take(message) => {
                    held.retain(|entry| entry.id != payload_of(&message.take).id);
                    take = Some(sent.request);
                }
                ClientBody::Read(read) => {
                    counts.push(read.candidates);
                    has_waited |= take.is_none();
                    let listed = held.iter().take(read.candidates.into()).map(in_full);
                    harness.replies(0..4, sent.request, &found(listed.collect()));
                    // Each read begins at another position.
                    let listed = held.len().min(read.candidates.into());
                    held.rotate_left(listed);
                }
                other => panic!("{other:?}"),
            }
        }
    }
    harness.replies(0..4, take.expect("a take request"), &ReplyBody::Voted);
    harness.outcome();
    (counts, has_waited)
}

fn entries(harness: &Harness, count: u64) -> Vec<Entry> {
    (0..count).map(|seq| harness.entry(seq)).collect()
}

/// Lets the client take two of three entries in a row. Returns the third.
fn take_twice(harness: &mut Harness) -> Entry {
    let mut held = entries(harness, 3);
    inp(harness, &mut held);
    inp(harness, &mut held);
    held.remove(0)
}

/// Creates a client that has taken two entries in a row. Returns the candidate for its next take.
fn looping() -> (Harness, Entry) {
    let mut harness = Harness::of_four();
    let next = take_twice(&mut harness);
    (harness, next)
}

/// Lets all replicas vote for a take request, and discards the outcome and the requests that
/// follow.
fn win(harness: &mut Harness, request: RequestId) {
    harness.replies(0..4, request, &ReplyBody::Voted);
    harness.outcome();
    harness.sent();
}
