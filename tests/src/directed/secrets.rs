//! Clients that use a space with entries that they may not read (mark G).

use bts_core::client::{Op, Outcome, TakeCallback};
use bts_core::codec;
use bts_core::content::{Attributes, NewTuple};
use bts_core::ids::ReplicaId;

use super::Schedule;
use crate::kit::node::{Message, Node, replica};
use crate::sim::cluster::{Cluster, list, read, space, take, template, tuple};
use crate::sim::setup::public;
use crate::sim::world::World;

pub(super) const ALL: &[Schedule] = schedules![
    g1_secret_swap_does_not_block_clients_without_rights,
    g1_restarted_replica_finds_out_that_a_swap_was_decided
];

/// The text that only Alice may read.
const SECRET: &str = "swordfish";
/// Maximum number of messages before Alice crashes. Her swap needs no more.
const MESSAGES: usize = 18;
/// Time limit for an operation of Bob, in milliseconds.
const TIMEOUT_MS: u64 = 1_000;

/// Returns a swap of `old 1` for an entry that only its client may read.
fn secret_swap(c: &Cluster, alice: usize) -> Op {
    let replacement = NewTuple {
        tuple: tuple(SECRET),
        attributes: Some(Attributes {
            read: Some(vec![public(&c.world.setup.client_key(alice))]),
            ..Attributes::default()
        }),
    };
    Op::Take {
        space: space(),
        template: template("old *"),
        wait: false,
        with: TakeCallback::Swap(Box::new(move |_| Some(replacement.clone()))),
    }
}

/// G1: Alice swaps a public entry for a secret one, and crashes after any number of messages. Bob
/// may not read the secret. His operations on the public entry must end soon with a correct result,
/// and no reply to him may contain the secret.
fn g1_secret_swap_does_not_block_clients_without_rights() {
    let old = || template("old *");
    let operations: [&dyn Fn() -> Op; 5] = [
        &|| read(old(), false),
        &|| read(old(), true),
        &|| take(old(), false),
        &|| take(old(), true),
        &|| list(old(), None),
    ];
    for (begin, delivered) in operations
        .iter()
        .flat_map(|begin| (0..=MESSAGES).map(move |delivered| (begin, delivered)))
    {
        // One replica is silent, so that Bob depends on all others.
        let mut c = Cluster::new(4, 1, &[3]);
        let [alice, bob, carol] = c.clients();
        let told = c.record(move |f| match &f.message {
            Message::Reply(reply) if f.to == Node::Client(bob) => Some(codec::encode(reply)),
            _ => None,
        });
        c.out(alice, tuple("old 1"));
        c.silence_after(alice, delivered);
        let swap = secret_swap(&c, alice);
        c.start(alice, swap);
        for number in 2..5 {
            c.run_ms(number);
            let (began, handle) = (c.world.now_us(), c.start(bob, begin()));
            let has_ended = |world: &World| world.outcome(handle).is_some();
            if !c.world.run_until(TIMEOUT_MS * 500, has_ended) {
                // `rd` and `in` wait for a match.
                c.out(carol, tuple(&format!("old {number}")));
            }
            let outcome = c.finish(handle);
            let took_ms = (c.world.now_us() - began) / 1000;
            let case = format!("{delivered} messages: {outcome:?} after {took_ms} ms");
            assert!(took_ms <= TIMEOUT_MS, "{case}");
            assert!(!matches!(outcome, Outcome::Refused(_)), "{case}");
        }
        c.check_history();
        for reply in told.lock().expect("one thread").iter() {
            let mut places = reply.windows(SECRET.len());
            assert!(!places.any(|place| place == SECRET.as_bytes()));
        }
    }
}

/// G1: Alice swaps a public entry for a secret one, and s0 loses its power before it knows the
/// decision. In one variant, Alice then takes the secret. When s0 is back, it misses the
/// announcements of the others, and s3 is unreachable. Bob looks for the public entry. Before s0
/// answers, it must find out by itself that the swap was decided.
fn g1_restarted_replica_finds_out_that_a_swap_was_decided() {
    for is_taken in [false, true] {
        let mut c = Cluster::new(4, 1, &[]);
        let [alice, bob] = c.clients();
        c.out(alice, tuple("old 1"));
        let swap = secret_swap(&c, alice);
        let swap = c.start(alice, swap);
        c.finish(swap);
        c.world.cut_power(ReplicaId(0));
        if is_taken {
            assert!(c.inp(alice, template(SECRET)).is_some());
        }
        // Later requests tell the replicas that Alice knows what she won, so that they
        // garbage-collect the decision.
        c.out(alice, tuple("new 1"));
        c.run_ms(20_000);
        c.isolate(3);
        let lost = c.world.lose(|f| f.is("applied") && f.to == replica(0));
        c.world.restart_replica(ReplicaId(0));
        c.run_ms(30);
        c.world.discard(lost);
        let began = c.world.now_us();
        assert_eq!(c.rdp(bob, template("old *")), None);
        let took_ms = (c.world.now_us() - began) / 1000;
        assert!(took_ms <= 2 * TIMEOUT_MS, "{took_ms} ms");
    }
}
