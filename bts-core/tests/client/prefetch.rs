//! Tests of candidate prefetch (R-4.3c). A client that takes in a loop asks for its next candidates
//! during each take. So the next take can begin with its take request. Candidates are used only for
//! takes, and only for as long as a reservation lasts.

use bts_core::client::TakeCallback;
use bts_core::ids::RequestId;
use bts_core::message::{ClientBody, ReadMode, ReplyBody};

use crate::harness::{Entry, Harness, tuple};
use crate::reports::{contested, empty, forbidden, found, found_entry, in_full, removed};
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
fn take_r43c_taken_entry_is_not_prefetched() {
    let mut harness = Harness::of_four();
    let entry = first_take(&mut harness);
    let (request, prefetch) = second_take(&mut harness);
    harness.replies(0..4, prefetch, &found_entry(&entry));
    win(&mut harness, request);
    harness.take(false, None);
    harness.read_request();
}

#[test]
fn take_r43c_contested_entry_is_not_prefetched() {
    let mut harness = Harness::of_four();
    first_take(&mut harness);
    let third = harness.entry(3);
    let (request, prefetch) = second_take(&mut harness);
    harness.replies(0..4, prefetch, &found(vec![contested(&third)]));
    win(&mut harness, request);
    harness.take(false, None);
    harness.read_request();
}

/// After successful takes of prefetched entries, the client asks for twice as many the next time.
/// While it has enough, it does not ask.
#[test]
fn take_r43c_number_of_prefetched_entries_doubles() {
    let (mut harness, _) = looping();
    for (reported, asked_for) in [
        (4..=5, Some(2)),
        (5..=8, Some(4)),
        (0..=0, None),
        (9..=20, Some(16)),
    ] {
        assert_eq!(take_prefetched(&mut harness, reported), asked_for);
    }
}

/// If the replicas have no further match, the client does not prefetch. This is so in a hand-off,
/// or if it swaps one tuple again and again.
#[test]
fn take_r43c_no_prefetch_without_further_matches() {
    let (mut harness, _) = looping();
    // The replicas report only the entry that is being taken.
    assert_eq!(take_prefetched(&mut harness, 3..=3), Some(2));
    harness.take(false, None);
    harness.answer_read(0..4, &harness.entry(7));
    let (request, _, _) = harness.take_request();
    assert!(harness.reads().is_empty());
    harness.replies(0..4, request, &ReplyBody::Voted);
}

/// If another client has taken a prefetched entry, the client drops its candidates, and begins
/// again with one at a time.
#[test]
fn take_r43c_lost_candidate_drops_the_others() {
    let (mut harness, _) = looping();
    take_prefetched(&mut harness, 4..=6);
    harness.take(false, None);
    let (request, take, _) = harness.take_request();
    let lost = harness.entry(4);
    assert_eq!(take.id, lost.id);
    harness.replies(0..2, request, &removed(&lost));
    harness.assert_pending();
    harness.sent();
    harness.take(false, None);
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

/// Takes a prefetched entry. If the client also asks for further candidates, all replicas name
/// these entries. Returns how many it asked for.
fn take_prefetched(harness: &mut Harness, seqs: std::ops::RangeInclusive<u64>) -> Option<u8> {
    harness.take(false, None);
    let to_first = harness.sent().into_iter().filter(|sent| sent.to == 0);
    let (mut take, mut prefetch) = (None, None);
    for sent in to_first {
        match sent.body {
            ClientBody::Take(_) => take = Some(sent.request),
            ClientBody::Read(read) => prefetch = Some((sent.request, read.candidates)),
            other => panic!("a take request and perhaps a read, not {other:?}"),
        }
    }
    let request = take.expect("a take request at once");
    if let Some((prefetch, _)) = prefetch {
        let entries: Vec<_> = seqs.map(|seq| harness.entry(seq)).collect();
        let candidates = entries.iter().map(in_full).collect();
        harness.replies(0..4, prefetch, &found(candidates));
    }
    win(harness, request);
    prefetch.map(|(_, count)| count)
}

/// Creates a client that has taken two entries in a row. Returns the candidate for its next take.
fn looping() -> (Harness, Entry) {
    let mut harness = Harness::of_four();
    let next = take_twice(&mut harness);
    (harness, next)
}

/// Lets the client take two entries in a row. Returns the candidate for its next take.
fn take_twice(harness: &mut Harness) -> Entry {
    let (second, third) = (first_take(harness), harness.entry(3));
    let (request, prefetch) = second_take(harness);
    harness.replies(0..4, prefetch, &found_entry(&third));
    harness.replies(0..4, request, &ReplyBody::Voted);
    harness.assert_taken(&second);
    harness.sent();
    third
}

/// Takes an entry. Returns the other one that the replicas named.
fn first_take(harness: &mut Harness) -> Entry {
    let (request, _, other) = harness.take_one_of_two(0..4);
    win(harness, request);
    other
}

/// Begins to take the second entry. Returns the request numbers of the take request and of the
/// prefetch.
fn second_take(harness: &mut Harness) -> (RequestId, RequestId) {
    harness.take(false, None);
    let sent = harness.sent();
    let is_read = |body: &ClientBody| matches!(body, ClientBody::Read(_));
    let to_first: Vec<_> = sent.iter().filter(|sent| sent.to == 0).collect();
    let is_take = |body: &ClientBody| matches!(body, ClientBody::Take(_));
    match to_first.as_slice() {
        [take, prefetch] if is_take(&take.body) && is_read(&prefetch.body) => {
            (take.request, prefetch.request)
        }
        other => panic!("a take request and then a read, not {other:?}"),
    }
}

/// Lets all replicas vote for a take request, and discards the outcome and the requests that
/// follow.
fn win(harness: &mut Harness, request: RequestId) {
    harness.replies(0..4, request, &ReplyBody::Voted);
    harness.outcome();
    harness.sent();
}
