//! The facts that a history proves about each entry, whatever the order of the operations was: by
//! when it was written, by when it was removed, and which operations can have taken it.
//!
//! An answer proves a change of the space. An operation without an answer may have made a change.
//! One change wrote each content, and one change took each removed id.

use std::collections::{BTreeMap, BTreeSet};

use bts_core::ids::VersionId;
use bts_core::tuple::Tuple;

use super::super::history::{Answer, Effect, Moment, Operation, TupleVersion};

/// Never, or not known.
pub(super) const NEVER: Moment = Moment::MAX;

/// A change of the space by one operation.
#[derive(Debug)]
pub(super) struct Change<'a> {
    /// The index of its operation in the history.
    pub(super) number: usize,
    pub(super) operation: &'a Operation,
    /// Whether the answer proves the change.
    pub(super) sure: bool,
    pub(super) taken: Option<TupleVersion>,
    pub(super) puts: Vec<TupleVersion>,
}

/// A content, and the evidence about its write.
#[derive(Debug)]
pub(super) struct Content<'a> {
    pub(super) found: TupleVersion,
    /// The changes that can have written it.
    pub(super) writers: BTreeSet<usize>,
    pub(super) observers: Vec<&'a Operation>,
    /// It was written by this moment.
    pub(super) written_by: Moment,
    /// It was not written before this moment.
    pub(super) written_after: Moment,
}

/// The evidence about the take of one id.
#[derive(Debug, Default)]
pub(super) struct TakeEvidence<'a> {
    /// The changes that can have taken it.
    pub(super) changes: BTreeSet<usize>,
    /// False if no change fits all answers.
    pub(super) is_possible: bool,
    /// It was removed by this moment.
    pub(super) removed_by: Moment,
    /// The operation that proves this.
    pub(super) proven_by: Option<&'a Operation>,
}

#[derive(Debug)]
pub(super) struct Evidence<'a> {
    pub(super) history: &'a [Operation],
    pub(super) changes: Vec<Change<'a>>,
    /// Sorted by id, so that an entry comes before those that replaced it.
    pub(super) contents: BTreeMap<(VersionId, Tuple), Content<'a>>,
    pub(super) takes: BTreeMap<VersionId, TakeEvidence<'a>>,
}

impl<'a> Evidence<'a> {
    pub(super) fn of(history: &'a [Operation]) -> Self {
        let mut evidence = Self {
            history,
            changes: history.iter().enumerate().flat_map(changes).collect(),
            contents: BTreeMap::new(),
            takes: BTreeMap::new(),
        };
        evidence.collect();
        evidence.infer_earliest_writes();
        evidence.infer_from_replacements();
        evidence.narrow_takers();
        evidence.infer_from_absences();
        evidence
    }

    pub(super) fn content(&self, found: &TupleVersion) -> &Content<'a> {
        &self.contents[&key(found)]
    }

    /// Returns the contents that the operation must see if they are present.
    pub(super) fn matching(&self, operation: &Operation) -> Vec<&Content<'a>> {
        let all = self.contents.values();
        all.filter(|content| operation.finds(&content.found))
            .collect()
    }

    /// Returns the moment until which a content was certainly present: the latest start of an
    /// operation that saw it, or the earliest start of an operation that can have taken it,
    /// whichever is later.
    pub(super) fn present_until(&self, content: &Content<'_>) -> Moment {
        let seen = content.observers.iter().map(|seen| seen.started).max();
        let takers = self.takes[&content.found.id].changes.iter();
        let taken = takers
            .map(|change| self.changes[*change].operation.started)
            .min();
        seen.unwrap_or(0).max(taken.unwrap_or(NEVER))
    }

    fn collect(&mut self) {
        let mentioned = self
            .changes
            .iter()
            .flat_map(|change| change.taken.iter().chain(&change.puts));
        let seen = self.history.iter().flat_map(Operation::seen);
        for found in mentioned.chain(seen) {
            self.contents.entry(key(found)).or_insert_with(|| Content {
                found: found.clone(),
                writers: BTreeSet::new(),
                observers: Vec::new(),
                written_by: NEVER,
                written_after: 0,
            });
            self.takes.entry(found.id.clone()).or_insert(TakeEvidence {
                is_possible: true,
                removed_by: NEVER,
                ..TakeEvidence::default()
            });
        }
        for (number, change) in self.changes.iter().enumerate() {
            for replacement in &change.puts {
                let content = self.contents.get_mut(&key(replacement)).expect("mentioned");
                content.writers.insert(number);
                if let (true, Some(ended)) = (change.sure, change.operation.ended) {
                    content.written_by = content.written_by.min(ended);
                }
            }
            if let Some(taken) = &change.taken {
                let taking = self.takes.get_mut(&taken.id).expect("mentioned");
                taking.changes.insert(number);
            }
        }
        for operation in self.history {
            for found in operation.seen() {
                let content = self.contents.get_mut(&key(found)).expect("seen");
                content.observers.push(operation);
                let ended = operation.ended.unwrap_or(NEVER);
                content.written_by = content.written_by.min(ended);
            }
        }
    }

    /// Computes the earliest moment at which each content can have been written: after the start of
    /// the writing operation, and after the write of the entry that this operation took.
    fn infer_earliest_writes(&mut self) {
        let mut earliest = BTreeMap::new();
        for (name, content) in &self.contents {
            let after = content.writers.iter().map(|change| {
                let change = &self.changes[*change];
                let taken = change
                    .taken
                    .as_ref()
                    .and_then(|taken| earliest.get(&key(taken)));
                change.operation.started.max(taken.copied().unwrap_or(0))
            });
            earliest.insert(name.clone(), after.min().unwrap_or(0));
        }
        for (name, after) in earliest {
            let content = self.contents.get_mut(&name).expect("named");
            content.written_after = after;
        }
    }

    /// Concludes from each replacement that the entry before it had been written, and is removed.
    /// Starts with the latest versions.
    fn infer_from_replacements(&mut self) {
        let names: Vec<_> = self.contents.keys().rev().cloned().collect();
        for name in names {
            let replacement = &self.contents[&name];
            let (by, first) = (
                replacement.written_by,
                replacement.observers.first().copied(),
            );
            let origins = replacement
                .writers
                .iter()
                .map(|change| self.changes[*change].taken.clone());
            let origins: BTreeSet<_> = origins.map(|taken| taken.as_ref().map(key)).collect();
            let mut origins = origins.into_iter();
            if let (Some(Some(origin)), None) = (origins.next(), origins.next()) {
                let shown_by = first.or_else(|| self.sure_writer(&name));
                let content = self.contents.get_mut(&origin).expect("taken");
                content.written_by = content.written_by.min(by);
                self.note_removed(&origin.0, by, shown_by);
            }
        }
        for change in 0..self.changes.len() {
            let Change {
                operation, sure, ..
            } = self.changes[change];
            let taken = self.changes[change].taken.as_ref().filter(|_| sure);
            if let (Some(id), Some(ended)) = (taken.map(|taken| taken.id.clone()), operation.ended)
            {
                self.note_removed(&id, ended, Some(operation));
            }
        }
    }

    fn sure_writer(&self, name: &(VersionId, Tuple)) -> Option<&'a Operation> {
        let mut writers = self.contents[name]
            .writers
            .iter()
            .map(|change| &self.changes[*change]);
        writers
            .find(|change| change.sure)
            .map(|change| change.operation)
    }

    /// Limits which operations can have taken each id, because an id is taken only once. An answer
    /// can prove a take directly, or by a replacement that was seen.
    fn narrow_takers(&mut self) {
        let mut proofs: Vec<(VersionId, BTreeSet<usize>)> = Vec::new();
        for (number, change) in self
            .changes
            .iter()
            .enumerate()
            .filter(|(_, change)| change.sure)
        {
            let taken = change.taken.iter().map(|taken| taken.id.clone());
            proofs.extend(taken.map(|id| (id, BTreeSet::from([number]))));
        }
        for content in self.contents.values().filter(|c| c.written_by != NEVER) {
            let taken =
                |change: &usize| self.changes[*change].taken.as_ref().map(|taken| &taken.id);
            let ids: BTreeSet<_> = content.writers.iter().map(taken).collect();
            if let (1, Some(Some(id))) = (ids.len(), ids.first()) {
                proofs.push(((*id).clone(), content.writers.clone()));
            }
        }
        for (id, by) in proofs {
            let taking = self.takes.get_mut(&id).expect("taken");
            taking.changes.retain(|change| by.contains(change));
            taking.is_possible = !taking.changes.is_empty();
        }
    }

    /// Concludes from "none" and from listings by when entries were removed. If all possible takers
    /// of such an entry write the same replacement, the replacement was written by that time.
    /// Starts with the earliest versions.
    fn infer_from_absences(&mut self) {
        let names: Vec<_> = self.contents.keys().cloned().collect();
        let absences: Vec<_> = self.history.iter().filter(|o| proves_absence(o)).collect();
        for name in names {
            let content = &self.contents[&name];
            let by = content.written_by;
            let missed = absences.iter().filter(|operation| {
                let seen = operation.saw(&content.found.id);
                operation.finds(&content.found) && !seen && operation.started > by
            });
            let first = missed.min_by_key(|operation| operation.ended).copied();
            if let Some(ended) = first.and_then(|operation| operation.ended) {
                self.note_removed(&name.0, ended, first);
            }
            self.infer_replacement_writes(&name.0);
        }
    }

    fn infer_replacement_writes(&mut self, id: &VersionId) {
        let taking = &self.takes[id];
        let changes = || taking.changes.iter().map(|change| &self.changes[*change]);
        let Some(first) = changes().next() else {
            return;
        };
        let by = taking.removed_by;
        let common = first
            .puts
            .iter()
            .filter(|replacement| changes().all(|change| change.puts.contains(replacement)));
        let common: Vec<_> = common.map(key).collect();
        for replacement in common {
            let content = self.contents.get_mut(&replacement).expect("mentioned");
            content.written_by = content.written_by.min(by);
        }
    }

    fn note_removed(&mut self, id: &VersionId, by: Moment, shown_by: Option<&'a Operation>) {
        let taking = self.takes.get_mut(id).expect("mentioned");
        if by < taking.removed_by {
            taking.removed_by = by;
            taking.proven_by = shown_by;
        }
    }
}

/// Returns whether the answer proves that entries were absent.
pub(super) fn proves_absence(operation: &Operation) -> bool {
    matches!(operation.answer, Answer::None | Answer::Listed(_))
}

fn key(found: &TupleVersion) -> (VersionId, Tuple) {
    (found.id.clone(), found.tuple.clone())
}

fn changes((number, operation): (usize, &Operation)) -> Vec<Change<'_>> {
    let change = |sure, taken: Option<&TupleVersion>, puts: &[TupleVersion]| Change {
        number,
        operation,
        sure,
        taken: taken.cloned(),
        puts: puts.to_vec(),
    };
    let surely = (operation.taken(), operation.written());
    if surely.0.is_some() || !surely.1.is_empty() {
        return vec![change(true, surely.0, &surely.1)];
    }
    let possible = operation.possible().iter();
    let possible = possible.map(|effect| match effect {
        Effect::Write(found) => change(false, None, std::slice::from_ref(found)),
        Effect::Replace(taken, puts) => change(false, Some(taken), puts),
    });
    possible.collect()
}
