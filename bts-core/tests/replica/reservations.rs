//! Tests of reservations: which clients get them, and which lose their turn.

use bts_core::message::{ClientBody, ReadMode, ReplyBody};
use bts_core::tuple::Tuple;

use crate::keys::unwritten;
use crate::signed_messages::{Client, any, read, task};
use crate::support::{RESERVATION, World};

/// Asserts that the worker can reserve the next entry of the writer.
fn assert_can_reserve(world: &mut World, worker: &Client, writer: &Client) {
    world.out(writer, 1, task(2), &[0]);
    world.find_tasks(worker, ReadMode::Inp);
    let seen = world.find_tasks(writer, ReadMode::Inp);
    assert!(seen[0].status.is_reserved, "the worker can still reserve");
}

/// A client writes an entry and takes it back while another one has reserved it. The other one does
/// not lose its turn for that.
#[test]
fn reservation_h7_holder_is_not_penalized_if_the_writer_takes() {
    let (mut world, [creator, worker, writer]) = World::with_clients(&[0]);
    let entry = world.out(&creator, 1, task(1), &[0]);
    world.find_tasks(&worker, ReadMode::Inp);
    world.receive_decision(&creator.take(&entry, 1));
    assert_can_reserve(&mut world, &worker, &writer);
}

/// A client does not lose its turn if it takes its own entry after its reservation has expired.
/// Otherwise programs that share a key would compete without reservations.
#[test]
fn reservation_h7_late_take_of_an_own_entry_is_not_penalized() {
    let (mut world, [worker, writer]) = World::with_clients(&[0]);
    let own = world.out(&worker, 1, task(1), &[0]);
    world.find_tasks(&worker, ReadMode::Inp);
    world.pass(RESERVATION);
    world.receive_decision(&worker.take(&own, 1));
    assert_can_reserve(&mut world, &worker, &writer);
}

/// A key of the key-value store has no creator, so a penalized client must not get reservations
/// again by writing a key of its own.
#[test]
fn reservation_h4_penalty_does_not_end_with_the_write_of_a_key() {
    let (mut world, [greedy, worker]) = World::with_clients(&[0]);
    let reserved = world.out(&worker, 1, task(1), &[0]);
    world.find_tasks(&greedy, ReadMode::Inp);
    world.pass(RESERVATION);
    for take in [
        worker.take(&reserved, 1),
        greedy.put(&unwritten(0), 1, None),
    ] {
        world.receive_decision(&take);
    }
    world.out(&worker, 2, task(2), &[0]);
    world.find_tasks(&greedy, ReadMode::Inp);
    let seen = world.find_tasks(&worker, ReadMode::Inp);
    assert!(!seen[0].status.is_reserved, "the penalty continues");
}

/// A client cannot keep an entry reserved by changing its session.
#[test]
fn reservation_h4_reservation_is_not_renewed_by_another_session_of_the_key() {
    let (mut world, [greedy, worker]) = World::with_clients(&[0]);
    world.out(&worker, 1, task(1), &[0]);
    world.find_tasks(&greedy, ReadMode::Inp);
    let sees_it_reserved = |world: &mut World| {
        let seen = world.find_tasks(&worker, ReadMode::Inp);
        seen[0].status.is_reserved
    };
    assert!(sees_it_reserved(&mut world));
    world.pass(RESERVATION);
    for session in [50, 51] {
        let greedy = world.session(1, session);
        world.find_tasks(&greedy, ReadMode::Inp);
    }
    assert!(!sees_it_reserved(&mut world), "it is the other's turn");
}

/// A client that ignored an offer comes after all others. Otherwise it would delay them by one
/// reservation each time.
#[test]
fn reservation_b4_client_that_ignores_an_offer_comes_last() {
    let (mut world, [writer, idle, worker]) = World::with_clients(&[0]);
    world.send(&idle, 0, read(any("task"), ReadMode::In));
    world.out(&writer, 0, task(0), &[0]);
    world.pass(RESERVATION);
    world.send(&worker, 0, read(any("task"), ReadMode::In));
    let before = world.pushes(&idle);
    world.out_tasks(&writer, 1..=10, &[0]);
    world.pass_ms(100);
    assert_eq!(world.pushes(&worker), 10);
    assert_eq!(world.pushes(&idle), before);
}

#[test]
fn reservation_r43d_covers_all_versions_of_the_reply() {
    for (mode, reserved) in [(ReadMode::Inp, 1), (ReadMode::ReserveNow, 3)] {
        let (mut world, [worker, other]) = World::with_clients(&[0]);
        world.out_tasks(&other, 0..3, &[0]);
        world.find_tasks(&worker, mode);
        let seen = world.find_tasks(&other, ReadMode::Inp);
        let count = seen
            .iter()
            .filter(|candidate| candidate.status.is_reserved)
            .count();
        assert_eq!(count, reserved, "{mode:?}");
    }
}

/// Further versions go to other waiters at once.
#[test]
fn reservation_r43d_waiter_is_offered_no_more_than_it_wants() {
    let (mut world, [worker, writer]) = World::with_clients(&[0]);
    let ClientBody::Read(mut two) = read(any("task"), ReadMode::Reserve) else {
        panic!("it is a read");
    };
    two.candidates = 2;
    world.send(&worker, 0, ClientBody::Read(two));
    world.out_tasks(&writer, 0..5, &[0]);
    world.pass(RESERVATION);
    assert_eq!(world.pushes(&worker), 2);
}

#[test]
fn reservation_r43d_waiter_is_told_if_its_last_offer_is_gone_before_it_leaves() {
    let (mut world, [worker, writer]) = World::with_clients(&[0]);
    let ClientBody::Read(mut one) = read(any("task"), ReadMode::Reserve) else {
        panic!("it is a read");
    };
    one.candidates = 1;
    let waiter = world.send(&worker, 0, ClientBody::Read(one));
    // The next round of notifications follows this one after a pause.
    world.send(&writer, 0, read(any("other"), ReadMode::Rd));
    world.out(&writer, 1, Tuple(vec!["other".into(), 1u64.into()]), &[0]);
    let gone = world.out(&writer, 2, task(2), &[0]);
    world.receive_decision(&writer.take(&gone, 1));
    world.pass(RESERVATION);
    assert_eq!(world.answer(0, &worker, waiter), Some(ReplyBody::NewEvents));
}

#[test]
fn reservation_r44_offer_passes_on_when_its_in_is_cancelled() {
    let (mut world, [writer, first, second]) = World::with_clients(&[0]);
    let waiter = world.send(&first, 0, read(any("task"), ReadMode::In));
    world.out(&writer, 1, task(1), &[0]);
    world.send(&second, 0, read(any("task"), ReadMode::In));
    assert_eq!((world.pushes(&first), world.pushes(&second)), (1, 0));
    world.send(&first, 0, ClientBody::Cancel { waiter });
    world.pass_ms(1);
    assert_eq!(world.pushes(&second), 1);
}

#[test]
fn reservation_b4_cancellation_does_not_excuse_an_ignored_offer() {
    let (mut world, [writer, idle, worker]) = World::with_clients(&[0]);
    let waiter = world.send(&idle, 0, read(any("task"), ReadMode::In));
    world.out(&writer, 0, task(0), &[0]);
    world.send(&worker, 0, read(any("task"), ReadMode::In));
    world.send(&idle, 0, ClientBody::Cancel { waiter });
    world.pass_ms(1);
    world.send(&idle, 0, read(any("task"), ReadMode::In));
    let before = world.pushes(&idle);
    world.out_tasks(&writer, 1..=10, &[0]);
    world.pass_ms(100);
    assert_eq!(world.pushes(&idle), before);
}

#[test]
fn reservation_r44_one_late_take_does_not_stretch_the_offers_of_others() {
    let (mut world, [late, first, second]) = World::with_clients(&[0]);
    let own = world.out(&late, 0, task(0), &[0]);
    world.find_tasks(&late, ReadMode::ReserveNow);
    world.pass_ms(30_000);
    let take = late.take(&own, 1);
    world.ask_vote(&late, 0, &take);
    world.receive_decision(&take);
    for waiter in [&first, &second] {
        world.send(waiter, 0, read(any("task"), ReadMode::In));
    }
    world.out(&late, 1, task(1), &[0]);
    world.pass(RESERVATION);
    world.pass_ms(10);
    assert_eq!((world.pushes(&first), world.pushes(&second)), (1, 1));
}

#[test]
fn offers_r44_to_waiters_with_four_takes_come_in_runs_of_four() {
    let (mut world, [writer, first, second]) = World::with_clients(&[0]);
    let mut request = read(any("task"), ReadMode::In);
    if let ClientBody::Read(read) = &mut request {
        read.candidates = 16;
    }
    world.send(&first, 0, request.clone());
    world.send(&second, 0, request);
    for run in 0..16 {
        world.out_tasks(&writer, 4 * run..4 * run + 4, &[0]);
        world.pass_ms(2);
        assert_eq!(world.pushes(&first) % 4, 0);
    }
    let pushes = [&first, &second].map(|waiter| world.pushes(waiter));
    assert!(
        pushes[0] + pushes[1] == 64 && !pushes.contains(&0),
        "{pushes:?}"
    );
}
