//! The nodes of a simulation, and the messages between them.

use std::fmt;

use bts_core::codec::{self, DecodeError};
use bts_core::ids::ReplicaId;
use bts_core::message::{ClientBody, ClientRequest, PeerMessage, Reply, ReplyBody};

/// A replica or a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Node {
    /// A replica, by the number of its key. In the first configuration, this number is also its id.
    Replica(ReplicaId),
    /// A client, by the order in which it joined.
    Client(usize),
}

pub const fn replica(number: u16) -> Node {
    Node::Replica(ReplicaId(number))
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Replica(id) => write!(f, "{id}"),
            Self::Client(number) => write!(f, "c{number}"),
        }
    }
}

/// Any message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Client to replica.
    Request(ClientRequest),
    /// Replica to client.
    Reply(Reply),
    /// Replica to replica.
    Peer(PeerMessage),
}

impl Message {
    /// Encodes the message, and decodes it as the receiver does.
    pub fn over_the_wire(&self) -> Result<Self, DecodeError> {
        Ok(match self {
            Self::Request(request) => Self::Request(codec::decode_client(&codec::encode(request))?),
            Self::Reply(reply) => Self::Reply(codec::decode_client(&codec::encode(reply))?),
            Self::Peer(message) => Self::Peer(codec::decode_peer(&codec::encode(message))?),
        })
    }
}

/// A message, its sender and its receiver.
#[derive(Clone, Debug)]
pub struct Envelope {
    pub from: Node,
    pub to: Node,
    pub message: Message,
}

impl Envelope {
    /// Returns whether this is a message of this [kind](Message::kind).
    pub fn is(&self, kind: &str) -> bool {
        self.message.kind() == kind
    }
}

impl Message {
    /// Names the kind of message. A request and a peer message with the same purpose, such as `fetch`, share a name.
    /// Faulty replicas hash these names, so another name would change the run of each seed.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Request(request) => kind_of_request(&request.body),
            Self::Reply(reply) => kind_of_reply(&reply.body),
            Self::Peer(message) => kind_of_peer(message),
        }
    }
}

fn kind_of_request(body: &ClientBody) -> &'static str {
    match body {
        ClientBody::Out { .. } => "out",
        ClientBody::Read(_) => "read",
        ClientBody::StillEmpty { .. } => "still empty",
        ClientBody::WriteBack { .. } => "write-back",
        ClientBody::Take(_) => "take",
        ClientBody::Fetch { .. } => "fetch",
        ClientBody::RemovalHint { .. } => "dropped",
        ClientBody::Cancel { .. } => "cancel",
        ClientBody::List { .. } => "list",
        ClientBody::EndSession(_) => "end session",
        ClientBody::Sessions => "sessions",
        ClientBody::Inspect => "inspect",
        ClientBody::Get { .. } => "get",
        ClientBody::Watch(_) => "watch",
    }
}

fn kind_of_reply(body: &ReplyBody) -> &'static str {
    match body {
        ReplyBody::Ack => "ack",
        ReplyBody::Found { .. } => "found",
        ReplyBody::EmptySince { .. } => "empty since",
        ReplyBody::Voted => "voted",
        ReplyBody::Won => "won",
        ReplyBody::NewMatch(_) => "push",
        ReplyBody::Removed { .. } => "removed",
        ReplyBody::FetchReply { .. } => "given",
        ReplyBody::NotHeld { .. } => "not held",
        ReplyBody::Refused(_) => "refused",
        ReplyBody::Page { .. } => "page",
        ReplyBody::Sessions { .. } => "sessions told",
        ReplyBody::Report(_) => "report",
        ReplyBody::Current(_) => "current",
        ReplyBody::Journal(_) => "journal",
        ReplyBody::NewEvents => "changed",
    }
}

fn kind_of_peer(message: &PeerMessage) -> &'static str {
    match message {
        PeerMessage::Promise { .. } => "promise",
        PeerMessage::Propose(_) => "propose",
        PeerMessage::Votes(_) => "votes",
        PeerMessage::Decide(_) => "decide",
        PeerMessage::Applied { .. } => "applied",
        PeerMessage::Relay { .. } => "relay",
        PeerMessage::Fetch(_) => "fetch",
        PeerMessage::FetchReply(_) => "given",
        PeerMessage::NotHeld(_) => "not held",
        PeerMessage::Forgotten { .. } => "forgotten",
        PeerMessage::Resume { .. } => "resume",
        PeerMessage::RangeDigest(_) => "range digest",
        PeerMessage::RangeContents(_) => "range contents",
        PeerMessage::EndSession(_) => "end session",
        PeerMessage::Expired(..) => "expired",
    }
}
