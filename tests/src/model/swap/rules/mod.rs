//! A reimplementation of the rules that make a swap atomic for readers (R-4.2 to R-4.2d), in which each rule can be broken. A
//! swap replaces x by y while a client reads twice. Every replica votes, applies and answers at any time. Faulty replicas
//! say whatever misleads the reader.
//!
//! Some replicas may lack x, because only `q` replicas must store it. One template matches both y and a third tuple z. Since z is
//! taken only after the swap is complete, y or z is always present, and the reader must not conclude None.
//!
//! The model leaves out ballots. Instead, any replica that holds x may give a commit vote for the swap at any time, as if a
//! recovery had chosen it.

use std::collections::BTreeMap;

use bts_core::quorum::ClusterSize;
use clap::ValueEnum;

use crate::model::search::{Model, Verdict, Violation, require, search};

mod state;

use state::{Replica, State, Vote};

/// Maximum number of correct replicas in a model.
const CORRECT_MAX: usize = 5;

/// The template of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadTemplate {
    /// The tuple that the swap removes.
    X,
    /// The replacement.
    Y,
    /// The replacement, or the tuple z, which is taken after the swap.
    YOrZ,
}

impl ReadTemplate {
    /// All pairs of reads that can contradict each other, or what the client of the swap knows.
    pub const PAIRS: [[Self; 2]; 5] = [
        [Self::X, Self::Y],
        [Self::Y, Self::X],
        [Self::X, Self::X],
        [Self::Y, Self::Y],
        [Self::X, Self::YOrZ],
    ];
}

/// A broken rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum BrokenSwapRule {
    /// Replicas name entries for which they have voted.
    ContestedNamed,
    /// A replica that has voted for all matching entries says that there is none.
    EntryNotHeldBack,
    /// Round 1 of the absence check ignores undecided swaps.
    SwapIgnoredInRound1,
    /// Round 2 ignores them.
    SwapIgnoredInRound2,
    /// Both rounds ignore them: replicas delay a reply only for contested entries.
    ReplacementIgnored,
    /// A first vote for a swap does not delay replies. Only a commit vote does.
    FirstVotesIgnored,
    /// A commit vote for a swap does not delay replies. Only a first vote does.
    CommitVotesIgnored,
    /// Round 2 ignores what arrived since round 1.
    ArrivalsIgnored,
    /// The client stops after round 1.
    OneRound,
    /// Readers need only `q-1` replies.
    FewerReplies,
}

impl BrokenSwapRule {
    /// Returns whether the other rules suffice without this one. Delaying a reply in round 1 because of an undecided swap only
    /// saves clients a futile round 2.
    pub fn is_redundant(self) -> bool {
        self == Self::SwapIgnoredInRound1
    }
}

/// The size of the model, and options of the search.
#[derive(Clone, Copy, Debug)]
pub struct RuleBounds {
    /// Number of replicas, `n`.
    pub replicas: usize,
    /// Number of faulty replicas, `f`.
    pub faults: usize,
    /// The reads, one after the other.
    pub reads: [ReadTemplate; 2],
    /// A rule to break.
    pub broken: Option<BrokenSwapRule>,
    /// The search stops after this many states.
    pub states_max: usize,
}

impl Default for RuleBounds {
    fn default() -> Self {
        Self {
            replicas: 4,
            faults: 1,
            reads: [ReadTemplate::X, ReadTemplate::Y],
            broken: None,
            states_max: 100_000_000,
        }
    }
}

/// A step of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    GetsX,
    Votes(Vote),
    Commits,
    Applies,
    LosesZ,
    AnswersRound1,
    AnswersRound2,
}

const ACTS: [Action; 8] = [
    Action::GetsX,
    Action::Votes(Vote::Swap),
    Action::Votes(Vote::Other),
    Action::Commits,
    Action::Applies,
    Action::LosesZ,
    Action::AnswersRound1,
    Action::AnswersRound2,
];

/// A step of the model.
#[derive(Clone, Copy, Debug)]
enum Step {
    Action(usize, Action),
    Begins,
    SendsRound2,
    /// The read ends, and has found something or nothing.
    Ends(bool),
}

struct Rules {
    bounds: RuleBounds,
    size: ClusterSize,
    /// How often the second read ended.
    ended: usize,
}

/// Visits every state within the bounds, or stops at the first violation.
///
/// # Panics
///
/// If the bounds are illegal, or exceed those of the model.
pub fn run(bounds: &RuleBounds) -> Verdict {
    let size = ClusterSize::new(bounds.replicas, bounds.faults).expect("a legal cluster");
    let rules = Rules {
        bounds: *bounds,
        size,
        ended: 0,
    };
    assert!(rules.correct() <= CORRECT_MAX, "too many replicas");
    search(rules, bounds.states_max)
}

impl Model for Rules {
    type State = State;
    type Step = Step;

    /// Returns the first states. In each, x is stored at `q` or more replicas. If a read looks for z, then z is stored at `q` or
    /// more replicas too.
    fn starts(&mut self) -> Vec<State> {
        let mut starts = vec![State {
            replicas: Default::default(),
            phase: 0,
            must_see: false,
            is_wrong: false,
        }];
        for place in 0..self.correct() {
            let holding = |state: &State, has_x, has_z| {
                let mut state = *state;
                (state.replicas[place].has_x, state.replicas[place].has_z) = (has_x, has_z);
                state
            };
            let before = std::mem::take(&mut starts);
            for (has_x, has_z) in [(false, false), (false, true), (true, false), (true, true)] {
                starts.extend(before.iter().map(|state| holding(state, has_x, has_z)));
            }
        }
        let enough = self.size.quorum();
        let seeks_z = self.bounds.reads.contains(&ReadTemplate::YOrZ);
        starts.retain(|state| {
            let holders_of_z = self.count(state, |replica| replica.has_z);
            let is_stored = holders_of_z >= enough;
            let is_left_out = holders_of_z == self.bounds.faults;
            let fits = if seeks_z { is_stored } else { is_left_out };
            fits && self.count(state, |replica| replica.has_x) >= enough
        });
        starts
    }

    fn key(&mut self, state: &State) -> u128 {
        state.pack(self.correct())
    }

    fn steps(&mut self, state: &State) -> Vec<Step> {
        if state.phase == 4 {
            return Vec::new();
        }
        let act = |who| ACTS.map(|act| Step::Action(who, act));
        let acts = (0..self.correct()).flat_map(act);
        let reads = [
            Step::Begins,
            Step::Ends(false),
            Step::Ends(true),
            Step::SendsRound2,
        ];
        acts.chain(reads).collect()
    }

    fn after(&mut self, state: &State, step: &Step) -> Result<Option<State>, Violation> {
        let next = match *step {
            Step::Action(who, act) => self.act(state, state.replicas[who], act).map(|replica| {
                let mut next = *state;
                next.replicas[who] = replica;
                next
            }),
            step => self.read(state, step),
        };
        Ok(next)
    }

    fn check(&mut self, state: &State) -> Result<(), Violation> {
        self.ended += usize::from(state.phase == 4);
        require(!state.is_wrong, "a swap is seen undone")
    }

    fn describe(&self, state: &State, step: &Step) -> String {
        match *step {
            Step::Action(who, act) => format!("a replica {act:?} [{}]", state.replicas[who]),
            Step::Begins => "the client begins a read".to_owned(),
            Step::SendsRound2 => "the client sends round 2".to_owned(),
            Step::Ends(true) => "the read finds it".to_owned(),
            Step::Ends(false) => "the read finds nothing".to_owned(),
        }
    }

    fn show(&self, state: &State) -> Option<String> {
        let replicas = &state.replicas[..self.correct()];
        let replicas: Vec<_> = replicas
            .iter()
            .map(|replica| format!("[{replica}]"))
            .collect();
        Some(replicas.join(" "))
    }

    fn met(&self) -> BTreeMap<&'static str, usize> {
        BTreeMap::from([("reads ended", self.ended)])
    }
}

impl Rules {
    fn correct(&self) -> usize {
        self.bounds.replicas - self.bounds.faults
    }

    fn breaks(&self, broken: BrokenSwapRule) -> bool {
        self.bounds.broken == Some(broken)
    }

    /// Counts the correct replicas that meet a condition, and all faulty ones, which can claim to meet it.
    fn count(&self, state: &State, is_so: impl Fn(&Replica) -> bool) -> usize {
        let correct = &state.replicas[..self.correct()];
        correct.iter().filter(|replica| is_so(replica)).count() + self.bounds.faults
    }

    /// Returns whether the swap is decided: by first votes, or by commit votes.
    fn is_decided(&self, state: &State) -> bool {
        let firsts = self.count(state, |replica| replica.vote == Vote::Swap);
        let commits = self.count(state, |replica| replica.has_commit_vote);
        firsts >= self.size.fast_quorum() || commits >= self.size.quorum()
    }

    /// Returns whether the client of the swap may have its result.
    fn is_complete(&self, state: &State) -> bool {
        let voted = self.count(state, |replica| replica.vote == Vote::Swap);
        let applied = self.count(state, |replica| replica.has_applied);
        voted >= self.size.fast_quorum() || applied >= self.size.weak_quorum()
    }

    fn sought(&self, state: &State) -> Option<ReadTemplate> {
        let is_under_way = state.phase % 2 == 1;
        is_under_way.then(|| self.bounds.reads[usize::from(state.phase / 2)])
    }

    /// Returns the replica after a step, or `None` if the step is not possible now.
    fn act(&self, state: &State, replica: Replica, act: Action) -> Option<Replica> {
        let sought = self.sought(state);
        let seeks_replacement = matches!(sought, Some(ReadTemplate::Y | ReadTemplate::YOrZ));
        let ignores_arrivals = self.breaks(BrokenSwapRule::ArrivalsIgnored);
        let mut next = replica;
        let is_possible = match act {
            Action::GetsX => {
                next.has_x = true;
                if sought == Some(ReadTemplate::X) && !ignores_arrivals {
                    next.end_absence_check();
                }
                !replica.has_x && !replica.has_applied
            }
            Action::Votes(vote) => {
                next.vote = vote;
                replica.has_x && replica.vote == Vote::None
            }
            Action::Commits => {
                next.has_commit_vote = true;
                replica.has_x && !replica.has_commit_vote
            }
            Action::Applies => {
                next.has_applied = true;
                next.has_x = false;
                if seeks_replacement && !ignores_arrivals {
                    next.end_absence_check();
                }
                !replica.has_applied && self.is_decided(state)
            }
            Action::LosesZ => {
                next.has_z = false;
                replica.has_z && self.is_complete(state)
            }
            Action::AnswersRound1 => {
                self.answer_round_1(&mut next, sought?);
                next != replica
            }
            Action::AnswersRound2 => {
                let defers =
                    self.has_undecided_swap(&replica, sought?, BrokenSwapRule::SwapIgnoredInRound2);
                next.has_confirmed = true;
                replica.is_asked && !replica.has_confirmed && !defers
            }
        };
        is_possible.then_some(next)
    }

    /// Returns whether the replica has voted for the swap and not applied it, and the replacement matches.
    fn has_undecided_swap(
        &self,
        replica: &Replica,
        sought: ReadTemplate,
        unless: BrokenSwapRule,
    ) -> bool {
        let has_first_vote = replica.vote == Vote::Swap;
        let has_voted = match self.bounds.broken {
            Some(BrokenSwapRule::FirstVotesIgnored) => replica.has_commit_vote,
            Some(BrokenSwapRule::CommitVotesIgnored) => has_first_vote,
            _ => has_first_vote || replica.has_commit_vote,
        };
        let is_ignored = self.breaks(unless) || self.breaks(BrokenSwapRule::ReplacementIgnored);
        has_voted && !replica.has_applied && sought != ReadTemplate::X && !is_ignored
    }

    /// Answers round 1: the replica names what matches, says that nothing matches, or defers its answer.
    fn answer_round_1(&self, replica: &mut Replica, sought: ReadTemplate) {
        let has_match = match sought {
            ReadTemplate::X => replica.has_x,
            ReadTemplate::Y => replica.has_applied,
            ReadTemplate::YOrZ => replica.has_applied || replica.has_z,
        };
        let is_contested =
            sought == ReadTemplate::X && (replica.vote != Vote::None || replica.has_commit_vote);
        let is_named = has_match && (!is_contested || self.breaks(BrokenSwapRule::ContestedNamed));
        let defers = if has_match {
            !self.breaks(BrokenSwapRule::EntryNotHeldBack)
        } else {
            self.has_undecided_swap(replica, sought, BrokenSwapRule::SwapIgnoredInRound1)
        };
        if is_named {
            replica.has_named = true;
            replica.end_absence_check();
        } else if !defers {
            replica.is_empty = true;
        }
    }

    /// Returns the state after a step of the client, or `None` if the step is not possible now.
    fn read(&self, state: &State, step: Step) -> Option<State> {
        let Some(sought) = self.sought(state) else {
            return matches!(step, Step::Begins).then(|| {
                let mut next = *state;
                next.phase += 1;
                next.must_see |= self.is_complete(state);
                next.replicas.iter_mut().for_each(Replica::reset_read);
                next
            });
        };
        let fewer = usize::from(self.breaks(BrokenSwapRule::FewerReplies));
        let enough =
            |is_so: fn(&Replica) -> bool| self.count(state, is_so) >= self.size.quorum() - fewer;
        let is_empty = enough(|replica| replica.is_empty);
        match step {
            Step::Ends(true) => {
                let is_named = enough(|replica| replica.has_named);
                (sought != ReadTemplate::YOrZ && is_named).then(|| end(state, sought, true))
            }
            Step::Ends(false) => {
                let is_confirmed = if self.breaks(BrokenSwapRule::OneRound) {
                    is_empty
                } else {
                    enough(|replica| replica.has_confirmed)
                };
                is_confirmed.then(|| end(state, sought, false))
            }
            Step::SendsRound2 => is_empty.then(|| {
                let mut next = *state;
                for replica in &mut next.replicas {
                    replica.is_asked = replica.is_empty;
                    replica.has_confirmed = false;
                }
                next
            }),
            Step::Begins | Step::Action(..) => None,
        }
    }
}

/// Returns the state after the end of a read.
fn end(state: &State, sought: ReadTemplate, has_found: bool) -> State {
    let saw_done = has_found == (sought == ReadTemplate::Y);
    let mut next = *state;
    next.phase += 1;
    // y or z is always there.
    next.is_wrong = !saw_done && state.must_see || sought == ReadTemplate::YOrZ;
    next.must_see |= saw_done;
    next.replicas.iter_mut().for_each(Replica::reset_read);
    next
}
