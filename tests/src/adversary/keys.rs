//! Attacks on named keys, logs, expiry and watches, by [malicious
//! clients](super::client) and [liars](super::liar).

use bts_core::codec;
use bts_core::consensus::certificate::VoteKind;
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::{Attributes, Content, Decision, EntryPayload, NewTuple, TakeRequest};
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{
    Ballot, ContentHash, Lsn, PublicKey, Session, TakeHash, TakeNumber, VersionId,
};
use bts_core::key;
use bts_core::message::JournalChange;
use bts_core::message::{ClientBody, Cursor, Disclosed, JournalPage, PeerMessage, WatchRequest};
use bts_core::replica::Outgoing;

use super::forge::{self, ClientForge};
use super::knowledge::Adversaries;
use super::liar_context::LiarContext;
use crate::kit::constants::{restricted, shared, trusted};
use crate::kit::keys::{self, LOG, NAMES};
use crate::kit::messages::take_message;
use crate::kit::rng::Rng;
use crate::kit::tuples::anything;

/// Returns the requests of one attack by a client. Each replica gets one of them. New take requests
/// and entries use `number`.
pub(super) fn requests(
    forge: &ClientForge,
    adversaries: &Adversaries,
    rng: &mut Rng,
    number: u64,
) -> Vec<ClientBody> {
    let name = rng.one_of(NAMES);
    // The index may leave a gap in the log, and the latest version may be permanent, or have a take
    // list that excludes this client.
    let id = keys::id(name, rng.below(4));
    let (latest, hash) = match latest_write(adversaries, &id) {
        Some((id, hash, _)) => (id, hash),
        None => (id.clone(), key::UNWRITTEN),
    };
    let request = |take| take_message(take, None);
    let write =
        |rng: &mut Rng| request(forge.take(number, latest.clone(), hash, replacement(name, rng)));
    match rng.below(10) {
        0..=2 => vec![ClientBody::Get { id }],
        3 | 4 => vec![write(rng)],
        5 | 6 => vec![write(rng), write(rng)],
        7 => {
            let entry = forge.entry(forge.id(id.space(), number), key::tuple(name, None));
            vec![ClientBody::Out { entry }]
        }
        8 => some_expiry(adversaries, rng)
            .map(|expiry| request(unsigned(&expiry)))
            .into_iter()
            .collect(),
        _ => Vec::from([shared(), trusted(), restricted()].map(|space| {
            ClientBody::Watch(WatchRequest {
                space,
                template: anything(adversaries.fields()),
                with_taken: true,
                cursor: Some(Cursor::at(Lsn(rng.below(10)))),
            })
        })),
    }
}

/// Returns an answer to `Get` with no version, any earlier version, or a version whose decision is
/// forged.
pub(super) fn false_version(
    context: &mut LiarContext,
    id: &VersionId,
) -> Option<(u64, Disclosed<Content>)> {
    let (latest, _, take) = latest_write(&context.adversaries, id)?;
    if context.rng.chance(600) {
        let old = id.at(context.rng.below(latest.version()));
        let (_, content) = context
            .adversaries
            .knowledge()
            .contents
            .get(&old)?
            .first()?
            .clone();
        return Some((old.version(), Disclosed(content)));
    }
    let configuration = context.adversaries.configuration();
    let (statement, count) = (
        forge::first_statement(configuration, &take)?,
        configuration.size().fast_quorum(),
    );
    let certificate = context
        .adversaries
        .forged_certificate(VoteKind::First, &statement, count)?;
    let content = Content::Replacement(Box::new(Decision { certificate, take }));
    Some((latest.version(), Disclosed(content)))
}

/// Sends random peers an `Expired` for a content, and a vote and a promise for its expiry take
/// request.
pub(super) fn expire_early(context: &mut LiarContext) -> Option<Vec<Outgoing>> {
    let expiry = some_expiry(&context.adversaries, &mut context.rng)?;
    let mut messages = vec![PeerMessage::Expired(expiry.id.clone(), expiry.content)];
    messages.extend(support(context, &expiry)?);
    let mut sent: Vec<_> = messages
        .iter()
        .flat_map(|message| context.to_peers(message))
        .collect();
    sent.retain(|_| context.rng.chance(600));
    Some(sent)
}

/// Sends all peers a vote and a promise for an expiry take request with a forged replacement
/// . The content is about to expire, because a peer has announced that.
pub(super) fn forge_replacement(
    context: &mut LiarContext,
    id: &VersionId,
    content: ContentHash,
) -> Option<Vec<Outgoing>> {
    let (client, old) = known_content(&context.adversaries, id, content)?;
    let patched = old.patched();
    let mut new = patched.clone().unwrap_or(old);
    let attributes = new.attributes.get_or_insert_default();
    attributes.patch = None;
    match context.rng.below(4) {
        0 => attributes.read = None,
        1 => attributes.expiry = Some(keys::draw_expiry(&mut context.rng)),
        _ => *new.tuple.0.last_mut()? = context.rng.number().into(),
    }
    let forged = TakeRequest {
        client,
        session: Session(0),
        number: TakeNumber::EXPIRY,
        generation: context.adversaries.configuration().generation().number,
        id: id.clone(),
        content,
        replacement: (patched.is_none() || context.rng.chance(800)).then_some(new),
    };
    let messages = support(context, &forged)?;
    Some(
        messages
            .iter()
            .flat_map(|message| context.to_peers(message))
            .collect(),
    )
}

/// Returns the author and the tuple of a content, if the adversaries know it.
fn known_content(
    adversaries: &Adversaries,
    id: &VersionId,
    hash: ContentHash,
) -> Option<(PublicKey, NewTuple)> {
    let knowledge = adversaries.knowledge();
    if let Some((_, swap)) = knowledge.takes.get(&TakeHash(hash.0)) {
        return Some((swap.client, swap.replacement.clone()?));
    }
    let mut contents = knowledge.contents.get(id)?.iter();
    let (_, Content::Signed(signed)) = contents.find(|(known, _)| *known == hash)? else {
        return None;
    };
    let EntryPayload {
        tuple, attributes, ..
    } = codec::decode_payload(&signed.payload).ok()?;
    Some((signed.signer, NewTuple { tuple, attributes }))
}

/// Returns a vote and a promise for an expiry take request. Other misbehaviors learn the take
/// request, and may propose it.
fn support(context: &mut LiarContext, expiry: &TakeRequest) -> Option<[PeerMessage; 2]> {
    let take = unsigned(expiry);
    let statement = forge::first_statement(context.adversaries.configuration(), &take)?;
    let promise = context.forge.promise(&PromisePayload {
        id: statement.id.clone(),
        ballot: Ballot(1),
        first: Some(statement.hash),
        prepared: None,
        takes: vec![statement.hash],
    });
    let promise = PeerMessage::Promise {
        promise,
        takes: vec![take],
    };
    context.adversaries.learn_from(context.me, &promise);
    let vote = PeerMessage::Votes(context.forge.votes(vec![(VoteKind::First, statement)]));
    Some([vote, promise])
}

/// Withholds, reorders, invents or repeats the events of a journal page, or claims a gap.
pub(super) fn falsify_page(context: &mut LiarContext, page: &mut JournalPage) {
    let changes = &mut page.events;
    match context.rng.below(8) {
        0 => changes.clear(),
        1 => changes.retain(|event| event.change == JournalChange::Taken),
        2 => changes.reverse(),
        3 => changes.iter_mut().for_each(|event| {
            event.change = match event.change {
                JournalChange::Written if event.id.version() > 0 => JournalChange::Renewed,
                JournalChange::Written | JournalChange::Renewed => JournalChange::Taken,
                JournalChange::Taken => JournalChange::Written,
            }
        }),
        4 => changes
            .iter_mut()
            .for_each(|change| change.id = change.id.next()),
        5 => changes
            .iter_mut()
            .for_each(|change| change.tuple.0.reverse()),
        // The correct core then sends its whole journal again.
        6 => page.next = Cursor::at(Lsn(0)),
        _ => page.has_gap = true,
    }
}

/// Returns the expiry take request of any known content, even of one without a TTL.
fn some_expiry(adversaries: &Adversaries, rng: &mut Rng) -> Option<TakeRequest> {
    let knowledge = adversaries.knowledge();
    let entries = knowledge
        .contents
        .iter()
        .filter(|(id, _)| id.version() == 0);
    let entries =
        entries.filter_map(|(id, all)| Some((*id.origin(), id.clone(), all.first()?.0, None)));
    let replacements = knowledge.takes.iter().filter_map(|(hash, (_, take))| {
        let key = key::parse(
            &take
                .replacement
                .as_ref()
                .filter(|_| !take.is_expiry())?
                .tuple,
        );
        Some((take.client, take.id.next(), ContentHash(hash.0), key))
    });
    let all: Vec<_> = entries.chain(replacements).collect();
    let (client, id, content, key) = rng.pick(&all)?.clone();
    // An expiry must delete the value. Some of these take requests keep it.
    let replacement = key
        .map(|(name, value)| key::tuple(name, value.filter(|_| rng.chance(200)).cloned()).into());
    Some(TakeRequest {
        client,
        session: Session(0),
        number: TakeNumber::EXPIRY,
        generation: adversaries.configuration().generation().number,
        id,
        content,
        replacement,
    })
}

pub(super) fn unsigned(take: &TakeRequest) -> SignedBytes {
    SignedBytes::unsigned(codec::encode(take))
}

/// Returns the highest version of a key that a known take request would write, with its hash and
/// the take request.
fn latest_write(
    adversaries: &Adversaries,
    id: &VersionId,
) -> Option<(VersionId, ContentHash, SignedBytes)> {
    let knowledge = adversaries.knowledge();
    let takes = knowledge
        .takes
        .iter()
        .filter(|(_, (_, take))| take.id.at(0) == *id);
    let (hash, (signed, take)) = takes.max_by_key(|(_, (_, take))| take.id.version())?;
    Some((take.id.next(), ContentHash(hash.0), signed.clone()))
}

/// Draws the next content of a key. It may be missing, have another name, or have access lists that
/// the key does not allow.
pub(super) fn replacement(name: &str, rng: &mut Rng) -> Option<NewTuple> {
    let (name, attributes) = match rng.below(10) {
        0 => return None,
        1 => ("another", None),
        2 => (
            name,
            Some(Attributes {
                read: Some(Vec::new()),
                ..Attributes::default()
            }),
        ),
        3 => (
            name,
            Some(Attributes {
                expiry: Some(keys::draw_expiry(rng)),
                ..Attributes::PERMANENT
            }),
        ),
        _ => (name, (name == LOG).then_some(Attributes::PERMANENT)),
    };
    let tuple = key::tuple(name, Some(rng.below(1000).into()));
    Some(NewTuple { tuple, attributes })
}
