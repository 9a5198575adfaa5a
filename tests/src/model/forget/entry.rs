//! One entry at three correct replicas and a faulty one. The state holds ages instead of generations, so the search covers any
//! number of changes.

use std::collections::BTreeMap;

use super::is_recent;
use crate::model::search::{Model, Verdict, Violation, require, search};

/// Older messages all behave alike.
const AGE_MAX: u8 = 3;
/// With the faulty replica, this many correct ones are a quorum. It is also `f+1`.
const TWO: usize = 2;

/// A rule that the model breaks on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokenRule {
    /// Replicas store an unknown entry of any age.
    OldEntryStored,
    /// One snapshot suffices for an entry of any age.
    OldEntryMerged,
    /// The merge judges the age of an entry by the generation that begins.
    MergeLooksAhead,
    /// A change drops the tombstone of a recent entry.
    RecentTombstoneDropped,
    /// A change drops the decision of a recent take request that is not settled.
    RecentDecisionDropped,
    /// The client believes answers about its old entry.
    OldOutAnswered,
    /// The client believes answers about its old take request.
    OldTakeAnswered,
}

/// Visits all states.
pub fn run(broken: Option<BrokenRule>) -> Verdict {
    let met = BTreeMap::new();
    search(Rules { broken, met }, usize::MAX)
}

/// What a replica stores about the entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Log {
    #[default]
    Nothing,
    Present,
    Decision,
    Tombstone,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Taker {
    Client,
    /// Another client, which may crash and never settle its request.
    Rival,
}

#[derive(Clone, Debug, Default, Hash)]
struct State {
    logs: [Log; 3],
    entry_age: u8,
    is_acknowledged: bool,
    /// The age of the client's take request, once it is signed.
    take_age: Option<u8>,
    /// The winner, and the age of its take request.
    winner: Option<(Taker, u8)>,
    is_settled: bool,
    /// Whether the decision has a proof in this configuration: votes, or a path to its root.
    is_provable: bool,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// A replica receives the entry from its creator, or as a replay.
    Receive(usize),
    AnswerOut,
    SignTake,
    /// The correct replicas other than `without` vote with the faulty one.
    Decide {
        taker: Taker,
        without: usize,
    },
    Learn(usize),
    /// The winner learns its outcome. Otherwise the client learns that it has lost.
    AnswerTake(Taker),
    Collect(usize),
    /// A change merges all snapshots except one. The faulty replica has number 3, and 4 omits none.
    Change {
        without: usize,
        lie: Log,
    },
}

struct Rules {
    broken: Option<BrokenRule>,
    met: BTreeMap<&'static str, usize>,
}

fn count(logs: &[Log], kind: Log) -> usize {
    logs.iter().filter(|log| **log == kind).count()
}

fn older(age: u8) -> u8 {
    AGE_MAX.min(age + 1)
}

impl State {
    /// Returns whether a replica with this log calls the entry removed.
    fn is_removed(&self, log: Log) -> bool {
        match log {
            Log::Nothing => !is_recent(self.entry_age),
            Log::Present => false,
            Log::Decision | Log::Tombstone => true,
        }
    }
}

impl Rules {
    fn breaks(&self, rule: BrokenRule) -> bool {
        self.broken == Some(rule)
    }

    fn meet(&mut self, situation: &'static str) {
        *self.met.entry(situation).or_default() += 1;
    }

    /// where an entry counts as allowed only while it is recent. Returns `None` if the merge must wait.
    fn merge(&self, state: &State, snapshots: &[Log]) -> Option<Log> {
        let age = state.entry_age + u8::from(self.breaks(BrokenRule::MergeLooksAhead));
        let is_allowed = is_recent(age) || self.breaks(BrokenRule::OldEntryMerged);
        let reports = count(snapshots, Log::Tombstone);
        if reports >= TWO {
            Some(Log::Tombstone)
        } else if snapshots.contains(&Log::Decision) {
            Some(Log::Decision)
        } else if reports > 0 && snapshots.len() - reports <= TWO {
            None
        } else if count(snapshots, Log::Present) >= if is_allowed { 1 } else { TWO } {
            Some(Log::Present)
        } else {
            Some(Log::Nothing)
        }
    }

    fn change(&mut self, mut state: State, without: usize, lie: Log) -> Option<State> {
        let all = state.logs.into_iter().chain([lie]).enumerate();
        let snapshots: Vec<_> = all
            .filter(|snapshot| snapshot.0 != without)
            .map(|snapshot| snapshot.1)
            .collect();
        let mut log = self.merge(&state, &snapshots)?;
        state.entry_age = older(state.entry_age);
        state.take_age = state.take_age.map(older);
        state.winner = state.winner.map(|(taker, age)| (taker, older(age)));
        let is_needed = state.winner.is_some_and(|(_, age)| is_recent(age));
        if log == Log::Decision && (!is_needed || self.breaks(BrokenRule::RecentDecisionDropped)) {
            log = Log::Tombstone;
        }
        let may_return = is_recent(state.entry_age);
        if log == Log::Tombstone && (!may_return || self.breaks(BrokenRule::RecentTombstoneDropped))
        {
            self.meet("forgotten");
            log = Log::Nothing;
        }
        (state.logs, state.is_provable) = ([log; 3], log == Log::Decision);
        Some(state)
    }

    fn decide(
        &mut self,
        mut state: State,
        taker: Taker,
        without: usize,
    ) -> Result<Option<State>, Violation> {
        let voters = (0..3).filter(|replica| *replica != without);
        let age = match taker {
            Taker::Client => state.take_age,
            Taker::Rival => Some(0),
        };
        let is_held = voters
            .clone()
            .all(|voter| state.logs[voter] == Log::Present);
        let Some(age) = age.filter(|_| is_held) else {
            return Ok(None);
        };
        require(state.winner.is_none(), "an entry is taken twice")?;
        if !is_recent(state.entry_age) {
            self.meet("old entry taken");
        }
        voters.for_each(|voter| state.logs[voter] = Log::Decision);
        (state.winner, state.is_provable) = (Some((taker, age)), true);
        Ok(Some(state))
    }

    /// The faulty replica and one correct one give the same answer.
    fn answer_take(&mut self, mut state: State, taker: Taker) -> Result<Option<State>, Violation> {
        if state.winner.is_some_and(|(winner, _)| winner == taker)
            && state.logs.contains(&Log::Decision)
        {
            state.is_settled = true;
            return Ok(Some(state));
        }
        let is_believed = |age| is_recent(age) || self.breaks(BrokenRule::OldTakeAnswered);
        let says_lost = state.logs.into_iter().any(|log| state.is_removed(log));
        if taker == Taker::Client && state.take_age.is_some_and(is_believed) && says_lost {
            let has_won = matches!(state.winner, Some((Taker::Client, _)));
            require(!has_won || state.is_settled, "the winner believes it lost")?;
            self.meet("lost");
        }
        Ok(None)
    }
}

impl Model for Rules {
    type State = State;
    type Step = Step;

    fn starts(&mut self) -> Vec<State> {
        vec![State::default()]
    }

    fn steps(&mut self, state: &State) -> Vec<Step> {
        let mut steps = vec![Step::AnswerOut, Step::SignTake];
        for taker in [Taker::Client, Taker::Rival] {
            steps.push(Step::AnswerTake(taker));
            steps.extend((0..3).map(|without| Step::Decide { taker, without }));
        }
        steps.extend((0..3).flat_map(|replica| {
            [
                Step::Receive(replica),
                Step::Learn(replica),
                Step::Collect(replica),
            ]
        }));
        let lies = [Log::Nothing, Log::Present, Log::Tombstone].into_iter();
        for lie in lies.chain(state.is_provable.then_some(Log::Decision)) {
            steps.extend((0..5).map(|without| Step::Change { without, lie }));
        }
        steps
    }

    fn after(&mut self, state: &State, step: &Step) -> Result<Option<State>, Violation> {
        let (mut next, logs) = (state.clone(), state.logs);
        let is_recent_or = |rule| is_recent(state.entry_age) || self.breaks(rule);
        let stored_decision = count(&logs, Log::Decision) + count(&logs, Log::Tombstone);
        match *step {
            Step::Receive(replica) if logs[replica] == Log::Nothing => {
                if is_recent_or(BrokenRule::OldEntryStored) {
                    next.logs[replica] = Log::Present;
                }
            }
            Step::AnswerOut if is_recent_or(BrokenRule::OldOutAnswered) => {
                let acknowledges = |log: &Log| *log == Log::Present || state.is_removed(*log);
                next.is_acknowledged |= logs.into_iter().filter(acknowledges).count() >= TWO;
            }
            Step::SignTake => next.take_age = state.take_age.or(Some(0)),
            Step::Decide { taker, without } => return self.decide(next, taker, without),
            Step::Learn(replica) if state.is_provable && !state.is_removed(logs[replica]) => {
                next.logs[replica] = Log::Decision;
            }
            Step::AnswerTake(taker) => return self.answer_take(next, taker),
            // R-6.7 (a), and R-6.7 (b) with the word of the faulty replica.
            Step::Collect(replica)
                if (logs[replica] == Log::Decision
                    && state.is_settled
                    && stored_decision >= TWO)
                    || logs.contains(&Log::Tombstone) =>
            {
                next.logs[replica] = Log::Tombstone;
            }
            Step::Change { without, lie } => return Ok(self.change(next, without, lie)),
            Step::Receive(_) | Step::AnswerOut | Step::Learn(_) | Step::Collect(_) => {}
        }
        Ok(Some(next))
    }

    fn check(&mut self, state: &State) -> Result<(), Violation> {
        let is_readable = count(&state.logs, Log::Present) >= TWO;
        match state.winner {
            Some(_) => require(!is_readable, "a taken entry is back"),
            None => require(
                is_readable || !state.is_acknowledged,
                "an acknowledged entry is lost",
            ),
        }
    }

    fn describe(&self, state: &State, step: &Step) -> String {
        format!("{:?}: {step:?}", state.logs)
    }

    fn met(&self) -> BTreeMap<&'static str, usize> {
        self.met.clone()
    }
}
