//! Searches for memory and work that hostile clients cause without being charged.
//! `BTS_SEEDS` sets the number of seeds, and `BTS_FIRST_SEED` the first one.
//!
//! In each run, an honest client writes some tuples, and hostile clients attack. The run checks
//! that
//!
//! - after each request, the memory of a replica stays within the charges, and the charges stay
//!   within the limits;
//! - an honest write costs no more in a space where the hostile clients have no rights, and little
//!   more in one that they have read;
//! - after the hostile clients have left and their tuples are taken, a replica holds no more than a
//!   restart would restore, and an honest write costs what it cost before, in all spaces.
//!
//! The cost of a write is its number of allocations, which is the same on every machine.

use std::collections::BTreeSet;

use bts_core::configuration::{Allow, Policy, SpacePolicy};
use bts_core::ids::{PublicKey, Session};
use bts_core::limits::{
    CLIENT_FRAME_BYTES_MAX, INDEX_UNUSED_MS, MEMORY_PER_CHARGED_BYTE, OPEN_VOTE_BYTES, SHAPES_MAX,
    UNSYNCED_BYTES_PER_CLIENT_MAX,
};
use bts_core::message::ClientBody;
use bts_core::replica::{Charges, Limits, Options};
use bts_core::time::Span;
use bts_core::tuple::{Field, Tuple};
use bts_core::verified::VerifiedRoots;
use bts_test_signing::{CLUSTER, Keys, key, public};
use bts_tests::kit::rng::Rng;
use bts_tests::kit::short_or_long;
use bts_tests::sim::seeds::catch_panic;

use crate::memory::hostile::{Attack, Client, HONEST_FIELDS, SHARED, Style, space};
use crate::memory::metered::{Cluster, Metered, REPLICAS};

const SEEDS: u64 = short_or_long(20, 40);

/// The space in which only the honest client has rights.
const PRIVATE: &str = "private";
/// The seeds of the client keys.
const HONEST: u8 = 10;
const HOSTILE: [u8; 3] = [11, 12, 13];

/// Memory that does not grow with the number of requests: a node of each empty map, and the buffers
/// of one step.
const FIXED_BYTES: i64 = 72 << 10;
/// Memory of an open fetch or of a session.
const SMALL_BYTES: u64 = 1 << 10;
/// Memory of an undecided take request, for each time that it counts. A recovery holds it once for
/// each promise and proposal.
const UNDECIDED_BYTES: u64 = 48 << 10;
/// The allocations that all indexes together may add to a write: for decoding its fields, and for
/// each index with its hasher.
const INDEXES_COST: u64 = 2 * HONEST_FIELDS as u64 + 4 * SHAPES_MAX as u64;
/// The allocations by which two equal writes may differ, because nodes of maps split.
const SPLITS_MAX: u64 = 2;

#[test]
fn memory_r73_and_work_of_hostile_clients_are_charged() {
    check_runs(SEEDS, Run::start);
}

///
#[test]
fn memory_of_hidden_contents_is_charged() {
    check_runs(SEEDS / 2, |seed| {
        let mut run = Run::start(seed);
        run.attack.hide_contents(Rng::new(!seed));
        run.bounds.has_patches = true;
        run
    });
}

fn check_runs(seeds: u64, start: impl Fn(u64) -> Run) {
    let number = |name, default| {
        let set = std::env::var(name).map(|text| text.parse().expect("a number"));
        set.unwrap_or(default)
    };
    let (first, count) = (number("BTS_FIRST_SEED", 1), number("BTS_SEEDS", seeds));
    let (mut sent, mut failures) = (BTreeSet::new(), Vec::new());
    for seed in first..first + count {
        let mut run = start(seed);
        let style = format!("{:?}", run.attack.style);
        match catch_panic(|| run.finish()) {
            Ok(()) => sent.extend(run.attack.sent),
            Err(why) => failures.push(format!("BTS_FIRST_SEED={seed}: {why}\n{style}")),
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    let all = ClientBody::NAMES.iter().copied().collect();
    assert!(count < SEEDS || sent == all, "only {sent:?} were sent");
}

struct Run {
    cluster: Cluster,
    honest: Client,
    attack: Attack,
    bounds: Bounds,
    rng: Rng,
}

struct Bounds {
    limits: Limits,
    /// The memory of a replica without entries.
    empty: i64,
    has_patches: bool,
}

impl Run {
    fn start(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let limits = Limits {
            stored_bytes_per_client: rng.one_of([1 << 20, 4 << 20]),
            waiting_bytes_per_client: rng.one_of([256 << 10, 4 << 20]),
            open_votes_per_client: rng.one_of([32, 1024]),
            takes_bytes_min: 0,
            index_chunk: rng.one_of([16, 16, 64, 512]),
            // The journal and the cache of signatures have limits for the whole replica. Here they
            // would hide other memory.
            journal_removals: 0,
            ..Limits::default()
        };
        let roots = VerifiedRoots::with_capacity(7);
        let keys = Keys::of(0..REPLICAS as u8, 1, CLUSTER, 1, policy(), None);
        let mut cluster = Cluster::start(|number| Options {
            limits: limits.clone(),
            roots: roots.clone(),
            ..keys.replica_options(number, Span::from_millis(200), Span::from_millis(50))
        });
        let mut connect = |seed| {
            let forge = keys.session(seed, Session(1));
            let client = Client { forge, counter: 0 };
            client.connect(&mut cluster);
            client
        };
        let (honest, hostile) = (connect(HONEST), HOSTILE.map(connect));
        let empty = cluster.replicas[0].bytes;
        let (style, cleaner) = (Style::draw(&mut rng), honest.id().key);
        let has_patches = style.patch.is_some() && style.ttl_ms.is_some();
        Self {
            cluster,
            honest,
            attack: Attack::new(style, hostile.into(), cleaner, rng.fork()),
            bounds: Bounds {
                limits,
                empty,
                has_patches,
            },
            rng,
        }
    }

    fn finish(&mut self) {
        for _ in 0..self.rng.one_of([0, 12, 12, 40]) {
            self.write(SHARED);
        }
        let before = [SHARED, PRIVATE].map(|space| self.cost_of_write(space));
        for _ in 0..self.rng.one_of([8, 16, 16, 64]) {
            let check = |cluster: &Cluster| self.bounds.check(cluster);
            self.attack.burst(&mut self.cluster, check);
            let pause = Span::from_millis(self.rng.one_of([0, 0, 3, 60, 700]));
            self.cluster.run_for(pause, check);
        }
        self.check_cost(PRIVATE, before[1]);
        let cluster = &mut self.cluster;
        self.attack
            .clients
            .iter()
            .for_each(|client| client.disconnect(cluster));
        self.check_cost(SHARED, before[0] + INDEXES_COST);
        self.clean_up();
        self.check_nothing_is_left();
        self.check_cost(SHARED, before[0]);
        self.check_cost(PRIVATE, before[1]);
    }

    /// Lets the honest client write a tuple. Returns the allocations at one replica.
    fn write(&mut self, name: &str) -> u64 {
        self.cluster.settle();
        let mut fields = vec![Field::from(0); HONEST_FIELDS];
        fields[HONEST_FIELDS - 1] = Field::Bytes(vec![0; 1100]);
        let id = self.honest.forge.id(&space(name), self.honest.counter);
        let entry = self.honest.forge.entry(id, Tuple(fields));
        let request = self.honest.request(ClientBody::Out { entry }, true);
        let costs = (0..REPLICAS).map(|to| self.cluster.request(to, self.honest.id(), &request));
        costs.last().expect("some replica")
    }

    fn cost_of_write(&mut self, space: &str) -> u64 {
        (0..3).map(|_| self.write(space)).min().expect("three")
    }

    fn check_cost(&mut self, space: &str, before: u64) {
        let cost = self.cost_of_write(space);
        assert!(
            cost <= before + SPLITS_MAX,
            "a write into {space} needs {cost} allocations instead of {before}"
        );
    }

    /// Takes all tuples of the hostile clients, settles their take requests, and lets much time
    /// pass.
    fn clean_up(&mut self) {
        let (cluster, honest) = (&mut self.cluster, self.honest.id().key);
        let check = |cluster: &Cluster| self.bounds.check(cluster);
        for round in 0.. {
            cluster.run_for(Span::from_millis(2_000), check);
            let present = cluster.replicas.iter().flat_map(Metered::present);
            let hostile = present.filter(|(id, _)| {
                !id.is_key() && (id.version() > 0 || id.creator() != Some(&honest))
            });
            let hostile: BTreeSet<_> = hostile.collect();
            if hostile.is_empty() {
                break;
            }
            assert!(round < 20, "{hostile:?} cannot be taken");
            for (number, (id, hash)) in hostile.into_iter().enumerate() {
                let entry = self.attack.entries.get(&hash).cloned();
                self.honest.take(cluster, id, hash, entry);
                if number % 16 == 0 {
                    cluster.run_for(Span::from_millis(10), check);
                }
            }
        }
        // This request settles the last take.
        self.honest.send(cluster, ClientBody::Inspect);
        for _ in 0..12 {
            // A take request of a client that has left can still win.
            self.attack.settle_all(cluster);
            cluster.run_for(Span::from_millis(200), check);
            cluster.now = cluster.now + Span::from_millis(INDEX_UNUSED_MS);
        }
        cluster.run_for(Span::from_millis(2_000), check);
    }

    fn check_nothing_is_left(&self) {
        for metered in &self.cluster.replicas {
            let restarted = metered.restarted(self.cluster.now);
            for key in client_keys().skip(1) {
                let stored = Charges {
                    stored_bytes: restarted.replica.charges(key).stored_bytes,
                    ..Charges::default()
                };
                assert_eq!(
                    metered.replica.charges(key),
                    stored,
                    "the charges at the end"
                );
            }
            let kept = metered.replica.kept().find(|(id, _)| !id.is_key());
            assert_eq!(kept, None, "a decision is kept");
            let (bytes, needed) = (metered.bytes, restarted.bytes);
            // The nodes of a map can be half empty.
            assert!(
                bytes <= needed + needed / 4 + FIXED_BYTES,
                "a replica holds {bytes} bytes at the end, but only {needed} after a restart"
            );
        }
    }
}

impl Bounds {
    fn check(&self, cluster: &Cluster) {
        let charges = |metered: &Metered| -> Vec<_> {
            client_keys()
                .map(|key| metered.replica.charges(key))
                .collect()
        };
        let charges: Vec<_> = cluster.replicas.iter().map(charges).collect();
        charges
            .iter()
            .flatten()
            .for_each(|charges| self.check_limits(charges));
        // A replica also holds the votes of its peers, even if it has not seen their take requests.
        let open_votes =
            |of: &Vec<Charges>| of.iter().map(|charges| charges.open_votes as u64).sum();
        let open_votes: u64 = charges.iter().map(open_votes).max().unwrap_or(0);
        for (metered, charges) in cluster.replicas.iter().zip(&charges) {
            let memory = |charges: &Charges| {
                let bytes = charges.stored_bytes + charges.waiting_bytes as u64;
                bytes * MEMORY_PER_CHARGED_BYTE
                    + (charges.fetches + charges.sessions) as u64 * SMALL_BYTES
            };
            let charged = charges.iter().map(memory).sum::<u64>() + open_votes * UNDECIDED_BYTES;
            let (bytes, charged) = (metered.bytes - self.empty, charged.cast_signed());
            assert!(
                bytes <= charged + FIXED_BYTES,
                "a replica holds {bytes} bytes at {:?}, but the charges allow {charged}: {charges:?}",
                cluster.now
            );
        }
    }

    /// Checks that charges exceed the limits only as far as allows.
    fn check_limits(&self, charges: &Charges) {
        let limits = &self.limits;
        let open_votes = usize::from(REPLICAS) * (limits.open_votes_per_client + 17);
        let undecided = (open_votes * OPEN_VOTE_BYTES) as u64;
        let deferred = 2 * CLIENT_FRAME_BYTES_MAX + UNSYNCED_BYTES_PER_CLIENT_MAX;
        // Replicas cannot refuse expiry requests, whose replacements are no longer than the stored
        // contents.
        let patched =
            usize::from(self.has_patches) * charges.stored_bytes as usize / OPEN_VOTE_BYTES;
        assert!(
            charges.open_votes <= open_votes + patched
                && charges.stored_bytes <= 5 * limits.stored_bytes_per_client + undecided
                && charges.waiting_bytes <= 2 * limits.waiting_bytes_per_client + deferred,
            "{charges:?} exceed the limits"
        );
    }
}

/// Returns the honest client key, and then the hostile ones.
fn client_keys() -> impl Iterator<Item = PublicKey> {
    static KEYS: std::sync::LazyLock<Vec<PublicKey>> = std::sync::LazyLock::new(|| {
        let seeds = [HONEST].into_iter().chain(HOSTILE);
        seeds.map(|seed| public(&key(seed))).collect()
    });
    KEYS.iter().copied()
}

fn policy() -> Policy {
    let first = |count| Allow::Keys(client_keys().take(count).collect());
    let rights = |writers, readers| SpacePolicy {
        sealed: false,
        insert: first(writers),
        read: first(readers),
        take: first(writers),
    };
    Policy {
        spaces: [(space(PRIVATE), rights(1, 1))].into(),
        others: rights(3, 4),
        clients: client_keys().collect(),
        ..Policy::default()
    }
}
