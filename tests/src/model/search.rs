//! The breadth-first search that all models share. It returns a shortest path to a violation.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use indexmap::IndexMap;
use indexmap::map::Entry;
use rustc_hash::FxBuildHasher;

/// Describes what is wrong in a state.
pub type Violation = &'static str;

/// A small system, whose states the search visits.
pub(super) trait Model {
    type State: Hash;
    type Step;

    /// Returns the states in which the system may begin.
    fn starts(&mut self) -> Vec<Self::State>;

    /// Returns a number that identifies a state: its [`digest`], unless the model can pack it,
    /// which is faster.
    fn key(&mut self, state: &Self::State) -> u128 {
        digest(state)
    }

    /// Returns what may happen in a state.
    fn steps(&mut self, state: &Self::State) -> Vec<Self::Step>;

    /// Returns the state after a step, or `None` if the step is impossible or changes nothing.
    fn after(
        &mut self,
        state: &Self::State,
        step: &Self::Step,
    ) -> Result<Option<Self::State>, Violation>;

    /// Checks a state. The search calls this once for each state.
    fn check(&mut self, state: &Self::State) -> Result<(), Violation>;

    /// Describes a step from this state.
    fn describe(&self, state: &Self::State, step: &Self::Step) -> String;

    /// Describes the first and the last state of a path, if steps alone do not explain it.
    fn show(&self, _state: &Self::State) -> Option<String> {
        None
    }

    /// Returns how often the search reached certain situations. A search that never reaches them
    /// proves nothing.
    fn met(&self) -> BTreeMap<&'static str, usize>;
}

/// Returns the violation unless the condition holds.
pub(super) fn require(holds: bool, otherwise: Violation) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(otherwise) }
}

/// The result of a search.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Distinct states.
    pub states: usize,
    /// Steps between them.
    pub transitions: usize,
    /// Steps to the farthest state.
    pub depth: usize,
    /// Whether all states were visited.
    pub is_complete: bool,
    /// How often the search met certain situations.
    pub met: BTreeMap<&'static str, usize>,
    /// A violation, and a shortest sequence of steps that leads to it.
    pub violation: Option<(Violation, Vec<String>)>,
}

impl Verdict {
    /// Returns whether all states were visited and nothing was wrong.
    pub fn holds(&self) -> bool {
        self.is_complete && self.violation.is_none()
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (states, transitions, depth) = (self.states, self.transitions, self.depth);
        write!(
            f,
            "{states} states, {transitions} transitions, depth {depth}, "
        )?;
        write!(f, "{:?}: ", self.met)?;
        match &self.violation {
            Some((violation, _)) => write!(f, "VIOLATION, {violation}"),
            None if self.is_complete => f.write_str("holds in every state"),
            None => f.write_str("holds so far, not complete"),
        }
    }
}

/// Visits every state of a model. Stops at the first violation, or after `states_max` states.
pub(super) fn search(model: impl Model, states_max: usize) -> Verdict {
    let mut search = Search {
        model,
        seen: IndexMap::default(),
        waiting: VecDeque::new(),
    };
    for start in search.model.starts() {
        search.add(start, search.seen.len());
    }
    let mut verdict = Verdict::default();
    let mut level_ends = search.seen.len();
    let mut at = 0;
    while at < search.seen.len() && search.seen.len() < states_max {
        if at == level_ends {
            verdict.depth += 1;
            level_ends = search.seen.len();
        }
        verdict.violation = search.visit(at, &mut verdict.transitions);
        if verdict.violation.is_some() {
            break;
        }
        at += 1;
    }
    verdict.states = search.seen.len();
    verdict.is_complete = at == search.seen.len();
    verdict.met = search.model.met();
    verdict
}

struct Search<M: Model> {
    model: M,
    /// The keys of all states found so far, in order, each with the index of its predecessor. A
    /// first state has its own index.
    seen: IndexMap<u128, usize, FxBuildHasher>,
    /// The states to be visited.
    waiting: VecDeque<M::State>,
}

impl<M: Model> Search<M> {
    fn add(&mut self, state: M::State, parent: usize) {
        let key = self.model.key(&state);
        if let Entry::Vacant(new) = self.seen.entry(key) {
            new.insert(parent);
            self.waiting.push_back(state);
        }
    }

    /// Checks a state and adds those that follow. Returns a violation, and the steps that lead to
    /// it.
    fn visit(&mut self, at: usize, transitions: &mut usize) -> Option<(Violation, Vec<String>)> {
        let state = self.waiting.pop_front();
        let state = state.expect("every state waits until it is visited");
        if let Err(violation) = self.model.check(&state) {
            return Some((violation, self.trace(at, None)));
        }
        let steps = self.model.steps(&state).into_iter();
        let after = |step| self.model.after(&state, &step).transpose();
        let next: Vec<_> = steps.filter_map(after).collect();
        *transitions += next.len();
        for next in next {
            match next {
                Ok(next) => self.add(next, at),
                Err(violation) => return Some((violation, self.trace(at, Some(violation)))),
            }
        }
        None
    }

    /// Describes the steps to a state, and another step if that led to a violation. Only the keys
    /// of visited states are stored, so the steps are taken again.
    fn trace(&mut self, at: usize, step: Option<Violation>) -> Vec<String> {
        let path = self.path(at);
        let mut starts = self.model.starts().into_iter();
        let start = starts.find(|start| self.model.key(start) == path[0]);
        let mut state = start.expect("the path begins with a first state");
        let mut lines: Vec<_> = self.model.show(&state).into_iter().collect();
        for wanted in path[1..].iter().copied().map(Ok).chain(step.map(Err)) {
            let mut steps = self.model.steps(&state).into_iter();
            let taken = steps.find_map(|step| {
                let next = self.model.after(&state, &step).transpose()?;
                let key = next.as_ref().map(|next| self.model.key(next));
                (key.map_err(|violation| *violation) == wanted).then_some((step, next))
            });
            let (step, next) = taken.expect("the search took the same step");
            lines.push(self.model.describe(&state, &step));
            state = next.unwrap_or(state);
        }
        lines.extend(self.model.show(&state));
        lines
    }

    /// Returns the keys of the states from a first one to this one.
    fn path(&self, at: usize) -> Vec<u128> {
        let parent = |at: &usize| Some(self.seen[*at]).filter(|parent| parent != at);
        let path = std::iter::successors(Some(at), parent);
        let mut path: Vec<_> = path.map(|at| self.seen.keys()[at]).collect();
        path.reverse();
        path
    }
}

/// Returns a hash of 128 bits, so that collisions can be neglected.
pub(super) fn digest(value: &impl Hash) -> u128 {
    let sip = BuildHasherDefault::<DefaultHasher>::default();
    u128::from(sip.hash_one(value)) << 64 | u128::from(sip.hash_one((1, value)))
}
