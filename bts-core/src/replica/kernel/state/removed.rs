//! Removed entries. The replica first stores their decisions. After it has garbage-collected these,
//! it stores only tombstones: ranges of counters.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use crate::content::DecidedTake;
use crate::ids::{ClientId, Lsn, ReplicaSet, TakeNumber, VersionId};
use crate::replica::id_map::IdMap;
use crate::tombstones::{CreatorSession, RemovedRanges};

/// Minimum number of tombstone records of a session before the replica compacts them. The replica
/// also waits until the session has at least as many records as ranges.
const RECORDS_TO_COMPACT_MIN: usize = 16;

/// A decision that is kept, and what peers have said about it.
#[derive(Debug)]
pub(crate) struct Kept {
    pub(crate) decided: Arc<DecidedTake>,
    /// The number of its record, which is also its number in this replica's stream.
    pub(crate) lsn: Lsn,
    /// Peers that have logged it.
    pub(crate) applied: ReplicaSet,
    /// Peers that have collected the decision.
    pub(crate) collected_by: ReplicaSet,
}

/// The records that hold the tombstone ranges of a session.
#[derive(Debug, Default)]
struct RangeRecords {
    needed: Vec<Lsn>,
    /// Newer records that contain only known ranges, and the number of these ranges. Once they
    /// cover all ranges of the session, they replace the records in `needed`.
    repeating: (Vec<Lsn>, usize),
}

#[derive(Debug, Default)]
pub(super) struct Removed {
    /// Kept decisions by version 0 of the entry, and by the version that was taken.
    kept: IdMap<BTreeMap<u64, Kept>>,
    /// The keys of `kept` in the order of ids, so that searching a wide range of counters costs no
    /// more than a narrow one.
    in_order: BTreeSet<VersionId>,
    by_number: BTreeMap<Lsn, VersionId>,
    /// Winners of kept decisions, with the numbers of their take requests and of the records.
    won: BTreeSet<(ClientId, TakeNumber, Lsn)>,
    /// Removed entries whose last decision is collected.
    tombstones: RemovedRanges,
    /// The records of these ranges.
    range_records: BTreeMap<CreatorSession, RangeRecords>,
}

impl Removed {
    /// Returns whether an entry has ended. The caller must know that no version of it is present.
    pub(super) fn is_fully_removed(&self, id: &VersionId) -> bool {
        self.kept.contains_key(&id.at(0)) || self.tombstones.contains(id)
    }

    pub(super) fn next_kept(&self, id: &VersionId) -> Option<&Kept> {
        let versions = self.kept.get(&id.at(0))?;
        versions.range(id.version()..).map(|(_, kept)| kept).next()
    }

    /// Returns the kept decision about the latest version.
    pub(super) fn last_kept(&self, id: &VersionId) -> Option<&Kept> {
        let (_, kept) = self.kept.get(&id.at(0))?.last_key_value()?;
        Some(kept)
    }

    pub(super) fn keep(&mut self, decided: &Arc<DecidedTake>, lsn: Lsn) {
        let id = decided.id().clone();
        let take = decided.take();
        self.by_number.insert(lsn, id.clone());
        self.won.insert((take.taker(), take.number, lsn));
        let kept = Kept {
            decided: Arc::clone(decided),
            lsn,
            applied: ReplicaSet::default(),
            collected_by: ReplicaSet::default(),
        };
        let versions = self.kept.get_or_insert_with(&id.at(0), BTreeMap::new);
        if versions.is_empty() {
            self.in_order.insert(id.at(0));
        }
        versions.insert(id.version(), kept);
    }

    pub(super) fn kept(&self, id: &VersionId) -> Option<&Kept> {
        self.kept.get(&id.at(0))?.get(&id.version())
    }

    pub(super) fn kept_mut(&mut self, id: &VersionId) -> Option<&mut Kept> {
        self.kept.get_mut(&id.at(0))?.get_mut(&id.version())
    }

    pub(super) fn kept_len(&self) -> usize {
        self.by_number.len()
    }

    pub(super) fn kept_from(&self, from: Lsn) -> impl Iterator<Item = (Lsn, &Kept)> {
        let kept = |(lsn, id): (&Lsn, &VersionId)| self.kept(id).map(|kept| (*lsn, kept));
        self.by_number.range(from..).filter_map(kept)
    }

    /// Returns the kept decisions in the order of their versions.
    pub(super) fn kept_in_order(&self) -> impl Iterator<Item = &Kept> {
        let entries = self.in_order.iter().filter_map(|id| self.kept.get(id));
        entries.flat_map(BTreeMap::values)
    }

    pub(super) fn won_between(
        &self,
        winner: &ClientId,
        numbers: Range<TakeNumber>,
    ) -> impl Iterator<Item = &VersionId> {
        let [first, end] = [numbers.start, numbers.end].map(|number| (*winner, number, Lsn(0)));
        let won = self.won.range(first..end.max(first));
        won.filter_map(|(_, _, lsn)| self.by_number.get(lsn))
    }

    pub(super) fn has_won(&self, winner: &ClientId) -> bool {
        let first = (*winner, TakeNumber(0), Lsn(0));
        let next = self.won.range(first..).next();
        next.is_some_and(|(of, _, _)| of == winner)
    }

    /// Drops a decision. Returns it with its record.
    pub(super) fn drop_kept(&mut self, id: &VersionId) -> Option<(Arc<DecidedTake>, Lsn)> {
        let versions = self.kept.get_mut(&id.at(0))?;
        let kept = versions.remove(&id.version())?;
        if versions.is_empty() {
            self.kept.remove(&id.at(0));
            self.in_order.remove(&id.at(0));
        }
        self.by_number.remove(&kept.lsn);
        let take = kept.decided.take();
        self.won.remove(&(take.taker(), take.number, kept.lsn));
        Some((kept.decided, kept.lsn))
    }

    pub(super) fn tombstones(&self) -> &RemovedRanges {
        &self.tombstones
    }

    /// Adds a tombstone range. Returns the parts of it that are new.
    pub(super) fn add_tombstones(
        &mut self,
        session: &CreatorSession,
        first: u64,
        last: u64,
    ) -> Vec<(u64, u64)> {
        let new_parts = self.tombstones.gaps(session, first, last);
        self.tombstones.insert_range(session, first, last);
        new_parts
    }

    /// Returns the entries of a session with these counters that have kept decisions.
    pub(super) fn kept_in(
        &self,
        session: &CreatorSession,
        seqs: RangeInclusive<u64>,
    ) -> Vec<VersionId> {
        let ids = session.id(*seqs.start())..=session.id(*seqs.end());
        self.in_order.range(ids).cloned().collect()
    }

    /// Notes a record that contains new ranges.
    pub(super) fn note_range_record(&mut self, session: &CreatorSession, lsn: Lsn) {
        let records = self.range_records.entry(session.clone()).or_default();
        let (repeating, _) = std::mem::take(&mut records.repeating);
        records.needed.extend(repeating.into_iter().chain([lsn]));
    }

    /// Notes a record that repeats `ranges` known ranges, and contains no new one. Returns the
    /// records that it makes obsolete.
    pub(super) fn note_repeating_record(
        &mut self,
        session: &CreatorSession,
        lsn: Lsn,
        ranges: usize,
    ) -> Vec<Lsn> {
        let all = self.ranges_of(session);
        let records = self.range_records.entry(session.clone()).or_default();
        records.repeating.0.push(lsn);
        records.repeating.1 += ranges;
        if records.repeating.1 < all {
            return Vec::new();
        }
        let (repeating, _) = std::mem::take(&mut records.repeating);
        std::mem::replace(&mut records.needed, repeating)
    }

    /// Returns the number of tombstone ranges of a session.
    pub(super) fn ranges_of(&self, session: &CreatorSession) -> usize {
        self.tombstones.count(session)
    }

    pub(super) fn ranges_to_compact(&self, session: &CreatorSession) -> Option<Vec<(u64, u64)>> {
        let records = self.range_records.get(session);
        let records = records.map_or(0, |records| records.needed.len());
        let is_worthwhile = records >= RECORDS_TO_COMPACT_MIN.max(self.ranges_of(session));
        is_worthwhile.then(|| self.tombstones.ranges_of(session))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{PublicKey, Session, SpaceName};

    /// Old records must become obsolete even if the ranges of a session do not fit into one record.
    #[test]
    fn removed_ranges_repeated_in_parts_replace_all_records() {
        let session = CreatorSession {
            space: SpaceName::new("jobs").expect("a good name"),
            creator: PublicKey([1; 32]),
            session: Session(1),
        };
        let mut removed = Removed::default();
        for (number, first) in [(1, 10), (2, 20), (3, 30)] {
            removed.add_tombstones(&session, first, first);
            removed.note_range_record(&session, Lsn(number));
        }
        let mut repeat =
            |number, ranges| removed.note_repeating_record(&session, Lsn(number), ranges);
        assert_eq!(repeat(4, 2), [], "one range is missing");
        assert_eq!(repeat(5, 1), [Lsn(1), Lsn(2), Lsn(3)]);
        assert_eq!(repeat(6, 3), [Lsn(4), Lsn(5)]);
    }
}
