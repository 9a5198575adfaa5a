//! Schedules with keys, expiry and watches that random runs rarely produce.

use bts_core::client::{Op, Outcome};
use bts_core::content::{Attributes, NewTuple};
use bts_core::ids::{ReplicaId, VersionId};
use bts_core::key;

use super::Schedule;
use crate::kit::constants::RESTART_US;
use crate::kit::node::{Envelope, Node, replica};
use crate::sim::cluster::{Cluster, compare_and_swap, expiring, out, read, space, template, tuple};

pub(super) const ALL: &[Schedule] = schedules![
    r82_index_too_early,
    r83_get_before_the_decision,
    r84_restarted_replica_joins,
    r84_too_few_to_agree,
    r84_restart_after_expired,
    r86_slow_consumer,
    r86_shortened_log,
    r87_late_replica,
    r87_lease_returns
];

/// Long enough for several repetitions of `Expired`.
const TTL_MS: u64 = 4_000;

/// A write to index 1 of a log waits until index 0 is written.
fn r82_index_too_early() {
    let mut c = Cluster::new(4, 1, &[]);
    let client = c.client();
    let append = |index| write(key::log_id(&space(), "a", index));
    let second = c.start(client, append(1));
    c.run_ms(500);
    assert!(c.is_open(second));
    c.start(client, append(0));
    assert!(matches!(c.finish(second), Outcome::Replaced(_)));
    c.run_ms(50);
    c.check_history();
}

/// The writer knows that it has won, but no replica does. A later read must return the new version.
fn r83_get_before_the_decision() {
    let mut c = Cluster::new(4, 1, &[]);
    let (client, id) = (c.client(), key::id(&space(), "a", 0));
    let votes = c.world.hold(|envelope| envelope.is("votes"));
    let write = c.start(client, write(id.clone()));
    assert!(matches!(c.finish(write), Outcome::Replaced(_)));
    let get = c.start(client, Op::Get { id });
    c.run_ms(10);
    c.world.release(votes);
    c.finish(get);
    c.run_ms(50);
    c.check_history();
}

/// s3 is mute, and a restart makes s2 begin the TTL again. s2 must still vote with the other two,
/// so that the tuple expires in time.
fn r84_restarted_replica_joins() {
    let (mut c, client) = expiring_tuple();
    c.world.crash_for(ReplicaId(2), RESTART_US);
    c.run_ms(TTL_MS / 2);
    assert_eq!(c.rdp(client, template("*")), None);
}

/// Only s0 hears from a peer that the tuple has expired. s0 must not vote, because a contested
/// entry would block reads.
fn r84_too_few_to_agree() {
    let (mut c, client) = expiring_tuple();
    let lost = c.world.lose(|envelope| {
        envelope.is("expired") && (envelope.from, envelope.to) != (replica(1), replica(0))
    });
    c.run_ms(TTL_MS / 2);
    assert!(c.rdp(client, template("*")).is_some());
    c.world.discard(lost);
    c.run_ms(1_000);
    assert_eq!(
        c.rdp(client, template("*")),
        None,
        "replicas repeat Expired"
    );
}

/// Only s0 hears enough peers report the expiry, and votes. Then s1 and s2 restart. They must not
/// begin the TTL again, because the vote blocks reads.
fn r84_restart_after_expired() {
    let (mut c, client) = expiring_tuple();
    let lost = c
        .world
        .lose(|envelope| envelope.is("expired") && envelope.to != replica(0));
    c.run_ms(TTL_MS);
    (1..=2).for_each(|number| c.world.crash_for(ReplicaId(number), RESTART_US));
    c.world.discard(lost);
    let read = c.start(client, read(template("*"), false));
    c.run_ms(TTL_MS - 100);
    assert_eq!(c.world.outcome(read), Some(&Outcome::None));
}

/// The watch pauses while the application consumes nothing, and then delivers the rest.
fn r86_slow_consumer() {
    let mut c = Cluster::new(1, 0, &[]);
    let client = c.client();
    watch(&mut c, client, 10);
    c.world.watch(client).consumes_us = 5_000_000;
    (0..300).for_each(|_| _ = c.out(client, tuple("new")));
    c.run_ms(100);
    assert!(c.world.watch(client).delivered.len() < 300, "no pause");
    c.check_history();
}

/// A replica deletes the records of taken tuples and restarts, before a watch has read them. The
/// watch must report `Missed`.
fn r86_shortened_log() {
    let mut c = Cluster::new(1, 0, &[]);
    let client = c.client();
    watch(&mut c, client, 10);
    let lost = c.world.lose(|envelope| envelope.is("watch"));
    // Each restart deletes a random part of the obsolete records.
    for _ in 0..8 {
        c.out(client, tuple("new"));
        c.take(client, template("*"));
        c.run_ms(100);
        c.world.crash_for(ReplicaId(0), RESTART_US);
    }
    c.world.discard(lost);
    c.check_history();
    assert!(c.world.watch(client).missed_us.is_some());
}

/// s0, s1 and s3 store a tuple that is taken at once. s3 does not report the tuple, and s1 answers
/// the watch only afterwards. One report and one gap must make the watch report `Missed`.
fn r87_late_replica() {
    let mut c = Cluster::new(4, 1, &[]);
    let [watcher, writer] = c.clients();
    let to = move |number| {
        move |envelope: &Envelope| envelope.is("watch") && envelope.to == replica(number)
    };
    let late = c.world.hold(to(1));
    watch(&mut c, watcher, 200);
    c.world.lose(to(3));
    c.world
        .lose(move |envelope| envelope.to == replica(2) && envelope.from != Node::Client(watcher));
    c.out(writer, tuple("new"));
    c.take(writer, template("*"));
    c.world.release(late);
    c.check_history();
    assert!(c.world.watch(watcher).missed_us.is_some());
}

/// A holder swaps its tuple for another one, and back to exactly the first. The watch has reported
/// that one as taken, so it must not stay silent.
fn r87_lease_returns() {
    let mut c = Cluster::new(4, 1, &[]);
    let [watcher, holder] = c.clients();
    let key = c.world.clients[holder].identity.key;
    let held = |word| {
        let mut new = expiring(tuple(word), TTL_MS, 0);
        new.attributes.get_or_insert_default().take = Some(vec![key]);
        new
    };
    watch(&mut c, watcher, 200);
    c.start(holder, out(held("first")));
    for word in ["second", "first"] {
        c.run_ms(200);
        let current = c.rdp(holder, template("*")).expect("it is held");
        let swap = compare_and_swap(current.id, current.hash, held(word));
        c.start(holder, swap);
    }
    c.run_ms(200);
    assert!(c.world.watch(watcher).missed_us.is_some());
    // The checker of histories knows `CompareAndSwap` only for keys.
    c.world.end_watches();
    c.assert_no_violation();
}

/// Returns the first write of a key with the name `a`.
fn write(id: VersionId) -> Op {
    let new = NewTuple {
        tuple: key::tuple("a", Some(true.into())),
        attributes: Some(Attributes::PERMANENT),
    };
    compare_and_swap(id, key::UNWRITTEN, new)
}

/// Returns a cluster in which s3 is mute, and a client. The client has written a tuple, whose TTL
/// is nearly over.
fn expiring_tuple() -> (Cluster, usize) {
    let mut c = Cluster::new(4, 1, &[3]);
    let client = c.client();
    c.start(client, out(expiring(tuple("lease"), TTL_MS, 0)));
    c.run_ms(TTL_MS - 200);
    (c, client)
}

/// Begins to watch everything, and lets some time pass.
fn watch(c: &mut Cluster, client: usize, pass_ms: u64) {
    let watch = Op::Watch {
        space: space(),
        template: template("*"),
        with_existing: true,
        with_taken: true,
    };
    c.start(client, watch);
    c.run_ms(pass_ms);
}
