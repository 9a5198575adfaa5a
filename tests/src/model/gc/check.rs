//! Checks the invariants of each state.
//!
//! Correct replicas must always be able to finish. Assume that in some state all messages are lost,
//! clients and the faulty replica are silent from then on, and the correct replicas reach each
//! other. The correct replicas must then converge on the same entries. If the winner does not know
//! that it won, one of them must be able to tell it.
//!
//! Each state is checked with the messages that replicas can send in it. A second, slower check
//! lets the replicas continue with their own timers and fetches. It runs only once for all states
//! that look the same from outside.

use std::collections::VecDeque;

use bts_core::ids::ReplicaId;
use bts_core::replica::Input;
use bts_core::time::Span;

use super::machine::{FetchAnswer, ObservedState, RealReplica};
use super::messages::{Action, CORRECT, Entry};
use super::world::{Environment, State, Step, World};
use crate::model::search::{Violation, require};

/// Longer than the longest pause before a fetch is repeated.
const LONG_ENOUGH: Span = Span::from_millis(180_000);
const EVENTS_MAX: usize = 100_000;

impl World {
    /// Checks a state, and counts the situations that it shows.
    pub(super) fn check_all(&mut self, state: &State) -> Result<(), Violation> {
        let observed = self.observed(state);
        let answering = |fetch_answer| {
            move |observed: &&ObservedState| observed.fetch_answer(Entry::X) == fetch_answer
        };
        let collected = observed
            .iter()
            .filter(answering(FetchAnswer::Collected))
            .count();
        let dropped = observed
            .iter()
            .filter(answering(FetchAnswer::Dropped))
            .count();
        self.collected += usize::from(collected + dropped == CORRECT);
        self.dropped += usize::from(dropped > 0);
        for entry in self.entries().filter(|_| self.bounds.strict) {
            self.check_collected(state, &observed, entry)?;
        }
        for entry in self.entries() {
            check_removed(&observed, entry)?;
        }
        self.check_readers(state, &observed)?;
        self.finish(state)?;
        if self.finished.insert((observed, state.environment)) {
            self.finish_for_real(state)
        } else {
            Ok(())
        }
    }

    /// Checks that decisions are garbage-collected, and entries dropped, only if the rules allow it
    ///
    fn check_collected(
        &self,
        state: &State,
        observed: &[ObservedState; CORRECT],
        entry: Entry,
    ) -> Result<(), Violation> {
        let at = entry as usize;
        let answering = |fetch_answer| {
            observed
                .iter()
                .filter(move |replica| replica.fetch_answer(entry) == fetch_answer)
        };
        let is_dropped = answering(FetchAnswer::Dropped).count() > 0;
        require(
            !is_dropped || self.was_collected(state, observed, entry),
            "an entry is dropped that no correct replica has collected",
        )?;
        if answering(FetchAnswer::Collected).count() == 0 {
            return Ok(());
        }
        let Environment { knows, taken, .. } = state.environment;
        let is_settled = [knows, taken][at];
        require(
            is_settled,
            "a decision is collected before its winner knows",
        )?;
        let logged = observed
            .iter()
            .filter(|observed| observed.said.decided[at])
            .count();
        require(
            logged >= CORRECT - 1,
            "a decision is collected that too few have logged",
        )?;
        let with_replacement = self.bounds.with_replacement() && entry == Entry::X;
        let holds_replacement =
            answering(FetchAnswer::Collected).any(|observed| observed.live[Entry::Y as usize]);
        require(
            !with_replacement || (taken && !holds_replacement),
            "a decision is collected while its replacement is there",
        )
    }

    /// Returns whether a correct replica that had the decision has ever said that it collected it.
    /// After a restart, this replica may have the decision again.
    fn was_collected(
        &self,
        state: &State,
        observed: &[ObservedState; CORRECT],
        entry: Entry,
    ) -> bool {
        (0..).zip(observed).any(|(by, observed)| {
            let all = Action::Collected(by, entry).place();
            let one = Action::CollectedX(by).place().filter(|_| entry == Entry::X);
            let mut said = all.into_iter().chain(one);
            observed.said.decided[entry as usize]
                && said.any(|place| state.network >> place & 1 == 1)
        })
    }

    /// Checks that a reader that hears two correct replicas and the faulty one finds the entry or
    /// its replacement.
    fn check_readers(
        &self,
        state: &State,
        observed: &[ObservedState; CORRECT],
    ) -> Result<(), Violation> {
        let is_none = |entry: Entry| {
            let empty = observed
                .iter()
                .filter(|observed| observed.empty[entry as usize]);
            empty.count() >= CORRECT - 1
        };
        require(
            !self.bounds.with_replacement()
                || state.environment.taken
                || !Entry::ALL.into_iter().all(is_none),
            "readers find neither the entry nor what was put in its place",
        )
    }

    /// Returns the steps of a replica that receives everything that the other correct ones can send
    /// now.
    fn answers(&self, state: &State, to: u8) -> Vec<Step> {
        let mut steps = Vec::new();
        for by in (0..CORRECT as u8).filter(|by| *by != to) {
            let says = self.says(state, by);
            let said = (0..self.acts.len()).filter(|number| {
                let act = self.acts[*number];
                let place = act.place().filter(|_| act.by() == Some(by));
                place.is_some_and(|place| says >> place & 1 == 1)
            });
            steps.extend(said.map(|number| Step::At(to, number)));
        }
        steps.push(Step::At(to, self.number(Action::Time)));
        steps
    }

    /// Checks that the replicas finish with the messages that they can send now.
    fn finish(&mut self, state: &State) -> Result<(), Violation> {
        let mut way = Vec::new();
        let mut state = *state;
        if state.environment.taken {
            // A replica learns that the replacement was taken.
            let decided = self.number(Action::Decided(Entry::Y));
            state = self.next(&state, Step::At(0, decided));
        }
        state.network = 0;
        loop {
            if self.good.contains(&state.pack()) {
                break;
            }
            way.push(state.pack());
            let before = state;
            for to in 0..CORRECT as u8 {
                for step in self.answers(&state, to) {
                    state = self.next(&state, step);
                }
            }
            state.network = 0;
            if state == before {
                let observed = self.observed(&state);
                let removed = observed.iter().any(|observed| observed.removed(Entry::Y));
                self.check_alike(observed.map(|observed| observed.live), removed)?;
                let tells =
                    |observed: &ObservedState| observed.fetch_answer(Entry::X) == FetchAnswer::Kept;
                require(
                    state.environment.knows || observed.iter().any(tells),
                    "nobody can tell the winner any more",
                )?;
                break;
            }
        }
        self.good.extend(way);
        Ok(())
    }

    /// Checks that the correct replicas hold the same entries. None may hold x. All must hold y if
    /// there is a replacement, unless a replica knows that y was taken.
    fn check_alike(&self, live: [[bool; 2]; CORRECT], y_removed: bool) -> Result<(), Violation> {
        let wanted = [false, self.bounds.with_replacement() && !y_removed];
        require(live == [wanted; CORRECT], "correct replicas never converge")
    }

    /// Checks that real replicas converge, with fetches and anti-entropy.
    fn finish_for_real(&self, state: &State) -> Result<(), Violation> {
        let replica = |i: usize| self.replicas[i].machine(state.replicas[i]);
        let mut cluster: Vec<_> = (0..CORRECT).map(replica).collect();
        let latest = cluster.iter().map(|replica| replica.now).max();
        let mut now = latest.unwrap_or_default();
        let end = now + LONG_ENOUGH;
        let mut wire = VecDeque::new();
        let pairs = (0..CORRECT).flat_map(|i| (0..CORRECT).map(move |j| (i, j)));
        for (one, other) in pairs.filter(|(i, j)| i != j) {
            let next = cluster[other].stream_next(one as u8);
            cluster[one].wait_until(now);
            cluster[one].feed(Input::PeerConnected(ReplicaId(other as u16), next));
        }
        if state.environment.taken {
            let votes = self.messages.inputs(0, Action::Decided(Entry::Y));
            votes.into_iter().for_each(|vote| cluster[0].feed(vote));
        }
        for _ in 0..EVENTS_MAX {
            for (i, replica) in cluster.iter_mut().enumerate() {
                let sent = replica.take_sent().into_iter();
                wire.extend(sent.map(|(to, message)| (i, to, message)));
            }
            if let Some((from, to, message)) = wire.pop_front() {
                if let Some(replica) = cluster.get_mut(usize::from(to.0)) {
                    replica.feed(Input::Peer(ReplicaId(from as u16), message));
                }
                continue;
            }
            let next = cluster.iter().filter_map(RealReplica::deadline).min();
            let Some(next) = next.filter(|next| *next <= end) else {
                let live = [0, 1, 2].map(|i| Entry::ALL.map(|entry| cluster[i].holds(entry)));
                let removed = cluster.iter().any(|replica| replica.said.removed(Entry::Y));
                return self.check_alike(live, removed);
            };
            now = now.max(next);
            for replica in &mut cluster {
                replica.wait_until(now);
                replica.feed(Input::Tick);
            }
        }
        Err("correct replicas never converge")
    }
}

/// Checks that a removed entry does not return.
fn check_removed(observed: &[ObservedState; CORRECT], entry: Entry) -> Result<(), Violation> {
    let is_live = |observed: &&ObservedState| observed.live[entry as usize];
    let live = || observed.iter().filter(is_live);
    let has_stopped = observed.iter().any(|observed| observed.stopped);
    require(!has_stopped, "a replica fails an assertion")?;
    let is_back = live().any(|observed| observed.removed(entry));
    require(!is_back, "a removed entry is there again")?;
    // Two votes of correct replicas make a quorum with that of the faulty one.
    let voted = observed
        .iter()
        .filter(|observed| observed.said.voted)
        .count();
    let voted_late = observed.iter().any(|observed| observed.said.voted_late);
    require(
        voted < CORRECT - 1 && !voted_late,
        "a removed entry is taken again",
    )?;
    let collected = observed
        .iter()
        .any(|observed| observed.fetch_answer(entry) == FetchAnswer::Collected);
    let is_shown = live().count() >= CORRECT - 1;
    require(
        !collected || !is_shown,
        "a quorum shows an entry that was collected",
    )
}
