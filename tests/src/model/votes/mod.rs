//! Model check of how replicas decide without a client, from the votes that they receive (R-4.3b, R-5.4). The replicas are those
//! of bts-core. Several take requests compete for one entry, and a faulty replica sends each of the others different votes, or
//! none. Votes arrive in any order, repeatedly or never.
//!
//! In each state, no two replicas may have decided differently, and no client may have been told an outcome that contradicts a
//! decision. From each state, or from a sample of them (`finish_every`), correct replicas must be able to finish without clients
//! and the faulty replica. All must reach the same decision, and it must fit what clients were told.
//!
//! Promises and proposals arrive only in `Votes::finish`. The model [`instance`](super::instance) checks ballots.
//!
//! If the entry is a key, the module `reader` also checks reads.

mod machine;
mod reader;

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::rc::Rc;

use bts_core::ids::ReplicaId;
use bts_core::replica::Input;
use bts_core::time::Span;

use super::automaton::Automaton;
use super::search::{Model, Verdict, Violation, require, search};
use machine::{Answer, CORRECT, Event, ReplicaOutput, SignedMessages, Voter, is_of_votes};
pub use reader::BrokenKeyRule;
use reader::STALE;

/// Long enough for several ballots.
const LONG_ENOUGH: Span = Span::from_millis(300_000);
const EVENTS_MAX: usize = 100_000;

const CONTRADICTION: Violation =
    "two replicas decide differently, or a client is told something else";

/// The size of the model, and options of the search.
#[derive(Clone, Copy, Debug)]
pub struct VoteBounds {
    /// Number of take requests of the entry.
    pub takes: usize,
    /// Whether the entry is version 0 of a key. Then one client signs all take requests, each with another value.
    pub key: bool,
    /// Whether the last correct replica gets only the second take request from the client and the faulty replica, and the others
    /// only the first take request.
    pub split: bool,
    /// At how many replicas a read of the key may wait while the instance continues.
    pub waiting_reads: usize,
    /// A rule for reads of keys that is broken on purpose.
    pub broken: Option<BrokenKeyRule>,
    /// Whether replicas are connected, and so wait for the votes of others.
    pub connected: bool,
    /// How many times each replica may wait until missing votes are late.
    pub waits: u8,
    /// To how many correct replicas the faulty one sends votes. It may send any of its votes to each of them.
    pub deceived: usize,
    /// The check that correct replicas can finish alone runs for one in this many states.
    pub finish_every: usize,
    /// The search stops after this many states.
    pub states_max: usize,
}

impl Default for VoteBounds {
    fn default() -> Self {
        Self {
            takes: 1,
            key: false,
            split: false,
            waiting_reads: 0,
            broken: None,
            connected: true,
            waits: 0,
            deceived: CORRECT,
            finish_every: 1,
            states_max: 10_000_000,
        }
    }
}

/// The outcomes of the take requests, by bit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Outcome {
    /// Those that some replica has decided.
    decided: u8,
    /// Those whose clients were told that they won, or lost.
    won: u8,
    lost: u8,
    /// For each replica, the take requests for which it has told the client that it voted.
    voted: [u8; CORRECT],
    /// For each replica, the take requests that have its commit vote in ballot 0.
    committed: [u8; CORRECT],
}

impl Outcome {
    fn note(&mut self, by: usize, done: &ReplicaOutput) {
        match done {
            ReplicaOutput::Sent(_) | ReplicaOutput::Current(_) => {}
            ReplicaOutput::Committed(take) => self.committed[by] |= 1 << take,
            ReplicaOutput::Voted(take) => self.voted[by] |= 1 << take,
            ReplicaOutput::Won(take) => self.won |= 1 << take,
            ReplicaOutput::Lost(take) => self.lost |= 1 << take,
            ReplicaOutput::Decided(take) => self.decided |= 1 << take,
        }
    }

    /// Returns whether clients and replicas agree on one winner.
    fn is_consistent(&self) -> bool {
        self.winners().count_ones() <= 1 && self.winners() & self.lost == 0
    }

    /// Returns the take requests that are decided if the faulty replica adds its votes.
    fn winners(&self) -> u8 {
        let returned = self.voted.iter().fold(u8::MAX, |all, voted| all & voted);
        let [a, b, c] = self.committed;
        self.decided | self.won | returned | (a & b) | (a & c) | (b & c)
    }
}

/// A set of messages, by bit.
type Sent = [u64; 16];

/// A state of the model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    replicas: [u32; CORRECT],
    waits: [u8; CORRECT],
    /// Whether a read of the key waits at each replica.
    is_reading: [bool; CORRECT],
    /// The messages that correct replicas have sent. Any replica may receive them at any time.
    sent: Sent,
    outcome: Outcome,
}

/// An output of a replica. Messages have numbers.
#[derive(Clone, Debug)]
enum Effect {
    Sent(usize),
    ReplicaOutput(ReplicaOutput),
}

struct Votes {
    bounds: VoteBounds,
    signed: Rc<SignedMessages>,
    replicas: Vec<Automaton<Voter, Effect>>,
    messages: Vec<Event>,
    /// States from which correct replicas had to finish alone.
    finished: HashSet<([u32; CORRECT], Outcome)>,
    checked: usize,
    /// Number of states in which some replica has decided.
    decided: usize,
    /// The answers and winners with which the key was read.
    read_with: HashSet<([Answer; CORRECT], u8)>,
    /// Number of reads that ended.
    reads: usize,
    /// Number of steps in which a replica answered a waiting read.
    delayed: usize,
}

/// Visits every state within the bounds, or stops at the first violation.
pub fn run(bounds: &VoteBounds) -> Verdict {
    let signed = Rc::new(SignedMessages::new(bounds.takes, bounds.key));
    let connected = bounds.connected;
    let replica = |number: usize| {
        let signed = Rc::clone(&signed);
        Automaton::new(move || Voter::new(Rc::clone(&signed), number as u16, connected))
    };
    let model = Votes {
        bounds: *bounds,
        replicas: (0..CORRECT).map(replica).collect(),
        messages: Vec::new(),
        finished: HashSet::new(),
        checked: 0,
        decided: 0,
        read_with: HashSet::new(),
        reads: 0,
        delayed: 0,
        signed,
    };
    search(model, bounds.states_max)
}

impl Model for Votes {
    type State = State;
    /// A replica and what happens to it.
    type Step = (usize, Event);

    fn starts(&mut self) -> Vec<State> {
        vec![State {
            replicas: [0; CORRECT],
            waits: [0; CORRECT],
            is_reading: [false; CORRECT],
            sent: Sent::default(),
            outcome: Outcome::default(),
        }]
    }

    fn steps(&mut self, state: &State) -> Vec<(usize, Event)> {
        let mut steps = Vec::new();
        let sent = self.messages.iter().enumerate();
        let sent = sent.filter(|(number, _)| state.sent[number / 64] >> (number % 64) & 1 == 1);
        let sent: Vec<_> = sent.map(|(_, message)| message).collect();
        for who in 0..CORRECT {
            let is_shown = |take: &usize| !self.bounds.split || *take == who / (CORRECT - 1);
            let takes = (0..self.bounds.takes).filter(is_shown);
            steps.extend(takes.clone().map(|take| (who, Event::Take(take))));
            if state.waits[who] < self.bounds.waits {
                steps.push((who, Event::Wait));
            }
            if who < self.bounds.waiting_reads && !state.is_reading[who] {
                steps.push((who, Event::Get));
            }
            let lies = takes.flat_map(|take| &self.signed.lies[take]);
            let lies = lies.filter(|_| who < self.bounds.deceived);
            let is_own =
                |event: &&Event| matches!(event, Event::Message(by, _) if usize::from(by.0) == who);
            let messages = sent
                .iter()
                .copied()
                .chain(lies)
                .filter(|event| !is_own(event));
            steps.extend(messages.map(|message| (who, message.clone())));
        }
        steps
    }

    fn after(
        &mut self,
        state: &State,
        (who, event): &(usize, Event),
    ) -> Result<Option<State>, Violation> {
        let who = *who;
        let mut next = state.clone();
        next.waits[who] += u8::from(*event == Event::Wait);
        next.is_reading[who] |= *event == Event::Get;
        let (machine, effects) = self.step(who, state.replicas[who], event);
        next.replicas[who] = machine;
        for effect in effects {
            match effect {
                Effect::Sent(number) => next.sent[number / 64] |= 1 << (number % 64),
                Effect::ReplicaOutput(ReplicaOutput::Current(answer)) => {
                    next.is_reading[who] = false;
                    self.delayed += usize::from(*event != Event::Get);
                    require(answer == self.answer(&next, who), STALE)?;
                }
                Effect::ReplicaOutput(done) => next.outcome.note(who, &done),
            }
        }
        if self.bounds.key && self.answer(&next, who) == Answer::Unwritten {
            require(self.answer(state, who) == Answer::Unwritten, STALE)?;
        }
        Ok(Some(next))
    }

    fn check(&mut self, state: &State) -> Result<(), Violation> {
        let is_chosen = self.checked.is_multiple_of(self.bounds.finish_every);
        self.checked += 1;
        self.decided += usize::from(state.outcome.decided != 0);
        require(state.outcome.is_consistent(), CONTRADICTION)?;
        if self.bounds.key {
            self.check_reads(state)?;
        }
        if is_chosen && self.finished.insert((state.replicas, state.outcome)) {
            self.finish(state)
        } else {
            Ok(())
        }
    }

    fn describe(&self, _state: &State, (who, event): &(usize, Event)) -> String {
        format!("s{who}: {event:?}")
    }

    fn met(&self) -> BTreeMap<&'static str, usize> {
        BTreeMap::from([
            ("decided", self.decided),
            ("reads", self.reads),
            ("delayed replies", self.delayed),
            ("finished", self.finished.len()),
        ])
    }
}

impl Votes {
    /// Returns the state of a replica after an event, and its outputs.
    fn step(&mut self, who: usize, machine: u32, event: &Event) -> (u32, Vec<Effect>) {
        let input = self.replicas[who].number(event.clone());
        let messages = &mut self.messages;

        self.replicas[who].step(machine, input, |done| match done {
            ReplicaOutput::Sent(message) if is_of_votes(&message) => {
                let message = Event::Message(ReplicaId(who as u16), message);
                let known = messages.iter().position(|known| *known == message);
                let number = known.unwrap_or(messages.len());
                if known.is_none() {
                    messages.push(message);
                }
                vec![Effect::Sent(number)]
            }
            ReplicaOutput::Sent(_) => Vec::new(),
            done => vec![Effect::ReplicaOutput(done)],
        })
    }

    /// Returns how a replica would react to a read of the key.
    fn answer(&mut self, state: &State, who: usize) -> Answer {
        let (_, effects) = self.step(who, state.replicas[who], &Event::Get);
        let answer = effects.iter().find_map(|effect| match effect {
            Effect::ReplicaOutput(ReplicaOutput::Current(answer)) => Some(*answer),
            _ => None,
        });
        answer.unwrap_or(Answer::Waits)
    }

    fn check_reads(&mut self, state: &State) -> Result<(), Violation> {
        let answers = std::array::from_fn(|who| self.answer(state, who));
        let is_ignored = |who: usize| state.is_reading[who] && answers[who] != Answer::Waits;
        require(
            !(0..CORRECT).any(is_ignored),
            "a read waits after the decision",
        )?;
        let winners = state.outcome.winners();
        if self.read_with.insert((answers, winners)) {
            self.reads += reader::check(&self.signed, answers, winners, self.bounds.broken)?;
        }
        Ok(())
    }

    /// Lets the correct replicas of a state continue alone: all messages are lost, the faulty replica is silent from then on, and
    /// the clients are disconnected. If one of the replicas has voted, all must reach the same decision.
    fn finish(&self, state: &State) -> Result<(), Violation> {
        let machine = |i: usize| self.replicas[i].machine(state.replicas[i]);
        let mut replicas: Vec<Voter> = (0..CORRECT).map(machine).collect();
        let mut outcome = state.outcome;
        let mut wire = VecDeque::new();
        let now = replicas.iter().map(|replica| replica.now).max();
        let now = now.unwrap_or_default();
        let end = now + LONG_ENOUGH;
        let mut done = Vec::new();
        for (who, replica) in replicas.iter_mut().enumerate() {
            done.push((who, replica.wait_until(now)));
            done.push((who, replica.connect(CORRECT as u16 - 1)));
        }
        let has_begun = state.outcome.voted != [0; CORRECT];
        for _ in 0..EVENTS_MAX {
            for (who, done) in done.drain(..) {
                for done in done {
                    outcome.note(who, &done);
                    if let ReplicaOutput::Sent(message) = done {
                        let others = (0..CORRECT).filter(|to| *to != who);
                        wire.extend(others.map(|to| (who, to, message.clone())));
                    }
                }
            }
            require(outcome.is_consistent(), CONTRADICTION)?;
            if !has_begun || !replicas.iter().any(Voter::holds_entry) {
                return Ok(());
            }
            if let Some((from, to, message)) = wire.pop_front() {
                let input = Input::Peer(ReplicaId(from as u16), Rc::unwrap_or_clone(message));
                done.push((to, replicas[to].feed(input)));
                continue;
            }
            let next = replicas.iter().filter_map(Voter::deadline).min();
            let Some(next) = next.filter(|next| *next <= end) else {
                break;
            };
            for (who, replica) in replicas.iter_mut().enumerate() {
                done.push((who, replica.wait_until(next)));
            }
        }
        Err("correct replicas cannot finish alone")
    }
}
