//! Tests of reservations: which clients get them, and which lose their turn.

use bts_core::ids::Session;
use bts_core::message::{PeerMessage, ReadMode};
use bts_core::replica::Input;
use bts_core::time::Span;

use crate::crowds::{named, pushes};
use crate::keys::unwritten;
use crate::signed_messages::{Client, any, read, task};
use crate::support::{RESERVATION, World};

/// Asserts that the worker can reserve the next entry of the writer.
fn assert_can_reserve(world: &mut World, worker: &Client, writer: &Client) {
    world.out(writer, 1, task(2), &[0]);
    named(world, worker, ReadMode::Inp);
    let seen = named(world, writer, ReadMode::Inp);
    assert!(seen[0].status.is_reserved, "the worker can still reserve");
}

/// A client writes an entry and takes it back while another one has reserved it. The other one does not lose its turn for that.
#[test]
fn reservation_h7_holder_is_not_penalized_if_the_writer_takes() {
    let mut world = World::with_real(&[0]);
    let (mute, worker, writer) = (world.client(1), world.client(2), world.client(3));
    let decoy = world.out(&mute, 1, task(1), &[0]);
    named(&mut world, &worker, ReadMode::Inp);
    let decision = world.decision(&mute.take(&decoy, 1));
    world.peer(1, 0, PeerMessage::Decide(decision));
    assert_can_reserve(&mut world, &worker, &writer);
}

/// A client does not lose its turn if it takes its own entry after its reservation has expired. Otherwise programs that share a
/// key would compete without reservations.
#[test]
fn reservation_h7_late_take_of_an_own_entry_is_not_penalized() {
    let mut world = World::with_real(&[0]);
    let (worker, writer) = (world.client(1), world.client(2));
    let own = world.out(&worker, 1, task(1), &[0]);
    named(&mut world, &worker, ReadMode::Inp);
    world.pass(RESERVATION);
    let decision = world.decision(&worker.take(&own, 1));
    world.peer(1, 0, PeerMessage::Decide(decision));
    assert_can_reserve(&mut world, &worker, &writer);
}

/// A key has no writer, so a penalized client must not get reservations again by writing a key of its own.
#[test]
fn reservation_h4_penalty_does_not_end_with_the_write_of_a_key() {
    let mut world = World::with_real(&[0]);
    let (greedy, worker) = (world.client(1), world.client(2));
    let reserved = world.out(&worker, 1, task(1), &[0]);
    named(&mut world, &greedy, ReadMode::Inp);
    world.pass(RESERVATION);
    for take in [
        worker.take(&reserved, 1),
        greedy.put(&unwritten(0), 1, None),
    ] {
        let decision = world.decision(&take);
        world.peer(1, 0, PeerMessage::Decide(decision));
    }
    world.out(&worker, 2, task(2), &[0]);
    named(&mut world, &greedy, ReadMode::Inp);
    let seen = named(&mut world, &worker, ReadMode::Inp);
    assert!(!seen[0].status.is_reserved, "the penalty continues");
}

/// A client cannot keep an entry reserved by changing its session.
#[test]
fn reservation_h4_reservation_is_not_renewed_by_another_session_of_the_key() {
    let mut world = World::with_real(&[0]);
    let (mut greedy, worker) = (world.client(1), world.client(2));
    world.out(&worker, 1, task(1), &[0]);
    named(&mut world, &greedy, ReadMode::Inp);
    let sees_it_reserved = |world: &mut World| {
        let seen = named(world, &worker, ReadMode::Inp);
        seen[0].status.is_reserved
    };
    assert!(sees_it_reserved(&mut world));
    world.pass(RESERVATION);
    for session in [50, 51] {
        greedy.at.session = Session(session);
        world.step(0, Input::ClientConnected(greedy.at));
        named(&mut world, &greedy, ReadMode::Inp);
    }
    assert!(!sees_it_reserved(&mut world), "it is the other's turn");
}

/// A client that ignored an offer comes after all others. Otherwise it would delay them by one reservation each time.
#[test]
fn reservation_b4_client_that_ignores_an_offer_comes_last() {
    let mut world = World::with_real(&[0]);
    let (writer, mute, worker) = (world.client(1), world.client(2), world.client(3));
    world.send(&mute, 0, read(any("task"), ReadMode::In));
    world.out(&writer, 0, task(0), &[0]);
    world.pass(RESERVATION);
    named(&mut world, &mute, ReadMode::Inp);
    let seen = named(&mut world, &worker, ReadMode::Rdp);
    assert!(!seen[0].status.is_reserved, "it had its turn");
    world.send(&worker, 0, read(any("task"), ReadMode::In));
    let before = pushes(&world, mute.at);
    for seq in 1..=10 {
        world.out(&writer, seq, task(seq), &[0]);
    }
    world.pass(Span::from_millis(100));
    assert_eq!(pushes(&world, worker.at), 10);
    assert_eq!(pushes(&world, mute.at), before);
}
