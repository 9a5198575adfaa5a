//! Tests of the end of sessions: what replicas forget and refuse afterwards, who may end a session, and how many
//! disconnected sessions a key may have.

use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{ClientRef, Lsn, Session};
use bts_core::limits::ENDED_SESSIONS_PER_CLIENT_MAX;
use bts_core::message::{ClientBody, PeerMessage, Refused, ReplyBody};
use bts_core::replica::{Event, Input, Limits, Record};
use bts_core::time::Span;

use crate::forget::{A_WHILE, ALL, Said, said};
use crate::random_history::Dice;
use crate::signed_messages::{Client, Target, bare, task};
use crate::support::{BALLOT_TIMEOUT, Plan, World};

const LINGERS: Span = Span::from_millis(10_000);

pub(crate) fn is_forgotten(world: &mut World, client: &Client, at: u16, target: &Target) -> bool {
    said(world, client, at, target) == Said::Forgotten
}

/// Asserts that all replicas have forgotten that this entry was taken, and keep no decision.
pub(crate) fn assert_all_forgotten(world: &mut World, client: &Client, target: &Target) {
    for i in ALL {
        assert!(is_forgotten(world, client, i, target), "s{i}");
        assert_eq!(world.replica(i).kept().count(), 0);
    }
}

/// Returns the end of this session, signed by this client.
fn end_of(signer: &Client, session: ClientRef) -> SignedBytes {
    signer.key.end(session.key, session.session)
}

pub(crate) fn end(
    world: &mut World,
    by: &Client,
    at: u16,
    session: ClientRef,
) -> Option<ReplyBody> {
    let end = end_of(by, session);
    world.ask(by, at, ClientBody::EndSession(end))
}

/// Connects another process with the key of a client.
pub(crate) fn sibling(world: &mut World, of: u8, session: u64) -> Client {
    let mut sibling = world.client(of);
    sibling.at.session = Session(session);
    for i in world.real() {
        world.step(i, Input::ClientConnected(sibling.at));
    }
    sibling
}

/// Writes an entry that this session then takes, at all replicas.
pub(crate) fn won(world: &mut World, winner: &Client, seq: u64) -> Target {
    let target = world.out(winner, seq, task(seq), &ALL);
    let decision = world.decision(&winner.take(&target, seq));
    world.decide(&ALL, &decision);
    target
}

fn leave(world: &mut World, client: &Client) {
    for i in world.real() {
        world.step(i, Input::ClientGone(client.at));
    }
}

fn limited(limit: usize) -> World {
    World::new(Plan {
        limits: Limits {
            disconnected_sessions_per_client: limit,
            session_lingers: LINGERS,
            ..Limits::default()
        },
        ..Plan::default()
    })
}

pub(crate) fn take_of(
    world: &mut World,
    client: &Client,
    at: u16,
    target: &Target,
) -> Option<ReplyBody> {
    let take = bare(&client.take(target, 0));
    world.ask(client, at, ClientBody::Take(take))
}

/// A crashed process never settles its take requests (A5). Another process ends its session at one replica. Then all replicas
/// forget the decisions that it had won.
#[test]
fn ends_r69_decisions_of_an_ended_session_are_forgotten() {
    let mut world = World::of_four();
    let (crashed, successor) = (world.client(1), sibling(&mut world, 1, 9));
    let target = won(&mut world, &crashed, 1);
    leave(&mut world, &crashed);
    world.pass(Span::from_millis(60_000));
    for i in ALL {
        assert!(!is_forgotten(&mut world, &successor, i, &target));
    }
    assert_eq!(
        end(&mut world, &successor, 0, crashed.at),
        Some(ReplyBody::Ack)
    );
    world.pass(A_WHILE);
    assert_all_forgotten(&mut world, &successor, &target);
}

/// A client was cut off for so long that others ended its session. Replicas tell it so. If they said only that the entry is gone,
/// it would believe that somebody else took it.
#[test]
fn ends_a5_client_learns_that_its_session_ended() {
    let mut world = World::of_four();
    let (client, successor) = (world.client(1), sibling(&mut world, 1, 9));
    let target = won(&mut world, &client, 1);
    leave(&mut world, &client);
    end(&mut world, &successor, 0, client.at);
    world.pass(A_WHILE);
    assert_all_forgotten(&mut world, &successor, &target);
    for i in ALL {
        world.step(i, Input::ClientConnected(client.at));
        let take = ClientBody::Take(bare(&client.take(&target, 1)));
        let answer = world.ask(&client, i, take);
        assert_eq!(answer, Some(ReplyBody::Refused(Refused::SessionEnded)));
    }
}

/// After its end, a session gets no first votes, also after a restart without obsolete records. The replica repeats a vote that
/// it gave before.
#[test]
fn ends_f5_ended_session_gets_no_first_vote() {
    let mut dice = Dice(7);
    let mut world = World::of_four();
    let client = world.client(1);
    let (voted, other) = (
        world.out(&client, 1, task(1), &ALL),
        world.out(&client, 2, task(2), &ALL),
    );
    let vote = |world: &mut World, target: &Target| take_of(world, &client, 0, target);
    assert!(matches!(vote(&mut world, &voted), Some(ReplyBody::Voted)));
    end(&mut world, &client, 0, client.at);
    for _ in 0..3 {
        assert_eq!(
            vote(&mut world, &other),
            Some(ReplyBody::Refused(Refused::SessionEnded))
        );
        assert!(matches!(vote(&mut world, &voted), Some(ReplyBody::Voted)));
        world.prune(0, || dice.below(2) == 0);
        world.restart_with(0, &[&client]);
    }
    // If its take request is decided later, this decision is forgotten as well.
    let decision = world.decision(&client.take(&voted, 0));
    world.decide(&ALL, &decision);
    world.heal();
    world.pass(Span::from_millis(60_000));
    for i in ALL {
        assert!(is_forgotten(&mut world, &client, i, &voted), "s{i}");
    }
}

/// E7: the only known take request is that of an ended session. It wins, because replicas can decide no other.
#[test]
fn ends_e7_take_of_an_ended_session_may_win_a_recovery() {
    let mut world = World::of_four();
    let (client, other) = (world.client(1), world.client(2));
    let target = world.out(&client, 1, task(1), &ALL);
    let take = bare(&client.take(&target, 0));
    let first = world.ask(&client, 0, ClientBody::Take(take));
    assert!(matches!(first, Some(ReplyBody::Voted)), "{first:?}");
    for i in ALL {
        assert_eq!(end(&mut world, &client, i, client.at), Some(ReplyBody::Ack));
    }
    world.pass(BALLOT_TIMEOUT.times(60));
    for i in ALL {
        assert!(is_forgotten(&mut world, &other, i, &target), "s{i}");
    }
}

/// A client cannot end the session of another key. If a replica relays a forged end, it is blamed.
#[test]
fn ends_f3_other_keys_cannot_end_a_session() {
    let mut world = World::with_real(&[0, 1, 2]);
    let (client, malicious) = (world.client(1), world.client(2));
    let target = world.out(&client, 1, task(1), &[0, 1, 2]);
    let answer = end(&mut world, &malicious, 0, client.at);
    assert!(
        matches!(answer, Some(ReplyBody::Refused(Refused::Malformed(_)))),
        "{answer:?}"
    );
    let mut forged = end_of(&malicious, client.at);
    forged.signer = client.at.key;
    let answer = world.ask(&malicious, 0, ClientBody::EndSession(forged.clone()));
    assert!(
        matches!(answer, Some(ReplyBody::Refused(Refused::Forged(_)))),
        "{answer:?}"
    );
    let before = world.events.len();
    world.peer(3, 0, PeerMessage::EndSession(forged));
    world.peer(3, 0, PeerMessage::EndSession(end_of(&malicious, client.at)));
    let blamed = world.events[before..].iter();
    let blamed = blamed.filter(|(_, event)| matches!(event, Event::Forged { .. }));
    assert_eq!(blamed.count(), 2);
    assert!(matches!(
        take_of(&mut world, &client, 0, &target),
        Some(ReplyBody::Voted)
    ));
    // The end counts if the key has signed it, whichever client sends it.
    let signed = end_of(&client, client.at);
    let answer = world.ask(&malicious, 1, ClientBody::EndSession(signed));
    assert_eq!(answer, Some(ReplyBody::Ack));
    assert_eq!(
        take_of(&mut world, &client, 2, &target),
        Some(ReplyBody::Refused(Refused::SessionEnded))
    );
}

/// if too many sessions of a key are disconnected but have not ended, a new session must end some of them first.
/// Connected sessions do not count, nor do those of other keys.
#[test]
fn ends_f4_new_sessions_must_end_old_ones() {
    let mut world = limited(2);
    let dead = [1, 2, 3].map(|session| {
        let client = sibling(&mut world, 1, session);
        won(&mut world, &client, session);
        client
    });
    let (new, stranger) = (sibling(&mut world, 1, 9), world.client(2));
    let targets = [10, 11].map(|seq| world.out(&stranger, seq, task(seq), &ALL));
    let fresh = sibling(&mut world, 1, 8);
    leave(&mut world, &dead[0]);
    assert!(
        matches!(
            take_of(&mut world, &fresh, 0, &targets[0]),
            Some(ReplyBody::Voted)
        ),
        "two of them are connected"
    );
    leave(&mut world, &dead[1]);
    let refused = Some(ReplyBody::Refused(Refused::TooManySessions));
    assert_eq!(take_of(&mut world, &new, 0, &targets[1]), refused);
    // A session that has already won something may continue.
    let own = won(&mut world, &dead[2], 4);
    assert!(take_of(&mut world, &dead[2], 0, &own).is_some_and(|answer| Some(answer) != refused));
    assert_eq!(end(&mut world, &new, 0, dead[0].at), Some(ReplyBody::Ack));
    assert!(matches!(
        take_of(&mut world, &new, 0, &targets[1]),
        Some(ReplyBody::Voted)
    ));
}

/// a replica lists the sessions of a key only after it has watched for a while. It reports a session as live if it is
/// connected or was a moment ago, and as gone if it won something but is not live.
#[test]
fn ends_r69_sessions_are_listed_after_a_delay() {
    let mut world = limited(2);
    let ask = |world: &mut World, by: &Client, at| world.ask(by, at, ClientBody::Sessions);
    let [one, two] = [1, 2].map(|session| sibling(&mut world, 1, session));
    let stranger = world.client(2);
    won(&mut world, &one, 1);
    won(&mut world, &stranger, 1);
    let starting = Some(ReplyBody::Refused(Refused::Starting));
    assert_eq!(ask(&mut world, &two, 0), starting);
    world.pass(LINGERS);
    let told = |live: &[u64], gone: &[u64]| {
        let sessions = |all: &[u64]| all.iter().copied().map(Session).collect();
        let (live, gone) = (sessions(live), sessions(gone));
        Some(ReplyBody::Sessions { live, gone })
    };
    assert_eq!(ask(&mut world, &two, 0), told(&[1, 2], &[]));
    leave(&mut world, &one);
    assert_eq!(ask(&mut world, &two, 0), told(&[1, 2], &[]));
    world.pass(LINGERS);
    assert_eq!(ask(&mut world, &two, 0), told(&[2], &[1]));
    world.restart_with(0, &[&two]);
    assert_eq!(ask(&mut world, &two, 0), starting);
    end(&mut world, &two, 1, one.at);
    assert_eq!(ask(&mut world, &two, 1), told(&[2], &[]));
}

/// a replica that has just started asks the client to repeat the request later. It does not log or count this as a
/// refusal.
#[test]
fn ends_r69_starting_replica_counts_no_refusals() {
    let mut world = limited(2);
    let client = world.client(1);
    let answer = world.ask(&client, 0, ClientBody::Sessions);
    assert_eq!(answer, Some(ReplyBody::Refused(Refused::Starting)));
    assert_eq!(world.events, []);
    assert_eq!(world.report(&client, 0).refused, 0);
}

/// A malicious client ends any number of sessions that won nothing. Replicas remember only the newest of them, and the records of
/// the others are obsolete.
#[test]
fn ends_f4_ends_of_unused_sessions_use_bounded_memory() {
    let mut world = World::with_real(&[0]);
    let client = world.client(1);
    let flood = 3 * ENDED_SESSIONS_PER_CLIENT_MAX as u64;
    for session in 0..flood {
        let session = ClientRef {
            session: Session(1000 + session),
            ..client.at
        };
        for _ in 0..2 {
            assert_eq!(end(&mut world, &client, 0, session), Some(ReplyBody::Ack));
        }
    }
    let is_end = |(_, record): &&(Lsn, Record)| matches!(record, Record::Ended(_));
    let logged = world.log_of(0).iter().filter(is_end).count();
    assert_eq!(logged as u64, flood, "each once");
    world.prune(0, || true);
    let left = world.log_of(0).iter().filter(is_end).count();
    assert!(left <= ENDED_SESSIONS_PER_CLIENT_MAX + 1, "{left} are left");
}

/// A replica keeps the decision of a swap while its replacement is present. If it only hears that the others have forgotten the
/// replacement, it must check this decision again. Otherwise it would keep it forever.
#[test]
fn ends_r67_decision_is_forgotten_with_its_replacement() {
    let (mut world, client, target) = World::with_entry(&ALL);
    let swap = world.decision(&client.take_and_replace(&target, 1, task(2)));
    world.decide(&ALL, &swap);
    let replacement = world.replacement_of(&swap);
    let take = world.decision(&client.take(&replacement, 2));
    end(&mut world, &client, 0, client.at);
    world.pass(A_WHILE);
    world.isolate(3);
    world.decide(&[0, 1, 2], &take);
    world.pass(A_WHILE);
    assert!(is_forgotten(&mut world, &client, 0, &replacement));
    assert_eq!(world.replica(3).kept().count(), 1);
    world.heal();
    world.pass(Span::from_millis(60_000));
    for i in ALL {
        assert_eq!(world.replica(i).kept().count(), 0, "s{i}");
    }
}
