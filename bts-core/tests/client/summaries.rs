//! Tests of listings in which one replica sends the contents (R-4.6b), or none does (R-4.6c).

use bts_core::client::{Input, ListedPart, Op, Outcome};
use bts_core::ids::{ReplicaId, RequestId};
use bts_core::message::{Candidate, ClientBody, Disclosed, Outline, ReplyBody, Summary};
use bts_core::rank::position;
use bts_core::template::Origin;
use bts_core::tuple::Tuple;

use crate::harness::{Entry, Harness, any, rank, space, tuple};
use crate::reports::{by_hash, content_of, in_full, removed};

/// A replica, with the request that it got.
type Asked = (u16, RequestId);

/// Begins a listing. Returns its source, and the other replicas.
fn listing(harness: &mut Harness) -> (Asked, [Asked; 3]) {
    harness.invoke(Op::List {
        space: space(),
        template: any(),
        after: None,
    });
    let asked = harness.sent_of(|body| Some(matches!(body, ClientBody::List { .. })));
    let of = |is_source| {
        let asked = asked.iter().filter(|(.., is_list)| *is_list == is_source);
        Vec::from_iter(asked.map(|(replica, request, _)| (*replica, *request)))
    };
    (of(true)[0], of(false).try_into().expect("one source"))
}

fn outline_listing(harness: &mut Harness) -> Vec<Asked> {
    harness.invoke(Op::ListOutlines {
        space: space(),
        template: any(),
        after: None,
        fields: 1,
    });
    harness.sent_where(|body| matches!(body, ClientBody::ListSummaries { .. }))
}

fn summary(entry: &Entry) -> Summary {
    Summary {
        id: entry.id.clone(),
        hash: entry.hash,
        status: Default::default(),
        rank: None,
        outline: None,
    }
}

fn outlined(entry: &Entry, first_fields: Tuple) -> Summary {
    let outline = Outline {
        signer: *entry.id.origin(),
        first_fields,
        attributes: None,
    };
    Summary {
        outline: Some(Disclosed(outline)),
        ..summary(entry)
    }
}

fn summaries(all: impl Into<Vec<Summary>>) -> ReplyBody {
    ReplyBody::Summaries {
        summaries: all.into(),
        next: None,
    }
}

fn page(all: impl Into<Vec<Candidate>>) -> ReplyBody {
    ReplyBody::Page {
        candidates: all.into(),
        next: None,
    }
}

/// Gives this reply to the only fetch. Returns the replica that was asked.
fn answer_fetch(harness: &mut Harness, reply: ReplyBody) -> u16 {
    harness.assert_pending();
    let [(to, request, _)] = harness.fetches()[..] else {
        panic!("one replica is asked first");
    };
    harness.reply(to, request, reply);
    to
}

fn part(harness: &mut Harness) -> ListedPart {
    match harness.outcome() {
        Outcome::Listed(part) => part,
        other => panic!("{other:?}"),
    }
}

fn tuples(harness: &mut Harness) -> Vec<Tuple> {
    let found = part(harness).found.into_iter();
    found.map(|found| found.tuple).collect()
}

/// Lets a part of a long reply arrive every 5 ms.
fn trickle(harness: &mut Harness, from: u16, ms: u64) {
    for _ in 0..ms / 5 {
        harness.pass_ms(5);
        harness.input(Input::Receiving(ReplicaId(from)));
    }
}

#[test]
fn summaries_r46b_one_content_suffices() {
    let mut harness = Harness::of_four();
    let (source, others) = listing(&mut harness);
    let entry = harness.entry(1);
    harness.answer_each(&others, &summaries([summary(&entry)]));
    harness.pass_ms(25);
    harness.answer_each(&[source], &page([in_full(&entry)]));
    assert_eq!(tuples(&mut harness), [entry.tuple]);
    assert!(harness.sent().is_empty());
    assert_ne!(listing(&mut harness).0.0, source.0, "sources take turns");
}

#[test]
fn summaries_r46b_faulty_source_hides_no_entry() {
    let [entry, other] = [1, 2].map(|seq| Harness::of_four().entry(seq));
    let forged = Candidate {
        full: in_full(&other).full,
        ..by_hash(&entry)
    };
    let lies = [vec![], vec![by_hash(&entry)], vec![forged]];
    for lie in lies.map(Some).into_iter().chain([None]) {
        let mut harness = Harness::of_four();
        let (source, others) = listing(&mut harness);
        harness.answer_each(&others, &summaries([summary(&entry)]));
        match lie {
            Some(lie) => harness.answer_each(&[source], &page(lie)),
            None => harness.pass_ms(60),
        }
        assert_ne!(answer_fetch(&mut harness, content_of(&entry)), source.0);
        assert_eq!(tuples(&mut harness), [tuple(1)]);
    }
}

/// The only correct replica that lists the entry has sent no proof, and that of the source is
/// invalid.
#[test]
fn summaries_r46b_invalid_proof_hides_no_entry() {
    let mut harness = Harness::of_four();
    let (source, [holder, other, _]) = listing(&mut harness);
    let entry = harness.entry(1);
    harness.answer_each(&[source], &page([in_full(&harness.forged(&entry))]));
    harness.answer_each(&[holder], &summaries([summary(&entry)]));
    harness.answer_each(&[other], &page([]));
    harness.pass_ms(10);
    assert_eq!(answer_fetch(&mut harness, content_of(&entry)), holder.0);
    let asked = harness.write_backs();
    harness.answer_each(&asked, &ReplyBody::Ack);
    assert_eq!(tuples(&mut harness), [entry.tuple]);
}

#[test]
fn summaries_r46b_invented_summary_is_not_waited_for() {
    let mut harness = Harness::of_four();
    let (source, [liar, one, other]) = listing(&mut harness);
    let invented = harness.replacement(&harness.entry(1), tuple(2).into());
    harness.answer_each(&[liar], &summaries([summary(&invented)]));
    harness.answer_each(&[source, one, other], &page([]));
    assert_eq!(tuples(&mut harness), []);
    assert!(harness.sent().is_empty());
}

/// The entry is swapped between the summary and the fetch. The faulty source omits it, and the
/// fourth replica is slow.
#[test]
fn summaries_r46b_swapped_entry_is_listed_again() {
    let mut harness = Harness::of_four();
    let (source, [holder, other, _]) = listing(&mut harness);
    let old = harness.entry(1);
    let new = harness.replacement(&old, tuple(2).into());
    harness.answer_each(&[holder], &summaries([summary(&old)]));
    harness.answer_each(&[source, other], &page([]));
    harness.pass_ms(10);
    answer_fetch(&mut harness, removed(&old));
    let alone = any().with_origin(Origin::Entry(Box::new(old.id)));
    let is_alone =
        |body: &ClientBody| matches!(body, ClientBody::List { template, .. } if *template == alone);
    let asked = harness.sent_where(is_alone);
    harness.assert_pending();
    harness.answer_each(&asked, &page([in_full(&new)]));
    let asked = harness.write_backs();
    harness.answer_each(&asked, &ReplyBody::Ack);
    assert_eq!(tuples(&mut harness), [new.tuple]);
}

/// The caller reads the current version of an entry that `f+1` replicas report as removed.
#[test]
fn summaries_r46b_removed_version_counts_as_changed() {
    let mut harness = Harness::of_four();
    let (source, others) = listing(&mut harness);
    let entry = harness.entry(1);
    harness.answer_each(&others, &summaries([summary(&entry)]));
    harness.answer_each(&[source], &page([]));
    harness.pass_ms(25);
    for (to, request, _) in harness.fetches() {
        harness.reply(to, request, removed(&entry));
    }
    assert_eq!(part(&mut harness).changed, [entry.id]);
}

#[test]
fn summaries_r46b_contents_of_later_parts_are_not_fetched() {
    let mut harness = Harness::of_four();
    let (source, [one, longer, _]) = listing(&mut harness);
    let [first, later] = [1, 2].map(|place| harness.ranked(place, place));
    let end = Some(position(&first.id, rank(1)));
    let short = ReplyBody::Page {
        candidates: vec![in_full(&first)],
        next: end,
    };
    harness.answer_each(&[source, one], &short);
    let ranked = |entry, place| Summary {
        rank: rank(place),
        ..summary(entry)
    };
    let both = summaries([ranked(&first, 1), ranked(&later, 2)]);
    harness.answer_each(&[longer], &both);
    harness.pass_ms(10);
    assert_eq!(tuples(&mut harness), [first.tuple]);
}

/// If a replica connects after the listing has begun, the client has no timeout yet.
#[test]
fn summaries_r74_nothing_is_requested_while_the_source_sends() {
    for connects_late in [false, true] {
        let mut harness = Harness::of_four();
        let (source, others) = listing(&mut harness);
        if connects_late {
            harness.input(Input::Connected(ReplicaId(others[0].0)));
            harness.sent();
        }
        let entry = harness.entry(1);
        trickle(&mut harness, source.0, 40);
        harness.answer_each(&others, &summaries([summary(&entry)]));
        trickle(&mut harness, source.0, 600);
        assert!(harness.sent().is_empty());
        // A faulty source could send forever.
        trickle(&mut harness, source.0, 8_000);
        let (to, request, _) = harness.fetches()[0];
        harness.reply(to, request, content_of(&entry));
        assert_eq!(tuples(&mut harness), [entry.tuple]);
    }
}

/// The replica sends long replies all the time, but has dropped the first request.
#[test]
fn summaries_r74_request_is_repeated_once_later_ones_are_answered() {
    let mut harness = Harness::of_four();
    let ((busy, dropped), _) = listing(&mut harness);
    let was_repeated = |harness: &mut Harness| {
        trickle(harness, busy, 3_000);
        let sent = harness.sent();
        sent.iter().any(|sent| sent.request == dropped)
    };
    assert!(!was_repeated(&mut harness));
    let later = outline_listing(&mut harness);
    harness.answer_each(&later, &page([]));
    assert!(was_repeated(&mut harness));
}

#[test]
fn summaries_r46c_outlines_of_f_plus_1_replicas_replace_the_content() {
    let mut harness = Harness::of_four();
    let asked = outline_listing(&mut harness);
    let entry = harness.entry(1);
    let forged = outlined(&entry, tuple(9));
    harness.answer_each(&asked[..1], &summaries([forged.clone(), forged]));
    harness.answer_each(&asked[1..], &summaries([outlined(&entry, tuple(1))]));
    assert_eq!(tuples(&mut harness), [entry.tuple]);
    assert!(harness.sent().is_empty());
}

#[test]
fn summaries_r46c_write_back_needs_the_content() {
    let mut harness = Harness::of_four();
    let asked = outline_listing(&mut harness);
    let entry = harness.entry(1);
    harness.answer_each(&asked[..2], &summaries([outlined(&entry, tuple(1))]));
    harness.answer_each(&asked[2..], &page([]));
    answer_fetch(&mut harness, content_of(&entry));
    let asked = harness.write_backs();
    harness.answer_each(&asked, &ReplyBody::Ack);
    assert_eq!(tuples(&mut harness), [entry.tuple]);
}
