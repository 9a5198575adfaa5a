//! Schedules for back pressure and for wait queues. `tests/cost/overload.rs` has
//! longer ones.

use bts_core::client::{Handle, Op, Outcome};
use bts_core::ids::ReplicaId;
use bts_core::key;

use super::Schedule;
use crate::kit::node::{Node, replica};
use crate::sim::cluster::{Cluster, compare_and_swap, create, space};
use crate::sim::setup::Setup;

pub(super) const ALL: &[Schedule] = schedules![
    r74_takes_wait_for_the_window,
    r74_different_windows_do_not_block_each_other,
    r74_backlog_causes_no_recovery,
    r811_release_wakes_the_oldest_waiter,
    r811_frozen_waiter_leaves_the_wait_queue
];

fn with_window_of_one() -> Cluster {
    let mut setup = Setup::fault_free(4, 1);
    setup.limits.window = 1;
    Cluster::of(setup, &[])
}

/// The second request gets no vote until the first is decided, and then needs no repetition.
fn r74_takes_wait_for_the_window() {
    let mut c = with_window_of_one();
    let client = c.client();
    let votes = c.world.hold(|envelope| envelope.is("votes"));
    let [first, second] = ["a", "b"].map(|name| c.start(client, create(name)));
    c.run_ms(10);
    assert!(!c.is_open(first) && c.is_open(second));
    c.world.release(votes);
    c.run_ms(10);
    assert!(!c.is_open(second));
}

/// Two sessions of one client key reach the two halves of the replicas in different orders.
fn r74_different_windows_do_not_block_each_other() {
    let mut c = with_window_of_one();
    let a = c.client();
    let b = c.sibling(a);
    let late = c.world.hold(move |envelope| {
        let is_upper = envelope.to == replica(2) || envelope.to == replica(3);
        envelope.is("take") && (envelope.from == Node::Client(a)) == is_upper
    });
    let writes = [c.start(a, create("a")), c.start(b, create("b"))];
    c.run_ms(2);
    c.world.release(late);
    c.run_ms(20);
    assert!(writes.iter().all(|write| !c.is_open(*write)));
}

/// The replicas are so slow that the votes wait in their queues for longer than the ballot timeout.
fn r74_backlog_causes_no_recovery() {
    let mut c = Cluster::new(4, 1, &[]);
    let client = c.client();
    let votes = c.world.hold(|envelope| envelope.is("votes"));
    for number in 0..12 {
        c.start(client, create(&format!("key {number}")));
        c.run_ms(3);
    }
    let promises = c.record(|envelope| envelope.is("promise").then_some(()));
    (0..4).for_each(|number| c.world.limit_cpu(ReplicaId(number), 40));
    c.world.release(votes);
    c.run_ms(2_000);
    assert_eq!(promises.lock().expect("one thread").len(), 0);
}

/// Creates a key that is held, and lets these clients wait for it, one after the other. The first
/// client holds the key, and releases it at the end. Returns the operations of the waiters.
fn fill_wait_queue(c: &mut Cluster, holder: usize, waiters: &[usize]) -> Vec<Handle> {
    let (id, held) = (key::id(&space(), "lock", 0), Some(true.into()));
    let op = compare_and_swap(id.clone(), key::UNWRITTEN, key::tuple("lock", held));
    let write = c.start(holder, op);
    let Outcome::Replaced(hash) = c.finish(write) else {
        panic!("nobody competes");
    };
    let wait = |client: &usize| {
        c.run_ms(10);
        let op = Op::Turn {
            id: id.clone(),
            keys: 1,
            template: key::tuple("lock", None).into(),
            since_us: c.world.now_us(),
        };
        c.start(*client, op)
    };
    let turns = waiters.iter().map(wait).collect();
    c.run_ms(10);
    let release = compare_and_swap(id.next(), hash, key::tuple("lock", None));
    c.start(holder, release);
    turns
}

/// The order holds among client keys, and among the sessions of one. A newcomer does not get the
/// reserved version.
fn r811_release_wakes_the_oldest_waiter() {
    let mut c = Cluster::new(4, 1, &[]);
    let [holder, a, b, d] = c.clients();
    let sibling = c.sibling(d);
    let turns = fill_wait_queue(&mut c, holder, &[d, b, sibling, a]);
    c.run_ms(10);
    let newcomer = Op::Turn {
        id: key::id(&space(), "lock", 0),
        keys: 1,
        template: key::template("lock"),
        since_us: c.world.now_us(),
    };
    let newcomer = c.start(holder, newcomer);
    // Nobody takes the version, so the offers move on.
    for (served, pause_ms) in [(1, 10), (2, 120), (4, 200)] {
        c.run_ms(pause_ms);
        let ended = turns.iter().map(|turn| !c.is_open(*turn));
        assert!(ended.eq((0..4).map(|place| place < served)), "{served}");
        assert!(c.is_open(newcomer));
    }
    c.check_history();
}

/// A frozen waiter delays the wait queue only once.
fn r811_frozen_waiter_leaves_the_wait_queue() {
    let mut c = Cluster::new(4, 1, &[]);
    let [holder, frozen, next, last] = c.clients();
    let turns = fill_wait_queue(&mut c, holder, &[frozen, next, last]);
    c.world.pause(Node::Client(frozen), 10_000_000);
    let Outcome::Current(offered) = c.finish(turns[1]) else {
        panic!("the offer moves on");
    };
    let write = compare_and_swap(offered.id, offered.hash, key::tuple("lock", None));
    c.start(next, write);
    c.run_ms(20);
    assert!(!c.is_open(turns[2]));
}
