//! The properties of all messages, in one table for each direction. The names appear in metrics,
//! traces and tests.

use super::{ClientBody, PeerMessage, ReplyBody};

/// The effect of a request at a replica.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestEffect {
    /// The replica stores no record, and does not keep the request after its reply.
    Transient,
    /// The replica keeps the request after its reply, until the client cancels it or disconnects.
    Registers,
    /// The replica may have to store a record.
    Mutates,
}

/// The durability rule of a message: when a replica may send it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SendRule {
    /// After everything logged so far is durable. The only exception is in `Kernel::send_matches`.
    AfterSync,
    /// Without waiting for the disk. The message must stay true if a crash loses the last records.
    /// For example, `EmptySince` says that no match has arrived, which a crash cannot change.
    AtOnce,
}

/// The code that may build a message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BuiltBy {
    /// Only the safety kernel, from its own state.
    Kernel,
    Handler,
}

impl ClientBody {
    /// The names of all requests.
    pub const NAMES: &[&str] = &[
        "out",
        "read",
        "still_empty",
        "write_back",
        "take",
        "fetch",
        "removal_hint",
        "cancel",
        "inspect",
        "list",
        "settle",
        "get",
        "watch",
        "count",
        "spaces",
        "list_ids",
        "list_summaries",
    ];

    fn properties(&self) -> (&'static str, RequestEffect) {
        use RequestEffect::{Mutates, Registers, Transient};
        match self {
            Self::Out { .. } => ("out", Mutates),
            Self::Read(read) if read.mode.waits() => ("read", Registers),
            Self::Read(_) => ("read", Transient),
            Self::StillEmpty { .. } => ("still_empty", Transient),
            Self::WriteBack { .. } => ("write_back", Mutates),
            Self::Take(_) => ("take", Mutates),
            Self::Fetch { .. } => ("fetch", Transient),
            Self::RemovalHint { .. } => ("removal_hint", Mutates),
            Self::Cancel { .. } => ("cancel", Transient),
            Self::Inspect => ("inspect", Transient),
            Self::List { .. } => ("list", Transient),
            Self::Settle => ("settle", Mutates),
            Self::Get { .. } => ("get", Transient),
            Self::Watch(_) => ("watch", Registers),
            Self::Count(_) => ("count", Transient),
            Self::Spaces { .. } => ("spaces", Transient),
            Self::ListIds { .. } => ("list_ids", Transient),
            Self::ListSummaries { .. } => ("list_summaries", Transient),
        }
    }

    pub fn name(&self) -> &'static str {
        self.properties().0
    }

    pub(crate) fn stays_registered(&self) -> bool {
        self.properties().1 == RequestEffect::Registers
    }

    pub(crate) fn mutates(&self) -> bool {
        self.properties().1 == RequestEffect::Mutates
    }
}

impl ReplyBody {
    /// The last column says whether the reply answers the request, so that the client stops
    /// retransmitting the request.
    fn properties(&self) -> (&'static str, SendRule, BuiltBy, bool) {
        use BuiltBy::{Handler, Kernel};
        use SendRule::{AfterSync, AtOnce};
        match self {
            Self::Ack => ("ack", AfterSync, Kernel, true),
            Self::Found { .. } => ("found", AfterSync, Handler, true),
            Self::EmptySince { .. } => ("empty_since", AtOnce, Handler, true),
            Self::Voted => ("voted", AfterSync, Kernel, true),
            Self::Won => ("won", AfterSync, Kernel, true),
            Self::NewMatch(_) => ("new_match", AfterSync, Handler, false),
            Self::Removed { .. } => ("removed", AfterSync, Kernel, true),
            Self::FetchReply { .. } => ("fetch_reply", AfterSync, Handler, true),
            Self::NotHeld { .. } => ("not_held", AtOnce, Handler, true),
            Self::Refused(why) => ("refused", AtOnce, Handler, !why.is_temporary()),
            Self::Report(_) => ("report", AtOnce, Handler, true),
            Self::Page { .. } => ("page", AfterSync, Handler, true),
            Self::Current(_) => ("current", AtOnce, Kernel, true),
            Self::Journal(_) => ("journal", AfterSync, Handler, true),
            Self::NewEvents => ("new_events", AfterSync, Handler, false),
            Self::Counts(_) => ("counts", AfterSync, Handler, true),
            Self::Spaces(_) => ("spaces", AtOnce, Handler, true),
            Self::Summaries { .. } => ("summaries", AfterSync, Handler, true),
        }
    }

    pub fn name(&self) -> &'static str {
        self.properties().0
    }

    pub(crate) fn rules(&self) -> (SendRule, BuiltBy) {
        let (_, leaves, built_by, ..) = self.properties();
        (leaves, built_by)
    }

    /// Returns whether the client repeats its request until it gets a reply like this one.
    pub fn is_answer(&self) -> bool {
        self.properties().3
    }
}

impl PeerMessage {
    fn properties(&self) -> (&'static str, SendRule, BuiltBy) {
        use BuiltBy::{Handler, Kernel};
        use SendRule::{AfterSync, AtOnce};
        match self {
            Self::Promise { .. } => ("promise", AfterSync, Kernel),
            Self::Propose(_) => ("propose", AfterSync, Handler),
            Self::Votes(_) => ("votes", AfterSync, Kernel),
            Self::Decide(_) => ("decide", AfterSync, Kernel),
            Self::Applied { .. } => ("applied", AfterSync, Kernel),
            Self::Fetch(_) => ("fetch", AtOnce, Handler),
            Self::FetchReply(_) => ("fetch_reply", AfterSync, Handler),
            Self::NotHeld(_) => ("not_held", AtOnce, Handler),
            Self::Collected { .. } => ("collected", AfterSync, Kernel),
            Self::Resume { .. } => ("resume", AtOnce, Handler),
            Self::RangeDigest(_) => ("range_digest", AtOnce, Handler),
            Self::RangeContents(_) => ("range_contents", AfterSync, Handler),
            Self::Expired(..) => ("expired", AfterSync, Kernel),
            Self::Clock { .. } => ("clock", AtOnce, Handler),
        }
    }

    pub fn name(&self) -> &'static str {
        self.properties().0
    }

    pub(crate) fn rules(&self) -> (SendRule, BuiltBy) {
        let (_, leaves, built_by, ..) = self.properties();
        (leaves, built_by)
    }
}
