//! Checks that more load never means less throughput. The inputs of these replicas take time
//! (`sim/environment/cpu.rs`).

use std::assert_matches;
use std::sync::{Arc, Mutex};

use bts_core::client::{KeyVersion, Op, Outcome};
use bts_core::consensus::certificate::VoteKind;
use bts_core::content::{Attributes, NewTuple};
use bts_core::ids::ReplicaId;
use bts_core::key;
use bts_core::message::PeerMessage;
use bts_core::time::Span;
use bts_tests::kit::node::{Message, Node, replica};
use bts_tests::sim::cluster::{
    Cluster, compare_and_swap, create, expiring, out, read, space, swap, take, template, tuple,
};
use bts_tests::sim::setup::Setup;

/// A time of writing that the clocks of the replicas have not reached.
const FUTURE_MS: u64 = u64::MAX / 4000;

/// Returns the setup of a cluster with the timeouts of the server and of the client library.
fn setup(replicas: u16, faults: usize) -> Setup {
    Setup {
        encoded_per_mille: 0,
        ballot_timeout: Span::from_millis(200),
        reservation: Span::from_millis(50),
        resend: Span::from_millis(250),
        ..Setup::fault_free(replicas, faults)
    }
}

fn limit_cpus(c: &mut Cluster, per_mille: [u64; 4]) {
    for (number, per_mille) in (0..).zip(per_mille) {
        c.world.limit_cpu(ReplicaId(number), per_mille);
    }
}

/// Records the kind of each vote that replica 0 sends to replica 1.
fn record_votes(c: &mut Cluster) -> Arc<Mutex<Vec<Vec<VoteKind>>>> {
    c.record(|sent| match &sent.message {
        Message::Peer(PeerMessage::Votes(batch))
            if (sent.from, sent.to) == (replica(0), replica(1)) =>
        {
            Some(batch.votes.iter().map(|(kind, _)| *kind).collect())
        }
        _ => None,
    })
}

/// Lets workers swap their own tuples in loops for this time. Returns the number of swaps, and of
/// commit votes by one replica.
fn swap_in_loops(per_mille: [u64; 4], workers: usize, span_ms: u64) -> (usize, usize) {
    let mut c = Cluster::of(setup(4, 1), &[]);
    let clients: [usize; 4] = c.clients();
    let words = |worker: usize| format!("count {worker}");
    for worker in 0..workers {
        c.out(clients[worker % 4], tuple(&words(worker)));
    }
    limit_cpus(&mut c, per_mille);
    let votes = record_votes(&mut c);
    let start = |c: &mut Cluster, worker: usize| {
        let op = swap(template(&words(worker)), false, tuple(&words(worker)));
        c.start(clients[worker % 4], op)
    };
    let mut running: Vec<_> = (0..workers).map(|worker| start(&mut c, worker)).collect();
    let mut done = 0;
    for _ in 0..span_ms {
        c.run_ms(1);
        for (worker, handle) in running.iter_mut().enumerate() {
            if !c.is_open(*handle) {
                (*handle, done) = (start(&mut c, worker), done + 1);
            }
        }
    }
    let votes = votes.lock().expect("one thread").concat();
    let commits = votes.iter().filter(|kind| **kind == VoteKind::Commit);
    (done, commits.count())
}

/// All requests queue up at the slowest replica, however small its handicap is. That must not cause
/// commit votes.
#[test]
fn overload_r74_stays_on_the_fast_path() {
    let speeds = [1000, 1000, 950, 850];
    let (few, _) = swap_in_loops(speeds, 8, 200);
    let (many, commits) = swap_in_loops(speeds, 192, 400);
    println!(
        "{few} swaps in 0.2 s by 8 workers, {many} in 0.4 s by 192, with {commits} commit votes"
    );
    assert!(many >= 2 * few && commits * 20 <= many);
}

#[test]
fn overload_of_one_replica_does_not_slow_down_the_others() {
    let (healthy, _) = swap_in_loops([500; 4], 32, 800);
    let (with_slow, _) = swap_in_loops([500, 500, 500, 50], 32, 800);
    println!("{healthy} swaps, and {with_slow} with a slow replica");
    assert!(2 * with_slow >= healthy);
}

/// Lets one client run this many operations on slow replicas, some at a time. The space has a tuple
/// for each. Returns the time in milliseconds, and the number of requests to one replica.
fn burst(calls: usize, at_once: usize, op: fn(usize) -> Op) -> (u64, usize) {
    let mut c = Cluster::of(setup(4, 1), &[]);
    let client = c.client();
    for number in 0..calls {
        c.start(client, out(tuple(&format!("t {number}"))));
    }
    c.run_until("all are written", |world| {
        world.unfinished().next().is_none()
    });
    c.rdp(client, template("t 0"));
    limit_cpus(&mut c, [50; 4]);
    let requests = c.record(move |sent| {
        (sent.from == Node::Client(client) && sent.to == replica(0)).then_some(())
    });
    let (began_us, mut next, mut running) = (c.world.now_us(), 0, Vec::new());
    while next < calls || !running.is_empty() {
        while next < calls && running.len() < at_once {
            running.push(c.start(client, op(next)));
            next += 1;
        }
        c.run_ms(5);
        for ended in running
            .extract_if(.., |handle| !c.is_open(*handle))
            .collect::<Vec<_>>()
        {
            assert_matches!(c.finish(ended), Outcome::Found(_) | Outcome::Taken(_));
        }
    }
    let requests = requests.lock().expect("one thread").len();
    ((c.world.now_us() - began_us) / 1000, requests)
}

/// Asserts that a burst is about as fast as 64 operations at a time, and causes few more requests.
fn assert_burst_is_harmless(calls: usize, op: fn(usize) -> Op) {
    let (paced, at_once) = (burst(calls, 64, op), burst(calls, calls, op));
    println!("(ms, requests): {paced:?} with 64 at a time, {at_once:?} all at once");
    assert!(4 * at_once.0 <= 5 * paced.0 && 4 * at_once.1 <= 5 * paced.1);
}

#[test]
fn overload_r74_by_a_burst_of_reads_causes_no_further_work() {
    assert_burst_is_harmless(2_000, |number| {
        read(template(&format!("t {number}")), false)
    });
}

#[test]
fn overload_r74_by_a_burst_of_takes_causes_no_further_work() {
    assert_burst_is_harmless(800, |_| take(template("t *"), false));
}

/// The last reads find mostly versions that the client has in its stock.
#[test]
fn overload_r43c_by_a_burst_of_blocking_takes_causes_no_further_work() {
    assert_burst_is_harmless(1_500, |_| take(template("t *"), true));
}

fn get(c: &mut Cluster, client: usize, name: &str) -> KeyVersion {
    let id = key::id(&space(), name, 0);
    let handle = c.start(client, Op::Get { id });
    match c.finish(handle) {
        Outcome::Current(current) => current,
        other => panic!("a get ended with {other:?}"),
    }
}

/// Reads and writes a key. Returns how long that took, in milliseconds.
fn set(c: &mut Cluster, client: usize, name: &str, ttl_ms: u64) -> u64 {
    let (began_us, old) = (c.world.now_us(), get(c, client, name));
    let new = expiring(key::tuple(name, Some(true.into())), ttl_ms, FUTURE_MS);
    let handle = c.start(client, compare_and_swap(old.id, old.hash, new));
    assert_matches!(c.finish(handle), Outcome::Replaced(_));
    (c.world.now_us() - began_us) / 1000
}

/// Two slow replicas cannot keep up with the expiries that the fast ones announce.
#[test]
fn overload_by_expiries_delays_neither_requests_nor_the_end_of_a_lease() {
    const TUPLES: usize = 2_000;
    let mut c = Cluster::of(setup(4, 1), &[]);
    let [author, other] = c.clients();
    for number in 0..TUPLES {
        let new = expiring(tuple(&format!("t {number}")), 3_000, FUTURE_MS);
        c.start(author, out(new));
    }
    c.run_ms(2_500);
    limit_cpus(&mut c, [1000, 1000, 30, 30]);
    set(&mut c, author, "lease", 3_000);
    let began_us = c.world.now_us();
    let mut slowest_ms = 0;
    while c.world.now_us() - began_us < 5_500_000 {
        slowest_ms = slowest_ms.max(set(&mut c, other, "key", 600_000));
        c.run_ms(200);
    }
    println!("the slowest write took {slowest_ms} ms");
    assert!(slowest_ms < 1_500);
    assert_eq!(get(&mut c, other, "lease").value(), None);
    assert!(
        c.rdp(other, template("t *")).is_some(),
        "the overload lasts"
    );
    limit_cpus(&mut c, [1000; 4]);
    c.run_ms(5_000);
    assert_eq!(c.rdp(other, template("t *")), None);
}

/// Each take needs a recovery, whose messages take longer than its timeout.
#[test]
fn overload_by_contested_takes_ends() {
    const TUPLES: usize = 50;
    let took_ms = |per_mille: [u64; 4]| {
        let mut c = Cluster::of(setup(4, 1), &[]);
        let [a, b] = c.clients();
        let keys = (0..TUPLES).map(|number| format!("key {number}"));
        // Each half of the replicas hears one client first.
        let late = c.world.hold(move |sent| {
            let is_upper = sent.to == replica(2) || sent.to == replica(3);
            sent.is("take") && (sent.from == Node::Client(a)) == is_upper
        });
        limit_cpus(&mut c, per_mille);
        let began_us = c.world.now_us();
        for name in keys {
            for client in [a, b] {
                c.start(client, create(&name));
            }
        }
        c.run_ms(2);
        c.world.release(late);
        c.run_until("all are decided", |world| {
            world.unfinished().next().is_none()
        });
        (c.world.now_us() - began_us) / 1000
    };
    let (fast, slow, mixed) = (
        took_ms([1000; 4]),
        took_ms([20; 4]),
        took_ms([1000, 1000, 20, 20]),
    );
    println!(
        "{fast} ms, at a fiftieth of the speed {slow} ms, and with two fast replicas {mixed} ms"
    );
    assert!(slow.max(mixed) <= 3 * 50 * fast);
}

/// With `f` replicas down, each decision needs every vote of the others.
#[test]
fn overload_is_not_caused_by_lost_votes() {
    let took_ms = |lose_per_mille| {
        let mut setup = setup(7, 2);
        setup.conditions.delay_us = (5_000, 5_000);
        let mut c = Cluster::of(setup, &[]);
        let client = c.client();
        (5..7).for_each(|number| c.world.crash_replica(ReplicaId(number)));
        c.run_ms(1_000);
        c.world.network.conditions.lose_per_mille = lose_per_mille;
        let began_us = c.world.now_us();
        for index in 0..100 {
            let id = key::log_id(&space(), "log", index);
            let mut new = NewTuple::from(key::tuple("log", Some(index.into())));
            new.attributes = Some(Attributes::PERMANENT);
            let handle = c.start(client, compare_and_swap(id, key::UNWRITTEN, new));
            assert_matches!(c.finish(handle), Outcome::Replaced(_));
        }
        (c.world.now_us() - began_us) / 1000
    };
    let (reliable, lossy) = (took_ms(0), took_ms(20));
    println!("100 appends take {reliable} ms, and {lossy} ms if 2 % of the messages are lost");
    assert!(lossy <= 5 * reliable);
}

/// Without a replica, no swap gets `F` votes. That is no sign of competition, so the client still
/// knows the next version.
#[test]
fn overload_is_not_caused_by_reads_while_a_replica_is_down() {
    let mut c = Cluster::of(setup(4, 1), &[]);
    let client = c.client();
    c.out(client, tuple("count"));
    c.world.crash_replica(ReplicaId(3));
    c.run_ms(1_000);
    let reads = c.record(|sent| (sent.is("read") && sent.to == replica(0)).then_some(()));
    for _ in 0..10 {
        assert!(c.swapp(client, template("count"), tuple("count")).is_some());
    }
    assert_eq!(reads.lock().expect("one thread").len(), 1);
}
