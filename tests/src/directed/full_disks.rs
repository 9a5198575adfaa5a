//! Tuples and swaps for which only some replicas had room (R-3.3, R-4.2f, R-7.5).

use bts_core::client::{Op, Outcome};
use bts_core::codec::decode_payload;
use bts_core::content::{Content, EntryPayload};
use bts_core::ids::{ReplicaId, Session};
use bts_core::message::{Candidate, ClientBody, Disclosed, Reply, ReplyBody, VersionStatus};
use bts_core::replica::{DiskState, Input};
use bts_test_signing::forge::{ClientForge, content_hash};

use super::Schedule;
use crate::kit::node::{Envelope, Message, Node, replica};
use crate::sim::cluster::{Cluster, compare_and_swap, list, out, space, template, tuple};
use crate::sim::setup::Setup;

pub(super) const ALL: &[Schedule] = schedules![
    tuple_of_two_replicas_is_taken,
    tuple_of_one_replica_is_taken_beside_a_crash,
    withheld_tuple_is_taken,
    withheld_tuple_is_removed_by_id,
    swap_without_room_hides_no_tuple,
    swap_of_two_among_five_blocks_no_listing,
    competing_swaps_block_no_listing,
    full_replicas_confirm_no_taken_tuple,
    full_replicas_confirm_no_forged_tuple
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

/// Only s3 has room for a tuple, and sends its peers nothing, while s0 is slow.
fn withheld_tuple_is_taken() {
    let mut c = Cluster::of(Setup::fault_free(4, 1), &[]);
    let [writer, taker] = c.clients();
    set_disks(&mut c, &[0, 1, 2], DiskState::Low);
    c.world
        .lose(|f| f.from == replica(3) && matches!(f.message, Message::Peer(_)));
    c.start(writer, out(tuple("x 1")));
    c.run_ms(100);
    c.crash_client(writer);
    c.world
        .hold(move |f| (f.from, f.to) == (replica(0), Node::Client(taker)));
    assert!(c.inp(taker, template("x *")).is_some());
    c.check_history();
}

/// s3 keeps a tuple that the others refuse. A client has it from a listing, and s3 stays silent.
fn withheld_tuple_is_removed_by_id() {
    let mut c = Cluster::of(Setup::fault_free(4, 1), &[3]);
    let [writer, taker] = c.clients();
    set_disks(&mut c, &[0, 1, 2], DiskState::Low);
    c.start(writer, out(tuple("x 1")));
    c.run_ms(100);
    c.crash_client(writer);
    let entry = c.heard(3).into_iter().find_map(|input| match input {
        Input::Client(_, asked) => match asked.body {
            ClientBody::Out { entry } => Some(entry),
            _ => None,
        },
        _ => None,
    });
    let entry = entry.expect("an `out` goes to all replicas");
    let payload: EntryPayload = decode_payload(&entry.payload).expect("the writer is correct");
    let removal = Op::CompareAndSwap {
        id: payload.id,
        hash: content_hash(&c.world.setup.configuration(), &entry),
        replacement: None,
        partial_content: Some(Box::new(Content::Signed(entry))),
    };
    let removal = c.start(taker, removal);
    // The checker of histories knows `CompareAndSwap` only for keys.
    assert!(matches!(c.finish(removal), Outcome::Replaced(_)));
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

/// Two voters keep reads from a quorum of four, but never force a proposer's choice.
fn swap_of_two_among_five_blocks_no_listing() {
    let mut c = Cluster::of(Setup::fault_free(5, 1), &[]);
    let [swapper, reader] = c.clients();
    c.out(swapper, tuple("x 1"));
    c.run_ms(100);
    set_disks(&mut c, &[2, 3, 4], DiskState::Low);
    c.start_swap(swapper, template("x *"), tuple("longer 1"));
    c.run_ms(3_000);
    let listing = c.start(reader, list(template("x *"), None));
    c.finish(listing);
    c.check_history();
}

/// s0 and s1 vote for swaps of different sizes. s2 and s3 accept only the smaller one, so s0 and s1
/// must propose it too. Each entry has other proposers.
fn competing_swaps_block_no_listing() {
    let mut c = Cluster::of(Setup::fault_free(4, 1), &[]);
    let [one, two, reader] = c.clients();
    for _ in 0..16 {
        set_disks(&mut c, &[2, 3], |_| DiskState::Normal);
        c.out(one, tuple("x 1"));
        c.run_ms(100);
        let x = c.rdp(one, template("x *")).expect("it was written");
        set_disks(&mut c, &[2, 3], DiskState::Low);
        let delayed = [(one, 1), (two, 0)].map(|(client, to)| {
            let link = (Node::Client(client), replica(to));
            c.world
                .hold(move |f| f.is("take") && (f.from, f.to) == link)
        });
        for (client, new) in [(one, "longer 1"), (two, "longest 1")] {
            c.start(client, compare_and_swap(x.id.clone(), x.hash, tuple(new)));
        }
        c.run_ms(20);
        for hold in delayed {
            c.world.release(hold);
        }
        let listing = c.start(reader, list(template("x *"), None));
        assert!(matches!(c.finish(listing), Outcome::Listed(part) if part.found.is_empty()));
    }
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

/// s3 lists a tuple that it has signed with its own key, while s0 is slow. s1 and s2 can store
/// nothing, but must say that the tuple is forbidden.
fn full_replicas_confirm_no_forged_tuple() {
    let mut c = Cluster::of(Setup::fault_free(4, 1), &[3]);
    let [reader] = c.clients();
    set_disks(&mut c, &[1, 2], DiskState::Full);
    let setup = &c.world.setup;
    let forger = ClientForge::new(&setup.configuration(), setup.replica_key(3), Session(1));
    let id = forger.id(&space(), 1);
    let entry = forger.entry(id.clone(), tuple("x 1"));
    let hash = forger.content_hash(&entry);
    let forged = Candidate {
        id,
        hash,
        full: Some(Disclosed(Content::Signed(entry))),
        status: VersionStatus {
            contents: vec![hash],
            is_contested: false,
            is_reserved: false,
        },
    };
    let slow = c.world.hold(|f| f.from == replica(0));
    let listing = c.start(reader, list(template("x *"), None));
    c.run_ms(20);
    let asked = c.heard(3).into_iter().find_map(|input| match input {
        Input::Client(_, asked) if asked.body.name().starts_with("list") => Some(asked),
        _ => None,
    });
    let request = asked.expect("a listing asks all replicas").request;
    let body = ReplyBody::Page {
        candidates: vec![forged],
        next: None,
    };
    c.world.send(Envelope {
        from: replica(3),
        to: Node::Client(reader),
        message: Message::Reply(Reply { request, body }),
    });
    c.run_ms(500);
    c.world.release(slow);
    assert!(matches!(c.finish(listing), Outcome::Listed(part) if part.found.is_empty()));
    c.check_history();
}
