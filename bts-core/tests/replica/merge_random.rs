//! Merges the snapshots of random histories. No entry may be lost or present twice, even if
//! one replica lies.

use std::collections::BTreeMap;

use bts_core::ids::{Seq, VersionId};
use bts_core::replica::Record;
use bts_core::tombstones::CreatorSession;
use bts_test_signing::archives::Merged;

use crate::merge::{merge_logs, with_faulty};
use crate::queries::statement_of;
use crate::random_history::{Facts, RandomHistory, Rng};
use crate::support::World;

/// Returns the records that a faulty replica sends instead of its log. Nothing proves them false.
fn lie(world: &World, faulty: u16, rng: &mut Rng) -> Vec<Record> {
    let log = world.records(faulty);
    let all: Vec<_> = (0..4).flat_map(|i| world.records(i)).collect();
    let mut lie = match rng.below(5) {
        0 => log[..rng.below(log.len() as u64 + 1) as usize].to_vec(),
        1 => log.into_iter().filter(|_| rng.below(3) > 0).collect(),
        2 => Vec::new(),
        3 => (0..100).filter_map(|_| rng.pick(&all).cloned()).collect(),
        _ => all.iter().rev().cloned().collect(),
    };
    if rng.below(2) == 0 {
        lie.extend(all.iter().filter_map(|record| removed(world, record, rng)));
    }
    lie
}

/// Sometimes returns a false report that the entry of this record, or all entries of its session,
/// were removed.
fn removed(world: &World, record: &Record, rng: &mut Rng) -> Option<Record> {
    let id = match record {
        Record::Entry(entry, _) => world.target(entry.clone()).id,
        Record::Decided(decision) => statement_of(&decision.certificate).id,
        _ => return None,
    };
    let session = CreatorSession {
        space: id.space().clone(),
        creator: *id.origin(),
        session: id.session(),
    };
    let Seq(seq) = id.seq();
    let range = match rng.below(60) {
        0 => (0, u64::MAX),
        1..30 => (seq, seq),
        _ => return None,
    };
    Some(Record::Collected(session, vec![range]))
}

fn present_version(merged: &Merged, id: &VersionId) -> Option<u64> {
    let all = merged.present();
    let mut versions = all.range(id.at(0)..=id.at(u64::MAX));
    let version = versions.next().map(|id| id.version());
    assert!(versions.next().is_none(), "{id} is present twice");
    version
}

/// Asserts that no entry is lost or present twice.
fn check_state(facts: &Facts, merged: &Merged, case: &str) {
    let takes: BTreeMap<_, _> = merged.takes().collect();
    // The first version that is not known to be taken; `None` if the entry has ended.
    let next_of = |id: &VersionId| {
        let present = present_version(merged, id);
        let last = merged.last_take(id);
        let next = last.map(|take| take.replacement.as_ref().map(|_| take.id.next().version()));
        match next {
            // The decision that ended the entry may have been garbage-collected before an earlier
            // one.
            None | Some(Some(_)) if present.is_none() => {
                assert!(facts.ended.contains(&id.at(0)), "{case}: {id} is lost");
            }
            Some(next) => assert_eq!(
                present, next,
                "{case}: {id} does not follow from its last take request"
            ),
            None => assert_eq!(present, Some(0), "{case}: {id} lacks its proof"),
        }
        present
    };
    for (id, hash) in &facts.won {
        let is_over = next_of(id).is_none_or(|next| id.version() < next);
        assert!(is_over, "{case}: {id} was taken, but is present");
        let taken = takes.get(id).map(|take| take.hash());
        assert!(
            taken.is_none_or(|taken| taken == *hash),
            "{case}: {id} has another winner: {taken:?}"
        );
    }
    for id in facts.acknowledged.iter().chain(takes.keys().copied()) {
        next_of(id);
    }
    for (session, ranges) in &merged.removed {
        for seq in ranges.iter().flat_map(|(first, last)| *first..=*last) {
            let (space, writer) = (session.space.clone(), session.creator);
            let id = VersionId::written(space, writer, session.session, Seq(seq));
            assert_eq!(next_of(&id), None, "{case}: {id} was removed");
            let last = merged.last_take(&id);
            assert!(
                last.is_none_or(|take| take.replacement.is_some()),
                "{case}: {id} is both taken and removed"
            );
        }
    }
}

/// Checks the merged state without the log of each replica in turn, and with each replica in turn
/// as a faulty replica.
fn check_history(history: &RandomHistory, rng: &mut Rng, coverage: &mut Coverage) {
    let world = &history.world;
    let all = [0, 1, 2, 3];
    for lost in [vec![], vec![0], vec![1], vec![2], vec![3]] {
        let facts = Facts::of(world, &all, 0);
        let merged = merge_logs(world, &lost);
        check_state(&facts, &merged, &format!("without {lost:?}"));
        coverage.note(&merged);
    }
    for faulty in all {
        let correct: Vec<_> = all.into_iter().filter(|i| *i != faulty).collect();
        let facts = Facts::of(world, &correct, 1);
        for _ in 0..3 {
            let lie = lie(world, faulty, rng);
            let merged = with_faulty(world, &[], faulty, &lie).expect("one is faulty");
            check_state(&facts, &merged, &format!("with faulty s{faulty}"));
            coverage.note(&merged);
        }
    }
}

/// Counts what the histories contain, to show that they cover all cases.
#[derive(Debug, Default)]
struct Coverage {
    present: usize,
    swapped: usize,
    decided: usize,
    recovered: usize,
    removed: usize,
}

impl Coverage {
    fn note(&mut self, merged: &Merged) {
        self.present += merged.written.len();
        self.swapped += merged.swapped.len();
        self.decided += merged.decided.len();
        self.recovered += merged.recovered.len();
        self.removed += merged.removed.values().map(Vec::len).sum::<usize>();
    }

    fn least(&self) -> usize {
        let entries = self.present.min(self.swapped).min(self.removed);
        entries.min(self.decided).min(self.recovered)
    }
}

/// C7, A8: one replica lies, or its log is lost.
#[test]
fn merge_c7_nothing_is_lost_or_doubled_in_random_histories() {
    let mut coverage = Coverage::default();
    for seed in 0..24 {
        let history = RandomHistory::run(seed, 80);
        check_history(&history, &mut Rng(1_000 + seed), &mut coverage);
    }
    assert!(coverage.least() > 0, "{coverage:?}");
}
