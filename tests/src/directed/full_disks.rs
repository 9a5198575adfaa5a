//! Tuples and swaps for which only some replicas had room (R-3.3, R-4.2f, R-7.5).

use bts_core::ids::ReplicaId;
use bts_core::replica::{DiskState, Input};

use super::Schedule;
use crate::kit::node::{Message, replica};
use crate::sim::cluster::{Cluster, list, out, template, tuple};
use crate::sim::setup::Setup;

pub(super) const ALL: &[Schedule] = schedules![
    tuple_of_two_replicas_is_taken,
    tuple_of_one_replica_is_taken_beside_a_crash,
    swap_without_room_hides_no_tuple,
    full_replicas_confirm_no_taken_tuple
];

fn set_disks(c: &mut Cluster, replicas: &[u16], disk: fn(String) -> DiskState) {
    for number in replicas {
        let input = Input::Disk(disk("full".into()));
        c.world.drive_replica(ReplicaId(*number), input);
    }
}

fn tuple_of_two_replicas_is_taken() {
    take_partial_tuple(Cluster::of(Setup::fault_free(4, 1), &[]), &[2, 3]);
}

fn tuple_of_one_replica_is_taken_beside_a_crash() {
    let mut c = Cluster::of(Setup::fault_free(4, 1), &[]);
    c.isolate(3);
    take_partial_tuple(c, &[1, 2]);
}

/// Without the take, no `inp` could return None either.
fn take_partial_tuple(mut c: Cluster, low: &[u16]) {
    let [writer, taker] = c.clients();
    set_disks(&mut c, low, DiskState::Low);
    let writing = c.start(writer, out(tuple("x 1")));
    c.run_ms(500);
    assert!(c.is_open(writing));
    assert!(c.inp(taker, template("x *")).is_some());
    assert_eq!(c.inp(taker, template("x *")), None);
    c.finish(writing);
    c.check_history();
}

/// Only s0 has room for a replacement, so all replicas promise ballot after ballot in vain.
fn swap_without_room_hides_no_tuple() {
    let mut c = Cluster::of(Setup::fault_free(4, 1), &[]);
    let [swapper, taker] = c.clients();
    c.out(swapper, tuple("x 1"));
    c.run_ms(100);
    set_disks(&mut c, &[1, 2, 3], DiskState::Low);
    let swapping = c.start_swap(swapper, template("x *"), tuple("longer 1"));
    c.run_ms(3_000);
    assert!(c.is_open(swapping));
    let listing = c.start(taker, list(template("x *"), None));
    c.finish(listing);
    assert!(c.inp(taker, template("x *")).is_some());
    c.finish(swapping);
    c.check_history();
}

/// s3 has missed a take, and still lists the tuple. s1 and s2 can store nothing, but must say that
/// the tuple was removed.
fn full_replicas_confirm_no_taken_tuple() {
    let mut c = Cluster::of(Setup::fault_free(4, 1), &[]);
    let [writer, reader] = c.clients();
    c.out(writer, tuple("x 1"));
    c.run_ms(100);
    let is_of_peer = |message: &Message| matches!(message, Message::Peer(_));
    c.world
        .lose(move |f| f.to == replica(3) && (f.is("take") || is_of_peer(&f.message)));
    assert!(c.inp(writer, template("x *")).is_some());
    c.run_ms(100);
    c.isolate(0);
    set_disks(&mut c, &[1, 2], DiskState::Full);
    let listing = c.start(reader, list(template("x *"), None));
    c.finish(listing);
    c.check_history();
}
