//! Tests of listings.

use std::assert_matches;
use std::collections::BTreeSet;

use bts_core::client::{Op, Outcome};
use bts_core::content::{Attributes, NewTuple};
use bts_core::hash::Digest;
use bts_core::ids::{ContentHash, RequestId, VersionId};
use bts_core::message::{Candidate, ClientBody, Refused, ReplyBody};
use bts_core::rank::position;

use crate::harness::{Harness, any, rank, receivers, space, tuple};
use crate::reports::{by_hash, contested, in_full, quota_full, removed};

fn list(harness: &mut Harness, after: Option<Digest>) -> Vec<(u16, RequestId)> {
    harness.invoke(Op::List {
        after,
        space: space(),
        template: any(),
    });
    harness.sent_where(is_listing)
}

fn is_listing(body: &ClientBody) -> bool {
    matches!(
        body,
        ClientBody::List { .. } | ClientBody::ListSummaries { .. }
    )
}

fn pages(harness: &mut Harness) -> Vec<(u16, RequestId, Option<Digest>)> {
    harness.sent_of(|body| match body {
        ClientBody::List { after, .. } | ClientBody::ListSummaries { after, .. } => Some(*after),
        _ => None,
    })
}

fn page(candidates: Vec<Candidate>, next: Option<u8>) -> ReplyBody {
    ReplyBody::Page {
        candidates,
        next: next.map(|byte| Digest([byte; 32])),
    }
}

/// Answers each of these requests with a last page that contains these candidates.
fn last_pages(harness: &mut Harness, asked: &[(u16, RequestId)], candidates: Vec<Candidate>) {
    harness.answer_each(asked, &page(candidates, None));
}

/// Lets the client stop waiting for stragglers. Then all replicas but the faulty replica 3
/// acknowledge its write-backs.
fn acknowledge_write_backs(harness: &mut Harness) {
    harness.pass_ms(25);
    harness.assert_pending();
    let mut asked = harness.write_backs();
    asked.retain(|(replica, _)| *replica != 3);
    harness.answer_each(&asked, &ReplyBody::Ack);
}

/// Creates a client of four replicas that has begun a listing. Returns its request to each replica
/// too.
fn listing() -> (Harness, Vec<(u16, RequestId)>) {
    let mut harness = Harness::of_four();
    let asked = list(&mut harness, None);
    (harness, asked)
}

fn listed(outcome: Outcome) -> Vec<VersionId> {
    match outcome {
        Outcome::Listed(part) => part.found.into_iter().map(|found| found.id).collect(),
        other => panic!("{other:?}"),
    }
}

/// Returns entries in the order in which replicas list them, each with its position.
fn in_order<const N: usize>(harness: &mut Harness) -> [(Digest, Candidate); N] {
    let mut all: [_; N] = std::array::from_fn(|number| {
        let entry = harness.entry(number as u64);
        (position(&entry.id, None), in_full(&entry))
    });
    all.sort_by_key(|(hash, _)| *hash);
    all
}

fn page_of(entries: &[(Digest, Candidate)], next: Option<Digest>) -> ReplyBody {
    let candidates = entries.iter().map(|(_, entry)| entry.clone()).collect();
    ReplyBody::Page { candidates, next }
}

/// the first pages end at three different points. The part ends at the middle one.
#[test]
fn list_part_ends_at_a_point_that_a_correct_replica_has_reached() {
    let mut harness = Harness::of_four();
    let all = in_order::<3>(&mut harness);
    for (replica, request) in &list(&mut harness, None)[..3] {
        let last = usize::from(*replica);
        let page = page_of(&all[..=last], Some(all[last].0));
        harness.reply(*replica, *request, page);
    }
    let [(0, request, after)] = pages(&mut harness)[..] else {
        panic!("only the first replica is behind");
    };
    assert_eq!(after, Some(all[0].0));
    harness.reply(0, request, page_of(&all[1..], None));
    harness.pass_ms(25);
    let outcome = harness.outcome();
    assert_matches!(&outcome, Outcome::Listed(part) if part.end == Some(all[1].0));
    let expected = BTreeSet::from([all[0].1.id.clone(), all[1].1.id.clone()]);
    assert_eq!(
        listed(outcome).into_iter().collect::<BTreeSet<_>>(),
        expected
    );
}

/// a faulty replica repeats an entry of an earlier part.
#[test]
fn list_entry_of_an_earlier_part_is_ignored() {
    let mut harness = Harness::of_four();
    let all = in_order::<2>(&mut harness);
    for (replica, request) in list(&mut harness, Some(all[0].0)).into_iter().skip(1) {
        let first = usize::from(replica != 3);
        harness.reply(replica, request, page_of(&all[first..], None));
    }
    harness.pass_ms(25);
    assert!(harness.write_backs().is_empty());
    assert_eq!(listed(harness.outcome()), [all[1].1.id.clone()]);
}

#[test]
fn list_empty_space() {
    let (mut harness, asked) = listing();
    for (replica, request) in &asked[..3] {
        harness.assert_pending();
        harness.reply(*replica, *request, page(Vec::new(), None));
        harness.assert_pending();
        harness.pass_ms(25);
    }
    assert!(listed(harness.outcome()).is_empty());
}

/// the part is sorted, and ranks tell what belongs to it. A faulty creator has signed two
/// contents for entry 0. Replicas name both, although only one is in this part.
#[test]
fn list_r47_part_has_the_ranks_in_its_range() {
    let mut harness = Harness::of_four();
    let [earlier, first, second, third] =
        [(0, 5), (2, 6), (0, 7), (1, 8)].map(|(seq, place)| harness.ranked(seq, place));
    let plain = harness.entry(3);
    for (replica, request) in list(&mut harness, Some(position(&earlier.id, rank(5)))) {
        let mut listed = [&first, &second, &third, &plain].map(in_full).to_vec();
        listed[1].status.contents.push(earlier.hash);
        if replica == 3 {
            listed.extend([in_full(&earlier), in_full(&harness.ranked(4, 4))]);
        }
        harness.reply(replica, request, page(listed, None));
    }
    let Outcome::Listed(bts_core::client::ListedPart {
        found, end: None, ..
    }) = harness.outcome()
    else {
        panic!("it is the last part");
    };
    let expected = [first, second, third, plain].map(|entry| entry.hash);
    assert_eq!(
        found.iter().map(|entry| entry.hash).collect::<Vec<_>>(),
        expected
    );
}

/// all replicas have given a vote for a take request, so the entry may be taken already. It
/// is written back, and the replicas reply when they know the outcome.
#[test]
fn list_contested_entry_is_decided_before_the_listing_ends() {
    for is_taken in [false, true] {
        let (mut harness, asked) = listing();
        let entry = harness.entry(1);
        last_pages(&mut harness, &asked, vec![contested(&entry)]);
        harness.assert_pending();
        let asked = harness.write_backs();
        assert_eq!(asked.len(), 4);
        if is_taken {
            harness.replies(0..2, asked[0].1, &removed(&entry));
            assert!(listed(harness.outcome()).is_empty());
        } else {
            harness.replies(0..3, asked[0].1, &ReplyBody::Ack);
            assert_eq!(listed(harness.outcome()), [entry.id]);
        }
    }
}

/// Each page must end after the page before it. Otherwise the pages could repeat.
#[test]
fn list_page_that_leads_backwards_is_refused() {
    let (mut harness, asked) = listing();
    last_pages(&mut harness, &asked[..2], Vec::new());
    harness.reply(3, asked[3].1, page(Vec::new(), Some(5)));
    let (_, request, _) = pages(&mut harness).remove(0);
    harness.reply(3, request, page(Vec::new(), Some(5)));
    assert_eq!(harness.events.len(), 1);
    assert!(pages(&mut harness).is_empty());
    harness.reply(2, asked[2].1, page(Vec::new(), None));
    harness.pass_ms(25);
    assert!(listed(harness.outcome()).is_empty(), "the others suffice");
}

/// a faulty replica always has another page, with an invented entry. The listing still ends,
/// because `q` replicas have finished.
#[test]
fn list_ends_although_one_replica_always_has_another_page() {
    let mut harness = Harness::of_four();
    let mut asked = list(&mut harness, None);
    for (replica, request) in asked.drain(..3) {
        harness.reply(replica, request, page(Vec::new(), None));
    }
    for number in 1..=100 {
        let invented = in_full(&harness.entry(u64::from(number)));
        for (replica, request) in asked.drain(..) {
            harness.reply(replica, request, page(vec![invented.clone()], Some(number)));
        }
        harness.pass_ms(1);
        let more = pages(&mut harness).into_iter();
        asked = more.map(|(to, request, _)| (to, request)).collect();
    }
    assert!(listed(harness.outcome()).is_empty());
}

/// a faulty replica sends its pages faster than the others.
#[test]
fn list_next_pages_are_requested_when_q_replicas_have_answered() {
    let (mut harness, asked) = listing();
    for (replica, next) in [(3, 4), (0, 5)] {
        let reply = page(Vec::new(), Some(next));
        harness.reply(replica, asked[usize::from(replica)].1, reply);
        assert!(pages(&mut harness).is_empty());
    }
    harness.reply(1, asked[1].1, page(Vec::new(), None));
    let more = pages(&mut harness);
    let to: Vec<_> = more.iter().map(|(to, _, _)| *to).collect();
    assert_eq!(to, [3]);
}

/// a faulty replica names many entries that a malicious client has signed but never written.
/// The client must not write them back, because they would be stored beyond the limits of the
/// malicious client.
#[test]
fn list_entries_of_one_replica_are_not_written_back_if_all_have_finished() {
    let (mut harness, asked) = listing();
    let invented = (1..=200).map(|number| in_full(&harness.entry(number)));
    let invented = invented.collect();
    harness.reply(3, asked[3].1, page(invented, None));
    last_pages(&mut harness, &asked[..3], Vec::new());
    assert!(listed(harness.outcome()).is_empty());
    assert!(harness.write_backs().is_empty());
}

/// a swap replaces the entry during the listing, and only one replica has applied it.
#[test]
fn list_replacement_of_one_replica_is_not_missed() {
    let (mut harness, asked) = listing();
    let old = harness.entry(1);
    let new = harness.replacement(&old, tuple(2).into());
    harness.reply(3, asked[3].1, page(vec![in_full(&new)], None));
    last_pages(&mut harness, &asked[..3], Vec::new());
    harness.assert_pending();
    let sent = harness.write_backs();
    assert_eq!(sent.len(), 3, "the swap is sent to the others");
}

#[test]
fn list_entry_of_fewer_than_q_is_written_back_and_dropped_if_it_is_removed() {
    let (mut harness, asked) = listing();
    let (taken, present) = (harness.entry(1), harness.entry(2));
    let both = vec![in_full(&taken), in_full(&present)];
    harness.reply(3, asked[3].1, page(both, None));
    last_pages(&mut harness, &asked[..2], Vec::new());
    harness.pass_ms(25);
    harness.assert_pending();
    let sent = harness.write_backs();
    assert_eq!(sent.len(), 6);
    harness.replies(0..2, sent[0].1, &removed(&taken));
    harness.assert_pending();
    harness.replies(0..2, sent[3].1, &ReplyBody::Ack);
    assert_eq!(listed(harness.outcome()), [present.id]);
}

/// R-4.2f: two replicas hold an entry. One of them has voted, so both others must refuse it.
#[test]
fn list_returns_entry_that_others_have_no_room_for() {
    let (mut harness, asked) = listing();
    let entry = harness.entry(1);
    last_pages(&mut harness, &asked[..1], vec![in_full(&entry)]);
    last_pages(&mut harness, &asked[1..2], vec![contested(&entry)]);
    last_pages(&mut harness, &asked[2..], Vec::new());
    let (_, request) = harness.write_backs()[0];
    harness.replies([2, 2], request, &quota_full());
    harness.assert_pending();
    harness.reply(3, request, quota_full());
    let Outcome::Listed(part) = harness.outcome() else {
        panic!("the listing has ended");
    };
    assert!(part.found.is_empty() && part.changed.is_empty());
    let partial = part.partial.into_iter();
    let partial: Vec<_> = partial
        .map(|found| (found.id, found.partial_content))
        .collect();
    assert_eq!(partial, [(entry.id, Some(Box::new(entry.content)))]);
}

/// R-4.2f: the client checks the rights of the creator itself.
#[test]
fn list_returns_no_partial_entry_of_a_stranger() {
    let (mut harness, asked) = listing();
    harness.write_as_stranger();
    let entry = harness.entry(1);
    last_pages(&mut harness, &asked[..1], vec![in_full(&entry)]);
    last_pages(&mut harness, &asked[1..2], vec![contested(&entry)]);
    last_pages(&mut harness, &asked[2..], Vec::new());
    let (_, request) = harness.write_backs()[0];
    harness.replies([2, 3], request, &quota_full());
    harness.assert_pending();
}

/// two replicas named an entry before it was taken. Another one replies "removed" to the
/// write-back, which is not enough, and the fourth is silent. So the client writes the entry back
/// to the two as well.
#[test]
fn list_entry_with_old_reports_is_written_back() {
    let (mut harness, asked) = listing();
    let taken = harness.entry(1);
    last_pages(&mut harness, &asked[1..3], vec![in_full(&taken)]);
    harness.reply(3, asked[3].1, page(Vec::new(), None));
    harness.pass_ms(25);
    let sent = harness.write_backs();
    assert_eq!(receivers(&sent), [0, 3], "those that did not name it");
    harness.reply(3, sent[1].1, removed(&taken));
    harness.pass_ms(100);
    harness.assert_pending();
    let sent = harness.write_backs();
    let (_, request) = sent.iter().rfind(|(to, _)| *to == 1).expect("asked");
    harness.reply(1, *request, removed(&taken));
    assert!(listed(harness.outcome()).is_empty());
}

/// A faulty replica reports an entry with an invented hash. The client must not leave out the entry
/// because no other replica has this content.
#[test]
fn list_d5_invented_hash_hides_no_entry() {
    let (mut harness, asked) = listing();
    let entry = harness.entry(1);
    let mut invented = by_hash(&entry);
    invented.hash = ContentHash(Digest([0xff; 32]));
    invented.status.contents = vec![invented.hash];
    harness.reply(0, asked[0].1, page(vec![in_full(&entry)], None));
    harness.reply(2, asked[2].1, page(Vec::new(), None));
    harness.reply(3, asked[3].1, page(vec![invented], None));
    acknowledge_write_backs(&mut harness);
    assert_eq!(listed(harness.outcome()), [entry.id]);
}

/// a faulty replica lists an entry with an invalid signature, before a correct one sends the
/// valid entry. The client must not leave the entry out, because it may have been present
/// throughout.
#[test]
fn list_invalid_signature_hides_no_entry() {
    let (mut harness, asked) = listing();
    let entry = harness.entry(1);
    let forged = harness.forged(&entry);
    harness.reply(3, asked[3].1, page(vec![in_full(&forged)], None));
    harness.reply(0, asked[0].1, page(vec![in_full(&entry)], None));
    harness.reply(2, asked[2].1, page(Vec::new(), None));
    acknowledge_write_backs(&mut harness);
    assert_eq!(listed(harness.outcome()), [entry.id]);
}

/// replicas 5 and 6 are faulty. Two correct replicas list an entry before it is removed.
/// Replica 5 sends it with an invalid signature first, and replica 6 does not send it when asked.
/// The client must still find out that it was removed.
#[test]
fn list_ends_although_a_faulty_replica_withholds_a_content() {
    let mut harness = Harness::new(7, 2);
    let asked = list(&mut harness, None);
    let entry = harness.entry(1);
    let forged = harness.forged(&entry);
    harness.reply(5, asked[5].1, page(vec![in_full(&forged)], None));
    for replica in [0, 1, 6] {
        let reply = page(vec![in_full(&entry)], None);
        harness.reply(replica, asked[usize::from(replica)].1, reply);
    }
    harness.reply(2, asked[2].1, page(Vec::new(), None));
    for _ in 0..10 {
        harness.pass_ms(100);
        for sent in harness.sent() {
            let is_correct = sent.to < 5;
            if is_correct && !is_listing(&sent.body) {
                harness.reply(sent.to, sent.request, removed(&entry));
            }
        }
    }
    assert!(listed(harness.outcome()).is_empty());
}

/// replica 3 is faulty and leaves an entry out, and replica 2 is slow. The client's own swap
/// of the entry exceeds its quota, so it may never end. The listing must not wait for it.
#[test]
fn list_does_not_wait_for_a_swap_beyond_the_quota() {
    let mut harness = Harness::of_four();
    let entry = harness.swap_beyond_quota();
    let asked = list(&mut harness, None);
    last_pages(&mut harness, &asked[..2], vec![in_full(&entry)]);
    harness.reply(3, asked[3].1, page(Vec::new(), None));
    harness.pass_ms(25);
    let (_, request) = harness.write_backs()[0];
    harness.reply(2, request, ReplyBody::Ack);
    assert_eq!(listed(harness.outcome()), [entry.id]);
}

/// A faulty replica lists a replacement that the client may not see. The others do not report its
/// status, so the client must not wait for it.
#[test]
fn list_g1_secret_replacement_is_not_waited_for() {
    let (mut harness, asked) = listing();
    let old = harness.entry(1);
    let secret = Attributes {
        read: Some(Vec::new()),
        ..Attributes::default()
    };
    let replacement = NewTuple {
        tuple: tuple(2),
        attributes: Some(secret),
    };
    let replacement = harness.replacement(&old, replacement);
    harness.reply(3, asked[3].1, page(vec![in_full(&replacement)], None));
    last_pages(&mut harness, &asked[..3], Vec::new());
    assert!(listed(harness.outcome()).is_empty());
}

#[test]
fn list_fails_when_f_plus_1_replicas_refuse_it() {
    let (mut harness, asked) = listing();
    let refused = Refused::Forbidden("no right to read".into());
    for (replica, request) in &asked[..2] {
        harness.assert_pending();
        harness.reply(*replica, *request, ReplyBody::Refused(refused.clone()));
    }
    assert_eq!(harness.outcome(), Outcome::Refused(refused));
}

#[test]
fn list_r46a_ids_need_a_quorum_but_no_contents() {
    let mut harness = Harness::of_four();
    harness.invoke(Op::ListIds {
        after: None,
        space: space(),
        template: any(),
    });
    let asked = harness.sent_where(|body| matches!(body, ClientBody::ListIds { .. }));
    let [present, invented] = [1, 2].map(|seq| harness.entry(seq));
    let mut lie = vec![by_hash(&present), by_hash(&invented)];
    lie.sort_by_key(|candidate| position(&candidate.id, None));
    last_pages(&mut harness, &asked[3..], lie);
    last_pages(&mut harness, &asked[..3], vec![by_hash(&present)]);
    harness.pass_ms(25);
    assert_matches!(harness.outcome(), Outcome::Listed(part) if part.ids == [present.id]);
    assert_eq!(harness.fetches(), []);
}
