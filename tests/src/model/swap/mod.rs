//! Model check of reads during a swap (A1, C4). Replicas vote for a swap of x to y and apply it, each at any time, while a client
//! reads twice. The replicas and the client are those of bts-core. Messages arrive in any order, or never. A fourth replica is
//! faulty. In each search, it either claims that nothing matches, or names what the client looks for.
//!
//! A read must not return the old state if an earlier read returned the new one (y was found, or x was not), or if the client of
//! the swap could have its result before the read began. [`rules`] breaks each rule that is necessary for that.
//!
//! The model leaves out messages between replicas, except decisions. Messages arrive at most once, and requests in order. The
//! client's timer never fires.

mod messages;
pub mod rules;

use std::collections::BTreeMap;
use std::rc::Rc;

use bts_core::message::{ClientBody, ClientRequest, PeerMessage};

use super::automaton::Automaton;
use super::search::{Model, Verdict, Violation, require, search};
use messages::{
    CORRECT, FromClient, FromReplica, InitialProgress, Messages, RealClient, RealReplica, ToClient,
    ToReplica,
};

pub use messages::Read;

/// How the swap is decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decided {
    /// By the first votes of all replicas. Those of the correct ones come at any time.
    ByFirstVotes,
    /// By commit votes of two correct replicas and the faulty one before the reads. The third correct one never got x.
    WithoutX,
    /// By commit votes of two correct replicas and the faulty one before the reads. One of the two had given its first vote to
    /// another take request. The third correct one has only given its first vote.
    AfterOtherVote,
}

impl Decided {
    pub const ALL: [Self; 3] = [Self::ByFirstVotes, Self::WithoutX, Self::AfterOtherVote];
}

/// The size of the model, and options of the search.
#[derive(Clone, Copy, Debug)]
pub struct SwapBounds {
    /// The reads, one after the other.
    pub reads: [Read; 2],
    pub decided: Decided,
    /// Whether the faulty replica names what the client looks for, instead of claiming that nothing matches. It replies at once.
    pub liar_finds: bool,
    /// Whether replicas vote for a take request without a replacement, so that they defer reads of x but not of y. The search
    /// must then find a violation.
    pub hides_replacement: bool,
    /// The search stops after this many states.
    pub states_max: usize,
}

/// A step of the model. Messages are inputs of their receivers, by number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Step {
    Request(u8, u16),
    Reply(u16),
    Votes(u8),
    Decided(u8),
    Begin,
}

/// An output of a replica or of the client.
#[derive(Clone, Copy, Debug)]
enum Effect {
    Request(u8, u16),
    Reply(u16),
    /// The client sent this request to the faulty replica.
    Asked(usize),
    Applied,
    Read(bool),
}

/// A state of the model.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    replicas: [u32; CORRECT],
    client: u32,
    /// Requests arrive in the order in which they were sent.
    requests: [Vec<u16>; CORRECT],
    /// Replies arrive in any order.
    replies: Vec<u16>,
    /// Replicas that have applied the swap, by bit.
    applied: u8,
    /// Replicas that have received the request for a first vote, by bit.
    voted: u8,
    /// Replicas that have received the decision, by bit.
    decided: u8,
    begun: u8,
    /// Whether the client of the swap had its result before the present read began.
    was_complete: bool,
    /// Whether a read returned the old state, but had to return the new one.
    is_wrong: bool,
    done: Vec<bool>,
}

/// All correct replicas, by bit.
const ALL: u8 = (1 << CORRECT) - 1;

struct Swap {
    bounds: SwapBounds,
    messages: Rc<Messages>,
    replicas: Vec<Automaton<RealReplica, Effect>>,
    client: Automaton<RealClient, Effect>,
    /// The requests to the faulty replica.
    told: Vec<ClientRequest>,
    /// Number of states in which both reads have ended.
    ended: usize,
}

/// Visits every state within the bounds, or stops at the first violation.
pub fn run(bounds: &SwapBounds) -> Verdict {
    let messages = Rc::new(Messages::new());
    let replica = |number: usize| {
        let (messages, before) = (Rc::clone(&messages), bounds.before(number));
        Automaton::new(move || messages.replica(number as u16, before))
    };
    let client = Rc::clone(&messages);
    let model = Swap {
        replicas: (0..CORRECT).map(replica).collect(),
        client: Automaton::new(move || client.client()),
        bounds: *bounds,
        told: Vec::new(),
        ended: 0,
        messages,
    };
    search(model, bounds.states_max)
}

impl SwapBounds {
    /// Returns what a correct replica has done before the reads.
    fn before(&self, replica: usize) -> InitialProgress {
        match (self.decided, replica) {
            (Decided::ByFirstVotes, _) => InitialProgress::HasX,
            (Decided::WithoutX, 2) => InitialProgress::Nothing,
            (Decided::AfterOtherVote, 1) => InitialProgress::HasVoted,
            (Decided::AfterOtherVote, 2) => InitialProgress::HasCommittedAfterOther,
            (Decided::WithoutX | Decided::AfterOtherVote, _) => InitialProgress::HasCommitted,
        }
    }
}

impl Model for Swap {
    type State = State;
    type Step = Step;

    fn starts(&mut self) -> Vec<State> {
        vec![State::default()]
    }

    fn steps(&mut self, state: &State) -> Vec<Step> {
        if state.done.len() == self.bounds.reads.len() {
            return Vec::new();
        }
        let queues = || (0..).zip(&state.requests);
        let heads = queues().filter_map(|(to, queue)| Some(Step::Request(to, *queue.first()?)));
        // If nothing else can happen to a replica, the order does not matter, and it handles its next request at once.
        let decisions = !state.decided;
        let votes = match self.bounds.decided {
            Decided::ByFirstVotes => !state.voted,
            Decided::WithoutX | Decided::AfterOtherVote => 0,
        };
        let is_settled = |to: u8| (decisions | votes) >> to & 1 == 0;
        let settled = |step: &Step| matches!(step, Step::Request(to, _) if is_settled(*to));
        if let Some(step) = heads.clone().find(settled) {
            return vec![step];
        }
        let mut steps: Vec<_> = heads.collect();
        let mut replies: Vec<_> = state
            .replies
            .iter()
            .map(|reply| Step::Reply(*reply))
            .collect();
        replies.dedup();
        steps.extend(replies);
        if usize::from(state.begun) == state.done.len() {
            steps.push(Step::Begin);
        }
        for one in 0..CORRECT as u8 {
            if votes >> one & 1 == 1 {
                steps.push(Step::Votes(one));
            }
            if decisions >> one & 1 == 1 && self.is_decided(state) {
                steps.push(Step::Decided(one));
            }
        }
        steps
    }

    fn after(&mut self, state: &State, step: &Step) -> Result<Option<State>, Violation> {
        Ok(Some(self.next(state, *step)))
    }

    fn check(&mut self, state: &State) -> Result<(), Violation> {
        self.ended += usize::from(state.done.len() == self.bounds.reads.len());
        require(!state.is_wrong, "a swap is seen undone")
    }

    fn describe(&self, _state: &State, step: &Step) -> String {
        match step {
            Step::Request(to, input) => {
                let input = self.replicas[usize::from(*to)].input(*input);
                format!("s{to} gets {input:?}")
            }
            Step::Reply(input) => format!("the client gets {:?}", self.client.input(*input)),
            Step::Decided(to) => format!("s{to} gets the decision"),
            Step::Votes(to) => format!("s{to} gets the take request and gives its first vote"),
            Step::Begin => "the client begins its next read".to_owned(),
        }
    }

    fn met(&self) -> BTreeMap<&'static str, usize> {
        BTreeMap::from([("both reads ended", self.ended)])
    }
}

impl Swap {
    /// Returns whether the votes that decide were given. The faulty replica gives its own in any case.
    fn is_decided(&self, state: &State) -> bool {
        self.bounds.decided != Decided::ByFirstVotes || state.voted == ALL
    }

    /// Returns whether the client of the swap may have its result.
    fn is_complete(&self, state: &State) -> bool {
        state.voted == ALL || state.applied != 0
    }

    fn next(&mut self, state: &State, step: Step) -> State {
        let mut next = state.clone();
        match step {
            Step::Request(replica, input) => {
                next.requests[usize::from(replica)].remove(0);
                self.replica(&mut next, replica, input);
            }
            Step::Reply(input) => {
                let place = next.replies.iter().position(|reply| *reply == input);
                place.map(|place| next.replies.remove(place));
                self.client(&mut next, input);
            }
            Step::Decided(replica) => {
                next.decided |= 1 << replica;
                let decide = PeerMessage::Decide(self.messages.decision.clone());
                let decide = ToReplica::Peer(CORRECT as u16, decide);
                let input = self.replicas[usize::from(replica)].number(decide);
                self.replica(&mut next, replica, input);
            }
            Step::Votes(replica) => {
                next.voted |= 1 << replica;
                let take = self.messages.take(!self.bounds.hides_replacement);
                let input = self.replicas[usize::from(replica)].number(take);
                self.replica(&mut next, replica, input);
            }
            Step::Begin => {
                let read = self.bounds.reads[usize::from(next.begun)];
                next.begun += 1;
                next.was_complete = self.is_complete(state);
                let input = self
                    .client
                    .number(ToClient::Begin(u64::from(next.begun), read));
                self.client(&mut next, input);
            }
        }
        next.replies.sort_unstable();
        next
    }

    fn replica(&mut self, next: &mut State, replica: u8, input: u16) {
        let client = &mut self.client;
        let at = usize::from(replica);
        let (state, effects) =
            self.replicas[at].step(next.replicas[at], input, |output| match output {
                FromReplica::Applied => vec![Effect::Applied],
                FromReplica::Reply(reply) => {
                    let input = client.number(ToClient::Reply(u16::from(replica), reply));
                    vec![Effect::Reply(input)]
                }
            });
        next.replicas[at] = state;
        for effect in effects {
            match effect {
                Effect::Reply(input) => next.replies.push(input),
                Effect::Request(to, input) => next.requests[usize::from(to)].push(input),
                Effect::Applied => next.applied |= 1 << replica,
                Effect::Read(_) | Effect::Asked(_) => {}
            }
        }
    }

    fn client(&mut self, next: &mut State, input: u16) {
        let (replicas, told, reader) = (&mut self.replicas, &mut self.told, self.messages.reader);
        let (state, effects) = self.client.step(next.client, input, |output| match output {
            FromClient::Read(found) => vec![Effect::Read(found)],
            FromClient::Request(to, request) if usize::from(to) < CORRECT => {
                let input = replicas[usize::from(to)].number(ToReplica::Client(reader, request));
                vec![Effect::Request(to as u8, input)]
            }
            FromClient::Request(_, request) => {
                told.push(request);
                vec![Effect::Asked(told.len() - 1)]
            }
        });
        next.client = state;
        let mut asked = Vec::new();
        for effect in effects {
            match effect {
                Effect::Reply(input) => next.replies.push(input),
                Effect::Request(to, input) => next.requests[usize::from(to)].push(input),
                Effect::Asked(request) => asked.push(request),
                Effect::Applied => {}
                Effect::Read(found) => self.end_read(next, found),
            }
        }
        for request in asked {
            let finds = self.bounds.liar_finds;
            let lie = self
                .messages
                .lie(&self.told[request], finds, self.is_decided(next));
            if let Some(reply) = lie {
                let input = self.client.number(ToClient::Reply(CORRECT as u16, reply));
                self.client(next, input);
            }
        }
    }

    /// Ends a read, and checks its result. Messages that only this read needed are dropped.
    fn end_read(&self, next: &mut State, found: bool) {
        let saw_done = |(read, found): (&Read, &bool)| *found == (*read == Read::Y);
        let had_seen = self.bounds.reads.iter().zip(&next.done).any(saw_done);
        let sees = saw_done((&self.bounds.reads[next.done.len()], &found));
        next.is_wrong = !sees && (had_seen || next.was_complete);
        next.done.push(found);
        next.replies.clear();
        for (replica, queue) in self.replicas.iter().zip(&mut next.requests) {
            queue.retain(|input| match replica.input(*input) {
                ToReplica::Client(_, request) => !is_question(&request.body),
                ToReplica::Peer(..) => true,
            });
        }
    }
}

fn is_question(body: &ClientBody) -> bool {
    matches!(
        body,
        ClientBody::Read(_) | ClientBody::StillEmpty { .. } | ClientBody::Cancel { .. }
    )
}

impl Default for SwapBounds {
    fn default() -> Self {
        Self {
            reads: [Read::X, Read::Y],
            decided: Decided::ByFirstVotes,
            liar_finds: false,
            hides_replacement: false,
            states_max: 10_000_000,
        }
    }
}
