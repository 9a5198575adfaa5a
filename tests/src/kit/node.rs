//! The nodes of a simulation, and the messages between them.

use std::fmt;

use bts_core::codec::{self, DecodeError};
use bts_core::ids::ReplicaId;
use bts_core::message::{ClientRequest, PeerMessage, Reply};

/// A replica or a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Node {
    /// A replica, by its [key number](super::constants). In the first configuration, this number is
    /// also its id.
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
    /// Names the kind of message. A request and a peer message with the same purpose, such as
    /// `fetch`, share a name.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Request(request) => request.body.name(),
            Self::Reply(reply) => reply.body.name(),
            Self::Peer(message) => message.name(),
        }
    }
}
