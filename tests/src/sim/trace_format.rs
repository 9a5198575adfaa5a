//! Messages in short form, one line each, for traces.

use std::fmt::{self, Display};

use bts_core::codec;
use bts_core::consensus::certificate::{QuorumCertificate, Statement, VoteBatch, VoteKind};
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::{Decision, EntryPayload, TakeRequest};
use bts_core::crypto::sign::SignedBytes;
use bts_core::message::{Candidate, ClientBody, FetchReply, PeerMessage, ReplyBody, VersionStatus};

use crate::check::history::{short, short_template};
use crate::kit::node::Message;

impl Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Request(request) => write!(f, "{} {}", request.request, body(&request.body)),
            Self::Reply(reply) => write!(f, "{} {}", reply.request, reply_body(&reply.body)),
            Self::Peer(message) => f.write_str(&peer(message)),
        }
    }
}

fn body(body: &ClientBody) -> String {
    match body {
        ClientBody::Out { entry } => format!("out {}", entry_of(entry)),
        ClientBody::Read(read) => {
            let template = short_template(&read.template);
            format!(
                "read {:?} {}{template} full {}",
                read.mode, read.space, read.full
            )
        }
        ClientBody::StillEmpty { check, nonce } => format!("still-empty {check} nonce {nonce}"),
        ClientBody::WriteBack { id, .. } => format!("write-back {id}"),
        ClientBody::Take(request) => format!("take {}", take_of(&request.take)),
        ClientBody::Fetch { id, hash } => format!("fetch {id} {hash}"),
        ClientBody::RemovalHint { id } => format!("removal hint {id}"),
        ClientBody::Cancel { waiter } => format!("cancel {waiter}"),
        ClientBody::List { template, .. } => format!("list {}", short_template(template)),
        ClientBody::ListSummaries { template, .. } => {
            format!("list summaries {}", short_template(template))
        }
        other => format!("{other:?}"),
    }
}

fn reply_body(body: &ReplyBody) -> String {
    match body {
        ReplyBody::Found { candidates, check } => {
            let check = check.map_or(String::new(), |check| format!(" empty {check}"));
            let candidates: Vec<_> = candidates.iter().map(candidate).collect();
            format!("found {}{check}", candidates.join(" | "))
        }
        ReplyBody::EmptySince {
            nonce,
            check,
            since,
        } => format!("empty-since {check} nonce {nonce} {since:?}"),
        ReplyBody::NewMatch(found) => format!("new match {}", candidate(found)),
        ReplyBody::Removed { id } => format!("removed {id}"),
        ReplyBody::FetchReply { id, .. } => format!("fetched content of {id}"),
        ReplyBody::NotHeld { id, hash } => format!("not-held {id} {hash}"),
        ReplyBody::Refused(why) => format!("refused {why:?}"),
        ReplyBody::Page { candidates, .. } => format!("page of {}", candidates.len()),
        ReplyBody::Summaries { summaries, .. } => format!("{} summaries", summaries.len()),
        other => format!("{other:?}"),
    }
}

fn peer(message: &PeerMessage) -> String {
    match message {
        PeerMessage::Promise { promise, takes, .. } => {
            format!("promise {} with {} takes", promise_of(promise), takes.len())
        }
        PeerMessage::Propose(proposal) => {
            let promises: Vec<_> = proposal.promises.iter().map(promise_of).collect();
            let (hash, id, ballot) = (proposal.hash, &proposal.id, proposal.ballot);
            format!("propose {hash} of {id} {ballot} [{}]", promises.join("; "))
        }
        PeerMessage::Votes(batch) => votes(batch),
        PeerMessage::Decide(what) => format!("decide {}", decision(what)),
        PeerMessage::Applied {
            after,
            items,
            durable,
            ..
        } => {
            let durable = durable.position;
            let items = items
                .iter()
                .map(|(l, id, hash)| format!("l{l} {id} {hash}"));
            let items: Vec<_> = items.collect();
            format!(
                "applied after l{after}, durable {durable}: {}",
                items.join(", ")
            )
        }
        PeerMessage::Fetch(key) => format!("fetch {key:?}"),
        PeerMessage::FetchReply(what) => fetch_reply(what),
        PeerMessage::NotHeld(key) => format!("not-held {key:?}"),
        PeerMessage::Collected { id, until } => format!("collected {id} until {until}"),
        PeerMessage::Expired(id, hash) => format!("expired {id} {hash}"),
        PeerMessage::Clock { now_ms, .. } => format!("clock {now_ms}"),
        PeerMessage::Resume { next } => format!("resume from {next}"),
        PeerMessage::RangeDigest(question) => {
            let from = question.from.as_ref().map(ToString::to_string);
            format!("range digest after {from:?}")
        }
        PeerMessage::RangeContents(answer) => {
            let count = answer.items.as_ref().map(Vec::len);
            let upto = answer.upto.as_ref().map(ToString::to_string);
            format!("range contents up to {upto:?}: {count:?}")
        }
    }
}

fn entry_of(signed: &SignedBytes) -> String {
    match codec::decode_payload::<EntryPayload>(&signed.payload) {
        Ok(entry) => format!("{}{}", entry.id, short(&entry.tuple)),
        Err(error) => format!("({error})"),
    }
}

fn take_of(signed: &SignedBytes) -> String {
    match codec::decode_payload::<TakeRequest>(&signed.payload) {
        Ok(take) => {
            let replacement = take
                .replacement
                .iter()
                .map(|replacement| short(&replacement.tuple));
            let replacement: String = replacement.collect();
            let (by, number) = (take.client, take.number);
            format!("{} by {by}{number} -> [{replacement}]", take.id)
        }
        Err(error) => format!("({error})"),
    }
}

fn promise_of(signed: &SignedBytes) -> String {
    match codec::decode_payload::<PromisePayload>(&signed.payload) {
        Ok(promise) => {
            let first = promise
                .first
                .map_or("-".to_owned(), |hash| hash.to_string());
            let prepared = promise
                .prepared
                .as_ref()
                .map_or("-".to_owned(), certificate);
            let (id, ballot) = (&promise.id, promise.ballot);
            format!(
                "{id} {ballot} first {first} prepared {prepared} by {}",
                signed.signer
            )
        }
        Err(error) => format!("({error})"),
    }
}

fn statement(payload: &[u8]) -> String {
    match Statement::from_payload(payload) {
        Ok(statement) => statement.to_string(),
        Err(error) => format!("({error})"),
    }
}

fn votes(batch: &VoteBatch) -> String {
    let votes = batch.votes.iter().map(|(kind, payload)| {
        let kind: &VoteKind = kind;
        format!("{kind:?} {}", statement(payload))
    });
    let votes: Vec<_> = votes.collect();
    format!("votes: {}", votes.join("; "))
}

fn certificate(of: &QuorumCertificate) -> String {
    let voters: Vec<_> = of
        .votes
        .iter()
        .map(|(replica, _)| replica.to_string())
        .collect();
    let kind = format!("{:?}", of.kind).to_lowercase();
    format!(
        "<{kind} {} of {}>",
        voters.join("+"),
        statement(&of.payload)
    )
}

fn decision(of: &Decision) -> String {
    certificate(&of.certificate)
}

fn fetch_reply(what: &FetchReply) -> String {
    match what {
        FetchReply::Content(id, _) => format!("fetched content of {id}"),
        FetchReply::Take(take) => format!("fetched take {}", take_of(take)),
    }
}

fn candidate(of: &Candidate) -> String {
    let full = if of.full.is_some() { " full" } else { "" };
    format!("{}{full} {}", of.id, status(&of.status))
}

fn status(of: &VersionStatus) -> String {
    let mut text = format!("{{{}", list(&of.contents));
    if of.is_contested {
        text += " contested";
    }
    if of.is_reserved {
        text += " reserved";
    }
    text + "}"
}

fn list<T: Display>(all: &[T]) -> String {
    let shown: Vec<_> = all.iter().map(ToString::to_string).collect();
    format!("[{}]", shown.join(","))
}
