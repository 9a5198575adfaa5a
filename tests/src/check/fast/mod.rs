//! The fast checker. It checks conditions on single entries that every linearizable history meets.
//! It never tries orders, so it suits long histories. Each violation that it reports is real, but
//! it can miss some.
//!
//! Each entry is written once and taken once, and every operation is one step between its start and
//! its end. So the answers prove, for each entry, the earliest and the latest moment at which it
//! can have been written, and likewise when it was taken. `evidence` collects these moments. Each
//! violation is a contradiction between two of them:
//!
//! | violation | meaning |
//! |---|---|
//! | mismatch | the answer does not match the request |
//! | never written | an operation saw an entry that nobody can have written |
//! | too early | an operation saw an entry before it, or the entry that it replaced, was written |
//! | too late | an operation saw an entry that was already taken, replaced, or missed by an earlier operation |
//! | taken twice | an entry was taken, but no single operation can have done it |
//! | done twice | one operation must have had two effects |
//! | overlooked | "none" or a listing missed an entry that was present all the time |
//!
//! "Too late" and "overlooked" together detect a swap that is half done: if a reader finds the old
//! entry removed, the new one must be present (A1).

mod evidence;

use std::collections::{BTreeMap, BTreeSet};

use bts_core::ids::VersionId;

use super::history::{Answer, Moment, Operation, TupleVersion};
use evidence::{Content, Evidence, NEVER, TakeEvidence, proves_absence};

/// Returns the violations of a history, with the operations that they concern.
pub fn violations(history: &[Operation]) -> Vec<String> {
    let evidence = Evidence::of(history);
    let mut found = Vec::new();
    for operation in history {
        found.extend(mismatch(operation));
        for content in operation.seen() {
            let content = evidence.content(content);
            found.extend(never_written(operation, content));
            found.extend(too_early(operation, content));
            found.extend(too_late(&evidence, operation, content));
        }
        found.extend(overlooked(&evidence, operation));
    }
    found.extend(taken_twice(&evidence));
    found.extend(done_twice(&evidence));
    found
}

/// Reports an answer that does not match the template or the space of the request, or "none" from a
/// blocking operation.
fn mismatch(operation: &Operation) -> Option<String> {
    let wrong = operation.is_mismatch();
    wrong.then(|| format!("does not match: {operation}"))
}

/// Reports an entry if no operation can have written it with this tuple.
fn never_written(seen: &Operation, content: &Content<'_>) -> Option<String> {
    let nobody = content.writers.is_empty();
    nobody.then(|| format!("never written: {} in {seen}", content.found))
}

/// Reports an entry that was seen before it can have been written. An entry is written after the
/// start of its operation, and a replacement after the entry that it replaced.
fn too_early(seen: &Operation, content: &Content<'_>) -> Option<String> {
    let early = seen.ended.unwrap_or(NEVER) < content.written_after;
    early.then(|| format!("seen before it was written: {seen}"))
}

/// Reports an entry that was seen after it was removed. An entry cannot come back, because ids are
/// written once. An entry counts as removed once an operation has taken it or has seen its
/// replacement. The same holds once a read that began after the write has missed the entry.
fn too_late(evidence: &Evidence<'_>, seen: &Operation, content: &Content<'_>) -> Option<String> {
    let TakeEvidence {
        removed_by,
        proven_by,
        ..
    } = evidence.takes[&content.found.id];
    let late = removed_by < seen.started;
    late.then(|| {
        let by = proven_by.map_or_else(String::new, ToString::to_string);
        let id = &content.found.id;
        format!("seen after it was removed: {id} in {seen}\n  removal shown by {by}")
    })
}

/// Reports an entry that was taken twice. Each answer that proves a take limits the possible
/// takers: to the operation that succeeded, or to those that can have written a replacement that
/// was seen. If no operation fits all answers, there were two takers.
fn taken_twice(evidence: &Evidence<'_>) -> Vec<String> {
    let impossible = evidence
        .takes
        .iter()
        .filter(|(_, taking)| !taking.is_possible);
    let tell = |id: &VersionId| {
        let takes = |operation: &&Operation| {
            let sure = operation.taken().is_some_and(|taken| taken.id == *id);
            let puts = |replacement: &TupleVersion| replacement.id.previous().as_ref() == Some(id);
            sure || operation.seen().iter().any(puts)
        };
        let takers = evidence.history.iter().filter(takes);
        let takers: Vec<_> = takers.map(ToString::to_string).collect();
        format!("taken twice: {id}\n  {}", takers.join("\n  "))
    };
    impossible.map(|(id, _)| tell(id)).collect()
}

/// Reports an unanswered operation that must have had two effects, although it can have only one.
/// An effect is proven if an entry was seen that only this operation can have written, or if an
/// entry was removed that only this operation can have taken.
fn done_twice(evidence: &Evidence<'_>) -> Vec<String> {
    let written = evidence.contents.values().filter(|c| c.written_by != NEVER);
    let written = written.map(|content| &content.writers);
    let removed = evidence.takes.values().filter(|t| t.removed_by != NEVER);
    let removed = removed.map(|taking| &taking.changes);
    let mut left: BTreeMap<usize, BTreeSet<usize>> = BTreeMap::new();
    let mut found = Vec::new();
    for changes in written.chain(removed) {
        let operations: BTreeSet<usize> = changes
            .iter()
            .map(|change| evidence.changes[*change].number)
            .collect();
        let (1, Some(operation)) = (operations.len(), operations.first()) else {
            continue;
        };
        let left = left.entry(*operation).or_insert_with(|| changes.clone());
        let was_possible = !left.is_empty();
        left.retain(|change| changes.contains(change));
        if let (true, true, Some(change)) = (was_possible, left.is_empty(), changes.first()) {
            found.push(format!(
                "two effects: {}",
                evidence.changes[*change].operation
            ));
        }
    }
    found
}

/// Reports a "none", or a listing, that missed an entry. "None" means that there was a moment at
/// which nothing matched. Each matching entry rules out the moments at which it was surely present.
/// If no moment is left, the answer is wrong. A listing is not atomic: it is wrong only if it omits
/// an entry that was present throughout.
fn overlooked(evidence: &Evidence<'_>, operation: &Operation) -> Option<String> {
    let ended = operation.ended.filter(|_| proves_absence(operation))?;
    let matching = evidence.matching(operation).into_iter();
    let missed = matching.filter(|content| !operation.saw(&content.found.id));
    let mut there: Vec<_> = missed
        .map(|content| (content.written_by, evidence.present_until(content), content))
        .filter(|(from, until, _)| *from < ended && operation.started < *until && from < until)
        .collect();
    there.sort_by_key(|(from, ..)| *from);
    let covering = match operation.answer {
        Answer::None => covering(&there, operation.started, ended)?,
        _ => there
            .iter()
            .find_map(|one| covering(std::slice::from_ref(one), operation.started, ended))?,
    };
    let names: Vec<_> = covering.iter().map(|one| one.found.to_string()).collect();
    Some(format!("overlooked {}: {operation}", names.join(" ")))
}

/// The interval in which a content is certainly present, and the content.
type Presence<'c, 'a> = (Moment, Moment, &'c Content<'a>);

/// Returns contents whose intervals together cover `started..=ended`, if there are any. The
/// intervals are sorted by start.
fn covering<'c, 'a>(
    there: &[Presence<'c, 'a>],
    started: Moment,
    ended: Moment,
) -> Option<Vec<&'c Content<'a>>> {
    let mut used = Vec::new();
    let mut at = started;
    while at <= ended {
        let covers = |(from, until, _): &&Presence<'_, '_>| *from < at && at < *until;
        let farthest = there
            .iter()
            .filter(covers)
            .max_by_key(|(_, until, _)| *until);
        let (_, until, content) = farthest?;
        used.push(*content);
        if *until == NEVER {
            break;
        }
        at = *until;
    }
    Some(used)
}
