//! All states of acceptors, by number. The model runs the code of bts-core once for each state and
//! step, and caches the results.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use bts_core::consensus::acceptor::Acceptor;
use bts_core::ids::{Ballot, TakeHash};

use super::messages::Messages;
use super::restart::Restarts;
use super::steps::{Action, Answers, ReportedVotes};
use super::{BALLOTS_MAX, Bounds, Pick};

/// An acceptor, and steps that lead to it.
#[derive(Clone, Debug)]
struct Row {
    acceptor: Acceptor,
    answers: Answers,
    path: Vec<Action>,
}

/// Identifies an acceptor: its ballot, the content of its promises, and its last prepare vote. The
/// signatures of a prepared certificate are left out, because the model has only one certificate
/// for each take request and ballot.
type AcceptorKey = (u8, ReportedVotes, Option<(u8, Pick)>);

/// All acceptors found so far.
pub(super) struct Table {
    takes: u8,
    ballots: u8,
    rows: Vec<Row>,
    numbers: BTreeMap<AcceptorKey, u16>,
    steps: BTreeMap<(u16, Action), Option<u16>>,
    alike: BTreeMap<(u16, u8), u16>,
    messages: Rc<Messages>,
    restarts: Restarts,
    restarted: BTreeMap<u16, bool>,
}

impl Table {
    pub(super) fn new(bounds: &Bounds, messages: &Rc<Messages>) -> Self {
        let mut table = Self {
            takes: bounds.takes,
            ballots: bounds.ballots,
            rows: Vec::new(),
            numbers: BTreeMap::new(),
            steps: BTreeMap::new(),
            alike: BTreeMap::new(),
            messages: Rc::clone(messages),
            restarts: Restarts::new(bounds, messages),
            restarted: BTreeMap::new(),
        };
        table.number(Acceptor::default(), Vec::new());
        table
    }

    pub(super) fn answers(&self, number: u16) -> &Answers {
        &self.row(number).answers
    }

    fn row(&self, number: u16) -> &Row {
        &self.rows[usize::from(number)]
    }

    /// Returns the number of distinct restarts that were tried.
    pub(super) fn restarted(&self) -> usize {
        self.restarted.len()
    }

    /// Restarts an acceptor. Returns whether others can observe no difference.
    pub(super) fn restart(&mut self, number: u16) -> bool {
        let row = &self.rows[usize::from(number)];
        let is_same = || match (&self.messages.successors, &self.restarts) {
            (Some(real), _) => row.path.is_empty() || real.answers(&row.path) == row.answers,
            (None, restarts) => restarts.answers(&row.path) == row.answers,
        };
        *self.restarted.entry(number).or_insert_with(is_same)
    }

    /// Returns the acceptor after a step, or `None` if an assertion failed.
    pub(super) fn step(&mut self, number: u16, act: Action) -> Option<u16> {
        if let Some(next) = self.steps.get(&(number, act)) {
            return *next;
        }
        let mut acceptor = self.row(number).acceptor.clone();
        let done = catch_unwind(AssertUnwindSafe(|| {
            take_step(&mut acceptor, &self.messages, act);
            acceptor
        }));
        let path = [self.row(number).path.as_slice(), &[act]].concat();
        let next = done.ok();
        let next = next.map(|acceptor| self.number(acceptor, path));
        self.steps.insert((number, act), next);
        next
    }

    /// Returns the first acceptor that differs from this one at most in what it may prepare in the
    /// `closed` ballots.
    pub(super) fn alike(&mut self, number: u16, closed: u8) -> u16 {
        if let Some(like) = self.alike.get(&(number, closed)) {
            return *like;
        }
        let open = |row: &Row| {
            let mut answers = row.answers;
            for (ballot, picks) in answers.may_prepare.iter_mut().enumerate() {
                if closed >> ballot & 1 == 1 {
                    *picks = 0;
                }
            }
            answers
        };
        let wanted = open(self.row(number));
        let like = self.rows.iter().position(|row| open(row) == wanted);
        let like = like.map_or(number, |like| like as u16);
        self.alike.insert((number, closed), like);
        like
    }

    fn number(&mut self, acceptor: Acceptor, path: Vec<Action>) -> u16 {
        let known = self.known(&acceptor);
        if let Some(number) = self.numbers.get(&known) {
            return *number;
        }
        let set = |allowed: &dyn Fn(TakeHash) -> bool| {
            let picks = (0..self.takes).filter(|pick| allowed(self.messages.hash(*pick)));
            picks.fold(0, |set, pick| set | 1 << pick)
        };
        let (promised, told, _) = known;
        let mut answers = Answers {
            promised,
            told,
            is_contested: acceptor.has_deciding_vote(),
            may_first: set(&|hash| acceptor.may_first_vote(hash).is_ok()),
            may_prepare: [0; BALLOTS_MAX],
            may_commit: [false; BALLOTS_MAX],
        };
        for number in 0..=self.ballots {
            let (at, ballot) = (usize::from(number), Ballot(u32::from(number)));
            answers.may_prepare[at] = set(&|hash| acceptor.may_prepare(ballot, hash).is_ok());
            answers.may_commit[at] = acceptor.may_commit(ballot).is_ok();
        }
        let number = u16::try_from(self.rows.len()).expect("a few hundred acceptors");
        self.rows.push(Row {
            acceptor,
            answers,
            path,
        });
        self.numbers.insert(known, number);
        number
    }

    fn known(&self, acceptor: &Acceptor) -> AcceptorKey {
        let pick = |hash| self.messages.pick(hash);
        let prepared = acceptor.prepared().map(|prepared| prepared.statement());
        let told = ReportedVotes {
            first: acceptor.first().map(pick),
            prepared: prepared.map(|said| (said.ballot.0 as u8, pick(said.hash))),
        };
        let voted = acceptor.voted();
        let voted = voted.map(|(ballot, hash)| (ballot.0 as u8, pick(hash)));
        (acceptor.promised().0 as u8, told, voted)
    }
}

fn take_step(acceptor: &mut Acceptor, messages: &Messages, act: Action) {
    match act {
        Action::First(pick) => acceptor.first_vote(messages.hash(pick)),
        Action::Enter(ballot) => acceptor.enter(Ballot(u32::from(ballot))),
        Action::Prepare(ballot, pick) => {
            acceptor.prepare_vote(Ballot(u32::from(ballot)), messages.hash(pick));
        }
        Action::Commit(ballot, pick) => acceptor.commit_vote(messages.prepared(ballot, pick)),
    }
}
