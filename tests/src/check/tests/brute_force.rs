//! A simple checker that tries every order of a short history. It treats a listing as one operation
//! for each content.

use std::collections::BTreeSet;

use bts_core::ids::VersionId;

use super::super::history::{Answer, Call, Effect, Operation, TupleVersion};

/// The entries that are present, and the ids that were taken and cannot come back.
#[derive(Clone, Default)]
struct SpaceState {
    there: Vec<TupleVersion>,
    removed: BTreeSet<VersionId>,
}

#[derive(Clone, Copy)]
enum Item<'a> {
    All(&'a Operation),
    /// Whether a listing contains this content.
    Listed(&'a Operation, &'a TupleVersion, bool),
}

/// Returns whether some order explains all answers.
pub(super) fn any_order(history: &[Operation]) -> bool {
    let mut contents: Vec<TupleVersion> = Vec::new();
    for operation in history {
        let effects = operation.possible().iter().flat_map(|effect| match effect {
            Effect::Write(new) => vec![new.clone()],
            Effect::Replace(taken, puts) => [std::slice::from_ref(taken), puts].concat(),
        });
        let seen = operation.seen().iter().cloned();
        contents.extend(operation.written().into_iter().chain(seen).chain(effects));
    }
    let unique = |(i, c): (usize, &TupleVersion)| (!contents[..i].contains(c)).then(|| c.clone());
    let contents: Vec<_> = contents.iter().enumerate().filter_map(unique).collect();
    let items: Vec<_> = history.iter().flat_map(|o| items(o, &contents)).collect();
    extend(
        &items,
        &mut vec![false; items.len()],
        &SpaceState::default(),
    )
}

fn items<'a>(operation: &'a Operation, contents: &'a [TupleVersion]) -> Vec<Item<'a>> {
    let Answer::Listed(all) = &operation.answer else {
        return vec![Item::All(operation)];
    };
    let matching = contents
        .iter()
        .filter(|c| operation.finds(c) || all.contains(c));
    let item = |content: &'a TupleVersion| Item::Listed(operation, content, all.contains(content));
    matching.map(item).collect()
}

impl Item<'_> {
    fn operation(&self) -> &Operation {
        match self {
            Self::All(operation) | Self::Listed(operation, ..) => operation,
        }
    }
}

fn extend(items: &[Item<'_>], done: &mut Vec<bool>, bag: &SpaceState) -> bool {
    let left: Vec<_> = (0..items.len()).filter(|i| !done[*i]).collect();
    if left.iter().all(|i| items[*i].operation().ended.is_none()) {
        return true;
    }
    for next in left.iter().copied() {
        let operation = items[next].operation();
        if left
            .iter()
            .any(|other| items[*other].operation().precedes(operation))
        {
            continue;
        }
        done[next] = true;
        let outcomes = outcomes(items[next], bag);
        let found = outcomes.iter().any(|bag| extend(items, done, bag));
        done[next] = false;
        if found {
            return true;
        }
    }
    false
}

/// Returns the possible states after this operation.
fn outcomes(item: Item<'_>, bag: &SpaceState) -> Vec<SpaceState> {
    let same = |holds: bool| holds.then(|| bag.clone()).into_iter().collect();
    let operation = match item {
        Item::All(operation) => operation,
        Item::Listed(operation, content, listed) => {
            let template = operation.call.template().expect("listings have one");
            let fits = !listed || template.matches(&content.tuple);
            return same(fits && bag.there.contains(content) == listed);
        }
    };
    let template = operation.call.template();
    let matches = |content: &TupleVersion| template.is_none_or(|t| t.matches(&content.tuple));
    match (&operation.call, &operation.answer) {
        (_, Answer::Written(_)) => bag.write(&operation.written()[0]),
        (Call::Take(_), Answer::Found(taken)) if matches(taken) => bag.replace(taken, &[]),
        (_, Answer::Swapped(taken, puts)) if matches(taken) => bag.replace(taken, puts),
        (Call::Read(_), Answer::Found(seen)) | (_, Answer::Declined(seen)) if matches(seen) => {
            same(bag.there.contains(seen))
        }
        (_, Answer::None) => {
            same(!operation.waits && !bag.there.iter().any(|c| operation.finds(c)))
        }
        (_, Answer::Open(effects)) => {
            let effect = |effect: &Effect| match effect {
                Effect::Write(new) => bag.write(new),
                Effect::Replace(taken, puts) => bag.replace(taken, puts),
            };
            let effects = effects.iter().flat_map(effect);
            effects.chain([bag.clone()]).collect()
        }
        _ => Vec::new(),
    }
}

impl SpaceState {
    fn write(&self, new: &TupleVersion) -> Vec<Self> {
        let mut after = self.clone();
        if self.removed.contains(&new.id) {
            return Vec::new();
        }
        if !self.there.contains(new) {
            after.there.push(new.clone());
        }
        vec![after]
    }

    fn replace(&self, taken: &TupleVersion, puts: &[TupleVersion]) -> Vec<Self> {
        if !self.there.contains(taken) {
            return Vec::new();
        }
        let mut after = self.clone();
        after.there.retain(|content| content.id != taken.id);
        after.removed.insert(taken.id.clone());
        after.there.extend(puts.iter().cloned());
        vec![after]
    }
}
