//! Tests of the order in which a replica reports ranked contents.

use std::collections::BTreeSet;

use bts_core::content::{Attributes, NewTuple};
use bts_core::crypto::sign::SignedBytes;
use bts_core::expiry::Patch;
use bts_core::message::{Candidate, ClientBody, ReadMode, ReadRequest, ReplyBody};
use bts_core::rank::Rank;

use crate::queries::ACK;
use crate::signed_messages::{Client, after, any, jobs, list, patched_at, read, task};
use crate::support::World;

fn ranked(tier: u8, place: u64) -> Option<Attributes> {
    Some(Attributes {
        rank: Some(Rank { tier, place }),
        ..Attributes::default()
    })
}

fn entry(client: &Client, seq: u64, attributes: Option<Attributes>) -> SignedBytes {
    client.entry_with(seq, task(seq), attributes)
}

fn counters(candidates: &[Candidate]) -> Vec<u64> {
    candidates
        .iter()
        .map(|candidate| candidate.id.seq().0)
        .collect()
}

/// Returns the counters of all entries, in the order of a listing.
fn listed(world: &mut World, client: &Client) -> Vec<u64> {
    counters(&world.list_tasks(client))
}

/// Returns the counters of the entries that a read finds.
fn find(world: &mut World, client: &Client, start: u64, spread: u16) -> Vec<u64> {
    let ClientBody::Read(usual) = read(any("task"), ReadMode::Rdp) else {
        panic!("it is a read");
    };
    let read = ClientBody::Read(ReadRequest {
        start,
        spread,
        ..usual
    });
    match world.ask(client, 0, read) {
        Some(ReplyBody::Found { candidates, .. }) => counters(&candidates),
        other => panic!("{other:?}"),
    }
}

#[test]
fn ranks_r47_order_reads_and_pages_after_swaps_and_restarts() {
    let mut world = World::with_limits(&[0], |limits| limits.page_entries = 5);
    let client = world.client(1);
    world.out(&client, 12, task(12), &[0]);
    for seq in (1..12).rev() {
        let place = [0, 1, 2, Rank::PLACE_MAX][seq as usize % 4];
        let attributes = ranked([0, 1, Rank::TIER_MAX][seq as usize / 4], place);
        assert_eq!(world.ask_out(&client, entry(&client, seq, attributes)), ACK);
    }
    let target = world.out(&client, 0, task(0), &[0]);
    let (tuple, attributes) = (task(0), ranked(0, 0));
    let swap = client.take_or_swap(&target, 1, Some(NewTuple { tuple, attributes }));
    world.decide_take(&[0], &swap);
    for start in [0, 77, u64::MAX] {
        assert_eq!(
            find(&mut world, &client, start, 1),
            (0..13).collect::<Vec<_>>()
        );
        assert_eq!(listed(&mut world, &client), (0..13).collect::<Vec<_>>());
        world.restart_with(0, &[&client]);
    }
}

/// The contents count for the length of a page although it does not have them.
#[test]
fn ranks_r46b_summaries_have_the_ranks_and_end_like_the_contents() {
    let mut world = World::with_limits(&[0], |limits| limits.reply_bytes = 3_000);
    let client = world.client(1);
    let mut pages_after_writing = |counters: std::ops::Range<u64>| {
        for seq in counters {
            world.ask_out(&client, entry(&client, seq, ranked(0, seq)));
        }
        let summaries = ClientBody::ListSummaries {
            space: jobs(),
            template: any("task"),
            after: None,
            outline_fields: Some(1),
        };
        [list(any("task"), None), summaries].map(|body| world.ask(&client, 0, body))
    };
    let [contents, small] = pages_after_writing(0..2);
    assert_eq!(small, contents, "a small page has its contents");
    let [
        Some(ReplyBody::Page { next: end, .. }),
        Some(ReplyBody::Summaries { summaries, next }),
    ] = pages_after_writing(2..20)
    else {
        panic!("a long page is summarized");
    };
    assert!(next.is_some() && next == end);
    assert_eq!(summaries[3].rank, Some(Rank { tier: 0, place: 3 }));
    let outline = summaries[3].outline.as_ref().expect("it was requested");
    assert_eq!(outline.0.first_fields.0, ["task".into()]);
}

#[test]
fn ranks_r47_spread_spreads_reads_within_the_first_tier() {
    let (mut world, client) = World::with_client(&[0]);
    for seq in 0..60 {
        world.ask_out(
            &client,
            entry(&client, seq, ranked(u8::from(seq >= 40), seq)),
        );
    }
    for (spread, bound) in [(0, 1), (32, 32), (u16::MAX, 40)] {
        let first = |step: u64| find(&mut world, &client, step * 16, spread)[0];
        let first: BTreeSet<_> = (0..256).map(first).collect();
        assert!(
            first.len() as u64 > bound / 2 && first.last() < Some(&bound),
            "{first:?}"
        );
    }
}

#[test]
fn ranks_r47_each_content_of_a_version_has_its_own_place() {
    let (mut world, client) = World::with_client(&[0]);
    let target = world.target(entry(&client, 0, ranked(0, 0)));
    for (seq, place) in (0..10).map(|seq| (seq, seq)).chain([(0, 10)]) {
        world.ask_out(&client, entry(&client, seq, ranked(0, place)));
    }
    assert_eq!(
        listed(&mut world, &client),
        (0..10).chain([0]).collect::<Vec<_>>()
    );
    world.decide_take(&[0], &client.take(&target, 1));
    assert_eq!(listed(&mut world, &client), (1..10).collect::<Vec<_>>());
}

#[test]
fn ranks_r47_out_of_range_are_refused() {
    let (mut world, client) = World::with_client(&[0]);
    for (tier, place) in [(Rank::TIER_MAX + 1, 0), (0, Rank::PLACE_MAX + 1)] {
        let patch = Patch {
            fields: Vec::new(),
            expiry: None,
            rank: Some(Rank { tier, place }),
        };
        for attributes in [ranked(tier, place), patched_at(after(1000, None), patch)] {
            let answer = world.ask_out(&client, entry(&client, 1, attributes));
            assert!(
                format!("{answer:?}").contains("rank out of range"),
                "{answer:?}"
            );
        }
    }
}
