//! All participants and signed messages of the model: a swap of x to y, three correct replicas that vote for it and apply it, a
//! faulty replica, and a client that reads.

use std::sync::Arc;

use bts_core::client::{self, Client, Handle, Op, Outcome};
use bts_core::consensus::certificate::{QuorumCertificate, VoteKind};
use bts_core::content::{Content, Decision, NewTuple};
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{ClientId, ContentHash, Lsn, ReplicaId, SpaceName, VersionId};
use bts_core::message::{
    Candidate, ClientBody, ClientRequest, PeerMessage, Reply, ReplyBody, Since,
};
use bts_core::replica::{self, Outgoing, Record, Replica};
use bts_core::time::Span;
use bts_core::verified::VerifiedRoots;

use crate::adversary::forge;
use crate::kit::machine::handle;
use crate::kit::messages::{client_request, empty_since, found};
use crate::kit::messages::{take_message, uncontested};
use crate::model::automaton::Machine;
use crate::model::cluster::{BEGIN, Cluster, READER, tuple};

/// Number of correct replicas. The one after them is faulty.
pub(super) const CORRECT: usize = 3;
const LIAR: u16 = CORRECT as u16;

/// The template of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Read {
    /// A template that only x matches.
    X,
    /// A template that only y matches.
    Y,
}

/// All participants and signed messages.
pub(super) struct Messages {
    cluster: Cluster,
    x: (VersionId, ContentHash, SignedBytes),
    y: (VersionId, ContentHash),
    take: SignedBytes,
    /// Another take request of x by the same client, without a replacement.
    rival: SignedBytes,
    swapper: ClientId,
    pub(super) reader: ClientId,
    prepared: QuorumCertificate,
    pub(super) decision: Decision,
}

/// The progress of a replica before the reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InitialProgress {
    /// It never got x.
    Nothing,
    /// It holds x.
    HasX,
    /// It has given its first vote to the swap.
    HasVoted,
    /// It has also given a commit vote.
    HasCommitted,
    /// It has given its first vote to another take request, and then a commit vote to the swap.
    HasCommittedAfterOther,
}

impl Messages {
    pub(super) fn new() -> Self {
        let cluster = Cluster::new(CORRECT + 1, 1);
        let id = cluster.id.clone();
        let entry = cluster.writer.entry(id.clone(), tuple(Read::X as u8));
        let hash = cluster.writer.content_hash(&entry);
        let swapper = cluster.client(101);
        let replacement = NewTuple::from(tuple(Read::Y as u8));
        let take = swapper.take(1, id.clone(), hash, Some(replacement));
        let statement =
            forge::first_statement(&cluster.keys.configuration, &take).expect("a take request");
        let certificate = |kind| cluster.keys.certificate(kind, &statement, [0, 1, LIAR]);
        Self {
            y: (id.next(), ContentHash(statement.hash.0)),
            rival: swapper.take(2, id.clone(), hash, None),
            x: (id, hash, entry),
            swapper: swapper.identity(),
            reader: cluster.client(READER).identity(),
            prepared: certificate(VoteKind::First),
            decision: Decision {
                certificate: certificate(VoteKind::Commit),
                take: take.clone(),
            },
            take,
            cluster,
        }
    }

    /// Returns a correct replica.
    pub(super) fn replica(&self, number: u16, before: InitialProgress) -> RealReplica {
        let options = replica::Options {
            roots: VerifiedRoots::default(),
            ..self.cluster.options(number, Span::from_millis(1000))
        };
        let x = Record::Entry(self.x.2.clone(), None);
        let voted = Record::FirstVote(self.take.clone());
        let voted_otherwise = Record::FirstVote(self.rival.clone());
        let commit = Record::CommitVote(self.prepared.clone(), self.take.clone());
        let log = match before {
            InitialProgress::Nothing => Vec::new(),
            InitialProgress::HasX => vec![x],
            InitialProgress::HasVoted => vec![x, voted],
            InitialProgress::HasCommitted => vec![x, voted, commit],
            InitialProgress::HasCommittedAfterOther => vec![x, voted_otherwise, commit],
        };
        let log = (1..).map(Lsn).zip(log);
        let replica = Replica::restore(options, BEGIN, log, &mut replica::Outputs::default());
        let mut replica = RealReplica {
            replica: replica.expect("a log that this replica wrote"),
            reader: self.reader,
        };
        for client in [self.swapper, self.reader] {
            replica.feed(replica::Input::ClientConnected(client));
        }
        replica
    }

    /// Returns the request for a first vote: for the swap, or for a take request without a replacement.
    pub(super) fn take(&self, is_swap: bool) -> ToReplica {
        let take = if is_swap { &self.take } else { &self.rival };
        ToReplica::Client(
            self.swapper,
            client_request(1, take_message(take.clone(), None)),
        )
    }

    /// Returns the client that reads.
    pub(super) fn client(&self) -> RealClient {
        RealClient {
            client: self.cluster.reader(),
            space: self.cluster.space.clone(),
        }
    }

    /// Returns the reply of the faulty replica. If `finds`, it names what the client looks for, and otherwise it claims that
    /// nothing matches. It has no proof of y before the swap is decided.
    pub(super) fn lie(
        &self,
        request: &ClientRequest,
        finds: bool,
        is_decided: bool,
    ) -> Option<Reply> {
        let body = match &request.body {
            ClientBody::Read(read) => {
                let wanted = if read.template == tuple(Read::X as u8).into() {
                    Read::X
                } else {
                    Read::Y
                };
                let finds = finds && (wanted == Read::X || is_decided);
                found(finds.then(|| self.candidate(wanted)).into_iter().collect())
            }

            ClientBody::WriteBack { .. } => ReplyBody::Ack,
            other => empty_since(other, Since::Nothing)?,
        };
        Some(Reply {
            request: request.request,
            body,
        })
    }

    fn candidate(&self, read: Read) -> Candidate {
        let (id, hash, content) = match read {
            Read::X => (&self.x.0, self.x.1, Content::Signed(self.x.2.clone())),
            Read::Y => (
                &self.y.0,
                self.y.1,
                Content::Replacement(Box::new(self.decision.clone())),
            ),
        };
        uncontested(id.clone(), hash, Some(content))
    }
}

/// A replica of bts-core. Its records are durable at once.
#[derive(Debug)]
pub(super) struct RealReplica {
    replica: Replica,
    reader: ClientId,
}

/// An input of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ToReplica {
    Client(ClientId, ClientRequest),
    Peer(u16, PeerMessage),
}

/// An output of a replica.
#[expect(clippy::large_enum_variant, reason = "most values are large")]
#[derive(Clone, Debug)]
pub(super) enum FromReplica {
    Reply(Reply),
    Applied,
}

impl RealReplica {
    fn feed(&mut self, input: replica::Input) -> Vec<FromReplica> {
        let mut out = replica::Outputs::default();
        handle(&mut self.replica, BEGIN, input, &mut out);
        let records = out.records.into_iter();
        let applied = records.filter(|(_, record)| matches!(record, Record::Decided(_)));
        let replies = out.send.into_iter().filter_map(|sent| match sent {
            Outgoing::Client(to, reply) if to == self.reader => Some(FromReplica::Reply(reply)),
            Outgoing::Client(..) | Outgoing::Peer(..) => None,
        });
        applied
            .map(|_| FromReplica::Applied)
            .chain(replies)
            .collect()
    }
}

impl Machine for RealReplica {
    type Input = ToReplica;
    type Output = FromReplica;

    fn take(&mut self, input: &ToReplica) -> Vec<FromReplica> {
        self.feed(match input.clone() {
            ToReplica::Client(client, request) => replica::Input::Client(client, request),
            ToReplica::Peer(from, message) => replica::Input::Peer(ReplicaId(from), message),
        })
    }

    fn print(&self) -> String {
        format!("{self:?}")
    }
}

#[derive(Debug)]
pub(super) struct RealClient {
    client: Client,
    space: SpaceName,
}

/// An input of the client.
#[expect(clippy::large_enum_variant, reason = "most values are large")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ToClient {
    Begin(u64, Read),
    Reply(u16, Reply),
}

/// An output of the client.
#[expect(clippy::large_enum_variant, reason = "most values are large")]
#[derive(Clone, Debug)]
pub(super) enum FromClient {
    Request(u16, ClientRequest),
    /// Whether the read found something.
    Read(bool),
}

impl Machine for RealClient {
    type Input = ToClient;
    type Output = FromClient;

    fn take(&mut self, input: &ToClient) -> Vec<FromClient> {
        let mut out = client::Outputs::default();
        let input = match input.clone() {
            ToClient::Begin(number, read) => {
                let op = Op::Read {
                    space: self.space.clone(),
                    template: tuple(read as u8).into(),
                    wait: false,
                };
                client::Input::Invoke(Handle(number), op)
            }
            ToClient::Reply(from, reply) => client::Input::Reply(ReplicaId(from), reply),
        };
        self.client.handle(BEGIN, input, &mut out);
        let sent = out
            .send
            .into_iter()
            .map(|(to, request)| FromClient::Request(to.0, Arc::unwrap_or_clone(request)));
        let done = out.done.into_iter().map(|(_, outcome)| match outcome {
            Outcome::Found(_) => FromClient::Read(true),
            Outcome::None => FromClient::Read(false),
            other => panic!("a read that ends with {other:?}"),
        });
        sent.chain(done).collect()
    }

    fn print(&self) -> String {
        format!("{self:?}")
    }
}
