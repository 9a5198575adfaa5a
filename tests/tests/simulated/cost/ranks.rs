//! Checks the order and the cost of swaps from a backlog in which all ranks differ, as
//! workers of a queue make them.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use bts_core::client::{Handle, Op, Outcome, TakeCallback};
use bts_core::content::{Attributes, NewTuple};
use bts_core::message::FoundVersion;
use bts_core::rank::Rank;
use bts_core::tuple::Tuple;
use bts_tests::kit::rng::Rng;

use crate::cost::count::Counted;
use crate::cost::{any, is_written, space, tuple};

/// The parameters of a run.
#[derive(Clone, Copy, Debug)]
struct Workers {
    clients: usize,
    /// The number of concurrent swaps of each client.
    slots: usize,
    /// The number of swaps after which the run ends. The backlog is twice as long.
    swaps: u64,
    is_ranked: bool,
    /// With jitter, one round trip to all replicas takes as long as about 1.7 without it.
    has_jitter: bool,
    /// Whether each swap is followed by a compare-and-swap of its replacement, during the next
    /// swap.
    delivers: bool,
}

/// The costs of one swap.
#[derive(Debug)]
struct Costs {
    lost: f64,
    recoveries: f64,
    round_trips: f64,
}

const ONE: Workers = Workers {
    clients: 1,
    slots: 1,
    swaps: 100,
    is_ranked: true,
    has_jitter: false,
    delivers: false,
};

#[test]
fn cost_r47_one_client_swaps_in_order_with_one_round_trip_each() {
    for delivers in [false, true] {
        let (costs, order) = Workers { delivers, ..ONE }.run();
        assert!(order.into_iter().eq(0..ONE.swaps));
        assert!(costs.round_trips <= 1.1, "{costs:?}");
    }
}

#[test]
fn cost_r47_one_client_keeps_the_order_with_many_slots_and_uneven_links() {
    for (slots, round_trips) in [(1, 1.8), (4, 2.1), (40, 6.0)] {
        let has_jitter = true;
        let workers = Workers {
            slots,
            has_jitter,
            ..ONE
        };
        let (costs, order) = workers.run();
        assert!(order.iter().copied().eq(0..order.len() as u64), "{order:?}");
        assert_eq!((costs.lost, costs.recoveries), (0.0, 0.0));
        assert!(costs.round_trips <= round_trips, "{costs:?}");
    }
}

/// Each client loses a few takes at first, until its spread is large enough.
#[test]
fn cost_r47_competing_clients_rarely_collide() {
    for (clients, swaps, lost, slowdown) in [(4, 300, 0.05, 1.15), (64, 640, 0.4, 1.9)] {
        let [ranked, unranked] = [true, false].map(|is_ranked| {
            let has_jitter = true;
            let workers = Workers {
                clients,
                swaps,
                is_ranked,
                has_jitter,
                ..ONE
            };
            workers.run().0
        });
        assert!(
            ranked.lost <= lost && ranked.recoveries <= 0.04,
            "{ranked:?}"
        );
        assert!(ranked.round_trips <= slowdown * unranked.round_trips);
    }
}

/// the replicas offer some of these tuples to the same `in`. Its client passes them on to
/// its idle ones.
#[test]
fn cost_r44_blocked_ins_of_one_client_share_a_burst() {
    let mut cluster = Counted::new(4, 1, 2);
    let blocked: Vec<_> = (0..8)
        .map(|_| cluster.begin(0, claim(&Chosen::default())))
        .collect();
    cluster.per_op(1, |_| {});
    let costs = cluster.per_op(1, |cluster| {
        (0..8).for_each(|number| _ = cluster.begin(1, write(number, true)));
        blocked
            .into_iter()
            .for_each(|handle| _ = cluster.end(handle));
    });
    // Notifications after the first one wait for 1 ms, which is 20 rounds. The next offers would
    // come after 1000 rounds.
    assert!(costs.0[0] <= 25.0, "{costs}");
}

/// The numbers of the tuples that the swaps have chosen, in this order.
type Chosen = Arc<Mutex<Vec<u64>>>;

impl Workers {
    /// Returns the costs, and the numbers of the chosen tuples.
    fn run(self) -> (Costs, Vec<u64>) {
        let (mut cluster, chosen) = (self.filled(), Chosen::default());
        let clients = (0..self.clients).flat_map(|client| vec![client; self.slots]);
        let begin = |client| (client, cluster.begin(client, claim(&chosen)));
        let mut slots: Vec<(usize, Handle)> = clients.map(begin).collect();
        let (mut swaps, mut rounds) = (0, 0);
        while swaps < self.swaps {
            cluster.count_round();
            rounds += 1;
            for (client, handle) in &mut slots {
                let Some(outcome) = cluster.outcome(*handle) else {
                    continue;
                };
                let Outcome::Swapped(old, _) = outcome else {
                    panic!("{outcome:?}");
                };
                swaps += 1;
                if self.delivers {
                    deliver(&mut cluster, *client, old);
                }
                if swaps < self.swaps {
                    *handle = cluster.begin(*client, claim(&chosen));
                }
            }
        }
        let chosen = chosen.lock().expect("not poisoned").clone();
        let distinct = chosen.iter().collect::<BTreeSet<_>>().len();
        let per_swap = |count: usize| count as f64 / swaps as f64;
        let costs = Costs {
            lost: per_swap(chosen.len() - distinct),
            recoveries: per_swap(cluster.recovered.len()),
            round_trips: per_swap(rounds * slots.len()) / 2.0,
        };
        println!("{self:?}: {costs:.3?}");
        (costs, chosen)
    }

    /// Creates a cluster with the backlog, written in a random order, and with the index for the
    /// swaps.
    fn filled(self) -> Counted {
        let mut cluster = Counted::new(4, 1, self.clients);
        let mut numbers: Vec<_> = (0..2 * self.swaps).collect();
        Rng::new(1).shuffle(&mut numbers);
        let begin = |number| cluster.begin(0, write(number, self.is_ranked));
        for handle in numbers.into_iter().map(begin).collect::<Vec<_>>() {
            assert!(is_written(&cluster.end(handle)));
        }
        cluster.run(0, crate::cost::rdp(any()));
        cluster.jitter = self.has_jitter.then(|| Rng::new(2));
        cluster
    }
}

/// Writes a tuple. Its number gives its rank: the first 50 have a tier of their own, with higher
/// places.
fn write(number: u64, is_ranked: bool) -> Op {
    let rank = match number {
        0..50 => Rank {
            tier: 2,
            place: 1_000_000 + number,
        },
        _ => Rank {
            tier: 3,
            place: number,
        },
    };
    let attributes = is_ranked.then(|| Attributes {
        rank: Some(rank),
        ..Attributes::default()
    });
    let (space, tuple) = (space(), tuple(number));
    let new = NewTuple { tuple, attributes };
    Op::Out { space, new }
}

fn claim(chosen: &Chosen) -> Op {
    let chosen = Chosen::clone(chosen);
    let swap = move |old: &FoundVersion| {
        let number = (0..).find(|number| old.tuple.0[1] == u64::into(*number));
        chosen.lock().expect("not poisoned").extend(number);
        Some(Tuple(vec!["claimed".into()]).into())
    };
    Op::Take {
        space: space(),
        template: any(),
        wait: true,
        with: TakeCallback::Swap(Box::new(swap)),
    }
}

fn deliver(cluster: &mut Counted, client: usize, old: FoundVersion) {
    let op = Op::CompareAndSwap {
        id: old.id.next(),
        hash: cluster.takes[&(client, old.id)],
        replacement: Some(Tuple(vec!["done".into()]).into()),
        partial_content: None,
    };
    cluster.begin(client, op);
}
