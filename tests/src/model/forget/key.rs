//! One key, as the replicas have agreed on it, and one compare-and-set. Version numbers grow without limit, so this model bounds
//! the numbers of changes and of writes.

use std::collections::BTreeMap;

use super::is_recent;
use crate::model::search::{Model, Verdict, Violation, require, search};

const GENERATIONS: u8 = 6;
const WRITES_MAX: u8 = 5;
/// The distance between the first versions of two generations.
const STRIDE: u8 = WRITES_MAX + 1;

/// A rule that the model breaks on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokenRule {
    /// A forgotten key is at version 0 again, and only its replacement gets the generation as its high part. Replicas refuse old
    /// requests, which does not suffice: a recent one can win again once the key is forgotten.
    ForgottenAtZero,
    /// A change drops the decision of a recent request together with the deleted key.
    DecisionDroppedWithKey,
    /// The client believes answers about its old request.
    OldRequestAnswered,
}

/// Visits all states.
pub fn run(broken: Option<BrokenRule>) -> Verdict {
    let met = BTreeMap::new();
    search(Rules { broken, met }, usize::MAX)
}

#[derive(Clone, Debug, Default, Hash)]
struct State {
    generation: u8,
    /// The stored version, and whether it is a deletion.
    stored: Option<(u8, bool)>,
    writes: u8,
    highest_written: u8,
    /// The version that the client has read.
    read: Option<u8>,
    /// The generation in which the client signed its request to replace that version.
    signed_in: Option<u8>,
    has_won: bool,
    is_decision_kept: bool,
    believes_it_lost: bool,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Read,
    Sign,
    /// The request is proposed, by the client or as a replay.
    Propose,
    Answer,
    RivalSets,
    RivalDeletes,
    Change,
}

struct Rules {
    broken: Option<BrokenRule>,
    met: BTreeMap<&'static str, usize>,
}

impl Rules {
    fn breaks(&self, rule: BrokenRule) -> bool {
        self.broken == Some(rule)
    }

    fn current(&self, state: &State) -> u8 {
        match state.stored {
            Some((version, _)) => version,
            None if self.breaks(BrokenRule::ForgottenAtZero) => 0,
            None => state.generation * STRIDE,
        }
    }
}

impl State {
    fn write(&mut self, is_deletion: bool) -> Result<(), Violation> {
        let version = self
            .stored
            .map_or(self.generation * STRIDE, |stored| stored.0)
            + 1;
        require(version > self.highest_written, "a version repeats")?;
        (self.stored, self.highest_written) = (Some((version, is_deletion)), version);
        self.writes += 1;
        Ok(())
    }

    fn has_recent_request(&self) -> bool {
        let is_recent = |signed_in| is_recent(self.generation - signed_in);
        self.signed_in.is_some_and(is_recent)
    }
}

impl Model for Rules {
    type State = State;
    type Step = Step;

    fn starts(&mut self) -> Vec<State> {
        vec![State::default()]
    }

    fn steps(&mut self, state: &State) -> Vec<Step> {
        let mut steps = vec![Step::Read, Step::Sign, Step::Answer];
        if state.writes < WRITES_MAX {
            steps.extend([Step::Propose, Step::RivalSets, Step::RivalDeletes]);
        }
        steps.extend((state.generation < GENERATIONS).then_some(Step::Change));
        steps
    }

    fn after(&mut self, state: &State, step: &Step) -> Result<Option<State>, Violation> {
        let (mut next, current) = (state.clone(), self.current(state));
        let is_current = state.read == Some(current);
        match step {
            Step::Read => next.read = state.read.or(Some(current)),
            Step::Sign => next.signed_in = state.signed_in.or(state.read.map(|_| state.generation)),
            Step::Propose if is_current && state.has_recent_request() => {
                require(!state.has_won, "a request wins twice")?;
                next.write(false)?;
                (next.has_won, next.is_decision_kept) = (true, true);
            }
            Step::Propose => {}
            Step::Answer => {
                let is_believed = state.has_recent_request()
                    || (state.signed_in.is_some() && self.breaks(BrokenRule::OldRequestAnswered));
                next.believes_it_lost |= is_believed && !is_current && !state.is_decision_kept;
            }
            Step::RivalSets => next.write(false)?,
            Step::RivalDeletes => next.write(true)?,
            Step::Change => {
                next.generation += 1;
                next.is_decision_kept &= next.has_recent_request();
                if next.stored.take_if(|(_, is_deleted)| *is_deleted).is_some() {
                    *self.met.entry("forgotten").or_default() += 1;
                    next.is_decision_kept &= !self.breaks(BrokenRule::DecisionDroppedWithKey);
                }
            }
        }
        Ok(Some(next))
    }

    fn check(&mut self, state: &State) -> Result<(), Violation> {
        *self.met.entry("lost").or_default() += usize::from(state.believes_it_lost);
        require(
            !(state.has_won && state.believes_it_lost),
            "the winner believes it lost",
        )
    }

    fn describe(&self, state: &State, step: &Step) -> String {
        format!("at version {}: {step:?}", self.current(state))
    }

    fn met(&self) -> BTreeMap<&'static str, usize> {
        self.met.clone()
    }
}
