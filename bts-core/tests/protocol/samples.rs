//! One message of every kind, signed with publicly known keys. `golden.rs` compares their bytes,
//! and `malformed.rs` alters them.

use bts_core::configuration::Policy;
use bts_core::consensus::certificate::{
    QuorumCertificate, SignedVote, Statement, VoteBatch, VoteKind,
};
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::{Attributes, Content, Decision, EntryPayload, TakeRequest};
use bts_core::crypto::sign::{Kind, SignedBytes};
use bts_core::hash::Digest;
use bts_core::ids::{
    AbsenceCheckId, Ballot, ClientId, ContentHash, Incarnation, Lsn, ReplicaId, RequestId, RunId,
    Session, SpaceName, TakeNumber, VersionId,
};
use bts_core::message::{Attestation, Idle, Outline, PeerRefusal, Refuser, Summary};
use bts_core::message::{
    Candidate, ClientBody, ClientRequest, CountPage, CountRequest, Disclosed, FetchReply,
    FetchTarget, Hello, HelloReply, HelloRole, NearLimit, Pause, PauseCause, PeerMessage, Problem,
    Proposal, ReadMode, ReadRequest, Refused, Reply, ReplyBody, ReportedWaiter, Since,
    StatusReport, TakeMessage, VersionStatus,
};
use bts_core::peer_wals::KnownWal;
use bts_core::rank::Rank;
use bts_core::replica::Record;
use bts_core::template::{Pattern, Template};
use bts_core::tombstones::CreatorSession;
use bts_core::tuple::{FieldType, Tuple};
use bts_core::verified::Verified;
use bts_test_signing::reported_wal;
use bts_test_signing::{CLUSTER, Keys, statement};

use crate::support::{entry_payload, swap_by, verify_entry};

pub(crate) struct Samples {
    pub(crate) cluster: Keys,
    pub(crate) entry: Verified<EntryPayload>,
    pub(crate) take: Verified<TakeRequest>,
}

pub(crate) type Named<T> = (&'static str, T);

impl Samples {
    pub(crate) fn new() -> Self {
        let cluster = Keys::of(0..4, 1, CLUSTER, 1, Policy::default(), None);
        let (writer, client) = (cluster.client(40), cluster.client(41));
        let mut entry = entry_payload(&writer, 300);
        entry.tuple = Tuple(vec![
            "task".into(),
            17_u64.into(),
            (-2_i64).into(),
            u64::MAX.into(),
            1.5.into(),
            true.into(),
            vec![0_u8, 255].into(),
        ]);
        entry.attributes = Some(Attributes {
            take: Some(vec![client.public()]),
            ..Attributes::default()
        });
        let entry = verify_entry(&cluster, &writer, &entry).unwrap();
        let take = swap_by(&cluster, 41, &entry.id);
        Self {
            cluster,
            entry,
            take,
        }
    }

    /// Returns a first vote whose signature covers a batch of two, so that it has a Merkle path.
    pub(crate) fn first_vote(&self) -> SignedVote {
        let mut vote = self.cluster.vote(0, VoteKind::First, &self.statement(0));
        let batch = [(Kind::Commit, [].as_slice()), (Kind::First, &vote.payload)];
        vote.signature = self.cluster.replicas[0].sign_batch(&batch).remove(1);
        vote
    }

    pub(crate) fn promise(&self) -> SignedBytes {
        let promise = PromisePayload {
            id: self.id(),
            ballot: Ballot(2),
            first: Some(self.take.hash()),
            prepared: Some(self.prepared()),
            takes: vec![self.take.hash()],
        };
        self.cluster.promise(1, &promise)
    }

    /// Returns the id of the entry that all samples are about.
    pub(crate) fn id(&self) -> VersionId {
        self.entry.id.clone()
    }

    /// Returns the id of the tuple that the take request puts in place.
    fn next_id(&self) -> VersionId {
        self.id().next()
    }

    fn statement(&self, ballot: u32) -> Statement {
        statement(&self.id(), ballot, self.take.hash())
    }

    /// Returns two votes under one signature.
    pub(crate) fn votes(&self) -> VoteBatch {
        let stmt = |ballot| self.statement(ballot);
        let votes = vec![(VoteKind::First, stmt(0)), (VoteKind::Prepare, stmt(2))];
        let (batch, _) = VoteBatch::sign(&self.cluster.replicas[0], ReplicaId(0), 0, votes);
        batch
    }

    fn prepared(&self) -> QuorumCertificate {
        let stmt = self.statement(0);
        self.cluster.certificate(VoteKind::First, &stmt, 0..3)
    }

    fn decision(&self) -> Decision {
        self.decision_of(&self.take)
    }

    pub(crate) fn decision_of(&self, take: &Verified<TakeRequest>) -> Decision {
        self.cluster
            .decision(take.signed(), VoteKind::First, 0, 0..4)
    }

    fn hash(&self) -> ContentHash {
        ContentHash(self.entry.leaf())
    }

    fn candidate(&self) -> Candidate {
        Candidate {
            id: self.id(),
            hash: self.hash(),
            full: Some(Disclosed(Content::Signed(self.entry.signed().clone()))),
            status: VersionStatus {
                contents: vec![self.hash()],
                is_contested: false,
                is_reserved: true,
            },
        }
    }

    fn template(&self) -> Template {
        let patterns = vec![
            Pattern::Exact("task".into()),
            Pattern::Typed(FieldType::Uint),
            Pattern::Any,
        ];
        Template::new(patterns)
    }

    /// Returns the records of write-ahead logs and snapshots.
    pub(crate) fn records(&self) -> Vec<Named<Record>> {
        let (entry, take) = (self.entry.signed(), self.take.signed());
        let (key, session) = (self.cluster.key(3), Session(7));
        let creator = CreatorSession {
            space: self.id().space().clone(),
            creator: key,
            session,
        };
        let prepare = Record::PrepareVote(self.id(), Ballot(2), self.take.hash());
        let settled = Record::Settled(ClientId { key, session }, TakeNumber(4));
        vec![
            ("record.entry", Record::Entry(entry.clone(), Some(key))),
            ("record.first-vote", Record::FirstVote(take.clone())),
            (
                "record.promise",
                Record::Promise(self.promise(), vec![take.clone()]),
            ),
            ("record.prepare-vote", prepare),
            (
                "record.commit-vote",
                Record::CommitVote(self.prepared(), take.clone()),
            ),
            ("record.decided", Record::Decided(self.decision())),
            (
                "record.collected",
                Record::Collected(creator, vec![(1, 300)]),
            ),
            ("record.settled", settled),
            ("record.expired", Record::Expired(self.id(), self.hash())),
        ]
    }

    pub(crate) fn hellos(&self) -> Vec<Named<Hello>> {
        let context = self.cluster.configuration.signing_context();
        let hello = |role| Hello {
            cluster: context.cluster,
            configuration: self.cluster.configuration.id(),
            role,
        };
        let session = Session(1_700_000_000_000_000);
        let replica = HelloRole::Replica {
            replica: ReplicaId(2),
            stream_next: 70_000,
            wal: reported_wal(Incarnation(0xfeed), Lsn(1 << 30)),
        };
        vec![
            ("hello.client", hello(HelloRole::Client { session })),
            ("hello.replica", hello(replica)),
            ("hello.reconfiguration", hello(HelloRole::Reconfiguration)),
            ("hello.files", hello(HelloRole::Files)),
        ]
    }

    pub(crate) fn hello_replies(&self) -> Vec<Named<HelloReply>> {
        let ack = HelloReply::Ack {
            replica: ReplicaId(3),
            stream_next: 1,
            wal: reported_wal(Incarnation(0xfeed), Lsn(1 << 20)),
        };
        let pause = Pause {
            cause: PauseCause::Checkpoint,
            duration_ms: 1500,
        };
        let attestation = Attestation {
            initial_generation: 3,
            held_ms: 1000,
            idle: Some(Idle {
                id: 9,
                duration_ms: 1400,
            }),
        };
        vec![
            ("hello.ack", ack),
            ("hello.changing", HelloReply::Changing),
            ("hello.paused", HelloReply::Paused(pause, Some(attestation))),
            ("hello.ended", HelloReply::Ended(vec![9])),
            (
                "hello.log-rejected",
                HelloReply::WalRejected("it was more before".to_owned()),
            ),
            (
                "hello.refused",
                HelloReply::Refused("other cluster".to_owned()),
            ),
        ]
    }

    pub(crate) fn requests(&self) -> Vec<Named<ClientRequest>> {
        let bodies = [
            self.reads(),
            self.writes(),
            vec![("request.settle", ClientBody::Settle)],
            self.key_requests(),
        ];
        let request = |(name, body)| {
            let (request, settled_below) = (RequestId(1000), TakeNumber(4));
            let request = ClientRequest {
                request,
                settled_below,
                body,
            };
            (name, request)
        };
        bodies.into_iter().flatten().map(request).collect()
    }

    fn summaries(&self) -> ReplyBody {
        let outline = Outline {
            signer: *self.id().origin(),
            first_fields: Tuple(vec!["ready".into()]),
            attributes: Some(Attributes::PERMANENT),
        };
        let summary = Summary {
            id: self.id(),
            hash: self.hash(),
            status: VersionStatus::default(),
            rank: Some(Rank { tier: 1, place: 2 }),
            outline: Some(Disclosed(outline)),
        };
        ReplyBody::Summaries {
            summaries: vec![summary],
            next: Some(Digest([3; 32])),
        }
    }

    fn reads(&self) -> Vec<Named<ClientBody>> {
        let fetch = ClientBody::Fetch {
            id: self.id(),
            hash: self.hash(),
        };
        let still_empty = ClientBody::StillEmpty {
            check: AbsenceCheckId(7),
            nonce: 8,
        };
        let list = ClientBody::List {
            space: self.id().space().clone(),
            template: self.template(),
            after: Some(Digest([3; 32])),
        };
        let list_ids = ClientBody::ListIds {
            space: self.id().space().clone(),
            template: self.template(),
            after: Some(Digest([3; 32])),
        };
        let list_summaries = ClientBody::ListSummaries {
            space: self.id().space().clone(),
            template: self.template(),
            after: Some(Digest([3; 32])),
            outline_fields: Some(2),
        };
        let count = CountRequest {
            space: self.id().space().clone(),
            template: self.template(),
            by: vec![1, 2],
            from: 300,
        };
        let waiter = RequestId(1);
        vec![
            ("request.read", ClientBody::Read(self.read(ReadMode::Rdp))),
            ("request.read-in", ClientBody::Read(self.read(ReadMode::In))),
            (
                "request.reserve",
                ClientBody::Read(self.read(ReadMode::Reserve)),
            ),
            ("request.still-empty", still_empty),
            ("request.fetch", fetch),
            ("request.cancel", ClientBody::Cancel { waiter }),
            ("request.inspect", ClientBody::Inspect),
            ("request.list", list),
            ("request.list-ids", list_ids),
            ("request.list-summaries", list_summaries),
            ("request.count", ClientBody::Count(count)),
            ("request.spaces", self.spaces_request()),
        ]
    }

    fn writes(&self) -> Vec<Named<ClientBody>> {
        let entry = || self.entry.signed().clone();
        let take = || TakeMessage {
            take: self.take.signed().clone(),
            content: Some(Content::Signed(entry())),
        };
        let id = self.next_id();
        vec![
            ("request.out", ClientBody::Out { entry: entry() }),
            (
                "request.write-back",
                ClientBody::WriteBack {
                    id: self.id(),
                    content: Content::Signed(entry()),
                },
            ),
            ("request.take", ClientBody::Take(take())),
            ("request.dropped", ClientBody::RemovalHint { id }),
        ]
    }

    fn read(&self, mode: ReadMode) -> ReadRequest {
        ReadRequest {
            space: SpaceName::new("jobs").expect("a valid name"),
            template: self.template(),
            mode,
            start: u64::MAX,
            spread: 1024,
            candidates: 16,
            full: ReplicaId(2),
        }
    }

    pub(crate) fn replies(&self) -> Vec<Named<Reply>> {
        let bodies = self
            .read_replies()
            .into_iter()
            .chain(self.take_replies())
            .chain(self.other_replies())
            .chain(self.key_replies());
        let request = RequestId(1000);
        bodies
            .map(|(name, body)| (name, Reply { request, body }))
            .collect()
    }

    fn read_replies(&self) -> Vec<Named<ReplyBody>> {
        let found = ReplyBody::Found {
            candidates: vec![self.candidate()],
            check: None,
        };
        let empty = ReplyBody::Found {
            candidates: vec![],
            check: Some(AbsenceCheckId(7)),
        };
        let empty_since = ReplyBody::EmptySince {
            nonce: 8,
            check: AbsenceCheckId(7),
            since: Since::Nothing,
        };
        let page = ReplyBody::Page {
            candidates: vec![self.candidate()],
            next: Some(Digest([3; 32])),
        };
        let counts = CountPage {
            groups: vec![(Tuple(vec!["ready".into(), 7u64.into()]), 1000)],
            next: Some(300),
            quota_bytes: 4 << 30,
        };
        vec![
            ("reply.found", found),
            ("reply.summaries", self.summaries()),
            ("reply.empty", empty),
            ("reply.empty-since", empty_since),
            (
                "reply.new-match",
                ReplyBody::NewMatch(Box::new(self.candidate())),
            ),
            ("reply.page", page),
            ("reply.counts", ReplyBody::Counts(counts)),
            ("reply.spaces", self.spaces_reply()),
        ]
    }

    fn take_replies(&self) -> Vec<Named<ReplyBody>> {
        let id = self.id();
        vec![
            ("reply.voted", ReplyBody::Voted),
            ("reply.won", ReplyBody::Won),
            ("reply.removed", ReplyBody::Removed { id }),
        ]
    }

    fn other_replies(&self) -> Vec<Named<ReplyBody>> {
        let fetched = ReplyBody::FetchReply {
            id: self.next_id(),
            content: Disclosed(Content::Replacement(Box::new(self.decision()))),
        };
        let not_held = ReplyBody::NotHeld {
            id: self.id(),
            hash: self.hash(),
        };
        let limit = Refused::Limit("too many".to_owned());
        let disk_full = Refused::DiskFull("full".to_owned());
        let refused = ReplyBody::Refused;
        vec![
            ("reply.ack", ReplyBody::Ack),
            ("reply.fetch-reply", fetched),
            ("reply.not-held", not_held),
            ("reply.refused", refused(limit)),
            ("reply.refused-disk-full", refused(disk_full)),
            ("reply.refused-excluded", refused(Refused::Excluded)),
            ("reply.report", ReplyBody::Report(Box::new(self.report()))),
        ]
    }

    fn report(&self) -> StatusReport {
        StatusReport {
            version: "0.1.0".to_owned(),
            uptime_us: 1 << 40,
            entries: 3,
            near_limits: vec![NearLimit {
                client: Some(self.cluster.key(3)),
                space: None,
            }],
            problems: vec![Problem {
                name: "clock".into(),
                text: "wrong".into(),
                is_warning: true,
            }],
            blocked: vec![ReportedWaiter {
                client: ClientId {
                    key: self.cluster.key(3),
                    session: Session(5),
                },
                space: self.id().space().clone(),
                is_take: true,
                template: Some(Default::default()),
            }],
            peers: vec![ReplicaId(1), ReplicaId(2)],
            tcp_peers: vec![ReplicaId(2)],
            peer_refusals: vec![PeerRefusal {
                peer: ReplicaId(3),
                by: Refuser::Peer,
                reason: "why".into(),
            }],
            forged: vec![(self.cluster.key(3), 9)],
            counters: vec![("syncs".to_owned(), 12)],
            anti_entropy: vec![self.anti_entropy_progress()],
            ..StatusReport::default()
        }
    }

    pub(crate) fn peer_messages(&self) -> Vec<Named<PeerMessage>> {
        let id = || self.id();
        let take = || self.take.signed().clone();
        let promise = PeerMessage::Promise {
            promise: self.promise(),
            takes: vec![take()],
        };
        let proposal = Proposal {
            id: id(),
            ballot: Ballot(2),
            hash: self.take.hash(),
            promises: vec![self.promise()],
            takes: vec![take()],
        };
        let applied = PeerMessage::Applied {
            after: 70_000,
            items: vec![(70_003, id(), self.take.hash())],
            durable: KnownWal {
                incarnation: Incarnation(7),
                position: Lsn(70_010),
                run: Some(RunId(5)),
                witnessed: Lsn(70_005),
            },
        };
        let content = FetchTarget::Content(self.next_id(), ContentHash(self.take.leaf()));
        let take_key = FetchTarget::Take(id(), self.take.hash());
        let collected = PeerMessage::Collected {
            id: id(),
            until: u64::MAX,
        };
        let mut messages = vec![
            ("peer.promise", promise),
            ("peer.propose", PeerMessage::Propose(proposal)),
            ("peer.votes", PeerMessage::Votes(self.votes())),
            ("peer.decide", PeerMessage::Decide(self.decision())),
            ("peer.applied", applied),
            ("peer.fetch", PeerMessage::Fetch(content)),
            (
                "peer.fetch-reply",
                PeerMessage::FetchReply(FetchReply::Take(take())),
            ),
            ("peer.not-held", PeerMessage::NotHeld(take_key)),
            ("peer.collected", collected),
            (
                "peer.clock",
                PeerMessage::Clock {
                    now_ms: 1 << 40,
                    your_lead_ms: 7,
                },
            ),
            ("peer.resume", PeerMessage::Resume { next: 70_000 }),
        ];
        messages.extend(self.anti_entropy());
        messages.push(("peer.expired", PeerMessage::Expired(id(), self.hash())));
        let expiry = self.decision_of(&self.expiry_take());
        messages.push(("peer.decide-expiry", PeerMessage::Decide(expiry)));
        messages
    }
}
