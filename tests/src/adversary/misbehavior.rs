//! The misbehaviors of a [liar](super::liar). This file defines them, and selects the messages that
//! a liar ignores, withholds or hides. [`extra_messages`](super::extra_messages) adds messages, and
//! [`edit`](super::edit) changes or drops those of the correct core.

use bts_core::ids::ReplicaId;
use bts_core::message::ClientBody;
use bts_core::replica::Outgoing;

use crate::kit::node::Message;
use crate::kit::rng::Rng;

/// One kind of misbehavior.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Misbehavior {
    /// Votes for every take request and proposal, and repeats the votes of others.
    Agree,
    /// Sends random messages.
    Random,
    /// Acknowledges entries without storing them, and claims that all take requests have won.
    FalseAck,
    /// Ignores messages of some kinds, so its state is stale. The number is a salt that selects the
    /// kinds.
    Ignore(u64),
    /// Repeats messages many times, and votes for entries that nobody wrote.
    Flood,
    /// Claims that nothing matches.
    NeverMatch,
    /// Gives different votes to different replicas, some for take requests that do not exist.
    Equivocate,
    /// Claims that contents have expired, and supports their expiry take requests.
    ExpireEarly,
    /// Supports expiry take requests with other replacements than the patches give.
    ForgePatch,
    /// Falsifies the pages of its journal.
    FalseJournal,
    /// Answers reads of keys with stale or forged versions.
    FalseVersion,
    /// Hides its votes and decisions from some nodes. The number is a salt that selects the nodes.
    HideVotes(u64),
    /// Misinforms clients about entries: whether they are contested, present or won.
    FalseStatus,
    /// Sends forged decisions, and the votes of other replicas as its own.
    Forge,
    /// Always names an entry, even if it was removed or no other replica has it.
    AlwaysMatch,
    /// Withholds votes and decisions, and sends them late to one replica.
    LateVotes,
    /// Changes bytes in its messages.
    Garble,
    /// Forges entries in the name of other creators.
    Invent,
    /// Sends certificates of real votes that do not prove what it claims.
    FalseCertificate,
    /// Sends false promises, and different ones to different replicas.
    FalsePromise,
    /// Proposes any take request in its ballots, and different ones to different replicas.
    Propose,
    /// Repeats messages that others sent before.
    Replay,
    /// Proposes nothing in its ballots, and gives first votes only.
    Stall,
    /// Sends no messages of some kinds, and none at all to some nodes. The number is a salt that
    /// selects both.
    Withhold(u64),
}

impl Misbehavior {
    /// Draws a misbehavior that has an effect in runs without keys, expiry and watches.
    pub fn draw(rng: &mut Rng) -> Self {
        match rng.below(22) {
            0 => Self::Agree,
            1..=3 => Self::Random,
            4 => Self::FalseAck,
            5 => Self::Ignore(rng.number()),
            6 => Self::NeverMatch,
            7 => Self::FalseStatus,
            8 => Self::Flood,
            9 => Self::Forge,
            10 => Self::AlwaysMatch,
            11 => Self::Garble,
            12 => Self::LateVotes,
            13 => Self::Invent,
            14 => Self::FalseCertificate,
            15 => Self::FalsePromise,
            16 => Self::Propose,
            17 => Self::Replay,
            18 => Self::Stall,
            19 => Self::HideVotes(rng.number()),
            20 => Self::Equivocate,
            _ => Self::Withhold(rng.number()),
        }
    }
}

/// Returns whether a misbehavior hides a received message from the correct core.
pub fn ignores(misbehavior: &Misbehavior, heard: Option<&Message>) -> bool {
    match (misbehavior, heard) {
        (Misbehavior::Ignore(salt), Some(message)) => picks(*salt, message.kind()),
        (Misbehavior::FalseAck, Some(Message::Request(request))) => matches!(
            request.body,
            ClientBody::Out { .. } | ClientBody::WriteBack { .. } | ClientBody::Take(_)
        ),
        _ => false,
    }
}

/// Selects about a third of all kinds of messages. The salt determines which.
fn picks(salt: u64, kind: &str) -> bool {
    let mix = |sum: u64, byte: u8| Rng::new(sum ^ u64::from(byte)).number();
    // These texts are arbitrary. But other texts would give each seed another run.
    let text = match kind {
        "collected" => "forgotten".into(),
        "fetch_reply" => "given".into(),
        "new_events" => "changed".into(),
        "new_match" => "push".into(),
        "removal_hint" => "dropped".into(),
        "write_back" => "write-back".into(),
        other => other.replace('_', " "),
    };
    text.bytes().fold(salt, mix).is_multiple_of(3)
}

/// Returns whether [`Misbehavior::Withhold`] drops a message.
pub(super) fn withholds(salt: u64, outgoing: &Outgoing) -> bool {
    let (kind, to) = address(outgoing);
    picks(salt, kind) || Rng::new(salt ^ to).number().is_multiple_of(3)
}

/// Returns whether [`Misbehavior::HideVotes`] drops a message. `peers` are all other replicas.
pub(super) fn hides_votes(salt: u64, peers: &[ReplicaId], outgoing: &Outgoing) -> bool {
    let (kind, to) = address(outgoing);
    if !["applied", "decide", "voted", "votes", "won"].contains(&kind) {
        return false;
    }
    let mut rng = Rng::new(salt);
    let way = rng.below(4);
    let one = rng.pick(peers);
    match (way, outgoing) {
        (0, Outgoing::Peer(peer, _)) => Some(peer) != one,
        (1, Outgoing::Peer(peer, _)) => Some(peer) == one,
        (2, Outgoing::Peer(..)) => true,
        (0..=2, Outgoing::Client(..)) => false,
        _ => Rng::new(salt ^ to).chance(500),
    }
}

/// Returns the kind of a message, and a number for its receiver.
fn address(outgoing: &Outgoing) -> (&'static str, u64) {
    match outgoing {
        Outgoing::Client(to, reply) => {
            let key = u64::from(to.key.0[0]);
            (Message::Reply(reply.clone()).kind(), 1_000 + key)
        }
        Outgoing::Peer(to, message) => (Message::Peer(message.clone()).kind(), u64::from(to.0)),
    }
}
