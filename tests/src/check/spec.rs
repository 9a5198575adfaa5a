//! The specification: a tuple space is a set of entries, and each operation is one atomic step. It
//! knows nothing of replicas. It shares types with the code under test, but no logic except the
//! matching of templates.
//!
//! A `Step` says which entries must be present and which absent, and which it removes and adds. An
//! unanswered operation has several possible steps, and need not take any.

use std::collections::{BTreeMap, BTreeSet};

use bts_core::ids::VersionId;
use bts_core::tuple::Tuple;
use fixedbitset::FixedBitSet;

use super::history::{Answer, Call, Effect, Operation, TupleVersion};

/// One possible effect of an operation. The numbers are those of [`Contents`].
#[derive(Clone, Debug, Default)]
pub(super) struct Step {
    pub(super) present: FixedBitSet,
    pub(super) absent: FixedBitSet,
    pub(super) removed: FixedBitSet,
    pub(super) new: FixedBitSet,
}

impl Step {
    /// Returns whether the step is possible in this state.
    pub(super) fn is_enabled(&self, state: &FixedBitSet) -> bool {
        self.present.is_subset(state) && self.absent.is_disjoint(state)
    }

    /// Returns whether the step changes nothing.
    pub(super) fn is_pure(&self) -> bool {
        self.removed.is_clear() && self.new.is_clear()
    }

    /// Returns the state after the step.
    pub(super) fn apply(&self, state: &FixedBitSet) -> FixedBitSet {
        let mut after = state.clone();
        after.difference_with(&self.removed);
        after.union_with(&self.new);
        after
    }

    /// Returns all entries that the step depends on or changes.
    pub(super) fn touched(&self) -> impl Iterator<Item = usize> + '_ {
        [&self.present, &self.absent, &self.removed, &self.new]
            .into_iter()
            .flat_map(FixedBitSet::ones)
    }
}

/// The possible steps of an operation. If `required` is set, the operation took exactly one of
/// them. Otherwise it took at most one.
#[derive(Clone, Debug)]
pub(super) struct AllowedSteps {
    pub(super) steps: Vec<Step>,
    pub(super) required: bool,
}

/// All contents of a history, numbered. An id can have several contents: a malicious creator signed
/// them, or two unanswered operations may each have written one. Such an id gets an additional
/// number in `taken_marks`. A state contains this number once the id is taken, which prevents
/// further writes of the id.
#[derive(Clone, Debug, Default)]
pub(super) struct Contents {
    all: Vec<TupleVersion>,
    numbers: BTreeMap<(VersionId, Tuple), usize>,
    taken_marks: BTreeMap<VersionId, usize>,
}

impl Contents {
    /// Numbers all contents in these operations.
    pub(super) fn of(operations: &[Operation]) -> Self {
        let mut contents = Self::default();
        for operation in operations {
            operation.written().iter().for_each(|c| contents.add(c));
            operation.seen().iter().for_each(|c| contents.add(c));
            for effect in operation.possible() {
                match effect {
                    Effect::Write(found) => contents.add(found),
                    Effect::Replace(taken, puts) => {
                        contents.add(taken);
                        puts.iter()
                            .for_each(|replacement| contents.add(replacement));
                    }
                }
            }
        }
        contents.add_taken_marks(operations);
        contents
    }

    /// Returns how many numbers a state can contain.
    pub(super) fn len(&self) -> usize {
        self.all.len() + self.taken_marks.len()
    }

    pub(super) fn content(&self, number: usize) -> Option<&TupleVersion> {
        self.all.get(number)
    }

    /// Returns what the operation did, according to its answer. Most operations are one step. A
    /// listing is many, because it is not atomic: each entry that it lists was present at some
    /// moment, and each other match was absent at some moment. An entry is listed with one of its
    /// contents.
    pub(super) fn allowed_steps(&self, operation: &Operation) -> Vec<AllowedSteps> {
        let must = |step: Step| AllowedSteps {
            steps: vec![step],
            required: true,
        };
        match &operation.answer {
            Answer::Written(_) => vec![must(self.write(&operation.written()[0]))],
            Answer::Found(found) if matches!(operation.call, Call::Take(_)) => {
                vec![must(self.replace(found, &[]))]
            }
            Answer::Swapped(taken, puts) => vec![must(self.replace(taken, puts))],
            Answer::Found(found) | Answer::Declined(found) => vec![must(self.read(found))],
            Answer::None => vec![must(self.absent(self.findable(operation)))],
            Answer::Open(effects) => vec![AllowedSteps {
                steps: effects.iter().map(|e| self.effect(e)).collect(),
                required: false,
            }],
            Answer::Listed(all) => {
                let there = all.iter().map(|listed| self.read(listed));
                let others = self
                    .findable(operation)
                    .into_iter()
                    .filter(|number| !operation.saw(&self.all[*number].id))
                    .map(|number| self.absent([number]));
                there.chain(others).map(must).collect()
            }
            Answer::Nothing => Vec::new(),
        }
    }

    fn add(&mut self, content: &TupleVersion) {
        let key = (content.id.clone(), content.tuple.clone());
        let next = self.all.len();
        if *self.numbers.entry(key).or_insert(next) == next {
            self.all.push(content.clone());
        }
    }

    /// Adds a number to `taken_marks` for each id that has several contents, or that several
    /// operations may write. Several swaps with the same replacement need none, because only one of
    /// them can take the previous version.
    fn add_taken_marks(&mut self, operations: &[Operation]) {
        let mut writers = BTreeMap::<&VersionId, usize>::new();
        let mut contents = BTreeMap::<&VersionId, usize>::new();
        for content in &self.all {
            *contents.entry(&content.id).or_default() += 1;
        }
        for operation in operations {
            let possible = operation
                .possible()
                .iter()
                .filter_map(|effect| match effect {
                    Effect::Write(found) => Some(&found.id),
                    Effect::Replace(..) => None,
                });
            let written = match &operation.answer {
                Answer::Written(id) => Some(id),
                _ => None,
            };
            for id in possible.chain(written) {
                *writers.entry(id).or_default() += 1;
            }
        }
        let several = contents
            .into_iter()
            .chain(writers)
            .filter(|(_, count)| *count > 1);
        let ids: BTreeSet<_> = several.map(|(id, _)| id.clone()).collect();
        self.taken_marks = ids.into_iter().zip(self.all.len()..).collect();
    }

    fn number(&self, content: &TupleVersion) -> usize {
        self.numbers[&(content.id.clone(), content.tuple.clone())]
    }

    fn only(&self, content: &TupleVersion) -> FixedBitSet {
        [self.number(content)].into_iter().collect()
    }

    fn write(&self, content: &TupleVersion) -> Step {
        let taken_mark = self.taken_marks.get(&content.id).copied();
        Step {
            absent: taken_mark.into_iter().collect(),
            new: self.only(content),
            ..Step::default()
        }
    }

    fn read(&self, content: &TupleVersion) -> Step {
        Step {
            present: self.only(content),
            ..Step::default()
        }
    }

    /// Returns the contents that the operation finds if they are present.
    fn findable(&self, operation: &Operation) -> Vec<usize> {
        let numbers = (0..self.all.len()).filter(|number| operation.finds(&self.all[*number]));
        numbers.collect()
    }

    fn absent(&self, numbers: impl IntoIterator<Item = usize>) -> Step {
        Step {
            absent: numbers.into_iter().collect(),
            ..Step::default()
        }
    }

    /// Returns the step that takes an entry with all its contents, and adds the replacements.
    fn replace(&self, taken: &TupleVersion, puts: &[TupleVersion]) -> Step {
        let of_id = (0..self.all.len()).filter(|number| self.all[*number].id == taken.id);
        let taken_mark = self.taken_marks.get(&taken.id).copied();
        let puts = puts.iter().map(|replacement| self.number(replacement));
        Step {
            present: self.only(taken),
            removed: of_id.collect(),
            new: puts.chain(taken_mark).collect(),
            ..Step::default()
        }
    }

    fn effect(&self, effect: &Effect) -> Step {
        match effect {
            Effect::Write(found) => self.write(found),
            Effect::Replace(taken, puts) => self.replace(taken, puts),
        }
    }
}
