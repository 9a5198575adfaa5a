//! The additional messages of a [liar](super::liar): false votes and proposals, and repeated or
//! forged messages.

use bts_core::consensus::ballot;
use bts_core::consensus::certificate::{QuorumCertificate, VoteKind};
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::{Content, Decision};
use bts_core::ids::{AbsenceCheckId, Ballot, ClientId, ContentHash, ReplicaId, VersionId};
use bts_core::message::{
    ClientBody, ClientRequest, Disclosed, PeerMessage, Proposal, ReplyBody, Since,
};
use bts_core::replica::{Input, Outgoing};

use super::counterfeit::{decide_alone, spread_invented};
use super::false_candidates::invent;
use super::forge;
use super::keys::{expire_early, false_version, forge_replacement};
use super::liar_context::{LiarContext, answer};
use super::misbehavior::Misbehavior;
use super::random_messages::RandomMessages;
use super::votes::{agree_with_client, agree_with_peer, show_late, vote_for_unknown};
use crate::kit::messages::{empty_since, found, uncontested};
use crate::kit::node::Message;

/// How often a flood repeats a message.
const FLOOD: usize = 30;

/// Returns the messages that a misbehavior adds in reaction to an input.
pub fn extra_messages(
    misbehavior: &Misbehavior,
    context: &mut LiarContext,
    input: &Input,
) -> Vec<Outgoing> {
    match (misbehavior, input) {
        (Misbehavior::Agree, Input::Client(to, request)) => {
            agree_with_client(context, *to, request)
        }
        (Misbehavior::Agree, Input::Peer(_, message)) => agree_with_peer(context, message),
        (Misbehavior::FalseAck, Input::Client(to, request)) => false_ack(*to, request),
        (Misbehavior::FalseAck, Input::Peer(to, _)) => false_applied(context, *to),
        (Misbehavior::NeverMatch, Input::Client(to, request)) => {
            find_nothing(context, *to, request)
        }
        (Misbehavior::FalseStatus, Input::Client(to, request)) => contradict(context, *to, request),
        (Misbehavior::AlwaysMatch, Input::Client(to, request)) => {
            find_something(context, *to, request)
        }
        (Misbehavior::Forge, Input::Peer(to, _)) => forge_to_peer(context, *to),
        (Misbehavior::Forge, Input::Client(to, request)) => forge_to_client(context, *to, request),
        (Misbehavior::ExpireEarly, Input::Client(..)) => expire_early(context).unwrap_or_default(),
        (Misbehavior::ForgePatch, Input::Peer(_, PeerMessage::Expired(id, hash))) => {
            forge_replacement(context, id, *hash).unwrap_or_default()
        }
        (Misbehavior::FalseVersion, Input::Client(to, request)) => match &request.body {
            ClientBody::Get { id } => vec![answer(
                *to,
                request,
                ReplyBody::Current(false_version(context, id)),
            )],
            _ => Vec::new(),
        },
        (Misbehavior::Random, _) => random_messages(context, input),
        (Misbehavior::Flood, _) => flood(context),
        (Misbehavior::LateVotes, Input::Peer(..)) => show_late(context).into_iter().collect(),
        (Misbehavior::Invent, _) => spread_invented(context, input),
        (Misbehavior::FalseCertificate, _) => decide_alone(context, input),
        (Misbehavior::FalsePromise, Input::Peer(_, PeerMessage::Promise { .. })) => {
            false_promises(context)
        }
        (Misbehavior::Propose, Input::Peer(_, PeerMessage::Promise { .. })) => propose(context),
        (Misbehavior::Replay, _) => replay(context, input),
        _ => Vec::new(),
    }
}

/// Claims that a request was executed.
fn false_ack(to: ClientId, request: &ClientRequest) -> Vec<Outgoing> {
    let body = match &request.body {
        ClientBody::Out { .. } | ClientBody::WriteBack { .. } | ClientBody::Settle => {
            ReplyBody::Ack
        }
        ClientBody::Take(_) => ReplyBody::Won,
        _ => return Vec::new(),
    };
    vec![answer(to, request, body)]
}

/// Claims that a version is removed, or that a take request has votes or has won, whether that is
/// true or not.
fn contradict(context: &mut LiarContext, to: ClientId, request: &ClientRequest) -> Vec<Outgoing> {
    let id = match &request.body {
        ClientBody::Take(take) => {
            let statement = forge::first_statement(context.adversaries.configuration(), &take.take);
            statement.map(|statement| statement.id)
        }
        ClientBody::WriteBack { id, .. } | ClientBody::Fetch { id, .. } => Some(id.clone()),
        _ => None,
    };
    let Some(id) = id else {
        return Vec::new();
    };
    let body = match context.rng.below(4) {
        0 => ReplyBody::Won,
        1 => ReplyBody::Voted,
        _ => ReplyBody::Removed { id },
    };
    vec![answer(to, request, body)]
}

/// Claims to have applied the decision of a random known take request. Some claims name the next
/// version instead.
fn false_applied(context: &mut LiarContext, to: ReplicaId) -> Vec<Outgoing> {
    if !context.rng.chance(100) {
        return Vec::new();
    }
    let after = context.rng.below(20);
    let number = after + 1 + context.rng.below(2);
    let knowledge = context.adversaries.knowledge();
    let items: Vec<_> = knowledge
        .takes
        .iter()
        .map(|(hash, (_, take))| (number, take.id.clone(), *hash))
        .collect();
    let mut items: Vec<_> = context.rng.pick(&items).cloned().into_iter().collect();
    if context.rng.chance(200) {
        items.iter_mut().for_each(|(_, id, _)| *id = id.next());
    }
    let message = PeerMessage::Applied {
        after,
        items,
        durable: Default::default(),
    };
    vec![Outgoing::Peer(to, message)]
}

/// Answers both rounds of a read with "empty" at once, even if the correct core defers its reply.
fn find_nothing(context: &mut LiarContext, to: ClientId, request: &ClientRequest) -> Vec<Outgoing> {
    let body = match &request.body {
        ClientBody::Read(_) => ReplyBody::Found {
            candidates: Vec::new(),
            check: Some(AbsenceCheckId(context.rng.number())),
        },
        body => match empty_since(body, Since::Nothing) {
            Some(body) => body,
            None => return Vec::new(),
        },
    };
    vec![answer(to, request, body)]
}

/// Reports a known version as present and uncontested, even if it is not. Answers round 2 of a read
/// with "maybe matched".
fn find_something(
    context: &mut LiarContext,
    to: ClientId,
    request: &ClientRequest,
) -> Vec<Outgoing> {
    let body = match &request.body {
        ClientBody::Read(_) => invent(context).map(|invented| found(vec![invented])),
        body => empty_since(body, Since::MaybeMatched),
    };
    let body = body.into_iter();
    body.map(|body| answer(to, request, body)).collect()
}

/// Sends a forged decision, or votes of another replica as its own.
fn forge_to_peer(context: &mut LiarContext, to: ReplicaId) -> Vec<Outgoing> {
    if !context.rng.chance(200) {
        return Vec::new();
    }
    let forged = if context.rng.chance(500) {
        forged_decision(context).map(PeerMessage::Decide)
    } else {
        context.known_peer_message(|message| matches!(message, PeerMessage::Votes(_)))
    };
    let forged = forged.map(|message| Outgoing::Peer(to, message));
    forged.into_iter().collect()
}

fn forged_decision(context: &mut LiarContext) -> Option<Decision> {
    let (_, take) = context.adversaries.some_take(&mut context.rng, None)?;
    let statement = forge::first_statement(context.adversaries.configuration(), &take)?;
    let kind = if context.rng.chance(500) {
        VoteKind::First
    } else {
        VoteKind::Commit
    };
    let fast = context.adversaries.configuration().size().fast_quorum();
    let certificate = context
        .adversaries
        .forged_certificate(kind, &statement, fast)?;
    Some(Decision { certificate, take })
}

/// Sends a reader a replacement with a forged decision.
fn forge_to_client(
    context: &mut LiarContext,
    to: ClientId,
    request: &ClientRequest,
) -> Vec<Outgoing> {
    let decision = forged_decision(context);
    let forged = decision.and_then(|decision| {
        let statement =
            forge::first_statement(context.adversaries.configuration(), &decision.take)?;
        let (id, hash) = (statement.id.next(), ContentHash(statement.hash.0));
        let content = Content::Replacement(Box::new(decision));
        match &request.body {
            ClientBody::Read(_) => Some(found(vec![uncontested(id, hash, Some(content))])),
            ClientBody::Fetch { id, .. } => Some(ReplyBody::FetchReply {
                id: id.clone(),
                content: Disclosed(content),
            }),
            _ => None,
        }
    });
    let forged = forged.into_iter();
    forged.map(|body| answer(to, request, body)).collect()
}

/// Sends each peer a different false promise for a random instance.
fn false_promises(context: &mut LiarContext) -> Vec<Outgoing> {
    let known: Vec<_> = context
        .adversaries
        .knowledge()
        .promises
        .keys()
        .cloned()
        .collect();
    let Some((id, ballot)) = context.rng.pick(&known).cloned() else {
        return Vec::new();
    };
    let ballot = if context.rng.chance(100) {
        Ballot(context.rng.number() as u32)
    } else {
        ballot
    };
    let peers = context.peers().into_iter();
    peers
        .map(|to| {
            let first = context.adversaries.some_take(&mut context.rng, Some(&id));
            let takes = first.iter().map(|(_, take)| take.clone()).collect();
            let promise = PromisePayload {
                id: id.clone(),
                ballot,
                first: first
                    .as_ref()
                    .map(|(hash, _)| *hash)
                    .filter(|_| context.rng.chance(500)),
                prepared: false_prepared_certificate(context, &id),
                takes: first.iter().map(|(hash, _)| *hash).collect(),
            };
            let promise = PeerMessage::Promise {
                promise: context.forge.promise(&promise),
                takes,
            };
            Outgoing::Peer(to, promise)
        })
        .collect()
}

/// Returns a known certificate for this version, of any ballot and kind, or `None`.
fn false_prepared_certificate(
    context: &mut LiarContext,
    id: &VersionId,
) -> Option<QuorumCertificate> {
    if !context.rng.chance(300) {
        return None;
    }
    let knowledge = context.adversaries.knowledge();
    let of_entry = knowledge
        .certificates
        .iter()
        .filter(|(_, statement)| statement.id == *id);
    let of_entry: Vec<_> = of_entry.map(|(certificate, _)| certificate).collect();
    context
        .rng
        .pick(&of_entry)
        .map(|certificate| (*certificate).clone())
}

/// Sends each peer a proposal with a random take request and random promises, in a ballot whose
/// proposer is this replica.
fn propose(context: &mut LiarContext) -> Vec<Outgoing> {
    let size = context.adversaries.configuration().size();
    let knowledge = context.adversaries.knowledge();
    let mine = knowledge
        .promises
        .iter()
        .filter(|((id, ballot), promises)| {
            // Another liar may have promised for ballot 0, in which no replica proposes.
            let proposed = (*ballot).max(Ballot(1));
            let is_mine = ballot::proposer(size, id, proposed) == context.me;
            is_mine && promises.len() + 1 >= size.all_but_f()
        });
    let mine: Vec<_> = mine.collect();
    let Some(((id, ballot), promises)) = context.rng.pick(&mine) else {
        return Vec::new();
    };
    let of_entry = knowledge.takes.values().filter(|(_, take)| take.id == *id);
    let takes: Vec<_> = of_entry.map(|(signed, _)| signed.clone()).take(6).collect();
    let of_entry = knowledge
        .takes
        .iter()
        .filter(|(_, (_, take))| take.id == *id);
    let ops: Vec<_> = of_entry.map(|(hash, _)| *hash).collect();
    let mut all: Vec<_> = promises.values().cloned().collect();
    let mut sent = Vec::new();
    for to in context.peers() {
        let Some(hash) = context.rng.pick(&ops) else {
            break;
        };
        context.rng.shuffle(&mut all);
        let proposal = Proposal {
            id: id.clone(),
            ballot: *ballot,
            hash: *hash,
            promises: all.iter().take(size.all_but_f()).cloned().collect(),
            takes: takes.clone(),
        };
        sent.push(Outgoing::Peer(to, PeerMessage::Propose(proposal)));
    }
    sent
}

/// Sends a random message to a peer. If the input is a request, also sends its client a random
/// reply.
fn random_messages(context: &mut LiarContext, input: &Input) -> Vec<Outgoing> {
    let to = context.some_peer();
    let mut random = RandomMessages::new(&context.adversaries, &mut context.rng);
    let statement = to.zip(random.peer_message());
    let statement = statement.map(|(to, message)| Outgoing::Peer(to, message));
    let answered = match input {
        Input::Client(to, request) => random.reply().map(|body| answer(*to, request, body)),
        _ => None,
    };
    statement.into_iter().chain(answered).collect()
}

/// Sends a peer one message [`FLOOD`] times: an old message, or a batch of votes for entries that
/// nobody wrote.
fn flood(context: &mut LiarContext) -> Vec<Outgoing> {
    let statement = if context.rng.chance(800) {
        context.known_peer_message(|_| true)
    } else {
        vote_for_unknown(context)
    };
    let statement = context.some_peer().zip(statement);
    let statement = statement.map(|(to, message)| Outgoing::Peer(to, message));
    std::iter::repeat_n(statement, FLOOD).flatten().collect()
}

/// Sends an old message again, to a peer or to the client that asked. Otherwise sends a peer a
/// known decision.
fn replay(context: &mut LiarContext, input: &Input) -> Vec<Outgoing> {
    let others = context.peers();
    let knowledge = context.adversaries.knowledge();
    let message = context.rng.pick(&knowledge.messages).cloned();
    match (message, input) {
        (Some(Message::Peer(message)), _) => {
            let to = context.rng.pick(&others).copied();
            to.map(|to| Outgoing::Peer(to, message))
                .into_iter()
                .collect()
        }
        (Some(Message::Reply(reply)), Input::Client(to, request)) => {
            vec![answer(*to, request, reply.body)]
        }
        _ => {
            let decision = context.rng.pick(&knowledge.decisions).cloned();
            let to = context.rng.pick(&others).copied();
            let decide = to.zip(decision);
            let decide = decide.map(|(to, what)| Outgoing::Peer(to, PeerMessage::Decide(what)));
            decide.into_iter().collect()
        }
    }
}
