//! The guards of the messages of a replica.
//!
//! The specification has only durable state, and sends a message at the instant at which its guard
//! holds. Real messages wait for the disk. So the guard must hold at some position between
//! the arrival of the request and the last durable record.

use std::ops::{Range, RangeInclusive};

use bts_core::codec;
use bts_core::consensus::certificate::{Statement, VoteKind};
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::{Content, EntryPayload, NewTuple, TakeRequest};
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{AbsenceCheckId, ClientId, ContentHash, Lsn, PublicKey, VersionId};
use bts_core::message::{Candidate, ClientBody, PeerMessage, ReadRequest, Reply, ReplyBody, Since};
use bts_core::replica::Outgoing;
use bts_core::state::State;

use super::history::{Take, decode};
use super::view::{Checked, View, require};

pub(super) fn check(view: &View, message: &Outgoing) -> Checked {
    match message {
        Outgoing::Peer(_, message) => check_for_peer(view, message),
        Outgoing::Client(to, reply) => check_reply(view, *to, reply, &reply.body),
    }
}

/// Returns whether this is an answer in round 2, and only a skipped swap forbids "still empty".
pub(super) fn shows_skipped_swap(view: &View, message: &Outgoing) -> bool {
    let Outgoing::Client(to, reply) = message else {
        return false;
    };
    let ReplyBody::EmptySince { nonce, check, .. } = reply.body else {
        return false;
    };
    let since = Since::Nothing;
    let still_empty = ReplyBody::EmptySince {
        nonce,
        check,
        since,
    };
    check_reply(view, *to, reply, &still_empty) == Err("no_swap_was_skipped")
}

fn check_for_peer(view: &View, message: &PeerMessage) -> Checked {
    match message {
        PeerMessage::Votes(batch) => batch.votes.iter().try_for_each(|(kind, payload)| {
            require(
                "message_is_durable",
                has_voted(view, *kind, &decode::<(Statement, u64)>(payload).0),
            )
        }),
        PeerMessage::Promise { promise, .. } => {
            let sent: PromisePayload = decode(&promise.payload);
            let mut logged = view.own.promises_in(&sent.id).iter();
            let is_durable = logged.any(|(at, logged)| *at <= view.durable && *logged == sent);
            require("message_is_durable", is_durable)
        }
        PeerMessage::Applied { items, .. } => items.iter().try_for_each(|(_, id, _)| {
            require(
                "message_is_durable",
                view.own.removed_at(id) <= view.durable,
            )
        }),
        PeerMessage::Collected { id, until } => say_collected(view, id, *until),
        _ => Ok(()),
    }
}

fn has_voted(view: &View, kind: VoteKind, statement: &Statement) -> bool {
    let mut votes = view.own.votes_in(&statement.id, kind);
    votes.any(|vote| {
        vote.at <= view.durable && (vote.ballot, vote.hash) == (statement.ballot, statement.hash)
    })
}

/// Checks `say_collected` and `say_entry_collected`. The collection of a swap has no record. So
/// `collected_decision_is_not_kept` and `later_decisions_are_not_kept` hold if the replica may have
/// collected these decisions.
fn say_collected(view: &View, id: &VersionId, until: u64) -> Checked {
    // Only the end of an entry removes a version that no swap will ever reach.
    let is_removed = view.own.removed_at(&id.at(until.saturating_sub(1))) <= view.durable;
    if until == u64::MAX {
        require("collected_entry_is_removed", is_removed)?;
    }
    require("collected_version_is_removed", is_removed)?;
    let mut decisions = view.own.decisions.range(id.clone()..id.at(until));
    decisions.try_for_each(|(_, (_, take))| view.check_collected(take, view.durable))
}

/// Checks that one of the requests with the number of `reply` allows this body.
fn check_reply(view: &View, to: ClientId, reply: &Reply, body: &ReplyBody) -> Checked {
    let mut broken = Ok(());
    for (request, arrival) in view.own.requests(to, reply.request) {
        match check_answer(view, to, request, *arrival, body) {
            Some(Ok(())) => return Ok(()),
            Some(Err(guard)) => broken = Err(guard),
            None => {}
        }
    }
    broken
}

/// Returns `None` if the specification has no such answer to this request.
fn check_answer(
    view: &View,
    to: ClientId,
    request: &ClientBody,
    arrival: Lsn,
    answer: &ReplyBody,
) -> Option<Checked> {
    let positions = match request {
        ClientBody::Read(read) if read.mode.is_hint() => arrival..=view.own.last,
        _ => arrival..=view.durable,
    };
    Some(match (request, answer) {
        (ClientBody::Out { entry }, ReplyBody::Ack) => {
            let EntryPayload { id, .. } = codec::decode_payload(&entry.payload).ok()?;
            let held = view.own.held(&id, view.own.entry_hash(entry));
            require(
                "acknowledged_entry_is_stored",
                held.start.min(held.end) <= view.durable,
            )
        }
        (ClientBody::WriteBack { id, content }, ReplyBody::Ack) => {
            let hash = match content {
                Content::Signed(entry) => view.own.entry_hash(entry),
                Content::Replacement(decision) => {
                    ContentHash(take_in(view, &decision.take)?.hash.0)
                }
            };
            report(view, id, hash, &positions)
        }
        (ClientBody::Settle, ReplyBody::Ack) => Ok(()),
        (ClientBody::Take(message), _) => {
            answer_take(view, &take_in(view, &message.take)?, answer)?
        }
        (_, ReplyBody::Removed { id }) => answer_removed(view, id),
        (ClientBody::Read(read), ReplyBody::Found { check: Some(_), .. }) => {
            answer_empty(view, Reader { client: to, read }, &positions)
        }
        (ClientBody::Read(_), ReplyBody::Found { candidates, .. })
        | (
            ClientBody::List { .. } | ClientBody::ListIds { .. } | ClientBody::ListSummaries { .. },
            ReplyBody::Page { candidates, .. },
        ) => candidates
            .iter()
            .try_for_each(|candidate| report_candidate(view, candidate, &positions)),
        (ClientBody::ListSummaries { .. }, ReplyBody::Summaries { summaries, .. }) => summaries
            .iter()
            .try_for_each(|summary| report_candidate(view, &summary.candidate(), &positions)),
        (ClientBody::Read(_), ReplyBody::NewMatch(candidate)) => {
            report_candidate(view, candidate, &positions)
        }
        (
            ClientBody::StillEmpty {
                check,
                nonce: asked,
            },
            ReplyBody::EmptySince {
                nonce,
                since: Since::Nothing,
                ..
            },
        ) if asked == nonce => answer_still_empty(view, to, *check, arrival),
        (ClientBody::Get { id }, ReplyBody::Current(current)) => {
            let first = view.configuration.generation().first_version(id);
            let id = current
                .as_ref()
                .map_or(first, |(version, _)| id.at(*version));
            let is_awaited = arrival < view.own.contested_at(&id).min(view.own.removed_at(&id));
            require("contested_version_is_awaited", is_awaited)
        }
        _ => return None,
    })
}

/// Decodes a take request that no replica may have checked.
fn take_in(view: &View, signed: &SignedBytes) -> Option<Take> {
    codec::decode_payload::<TakeRequest>(&signed.payload).ok()?;
    Some(view.own.take(signed))
}

fn answer_take(view: &View, take: &Take, answer: &ReplyBody) -> Option<Checked> {
    let id = &take.request.id;
    let decision = view.own.decisions.get(id);
    let has_won =
        decision.is_some_and(|(at, winner)| *at <= view.durable && winner.hash == take.hash);
    Some(match answer {
        ReplyBody::Voted => {
            let first = view.own.latest_vote(id, VoteKind::First, view.durable);
            require(
                "message_is_durable",
                first.is_some_and(|vote| vote.hash == take.hash),
            )
        }
        ReplyBody::Won => require("winner_has_decision", has_won),
        ReplyBody::Removed { id: removed } if removed == id && has_won => {
            let is_collected = view.check_collected(take, view.durable).is_ok();
            require("loser_has_no_decision", is_collected)
        }
        ReplyBody::Removed { id } => answer_removed(view, id),
        _ => return None,
    })
}

fn answer_removed(view: &View, id: &VersionId) -> Checked {
    require(
        "reported_version_is_removed",
        view.own.removed_at(id) <= view.durable,
    )
}

fn report_candidate(
    view: &View,
    candidate: &Candidate,
    positions: &RangeInclusive<Lsn>,
) -> Checked {
    if candidate.status.is_contested {
        return Ok(());
    }
    report(view, &candidate.id, candidate.hash, positions)
}

fn report(
    view: &View,
    id: &VersionId,
    hash: ContentHash,
    positions: &RangeInclusive<Lsn>,
) -> Checked {
    let held = view.own.held(id, hash);
    require("reported_version_is_held", overlap(&held, positions))?;
    let uncontested = held.start..held.end.min(view.own.contested_at(id));
    require(
        "reported_version_is_uncontested",
        overlap(&uncontested, positions),
    )
}

fn overlap(range: &Range<Lsn>, positions: &RangeInclusive<Lsn>) -> bool {
    let first = range.start.max(*positions.start());
    range.contains(&first) && positions.contains(&first)
}

fn answer_empty(view: &View, reader: Reader, positions: &RangeInclusive<Lsn>) -> Checked {
    let is_always_held =
        |held: Range<Lsn>| held.contains(positions.start()) && held.contains(positions.end());
    require(
        "empty_replica_has_no_match",
        !reader.held_matches(view).any(is_always_held),
    )
}

fn answer_still_empty(
    view: &View,
    client: ClientId,
    check: AbsenceCheckId,
    queried: Lsn,
) -> Checked {
    // A correct client learns the check from round 1, which ensures `check_began_before_query`. A
    // malicious one can guess it.
    let Some((round_1, began)) = view.own.checks.get(&(client, check)) else {
        return Ok(());
    };
    let mut checked = Ok(());
    for (request, _) in view.own.requests(client, *round_1) {
        if let ClientBody::Read(read) = request {
            checked = stayed_empty(view, Reader { client, read }, *began..=queried);
            if checked.is_ok() {
                break;
            }
        }
    }
    checked
}

fn stayed_empty(view: &View, reader: Reader, positions: RangeInclusive<Lsn>) -> Checked {
    let (own, queried) = (view.own, *positions.end());
    let has_arrived = reader
        .held_matches(view)
        .any(|held| overlap(&held, &positions));
    require("no_match_has_arrived", !has_arrived)?;

    let instances = || {
        own.votes
            .keys()
            .filter(|id| *id.space() == reader.read.space)
    };
    let writes_match = |take: &TakeRequest| {
        let new = take.replacement.as_ref();
        new.is_some_and(|new| reader.matches(view, &take.id.next(), take.client, new))
    };
    let is_undecided = instances()
        .flat_map(|id| own.backed(id, queried))
        .any(writes_match);
    require("no_swap_is_undecided", !is_undecided)?;

    let is_skipped = |id: &VersionId| {
        let removed = own.removed_at(id);
        *positions.start() < removed
            && removed <= queried
            && !own.decisions.contains_key(id)
            && own
                .backed(id, Lsn(removed.0 - 1))
                .any(|take| take.replacement.is_some())
    };
    require("no_swap_was_skipped", !instances().any(is_skipped))
}

/// The request of round 1, and its sender.
#[derive(Clone, Copy)]
struct Reader<'a> {
    client: ClientId,
    read: &'a ReadRequest,
}

impl Reader<'_> {
    /// Returns for each matching content when the replica has held it.
    fn held_matches(self, view: &View) -> impl Iterator<Item = Range<Lsn>> {
        let contents = view.own.contents.iter();
        contents
            .filter(move |((id, _), stored)| self.matches(view, id, stored.author, &stored.new))
            .map(|((id, hash), _)| view.own.held(id, *hash))
    }

    fn matches(self, view: &View, id: &VersionId, signer: PublicKey, new: &NewTuple) -> bool {
        let Self { client, read } = self;
        let attributes = new.attributes.as_ref();
        let state = State::of(attributes);
        // A light change may have added rights since the check began.
        let policy = view.own.first.policy();
        *id.space() == read.space
            && read.template.matches(&new.tuple)
            && read
                .template
                .origin
                .accepts(id, (!state.is_anonymous()).then_some(signer))
            && state.scope() <= read.template.scope
            && policy.may(&client.key, &read.space, attributes, read.mode.is_take())
    }
}
