//! The exact checker. It searches for an order of the operations that the specification allows, and
//! in which an operation comes after all those that ended before it started (Wing and Gong 1993,
//! with the visited set of Lowe 2017).
//!
//! It checks unrelated entries separately. A history is linearizable if and only if its part on
//! each object is (Herlihy and Wing 1990, theorem 1). An object here is a set of entries such that
//! each operation concerns only entries of one set.
//!
//! If the search needs too much memory, it gives up with [`Verdict::Undecided`].

use std::collections::{BTreeMap, HashSet};

use fixedbitset::FixedBitSet;

use super::history::Operation;
use super::spec::{AllowedSteps, Contents, Step};

/// The search gives up when the states that it has visited in one part of a history take this many
/// bytes. So a program with eight searches at once stays below a gigabyte.
pub const VISITED_BYTES_MAX: usize = 32 << 20;

/// Bytes of a visited state besides its words: its slot in the table, its length, and the
/// allocation.
const STATE_BYTES: usize = 48;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// An order explains all answers.
    Linearizable,
    /// No order explains all answers. The text says why.
    Violation(String),
    /// The search gave up, because there are too many orders.
    Undecided,
}

pub fn check(history: &[Operation]) -> Verdict {
    if let Some(mismatch) = history.iter().find(|operation| operation.is_mismatch()) {
        return Verdict::Violation(format!("no order explains {mismatch}"));
    }
    let contents = Contents::of(history);
    let mut undecided = false;
    for part in parts(history, &contents) {
        match Search::new(&contents, part).run() {
            Verdict::Linearizable => {}
            Verdict::Undecided => undecided = true,
            violation @ Verdict::Violation(_) => return violation,
        }
    }
    if undecided {
        Verdict::Undecided
    } else {
        Verdict::Linearizable
    }
}

/// An operation with its possible steps.
#[derive(Clone, Debug)]
struct Candidate<'a> {
    operation: &'a Operation,
    steps: Vec<Step>,
    required: bool,
}

impl Candidate<'_> {
    /// Returns the end of the operation, or infinity if it has no answer.
    fn end(&self) -> u64 {
        self.operation.ended.unwrap_or(u64::MAX)
    }
}

/// Returns the operations on each set of linked entries, in the order of their start.
fn parts<'a>(history: &'a [Operation], contents: &Contents) -> Vec<Vec<Candidate<'a>>> {
    let candidates = history.iter().flat_map(|operation| {
        let allowed_steps = contents.allowed_steps(operation).into_iter();
        allowed_steps.map(move |AllowedSteps { steps, required }| Candidate {
            operation,
            steps,
            required,
        })
    });
    let candidates: Vec<_> = candidates.filter(|c| !c.steps.is_empty()).collect();
    let mut groups = DisjointSets::new(contents.len());
    for candidate in &candidates {
        groups.join_all(candidate.steps.iter().flat_map(Step::touched));
    }
    let mut parts = BTreeMap::<usize, Vec<Candidate<'a>>>::new();
    for candidate in candidates {
        let touched = candidate.steps.iter().flat_map(Step::touched).next();
        if let Some(entry) = touched {
            parts.entry(groups.of(entry)).or_default().push(candidate);
        }
    }
    let mut parts: Vec<_> = parts.into_values().collect();
    parts
        .iter_mut()
        .for_each(|part| part.sort_by_key(|c| c.operation.started));
    parts
}

/// Disjoint sets of numbers.
#[derive(Debug)]
struct DisjointSets(Vec<usize>);

impl DisjointSets {
    fn new(count: usize) -> Self {
        Self((0..count).collect())
    }

    fn of(&mut self, member: usize) -> usize {
        let mut top = member;
        while self.0[top] != top {
            self.0[top] = self.0[self.0[top]];
            top = self.0[top];
        }
        top
    }

    fn join_all(&mut self, members: impl Iterator<Item = usize>) {
        let mut first = None;
        for member in members {
            let group = self.of(member);
            let joined = *first.get_or_insert(group);
            let top = self.of(joined);
            self.0[group] = top;
        }
    }
}

#[derive(Debug)]
struct Search<'a> {
    contents: &'a Contents,
    candidates: Vec<Candidate<'a>>,
    /// Entries that some operation in this part found absent.
    found_absent: FixedBitSet,
    visited: HashSet<Box<[usize]>>,
    states_max: usize,
    order: Vec<usize>,
    longest: Vec<usize>,
    longest_state: FixedBitSet,
    longest_done: FixedBitSet,
}

impl<'a> Search<'a> {
    fn new(contents: &'a Contents, candidates: Vec<Candidate<'a>>) -> Self {
        let steps = candidates.iter().flat_map(|c| &c.steps);
        let found_absent = steps.flat_map(|step| step.absent.ones()).collect();
        let done = FixedBitSet::with_capacity(candidates.len());
        let words = (candidates.len().div_ceil(64)) + contents.len().div_ceil(64);
        let state_bytes = STATE_BYTES + 8 * words;
        Self {
            contents,
            found_absent,
            candidates,
            visited: HashSet::new(),
            states_max: VISITED_BYTES_MAX / state_bytes,
            order: Vec::new(),
            longest: Vec::new(),
            longest_state: FixedBitSet::with_capacity(contents.len()),
            longest_done: done,
        }
    }

    fn run(mut self) -> Verdict {
        let done = FixedBitSet::with_capacity(self.candidates.len());
        let state = FixedBitSet::with_capacity(self.contents.len());
        match self.extend(done, state) {
            Some(true) => Verdict::Linearizable,
            Some(false) => Verdict::Violation(self.explain()),
            None => Verdict::Undecided,
        }
    }

    /// Returns whether the remaining operations have a valid order, or `None` if the search gave
    /// up.
    fn extend(&mut self, mut done: FixedBitSet, mut state: FixedBitSet) -> Option<bool> {
        let depth = self.order.len();
        while let Some((next, step)) = self.safe_step(&done, &state) {
            state = self.candidates[next].steps[step].apply(&state);
            done.insert(next);
            self.order.push(next);
        }
        self.note(&done, &state);
        let found = self.branch(&done, &state);
        if found != Some(true) {
            self.order.truncate(depth);
        }
        found
    }

    fn branch(&mut self, done: &FixedBitSet, state: &FixedBitSet) -> Option<bool> {
        if self.is_complete(done) {
            return Some(true);
        }
        let words = [done.as_slice(), state.as_slice()].concat();
        if !self.visited.insert(words.into()) {
            return Some(false);
        }
        if self.visited.len() > self.states_max {
            return None;
        }
        for next in self.next(done) {
            for step in 0..self.candidates[next].steps.len() {
                let step = &self.candidates[next].steps[step];
                if !step.is_enabled(state) {
                    continue;
                }
                let after = step.apply(state);
                let mut with = done.clone();
                with.insert(next);
                self.order.push(next);
                if self.extend(with, after)? {
                    return Some(true);
                }
                self.order.pop();
            }
        }
        Some(false)
    }

    /// Returns a step that the search can take without branching, because the step disables no
    /// other. Such a step changes nothing, or only adds entries that no operation found absent.
    fn safe_step(&self, done: &FixedBitSet, state: &FixedBitSet) -> Option<(usize, usize)> {
        let is_safe = |step: &Step| {
            let adds_safely = step.removed.is_clear() && step.new.is_disjoint(&self.found_absent);
            step.is_enabled(state) && (step.is_pure() || adds_safely)
        };
        self.next(done).into_iter().find_map(|next| {
            let [only] = self.candidates[next].steps.as_slice() else {
                return None;
            };
            is_safe(only).then_some((next, 0))
        })
    }

    /// Returns the operations that may come next, because no other remaining one precedes them.
    fn next(&self, done: &FixedBitSet) -> Vec<usize> {
        let open = (0..self.candidates.len()).filter(|next| !done.contains(*next));
        let horizon = open.clone().map(|next| self.candidates[next].end()).min();
        let horizon = horizon.unwrap_or(u64::MAX);
        open.filter(|next| self.candidates[*next].operation.started <= horizon)
            .collect()
    }

    fn is_complete(&self, done: &FixedBitSet) -> bool {
        let all = self.candidates.iter().enumerate();
        all.filter(|(_, candidate)| candidate.required)
            .all(|(i, _)| done.contains(i))
    }

    /// Remembers the longest order so far, for the explanation.
    fn note(&mut self, done: &FixedBitSet, state: &FixedBitSet) {
        if self.order.len() > self.longest.len() {
            self.longest = self.order.clone();
            self.longest_state = state.clone();
            self.longest_done = done.clone();
        }
    }

    /// Describes the longest order that was found, the entries that are present after it, and the
    /// operations that may come next by their times, but whose answers do not fit.
    fn explain(&self) -> String {
        let show = |i: &usize| format!("  {}\n", self.candidates[*i].operation);
        let order: String = self.longest.iter().map(show).collect();
        let present = self.longest_state.ones();
        let present = present.filter_map(|number| self.contents.content(number));
        let present: String = present.map(|content| format!(" {content}")).collect();
        let next = self.next(&self.longest_done);
        let required = next.iter().filter(|i| self.candidates[**i].required);
        let blocked: String = required.map(show).collect();
        format!(
            "no order explains these answers; the longest valid prefix:\n{order}\
             then present:{present}\nand none of these can come next:\n{blocked}"
        )
    }
}
