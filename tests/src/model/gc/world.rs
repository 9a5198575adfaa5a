//! The states of the model and the steps between them.

use std::collections::{BTreeMap, HashSet};
use std::rc::Rc;

use super::machine::{FetchAnswer, ObservedState, RealReplica};
use super::messages::{Action, Batch, CORRECT, Entry, LIAR, Messages};
use super::{BrokenGcRule, GcBounds, Replacement};
use crate::model::automaton::Automaton;
use crate::model::search::{Model, Violation, require};

/// The part of a state that is not in the replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Environment {
    /// Whether the winner of x knows that it won.
    pub(super) knows: bool,
    /// Whether the replacement was taken, and its winner knows that.
    pub(super) taken: bool,
    restarts: u8,
}

/// A state of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    pub(super) replicas: [u32; CORRECT],
    /// The messages that correct replicas could have sent, by bit.
    pub(super) network: u32,
    pub(super) environment: Environment,
}

const MACHINE_BITS: u32 = 24;

impl State {
    pub(super) fn pack(&self) -> u128 {
        let Environment {
            knows,
            taken,
            restarts,
        } = self.environment;
        let environment = u32::from(restarts) << 2 | u32::from(knows) << 1 | u32::from(taken);
        let numbers = self.replicas.iter();
        let packed = u128::from(environment) << 32 | u128::from(self.network);
        numbers.fold(packed, |packed, number| {
            packed << MACHINE_BITS | u128::from(*number)
        })
    }
}

/// A step of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    At(u8, usize),
    /// The winner of x learns that it won.
    Knows,
    /// The replacement is taken.
    Taken,
}

/// Everything that steps depend on.
pub(super) struct World {
    pub(super) bounds: GcBounds,
    pub(super) messages: Rc<Messages>,
    pub(super) acts: Vec<Action>,
    /// The messages that can be delivered, by bit.
    places: u32,
    pub(super) replicas: Vec<Automaton<RealReplica, ()>>,
    /// For each replica, what others can observe in each of its states.
    observed: [Vec<ObservedState>; CORRECT],
    /// States from which the correct replicas can finish.
    pub(super) good: HashSet<u128>,
    /// The observable states from which replicas have already continued with their own timers and
    /// fetches.
    pub(super) finished: HashSet<([ObservedState; CORRECT], Environment)>,
    /// Number of states in which all correct replicas have garbage-collected the entry, or dropped
    /// it.
    pub(super) collected: usize,
    /// Number of states in which a correct replica has dropped the entry without its decision.
    pub(super) dropped: usize,
}

impl Model for World {
    type State = State;
    type Step = Step;

    /// Returns the first state, in which one or two replicas have applied the decision.
    fn starts(&mut self) -> Vec<State> {
        let mut state = State {
            replicas: [0; CORRECT],
            network: 0,
            environment: Environment::default(),
        };
        let mut acts = vec![(0, Action::Decided(Entry::X))];
        if self.bounds.ahead {
            state.environment.knows = true;
            acts.push((1, Action::Decided(Entry::X)));
            for to in 0..2 {
                acts.extend([
                    (to, Action::Told(1 - to, Batch::X)),
                    (to, Action::Settled(Entry::X)),
                ]);
                if self.bounds.in_place == Replacement::Taken {
                    state.environment.taken = true;
                    acts.push((to, Action::Decided(Entry::Y)));
                }
            }
        }
        // The faulty replica claims at once that it has applied everything.
        let batch = match self.bounds.in_place {
            Replacement::Nothing if self.bounds.invented => Batch::Both,
            Replacement::Nothing | Replacement::Replacement => Batch::X,
            Replacement::Taken => Batch::Both,
        };
        acts.extend((0..LIAR).map(|to| (to, Action::Told(LIAR, batch))));
        for (to, act) in acts {
            let number = self.number(act);
            state = self.next(&state, Step::At(to, number));
        }
        vec![state]
    }

    fn key(&mut self, state: &State) -> u128 {
        state.pack()
    }

    fn steps(&mut self, state: &State) -> Vec<Step> {
        let observed = self.observed(state);
        // The replicas that vote for the take request of the replacement hold the replacement.
        let is_held = observed[..2]
            .iter()
            .all(|observed| observed.live[Entry::Y as usize]);
        let is_takable =
            self.bounds.in_place == Replacement::Taken && !state.environment.taken && is_held;
        let mut steps = Vec::new();
        steps.extend((!state.environment.knows).then_some(Step::Knows));
        steps.extend(is_takable.then_some(Step::Taken));
        for to in 0..CORRECT as u8 {
            let acts = (0..).zip(&self.acts);
            let acts = acts.filter(|(_, act)| self.may(state, &observed, to, **act));
            steps.extend(acts.map(|(number, _)| Step::At(to, number)));
        }
        steps
    }

    fn after(&mut self, state: &State, step: &Step) -> Result<Option<State>, Violation> {
        let next = self.next(state, *step);
        require(
            !self.changed_by_restart(state, &next, *step),
            "a replica says something else after a restart",
        )?;
        Ok(Some(next))
    }

    fn check(&mut self, state: &State) -> Result<(), Violation> {
        self.check_all(state)
    }

    fn describe(&self, _state: &State, step: &Step) -> String {
        match *step {
            Step::Knows => "the winner of X comes to know".to_owned(),
            Step::Taken => "Y is taken".to_owned(),
            Step::At(to, number) => format!("s{to}: {}", self.acts[number]),
        }
    }

    fn show(&self, state: &State) -> Option<String> {
        let fetch_answer = self.observed(state).map(|observed| observed.fetch_answer);
        Some(format!(
            "X and Y: {fetch_answer:?}, {:?}",
            state.environment
        ))
    }

    fn met(&self) -> BTreeMap<&'static str, usize> {
        BTreeMap::from([
            ("collected", self.collected),
            ("dropped", self.dropped),
            ("finished", self.finished.len()),
        ])
    }
}

impl World {
    pub(super) fn new(bounds: &GcBounds) -> Self {
        let acts = Action::all(bounds);
        let places = acts.iter().filter_map(|act| act.place());
        let places = places.fold(0, |all, place| all | 1 << place);
        let messages = Rc::new(Messages::new(bounds.with_replacement()));
        let replica = |number: usize| {
            let (messages, bounds) = (Rc::clone(&messages), *bounds);
            let make = move || RealReplica::new(Rc::clone(&messages), number as u8, bounds);
            let mut replica = Automaton::new(make);
            for (number, act) in acts.iter().enumerate() {
                assert_eq!(usize::from(replica.number(*act)), number, "distinct acts");
            }
            replica
        };
        let replicas: Vec<_> = (0..CORRECT).map(replica).collect();
        Self {
            observed: [0, 1, 2].map(|i| vec![replicas[i].machine(0).observed()]),
            replicas,
            bounds: *bounds,
            good: HashSet::new(),
            finished: HashSet::new(),
            collected: 0,
            dropped: 0,
            messages,
            acts,
            places,
        }
    }

    pub(super) fn next(&mut self, state: &State, step: Step) -> State {
        let mut next = *state;
        match step {
            Step::Knows => next.environment.knows = true,
            Step::Taken => next.environment.taken = true,
            Step::At(to, number) => {
                let act = self.acts[number];
                let at = usize::from(to);
                let input = number as u16;
                let (replica, _) =
                    self.replicas[at].step(state.replicas[at], input, |()| Vec::new());
                if replica as usize == self.observed[at].len() {
                    self.observed[at].push(self.replicas[at].machine(replica).observed());
                }
                next.replicas[at] = replica;
                next.environment.restarts += u8::from(matches!(act, Action::Restarted { .. }));
                next.network |= self.says(&next, to);
            }
        }
        next
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = Entry> + use<> {
        Entry::ALL
            .into_iter()
            .take(1 + usize::from(self.bounds.with_replacement()))
    }

    pub(super) fn number(&self, act: Action) -> usize {
        let place = self.acts.iter().position(|known| *known == act);
        place.expect("an act of this model")
    }

    pub(super) fn observed(&self, state: &State) -> [ObservedState; CORRECT] {
        [0, 1, 2].map(|i| self.observed[i][state.replicas[i] as usize])
    }

    fn may(&self, state: &State, observed: &[ObservedState; CORRECT], to: u8, act: Action) -> bool {
        let own = &observed[usize::from(to)];
        if act.by() == Some(to) {
            return false;
        }
        let is_believed = self.bounds.broken == Some(BrokenGcRule::OneBelieved);
        // With this broken rule, the faulty replica speaks for another one too.
        if is_believed && matches!(act, Action::Collected(by, _) if by == (to + 1) % LIAR) {
            return true;
        }
        if let Some(place) = act.place() {
            return state.network >> place & 1 == 1;
        }
        match act {
            Action::Decided(Entry::Y) | Action::Settled(Entry::Y) => state.environment.taken,
            Action::Settled(Entry::X) => state.environment.knows,
            Action::Dropped(_) => self.bounds.dropped,
            // Other models check take requests that compete before the decision.
            Action::TakenAgain => own.removed(Entry::X),
            // Only correct replicas send decisions, because the faulty one cannot forge them.
            Action::DecisionFrom(..) => false,
            Action::Restarted { .. } => state.environment.restarts < self.bounds.restarts_max(),
            Action::Collects => self.may_collect(state, observed, to),
            // The faulty replica has made its announcements in the first state.
            Action::Told(..) => false,
            Action::Decided(Entry::X)
            | Action::Collected(..)
            | Action::CollectedX(_)
            | Action::WrittenBack
            | Action::Time => true,
        }
    }

    /// Reimplements, except the condition that the broken rule leaves out.
    fn may_collect(&self, state: &State, observed: &[ObservedState; CORRECT], to: u8) -> bool {
        let own = &observed[usize::from(to)];
        let left_out = |broken| self.bounds.broken == Some(broken);
        let logged = observed
            .iter()
            .filter(|observed| observed.said.decided[Entry::X as usize]);
        let is_logged = logged.count() >= CORRECT - 1;
        let is_replacement_removed = !own.live[Entry::Y as usize];
        own.fetch_answer(Entry::X) == FetchAnswer::Kept
            && (state.environment.knows || left_out(BrokenGcRule::Unsettled))
            && (is_logged || left_out(BrokenGcRule::Unlogged))
            && (is_replacement_removed || left_out(BrokenGcRule::ReplacementLives))
    }

    /// Returns the messages that a replica can send, by bit.
    pub(super) fn says(&self, state: &State, by: u8) -> u32 {
        let observed = &self.observed(state)[usize::from(by)];
        let broken = self.bounds.broken;
        let mut says = observed.answers;
        let mut say = |act: Action| says |= act.place().map_or(0, |place| 1 << place);
        if broken == Some(BrokenGcRule::UnknownCollected) {
            let unknown = |entry: &Entry| observed.fetch_answer(*entry) == FetchAnswer::Unknown;
            let unknown = self.entries().filter(unknown);
            unknown.for_each(|entry| say(Action::Collected(by, entry)));
        }
        let kept = Entry::ALL.map(|entry| observed.fetch_answer(entry) == FetchAnswer::Kept);
        match kept {
            [true, true] => say(Action::Told(by, Batch::Both)),
            [true, false] => say(Action::Told(by, Batch::X)),
            [false, true] => say(Action::Told(by, Batch::Y)),
            [false, false] => {}
        }
        says & self.places
    }

    /// Returns whether a replica says something else about an entry after a restart.
    fn changed_by_restart(&self, state: &State, next: &State, step: Step) -> bool {
        let Step::At(to, number) = step else {
            return false;
        };
        if !matches!(self.acts[number], Action::Restarted { .. }) || !self.bounds.strict {
            return false;
        }
        let at = usize::from(to);
        let [before, after] = [state, next].map(|state| self.observed(state)[at]);
        // No record says that a swap was collected, so the replica may find its decision again.
        let [x, y] = after.fetch_answer;
        let is_back = self.bounds.with_replacement()
            && x == FetchAnswer::Kept
            && before.fetch_answer == [FetchAnswer::Collected, y];
        let is_same = before.fetch_answer == after.fetch_answer || is_back;
        !after.stopped && (!is_same || before.live != after.live)
    }
}
