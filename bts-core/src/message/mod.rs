//! The messages about entries: from clients to replicas, from replicas to clients, and between
//! replicas. The position of a variant is its tag on the wire, so new variants go to the end of an
//! enum (docs/wire.md).
//!
//! `properties.rs` says which messages a replica holds back until the records behind them are
//! durable.

mod anti_entropy;
mod count;
mod disclosed;
mod hello;
mod properties;
mod report;
mod spaces;
mod summary;
mod watch;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::consensus::certificate::VoteBatch;
use crate::content::{Attributes, Content, Decision, NewTuple};
use crate::crypto::sign::SignedBytes;
use crate::hash::Digest;
use crate::ids::{
    AbsenceCheckId, Ballot, ContentHash, PublicKey, ReplicaId, RequestId, SpaceName, TakeHash,
    TakeNumber, VersionId,
};
use crate::limits::{
    CANDIDATES_MAX, CANDIDATES_PER_TAKE, NOTIFICATIONS_PER_WAITER_MAX, RESERVED_AT_ONCE_MAX,
};
use crate::state::State;
use crate::template::{Provenance, Template};
use crate::tuple::Tuple;
use crate::wal_history::KnownWal;

pub use anti_entropy::{AntiEntropyProgress, RangeContents, RangeDigest};
pub use count::{CountPage, CountRequest};
pub use disclosed::Disclosed;
pub use hello::{Attestation, Hello, HelloReply, HelloRole, Idle, PauseQuestion};
pub(crate) use properties::{BuiltBy, SendRule};
pub use report::{
    NearLimit, Pause, PauseCause, PeerRefusal, Problem, Refuser, ReportedWaiter, StatusReport,
};
pub use spaces::{SpaceUsage, SpacesPage};
pub use summary::{Outline, Summary};
pub use watch::{Cursor, JournalChange, JournalEvent, JournalPage, Position, WatchRequest};

/// A request of a client. The Hello of the connection names the session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientRequest {
    /// The number of the request, which replies echo. The client may send the same request several
    /// times.
    pub request: RequestId,
    /// The low watermark: the client knows the outcomes of its take requests below this number
    ///
    pub settled_below: TakeNumber,
    pub body: ClientBody,
}

/// The body of a request. A replica may reply `Refused` to any request, and `Removed` to a request
/// about a removed version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientBody {
    /// Writes an entry. The replica replies `Ack`.
    Out { entry: SignedBytes },
    /// Requests the versions that match a template. The replica replies `Found`. For `Rd` and `In`,
    /// it also sends `NewMatch` until the request is cancelled.
    Read(ReadRequest),
    /// Begins round 2 of the proof of absence. The replica replies `EmptySince`.
    StillEmpty {
        /// The absence check that the replica began in round 1.
        check: AbsenceCheckId,
        /// A number that is new each time the client sends round 2, so that the client never
        /// combines replies from different moments.
        nonce: u64,
    },
    /// Writes back a version that fewer than `q` replicas report. The replica replies `Ack` once it
    /// holds the version uncontested.
    WriteBack { id: VersionId, content: Content },
    /// Takes a version. The replica replies `Voted` if it votes for the request, and `Won` or
    /// `Removed` when the version is removed. The replica replies `NotHeld` if it does not have the
    /// content.
    Take(TakeMessage),
    /// Requests a content of a version. The replica replies `FetchReply` or `NotHeld`.
    Fetch { id: VersionId, hash: ContentHash },
    /// Tells a replica that a version that it reported has been removed. The replica asks its peers
    /// for the decision. There is no reply.
    RemovalHint { id: VersionId },
    /// Ends a blocked `rd` or `in`, or a watch. An `in` gives up its reserved tuples. There is no
    /// reply.
    Cancel {
        /// The request that began the operation.
        waiter: RequestId,
    },
    /// Requests the state of the replica. The replica replies `Report`.
    Inspect,
    /// Requests one page of all versions that match. The replica replies `Page`.
    List {
        space: SpaceName,
        template: Template,
        /// Where the last page ended, or `None` for the first page.
        after: Option<Digest>,
    },
    /// Carries only the last watermark of a closing client. The replica replies `Ack`.
    Settle,
    /// Requests the current version of a key. The replica replies `Current`.
    Get { id: VersionId },
    /// Requests the next events that match a template. The replica replies `Journal`. After the
    /// last page, it sends `NewEvents` when further events arrive.
    Watch(WatchRequest),
    /// Requests one page of the numbers of matches. The replica replies `Counts`.
    Count(CountRequest),
    /// Requests one page of the spaces whose names follow `after`. The replica replies `Spaces`.
    Spaces { after: Option<SpaceName> },
    /// Like `List`, but the page has only the contents that have a rank (R-4.6a). Needs
    /// [`LIST_IDS_VERSION`] of the protocol.
    ListIds {
        space: SpaceName,
        template: Template,
        after: Option<Digest>,
    },
    /// Like `List`, but the replica replies `Summaries`, unless the page is small (R-4.6b). Needs
    /// [`LIST_SUMMARIES_VERSION`] of the protocol.
    ListSummaries {
        space: SpaceName,
        template: Template,
        after: Option<Digest>,
        /// Requests outlines with this many fields (R-4.6c).
        outline_fields: Option<u8>,
    },
}

/// The first version of the protocol that has [`ClientBody::ListIds`].
pub const LIST_IDS_VERSION: u16 = 26;
/// The first version of the protocol that has [`ClientBody::ListSummaries`].
pub const LIST_SUMMARIES_VERSION: u16 = 27;

impl ClientRequest {
    /// Returns the equivalent request for a replica with this version of the protocol, or `None` if
    /// the replica understands this request.
    pub fn downgraded_to(&self, version: u16) -> Option<Self> {
        let (needed, space, template, after) = match &self.body {
            ClientBody::ListIds {
                space,
                template,
                after,
            } => (LIST_IDS_VERSION, space, template, after),
            ClientBody::ListSummaries {
                space,
                template,
                after,
                ..
            } => (LIST_SUMMARIES_VERSION, space, template, after),
            _ => return None,
        };
        (version < needed).then(|| Self {
            body: ClientBody::List {
                space: space.clone(),
                template: template.clone(),
                after: *after,
            },
            ..*self
        })
    }
}

/// The request of round 1 of a read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadRequest {
    pub space: SpaceName,
    pub template: Template,
    pub mode: ReadMode,
    /// The hash at which the replica starts to look for versions. The hash differs between
    /// requests, so that clients find different versions. For an `In` in a space of keys, this
    /// field is instead the time at which the client began to wait.
    pub start: u64,
    /// The replica scans the ranked matches in chunks of this size, and orders each chunk by hash
    /// . A spread of 1 keeps the order of ranks. The value is clamped to the range from 1 to
    /// [`crate::limits::SPREAD_MAX`].
    pub spread: u16,
    /// Maximum number of versions in the reply.
    pub candidates: u8,
    /// The replica that is to send full contents. The other replicas send hashes.
    pub full: ReplicaId,
}

/// The operation that a read belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadMode {
    /// `rdp`: finds versions that the client may read.
    Rdp,
    /// `inp`, or a swap that does not wait: finds versions that the client may take, and reserves
    /// one of them.
    Inp,
    /// `rd`: like `Rdp`, and waits for further matches.
    Rd,
    /// `in`, or a swap that waits: like `Inp`, and waits for further matches.
    In,
    /// Like `Inp`, but reserves all free versions in the reply. The reply waits for a disk sync
    /// (R-4.3d).
    ReserveNow,
    /// Like `ReserveNow`, and waits for further matches.
    Reserve,
}

impl ReadMode {
    /// Returns whether the operation takes the version that it finds.
    pub fn is_take(self) -> bool {
        !matches!(self, Self::Rdp | Self::Rd)
    }

    /// Returns whether the operation reserves all versions that it finds.
    pub fn reserves_all(self) -> bool {
        matches!(self, Self::ReserveNow | Self::Reserve)
    }

    /// Returns whether replies are only hints, which need not wait for a disk sync.
    pub fn is_hint(self) -> bool {
        matches!(self, Self::Inp | Self::In)
    }

    /// Returns the maximum number of versions in a reply.
    pub fn candidates_max(self) -> usize {
        if self.reserves_all() {
            RESERVED_AT_ONCE_MAX
        } else {
            CANDIDATES_MAX
        }
    }

    /// Returns how many consecutive entries of a writer are offered together to a waiter that
    /// requests `count` versions.
    pub(crate) fn run(self, count: usize) -> u32 {
        match self {
            Self::In => count.div_ceil(CANDIDATES_PER_TAKE) as u32,
            _ => 1,
        }
    }

    /// Returns how many new matches a replica reports to such a waiter, until the client repeats
    /// its request.
    pub(crate) fn credit(self, count: usize) -> u32 {
        match self {
            Self::Reserve => count as u32,
            _ => NOTIFICATIONS_PER_WAITER_MAX * self.run(count),
        }
    }

    /// Returns whether the operation waits for a match.
    pub fn waits(self) -> bool {
        matches!(self, Self::Rd | Self::In | Self::Reserve)
    }
}

/// A take request, with the content that a replica needs to vote for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakeMessage {
    pub take: SignedBytes,
    /// The content that the take request names, if the replica may not have it.
    pub content: Option<Content>,
}

/// Identifies an item that a replica fetches from its peers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FetchTarget {
    Content(VersionId, ContentHash),
    Take(VersionId, TakeHash),
    /// The decision that removed this version.
    Decision(VersionId),
}

/// The item that a [`FetchTarget`] names. Decisions are sent as [`PeerMessage::Decide`] instead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FetchReply {
    Content(VersionId, Content),
    Take(SignedBytes),
}

/// A reply to a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    pub request: RequestId,
    pub body: ReplyBody,
}

/// The body of a reply. [`ClientBody`] says which requests get which replies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplyBody {
    /// The replica has stored the entry or the last watermark, or had already removed the entry.
    Ack,
    /// The versions that match.
    Found {
        /// Present versions that are not contested. Versions that are reserved for other clients
        /// come last. Omitting them could make the client return `None` wrongly.
        candidates: Vec<Candidate>,
        /// The absence check that began with this reply. A replica begins an absence check if
        /// nothing matches an `Rdp` or `Inp`.
        check: Option<AbsenceCheckId>,
    },
    /// The reply to round 2.
    EmptySince {
        /// The `nonce` of the request.
        nonce: u64,
        check: AbsenceCheckId,
        /// Whether a match has arrived since the absence check began.
        since: Since,
    },
    /// The replica has voted for this take request.
    Voted,
    /// This take request has won.
    Won,
    /// A version that matches a blocked `rd` or `in`.
    NewMatch(Box<Candidate>),
    /// The version is removed. In reply to a take request: another request has won, or the decision
    /// was garbage-collected.
    Removed {
        id: VersionId,
    },
    /// The requested content.
    FetchReply {
        id: VersionId,
        content: Disclosed<Content>,
    },
    /// The replica does not hold the content that the request names, or the client may not read it.
    NotHeld {
        id: VersionId,
        hash: ContentHash,
    },
    Refused(Refused),
    Report(Box<StatusReport>),
    /// One page of a listing.
    Page {
        candidates: Vec<Candidate>,
        /// Where the next page starts, or `None` after the last one.
        next: Option<Digest>,
    },
    /// The number and the content of the current version of a key, or `None` if nobody has written
    /// the key.
    Current(Option<(u64, Disclosed<Content>)>),
    Journal(Box<JournalPage>),
    /// Either the journal has a new event that matches a watch, or the replica will report no
    /// further matches to a waiting read until the client repeats the read.
    NewEvents,
    Counts(CountPage),
    Spaces(SpacesPage),
    /// Like `Page`, without the contents.
    Summaries {
        summaries: Vec<Summary>,
        next: Option<Digest>,
    },
}

/// A version that a replica reports as a match.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    pub id: VersionId,
    /// Hash of the content that matches.
    pub hash: ContentHash,
    /// The full content. A replica sends the content in reply to `List`, and to reads that name
    /// this replica in [`ReadRequest::full`], up to the size limit of a reply.
    pub full: Option<Disclosed<Content>>,
    pub status: VersionStatus,
}

/// The state of a version at one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionStatus {
    /// The hashes of the contents that the replica holds, at most
    /// [`crate::limits::CONTENTS_PER_STATUS_MAX`].
    pub contents: Vec<ContentHash>,
    /// Whether the replica has cast a first or commit vote for a take of the version, in which case
    /// the version may already be taken.
    pub is_contested: bool,
    /// Whether the version is reserved for another client. This is only a hint.
    pub is_reserved: bool,
}

/// Whether a match has arrived since an absence check began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Since {
    /// No match has arrived.
    Nothing,
    /// A match may have arrived.
    MaybeMatched,
    /// The replica does not know the absence check, because newer checks have evicted it, or it
    /// belongs to another connection.
    UnknownCheck,
}

/// The reason why a replica refuses a request.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum Refused {
    /// A limit is reached. The client may retry later.
    #[error("limit reached: {0}")]
    Limit(String),
    #[error("{0}")]
    Forbidden(String),
    #[error("{0}")]
    Malformed(String),
    /// The generation of the entry or take request is too old, so the client cannot learn the
    /// outcome. Correct replicas never send this reason.
    #[error("the request is too old")]
    TooOld,
    /// The request contains a message that failed verification.
    #[error("{0}")]
    Forged(String),
    /// The replica's disk is full, or only its headroom is left. The client may retry later.
    #[error("disk full: {0}")]
    DiskFull(String),
    /// A change of the policy has excluded the client. Correct replicas never send this
    /// reason: the client derives it from the new configuration.
    #[error("the operators excluded this client key from the cluster")]
    Excluded,
}

impl Refused {
    /// Returns whether the client may retry later.
    pub(crate) fn is_temporary(&self) -> bool {
        match self {
            Self::Limit(_) | Self::DiskFull(_) => true,
            Self::Forbidden(_)
            | Self::Malformed(_)
            | Self::TooOld
            | Self::Forged(_)
            | Self::Excluded => false,
        }
    }
}

/// A message between replicas. Each replica sends on the connections that it has opened itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerMessage {
    /// Announces that the sender has entered a ballot. A receiver that knows the decision replies
    /// with the decision.
    Promise {
        /// The signed [`crate::consensus::promise::PromisePayload`].
        promise: SignedBytes,
        /// The take requests that the promise names.
        takes: Vec<SignedBytes>,
    },
    /// Proposes a take request. A receiver that has promised a higher ballot replies with its
    /// promise.
    Propose(Proposal),
    /// Votes of the sender.
    Votes(VoteBatch),
    /// A decision that the sender has applied.
    Decide(Decision),
    /// A part of the stream of decisions that the sender has applied.
    Applied {
        /// The number of the record in the sender's write-ahead log after which this part begins.
        /// The sender keeps no decision between this record and the first item.
        after: u64,
        /// The record number, version and take request of each decision, in the order of the
        /// sender's write-ahead log.
        items: Vec<(u64, VersionId, TakeHash)>,
        /// The durable end of the sender's write-ahead log, which the receiver remembers.
        /// The supervisor adds it.
        durable: KnownWal,
    },
    /// Requests an item that the sender is missing.
    Fetch(FetchTarget),
    /// The answer to a `Fetch` of the receiver.
    FetchReply(FetchReply),
    /// The sender does not have what the receiver has requested.
    NotHeld(FetchTarget),
    /// The sender has garbage-collected the decisions about the versions from `id` up to, but not
    /// including, `until`.
    Collected {
        /// The first of these versions.
        id: VersionId,
        /// The next version whose decision the sender keeps. The sender also sends this decision.
        /// `u64::MAX` if no version of the entry is left.
        until: u64,
    },
    /// Asks the receiver to resend its stream of decisions, because a part was lost.
    Resume {
        /// The number of the first record to resend.
        next: u64,
    },
    /// The digest of the sender's contents in a range of ids. The receiver replies `RangeContents`.
    RangeDigest(RangeDigest),
    /// The reply to `RangeDigest`.
    RangeContents(RangeContents),
    /// The sender considers this content expired.
    Expired(VersionId, ContentHash),
    /// The sender's wall clock, in milliseconds since 1970. Only drivers use this message, to warn
    /// of clock skew.
    Clock {
        now_ms: u64,
        /// A lower bound on how far the receiver's clock was ahead, according to the receiver's
        /// last `Clock` message. Network delay can only make a clock seem behind.
        your_lead_ms: u64,
    },
}

/// A proposal with the promises that justify it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    pub id: VersionId,
    /// The ballot. The sender is its proposer.
    pub ballot: Ballot,
    pub hash: TakeHash,
    /// Exactly `P` promises for this ballot, by different replicas.
    pub promises: Vec<SignedBytes>,
    /// The proposed take request, and those that needs: the requests of the promises' first
    /// votes, and the other requests in the promises that the policy allows.
    pub takes: Vec<SignedBytes>,
}

/// One version of an entry, as operations return it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundVersion {
    pub id: VersionId,
    pub hash: ContentHash,
    /// The client key that wrote this version, by `out` or by a swap. Use [`author`](Self::author)
    /// to decide whether to trust the tuple.
    pub signer: PublicKey,
    pub tuple: Tuple,
    pub attributes: Option<Attributes>,
    /// The signed content, if the version is partial: held by fewer than `q` replicas (R-4.2f). A
    /// removal must send the content, because its only holder may be faulty.
    pub partial_content: Option<Box<Content>>,
}

impl FoundVersion {
    /// Returns the signer, unless the tuple is anonymous.
    pub fn author(&self) -> Option<PublicKey> {
        (!Attributes::are_anonymous(self.attributes.as_ref())).then_some(self.signer)
    }

    pub fn state(&self) -> &State {
        State::of(self.attributes.as_ref())
    }

    /// Returns whether the version matches the patterns, the origin and the scope of a template.
    pub fn is_selected_by(&self, template: &Template) -> bool {
        let from = Provenance::new(self.id.clone(), self.signer, self.attributes.as_ref());
        template.selects(&self.tuple, &from)
    }

    /// Returns the content that puts this tuple back after a take. The content is anonymous,
    /// because the taker did not choose the tuple (R-4.3b).
    pub fn into_put_back(self) -> NewTuple {
        let (tuple, attributes) = (self.tuple, self.attributes);
        NewTuple { tuple, attributes }.anonymous()
    }
}
