//! Tests of the end of sessions: what replicas garbage-collect and refuse afterwards, who may end a session, how many
//! disconnected sessions a key may have, and what the next configuration inherits.

use bts_core::configuration::{Allow, Policy};
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{ClientId, Lsn, Session};
use bts_core::limits::ENDED_SESSIONS_PER_CLIENT_MAX;
use bts_core::message::{ClientBody, PeerMessage, Refused, ReplyBody};
use bts_core::replica::{Event, Input, Record};
use bts_core::time::Span;

use crate::initial_state::next_configuration;
use crate::merge::merge_logs;
use crate::queries::{ACK, State, VOTED, assert_refused};
use crate::random_history::Rng;
use crate::signed_messages::{Client, Target, task};
use crate::support::{ALL, BALLOT_TIMEOUT, SECOND, World};

const LINGERS: Span = Span::from_millis(10_000);

/// Asserts that all replicas have only a tombstone for this entry, and keep no decision.
fn assert_all_collected(world: &mut World, client: &Client, target: &Target) {
    for i in ALL {
        world.assert_state(client, &[i], target, State::Collected);
        assert_eq!(world.replica(i).kept().count(), 0);
    }
}

/// Returns the end of this session, signed by this client.
fn end_of(signer: &Client, session: ClientId) -> SignedBytes {
    signer.key.end(session.key, session.session)
}

fn end_session(world: &mut World, by: &Client, at: u16, session: ClientId) -> Option<ReplyBody> {
    world.ask(by, at, ClientBody::EndSession(end_of(by, session)))
}

/// Writes an entry that this session then takes, at all replicas.
fn write_and_take(world: &mut World, winner: &Client, seq: u64) -> Target {
    let target = world.out(winner, seq, task(seq), &ALL);
    world.decide_take(&ALL, &winner.take(&target, seq));
    target
}

/// Creates four replicas that allow two disconnected sessions per key.
fn limited() -> World {
    World::with_limits(&ALL, |limits| {
        limits.disconnected_sessions_per_client = 2;
        limits.session_lingers = LINGERS;
    })
}

/// Asks a replica to vote for take request 0 of this client.
fn vote_on(world: &mut World, client: &Client, at: u16, target: &Target) -> Option<ReplyBody> {
    world.ask_vote(client, at, &client.take(target, 0))
}

/// A crashed process never settles its take requests (A5). Another process ends its session at one replica. Then all replicas
/// collect the decisions that it had won.
#[test]
fn sessions_r69_decisions_of_an_ended_session_are_collected() {
    let mut world = World::of_four();
    let (crashed, successor) = (world.client(1), world.sibling(1, 9));
    let target = write_and_take(&mut world, &crashed, 1);
    world.disconnect(&crashed);
    world.pass_ms(60_000);
    for i in ALL {
        assert_ne!(world.state(&successor, i, &target), State::Collected);
    }
    assert_eq!(end_session(&mut world, &successor, 0, crashed.at), ACK);
    world.pass(SECOND);
    assert_all_collected(&mut world, &successor, &target);
}

/// A client was cut off for so long that others ended its session. Replicas tell the client so. If they said only that the entry
/// is removed, the client would believe that another client took it.
#[test]
fn sessions_a5_client_learns_that_its_session_ended() {
    let mut world = World::of_four();
    let (client, successor) = (world.client(1), world.sibling(1, 9));
    let target = write_and_take(&mut world, &client, 1);
    world.disconnect(&client);
    end_session(&mut world, &successor, 0, client.at);
    world.pass(SECOND);
    assert_all_collected(&mut world, &successor, &target);
    for i in ALL {
        world.step(i, Input::ClientConnected(client.at));
        let answer = world.ask_vote(&client, i, &client.take(&target, 1));
        assert_refused!(answer, SessionEnded);
    }
}

/// After its end, a session gets no first votes, also after a restart without obsolete records. The replica repeats a vote that
/// it gave before.
#[test]
fn sessions_f5_ended_session_gets_no_first_vote() {
    let mut rng = Rng(7);
    let (mut world, client) = World::with_client(&ALL);
    let [voted, other] = [1, 2].map(|seq| world.out(&client, seq, task(seq), &ALL));
    let vote = |world: &mut World, target: &Target| vote_on(world, &client, 0, target);
    assert_eq!(vote(&mut world, &voted), VOTED);
    end_session(&mut world, &client, 0, client.at);
    for _ in 0..3 {
        assert_refused!(vote(&mut world, &other), SessionEnded);
        assert_eq!(vote(&mut world, &voted), VOTED);
        world.prune(0, || rng.below(2) == 0);
        world.restart_with(0, &[&client]);
    }
    // If its take request is decided later, this decision is collected as well.
    world.decide_take(&ALL, &client.take(&voted, 0));
    world.heal();
    world.pass_ms(60_000);
    world.assert_state(&client, &ALL, &voted, State::Collected);
}

/// E7: the only known take request is that of an ended session. It wins, because replicas can decide no other.
#[test]
fn sessions_e7_take_of_an_ended_session_may_win_a_recovery() {
    let mut world = World::of_four();
    let (client, other) = (world.client(1), world.client(2));
    let target = world.out(&client, 1, task(1), &ALL);
    assert_eq!(vote_on(&mut world, &client, 0, &target), VOTED);
    for i in ALL {
        assert_eq!(end_session(&mut world, &client, i, client.at), ACK);
    }
    world.pass(BALLOT_TIMEOUT.times(60));
    world.assert_state(&other, &ALL, &target, State::Collected);
}

/// A client cannot end the session of another key. If a replica relays a forged end, it is blamed.
#[test]
fn sessions_f3_other_keys_cannot_end_a_session() {
    let mut world = World::with_real(&[0, 1, 2]);
    let (client, malicious) = (world.client(1), world.client(2));
    let target = world.out(&client, 1, task(1), &[0, 1, 2]);
    let answer = end_session(&mut world, &malicious, 0, client.at);
    assert_refused!(answer, Malformed(_));
    let mut forged = end_of(&malicious, client.at);
    forged.signer = client.at.key;
    let answer = world.ask(&malicious, 0, ClientBody::EndSession(forged.clone()));
    assert_refused!(answer, Forged(_));
    let before = world.events.len();
    world.peer(3, 0, PeerMessage::EndSession(forged));
    world.peer(3, 0, PeerMessage::EndSession(end_of(&malicious, client.at)));
    let blamed = world.events[before..].iter();
    let blamed = blamed.filter(|(_, event)| matches!(event, Event::Forged { .. }));
    assert_eq!(blamed.count(), 2);
    assert_eq!(vote_on(&mut world, &client, 0, &target), VOTED);
}

/// if too many sessions of a key are disconnected but have not ended, a new session must end some of them first.
/// Connected sessions do not count, nor do those of other keys.
#[test]
fn sessions_f4_new_sessions_must_end_old_ones() {
    let mut world = limited();
    let old = [1, 2, 3].map(|session| {
        let client = world.sibling(1, session);
        write_and_take(&mut world, &client, session);
        client
    });
    let (new, other_key) = (world.sibling(1, 9), world.client(2));
    let targets = [10, 11].map(|seq| world.out(&other_key, seq, task(seq), &ALL));
    let fresh = world.sibling(1, 8);
    world.disconnect(&old[0]);
    let answer = vote_on(&mut world, &fresh, 0, &targets[0]);
    assert_eq!(answer, VOTED, "two of them are connected");
    world.disconnect(&old[1]);
    let refused = Some(ReplyBody::Refused(Refused::TooManySessions));
    assert_eq!(vote_on(&mut world, &new, 0, &targets[1]), refused);
    // A session that has already won something may continue.
    let own = write_and_take(&mut world, &old[2], 4);
    assert!(vote_on(&mut world, &old[2], 0, &own).is_some_and(|answer| Some(answer) != refused));
    assert_eq!(end_session(&mut world, &new, 0, old[0].at), ACK);
    assert_eq!(vote_on(&mut world, &new, 0, &targets[1]), VOTED);
}

/// a replica lists the sessions of a key only after it has run for a while. It reports a session as live if it is
/// connected or was a moment ago, and lists the other open sessions as not live.
#[test]
fn sessions_r69_sessions_are_listed_after_a_delay() {
    let mut world = limited();
    let ask = |world: &mut World, by: &Client, at| world.ask(by, at, ClientBody::Sessions);
    let [one, two] = [1, 2].map(|session| world.sibling(1, session));
    let other_key = world.client(2);
    write_and_take(&mut world, &one, 1);
    write_and_take(&mut world, &other_key, 1);
    let starting = Some(ReplyBody::Refused(Refused::Starting));
    assert_eq!(ask(&mut world, &two, 0), starting);
    world.pass(LINGERS);
    let listing = |live: &[u64], not_live: &[u64]| {
        let sessions = |all: &[u64]| all.iter().copied().map(Session).collect();
        let (live, not_live) = (sessions(live), sessions(not_live));
        Some(ReplyBody::Sessions { live, not_live })
    };
    assert_eq!(ask(&mut world, &two, 0), listing(&[1, 2], &[]));
    world.disconnect(&one);
    assert_eq!(ask(&mut world, &two, 0), listing(&[1, 2], &[]));
    world.pass(LINGERS);
    assert_eq!(ask(&mut world, &two, 0), listing(&[2], &[1]));
    world.restart_with(0, &[&two]);
    assert_eq!(ask(&mut world, &two, 0), starting);
    end_session(&mut world, &two, 1, one.at);
    assert_eq!(ask(&mut world, &two, 1), listing(&[2], &[]));
}

/// a replica that has just started asks the client to repeat the request later. It does not log or count this as a
/// refusal.
#[test]
fn sessions_r69_starting_replica_counts_no_refusals() {
    let mut world = limited();
    let client = world.client(1);
    assert_refused!(world.ask(&client, 0, ClientBody::Sessions), Starting);
    assert_eq!(world.events, []);
    assert_eq!(world.report(&client, 0).refused, 0);
}

/// A malicious client ends any number of sessions that won nothing. Replicas remember only the newest of them, and the records of
/// the others are obsolete.
#[test]
fn sessions_f4_ends_of_unused_sessions_use_bounded_memory() {
    let (mut world, client) = World::with_client(&[0]);
    let flood = 3 * ENDED_SESSIONS_PER_CLIENT_MAX as u64;
    for session in 0..flood {
        let session = ClientId {
            session: Session(1000 + session),
            ..client.at
        };
        for _ in 0..2 {
            assert_eq!(end_session(&mut world, &client, 0, session), ACK);
        }
    }
    let is_end = |(_, record): &&(Lsn, Record)| matches!(record, Record::Ended(_));
    let logged = world.log_of(0).iter().filter(is_end).count();
    assert_eq!(logged as u64, flood, "each end is logged once");
    world.prune(0, || true);
    let left = world.log_of(0).iter().filter(is_end).count();
    assert!(left <= ENDED_SESSIONS_PER_CLIENT_MAX + 1, "{left} are left");
}

/// The limit on ended sessions applies to each key. So a client cannot end a session of an invented key. A faulty replica cannot
/// either, if the policy lists the clients.
#[test]
fn sessions_f6_ends_of_invented_keys_are_not_stored() {
    let listed = World::with_real(&[0]).client(1).at.key;
    let policy = Policy {
        clients: Allow::Keys([listed].into()),
        ..Policy::default()
    };
    for (policy, is_relayed) in [(Policy::default(), false), (policy, true)] {
        let mut world = World::with_policy(&[0], policy);
        let (client, invented) = (world.client(1), world.client(2));
        let end = end_of(&invented, invented.at);
        let answer = world.ask(&client, 0, ClientBody::EndSession(end.clone()));
        assert_refused!(answer, Forbidden(_));
        if is_relayed {
            world.peer(3, 0, PeerMessage::EndSession(end));
        }
        assert_eq!(world.log_of(0), []);
    }
}

/// A replica keeps the decision of a swap while its replacement is present. If the replica only hears that the others have
/// collected the replacement, it must check this decision again. Otherwise it would keep the decision forever.
#[test]
fn sessions_r67_decision_is_collected_with_its_replacement() {
    let (mut world, client, target) = World::with_entry(&ALL);
    let swap = world.decide_take(&ALL, &client.take_and_replace(&target, 1, task(2)));
    let replacement = world.replacement_of(&swap);
    let take = world.decision(&client.take(&replacement, 2));
    end_session(&mut world, &client, 0, client.at);
    world.pass(SECOND);
    world.isolate(3);
    world.decide(&[0, 1, 2], &take);
    world.pass(SECOND);
    world.assert_state(&client, &[0], &replacement, State::Collected);
    assert_eq!(world.replica(3).kept().count(), 1);
    world.heal();
    world.pass_ms(60_000);
    for i in ALL {
        assert_eq!(world.replica(i).kept().count(), 0, "s{i}");
    }
}

/// Creates a cluster in which a session won an entry and then crashed. Only the replicas in `logged_by` have logged the end of
/// the session.
fn crashed_winner(logged_by: &[u16]) -> (World, Client, Target) {
    let (mut world, crashed) = World::with_client(&ALL);
    let target = write_and_take(&mut world, &crashed, 1);
    // The replicas cannot tell each other of the end.
    world.isolate_all();
    for i in logged_by {
        assert_eq!(end_session(&mut world, &crashed, *i, crashed.at), ACK);
    }
    (world, crashed, target)
}

/// The next configuration collects the decisions that an ended session won. So it must not vote for further take requests of the
/// session, whose client would never learn that they won.
#[test]
fn sessions_r69_end_survives_a_reconfiguration() {
    for logged_by in [&[0][..], &[0, 2], &ALL] {
        let (world, _, target) = crashed_winner(logged_by);
        let state = merge_logs(&world, &[]);
        assert!(state.last_take(&target.id).is_some(), "by {logged_by:?}");
        let mut world = next_configuration(&world, &state, &[]);
        let (returned, successor) = (world.client(1), world.sibling(1, 9));
        let new = world.out(&successor, 2, task(2), &ALL);
        for i in ALL {
            assert_refused!(vote_on(&mut world, &returned, i, &new), SessionEnded);
        }
        world.pass(SECOND);
        assert_all_collected(&mut world, &successor, &target);
    }
}
