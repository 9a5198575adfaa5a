//! Restarts of acceptors. A real replica recovers from the log that the acceptor wrote. The
//! model then sends it messages to find out what it remembers.
//!
//! Each of these probes goes to a newly restarted replica. When it connects to a peer, the replica
//! repeats its promise and its votes. A read shows whether the entry is contested. A take request,
//! a proposal or the votes for a prepared certificate show what the replica may still do.

use std::rc::Rc;

use bts_core::codec;
use bts_core::consensus::certificate::{Statement, VoteKind};
use bts_core::consensus::promise::PromisePayload;
use bts_core::ids::{Ballot, Lsn, ReplicaId};
use bts_core::message::{
    ClientBody, FetchReply, PeerMessage, Proposal, ReadMode, ReadRequest, ReplyBody,
};
use bts_core::replica::{Input, Options, Outgoing, Outputs, Record, Replica};
use bts_core::time::Span;

use super::messages::Messages;
use super::steps::{Action, Answers, ReportedVotes};
use super::{BALLOTS_MAX, Bounds, Pick};
use crate::kit::machine::handle;
use crate::kit::messages::client_request;
use crate::kit::messages::take_message;
use crate::model::cluster::{BEGIN, tuple};

pub(super) struct Restarts {
    takes: u8,
    ballots: u8,
    /// A replica that proposes in no ballot of the model, so that all proposals come from others.
    me: ReplicaId,
    messages: Rc<Messages>,
}

impl Restarts {
    pub(super) fn new(bounds: &Bounds, messages: &Rc<Messages>) -> Self {
        let proposes = |replica: &ReplicaId| {
            let mut ballots = 1..=bounds.ballots;
            ballots.any(|ballot| messages.proposer(ballot) == *replica)
        };
        let mut replicas = (0..bounds.replicas as u16).map(ReplicaId);
        let me = replicas.find(|replica| !proposes(replica));
        Self {
            takes: bounds.takes,
            ballots: bounds.ballots,
            me: me.expect("f + 1 own ballots"),
            messages: Rc::clone(messages),
        }
    }

    /// Returns what others can observe of a replica that took these steps and restarted.
    pub(super) fn answers(&self, path: &[Action]) -> Answers {
        let replica = Restarted {
            me: self.me,
            messages: &self.messages,
            log: self.log(path),
        };
        let said = replica.tell(vec![Input::PeerConnected(self.messages.proposer(1), 0)]);
        let mut answers = Answers {
            promised: said.promised,
            told: ReportedVotes {
                first: said.first,
                prepared: said.committed,
            },
            is_contested: !replica.names_entry(),
            may_first: 0,
            may_prepare: [0; BALLOTS_MAX],
            may_commit: [false; BALLOTS_MAX],
        };
        for take in 0..self.takes {
            answers.may_first |= u8::from(replica.votes_first(take)) << take;
        }
        for ballot in 0..=self.ballots {
            let at = usize::from(ballot);
            // All prepared certificates of one ballot are for the same take request.
            let held = said.committed.filter(|(of, _)| *of == ballot);
            let prepared = held.map_or(0, |(_, pick)| pick);
            answers.may_commit[at] = replica.accepts_prepared_certificate(&said, ballot, prepared);
            for pick in (0..self.takes).filter(|_| ballot > 0) {
                let votes = replica.votes_for_proposal(&said, ballot, pick);
                answers.may_prepare[at] |= u8::from(votes) << pick;
            }
        }
        answers
    }

    fn log(&self, path: &[Action]) -> Vec<(Lsn, Record)> {
        let contents = self.messages.contents.iter();
        let entries = contents.map(|(_, entry)| Record::Entry(entry.clone(), None));
        let mut log: Vec<_> = entries.collect();
        let mut told = ReportedVotes::default();
        for act in path {
            log.push(self.record(told, *act));
            match *act {
                Action::First(pick) => told.first = Some(pick),
                Action::Commit(ballot, pick) => told.prepared = Some((ballot, pick)),
                Action::Enter(_) | Action::Prepare(..) => {}
            }
        }
        (1..).map(Lsn).zip(log).collect()
    }

    fn record(&self, told: ReportedVotes, act: Action) -> Record {
        let messages = &self.messages;
        match act {
            Action::First(pick) => Record::FirstVote(messages.take(pick)),
            Action::Enter(ballot) => {
                let promise = messages.promise(self.me.0, ballot, told);
                Record::Promise(promise.signed().clone(), messages.takes())
            }
            Action::Prepare(ballot, pick) => {
                let said = messages.statement(ballot, pick);
                Record::PrepareVote(said.id, said.ballot, said.hash)
            }
            Action::Commit(ballot, pick) => {
                let prepared = messages.prepared(ballot, pick);
                Record::CommitVote(prepared.certificate().clone(), messages.take(pick))
            }
        }
    }
}

/// A replica that restarts from this log before each probe.
struct Restarted<'a> {
    me: ReplicaId,
    messages: &'a Messages,
    log: Vec<(Lsn, Record)>,
}

impl Restarted<'_> {
    /// Returns whether the replica names the entry to a reader at once.
    fn names_entry(&self) -> bool {
        let read = ReadRequest {
            space: self.messages.cluster.space.clone(),
            template: tuple(0).into(),
            mode: ReadMode::Rdp,
            start: 0,
            spread: 1,
            candidates: 1,
            full: self.me,
        };
        let replies = self.ask(0, ClientBody::Read(read));
        let names = |body: &ReplyBody| match body {
            ReplyBody::Found { candidates, .. } => {
                assert!(!candidates.is_empty(), "the entry is there");
                true
            }
            _ => false,
        };
        replies.iter().any(names)
    }

    fn votes_first(&self, pick: Pick) -> bool {
        let replies = self.ask(pick, take_message(self.messages.take(pick), None));
        replies.contains(&ReplyBody::Voted)
    }

    /// Returns whether the replica votes for this proposal, or repeats its vote for it. The
    /// promises contain no votes and no prepared certificates, so any take request may be proposed.
    fn votes_for_proposal(&self, before: &SentVotes, ballot: u8, pick: Pick) -> bool {
        let size = self.messages.size();
        let others = (0..size.replicas() as u16).filter(|replica| *replica != self.me.0);
        let promises = others.take(size.all_but_f()).map(|replica| {
            let promise = self
                .messages
                .promise(replica, ballot, ReportedVotes::default());
            promise.signed().clone()
        });
        let proposal = PeerMessage::Propose(Proposal {
            id: self.messages.cluster.id.clone(),
            ballot: Ballot(u32::from(ballot)),
            hash: self.messages.hash(pick),
            promises: promises.collect(),
            takes: self.messages.takes(),
        });
        let said = self.tell(vec![Input::Peer(self.messages.proposer(ballot), proposal)]);
        let wanted = Some((ballot, pick));
        said.prepared == wanted && (before.prepared != wanted || before.promised == ballot)
    }

    /// Returns whether the replica gives a commit vote, or repeats it, when it has received the
    /// votes that make this prepared certificate.
    fn accepts_prepared_certificate(&self, before: &SentVotes, ballot: u8, pick: Pick) -> bool {
        let size = self.messages.size();
        let kind = match ballot {
            0 => VoteKind::First,
            _ => VoteKind::Prepare,
        };
        // The replica counts its own first vote. One vote more would make `F` votes, which decide.
        let own = usize::from(ballot == 0 && before.first == Some(pick));
        let others = (0..size.replicas() as u16).map(ReplicaId);
        let others: Vec<_> = others.filter(|replica| *replica != self.me).collect();
        let voters = &others[..size.quorum() - own];
        let vote = |from: &ReplicaId, kind| {
            let said = self.messages.statement(ballot, pick);
            let vote = self.messages.cluster.keys.batch(from.0, kind, said);
            Input::Peer(*from, PeerMessage::Votes(vote))
        };
        // Without connections, the replica would expect no further votes, and enter ballot 1.
        let connected = others.iter().map(|peer| Input::PeerConnected(*peer, 0));
        let votes = voters.iter().map(|from| vote(from, kind));
        // The commit vote shows that another replica has a prepared certificate. So this one no
        // longer waits for further first votes. If it does not know the take request, it fetches
        // the request from its peers.
        let commit = vote(&voters[0], VoteKind::Commit);
        let fetched = PeerMessage::FetchReply(FetchReply::Take(self.messages.take(pick)));
        let fetched = Input::Peer(voters[0], fetched);
        let said = self.tell(connected.chain(votes).chain([commit, fetched]).collect());
        let wanted = Some((ballot, pick));
        said.committed == wanted && (before.committed != wanted || before.promised == ballot)
    }

    /// Returns the replies to a request of the client of a take request.
    fn ask(&self, pick: Pick, body: ClientBody) -> Vec<ReplyBody> {
        let client = self.messages.taker(pick);
        let request = Input::Client(client, client_request(1, body));
        let sent = self.restart(vec![Input::ClientConnected(client), request]);
        let replies = sent.into_iter().filter_map(|message| match message {
            Outgoing::Client(_, reply) => Some(reply.body),
            Outgoing::Peer(..) => None,
        });
        replies.collect()
    }

    /// Returns what the replica tells its peers after these inputs.
    fn tell(&self, inputs: Vec<Input>) -> SentVotes {
        let mut said = SentVotes::default();
        for message in self.restart(inputs) {
            if let Outgoing::Peer(_, message) = message {
                said.add(self.messages, &message);
            }
        }
        said
    }

    fn restart(&self, inputs: Vec<Input>) -> Vec<Outgoing> {
        let ballot_timeout = Span::from_millis(1000);
        let options = Options {
            run: 2,
            ..self.messages.cluster.options(self.me.0, ballot_timeout)
        };
        let mut out = Outputs::default();
        let replica = Replica::restore(options, BEGIN, self.log.iter().cloned(), &mut out);
        let mut replica = replica.expect("a log that this acceptor wrote");
        for input in inputs {
            handle(&mut replica, BEGIN, input, &mut out);
        }
        out.send
    }
}

/// The promise and the votes that a replica has told its peers. Of each kind, only the vote of the
/// highest ballot is kept.
#[derive(Debug, Default)]
struct SentVotes {
    promised: u8,
    first: Option<Pick>,
    prepared: Option<(u8, Pick)>,
    committed: Option<(u8, Pick)>,
}

impl SentVotes {
    fn add(&mut self, messages: &Messages, message: &PeerMessage) {
        if let PeerMessage::Promise { promise, .. } = message {
            let promise = codec::decode_payload::<PromisePayload>(&promise.payload);
            self.promised = promise.expect("a promise").ballot.0 as u8;
        }
        let PeerMessage::Votes(batch) = message else {
            return;
        };
        for (kind, payload) in &batch.votes {
            let vote = Statement::from_payload(payload).expect("a statement");
            let vote = (vote.ballot.0 as u8, messages.pick(vote.hash));
            match kind {
                VoteKind::First => self.first = Some(vote.1),
                VoteKind::Prepare => self.prepared = self.prepared.max(Some(vote)),
                VoteKind::Commit => self.committed = self.committed.max(Some(vote)),
            }
        }
    }
}
