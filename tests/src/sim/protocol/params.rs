//! Draws the parameters of a run from its seed. Each run has only some kinds of faults, because a
//! mix of all kinds can hide errors that one kind alone reveals (swarm testing).

use std::fmt;

use bts_core::configuration::{Allow, Policy, SpacePolicy};
use bts_core::ids::ReplicaId;
use bts_core::time::Span;

use super::fault_parameters::{self, Loss, Phases, Rates, ReplicaFault};
use super::first_start::FirstStart;
use super::rights::draw_rights;
use super::workload::{Weights, Workload};
use crate::adversary::FaultKind;
use crate::adversary::misbehavior::Misbehavior;
use crate::kit::constants::{FINAL_CLIENTS, restricted, trusted};
use crate::kit::rng::Rng;
use crate::sim::environment::network::NetworkConditions;
use crate::sim::setup::{Setup, public};

/// Number of processes that begin on standby, in runs that change the configuration.
const SPARES: u16 = 3;
/// Cluster sizes: `n` and `f`. The most important ones occur several times.
pub(crate) const SIZES: &[(u16, usize)] = &[
    (4, 1),
    (4, 1),
    (4, 1),
    (4, 1),
    (5, 1),
    (6, 1),
    (7, 2),
    (7, 1),
    (4, 0),
    (3, 0),
    (1, 0),
];

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct RunParams {
    pub setup: Setup,
    /// The replicas that may be faulty, and what happens to them.
    pub replica_faults: Vec<(u16, ReplicaFault)>,
    /// Number of correct clients.
    pub clients: usize,
    pub malicious_clients: usize,
    pub workload: Workload,
    pub rates: Rates,
    /// How the fault stage is divided into phases, if it is.
    pub phases: Option<Phases>,
    /// Length of the fault stage, in microseconds.
    pub faults_us: u64,
    /// Whether the configuration changes after the fault stage.
    pub reconfigures: bool,
    /// Number of bursts of requests that a [costly client](crate::adversary::costly) sends.
    pub costly: u64,
    /// The speed of each replica in thousandths, if its inputs take time.
    pub speeds: Vec<u64>,
    /// How the replicas start, if the cluster is new.
    pub first_start: Option<FirstStart>,
    /// How often a client's process is replaced by a new one with the same client key. Runs with
    /// phases replace none. If this is not 0, all correct clients that still run close at the end
    /// of the run.
    pub successors: u64,
    /// Number of outages (see `outages.rs`) with which the fault stage begins. Runs with phases
    /// have none.
    pub outages: u64,
    /// Whether clients also use keys, TTLs and watches.
    pub has_keys: bool,
}

// The hexadecimal constants are combined with the seed of a run. Each constant gives an independent
// random sequence, so that a new kind of fault changes only the runs that have this fault.
const SUCCESSORS: u64 = 0x4e15;
/// Runs in 1000 in which new processes replace those of clients.
const SUCCESSORS_PER_MILLE: u64 = 300;

/// Runs in 1000 that change their configuration. [`RunParams::lose_logs`] adds further ones.
const RECONFIGURATIONS_PER_MILLE: u64 = 60;
/// All runs with these seeds do.
const ALWAYS_RECONFIGURED: std::ops::Range<u64> = 1_000_000_000..2_000_000_000;

const OUTAGES: u64 = 0x07a6;
/// Runs in 1000 with outages, among those without phases that tolerate a fault.
const OUTAGES_PER_MILLE: u64 = 200;

const NEW_CLUSTER: u64 = 0xbab1;
/// Runs in 1000 that begin with a new cluster, among those without phases and with several
/// replicas.
const NEW_CLUSTER_PER_MILLE: u64 = 60;

const THRIFTY: u64 = 0x59a4;
/// Runs in 1000 in which an `rdp` may ask only a quorum first (R-4.2e).
const THRIFTY_PER_MILLE: u64 = 300;

const SMALL_INDEX_STEPS: u64 = 0x1d3c;
/// Runs in 1000 in which replicas build indexes in small steps.
const SMALL_INDEX_STEPS_PER_MILLE: u64 = 300;

const FULL: u64 = 0xf011;
/// Runs in 1000 with full disks.
const FULL_PER_MILLE: u64 = 200;

const COSTLY: u64 = 0xc057;
/// Runs in 1000 with a costly client.
const COSTLY_PER_MILLE: u64 = 100;

const LONG: u64 = 0x512e;
/// Runs in 1000 with long tuples.
const LONG_PER_MILLE: u64 = 150;

const MOVING_TUPLE: u64 = 0x3a4d;

const LIMITS: u64 = 0x11a7;
/// Runs in 1000 in which replies contain only a few entries.
const SMALL_REPLIES_PER_MILLE: u64 = 300;

/// Runs in 1000 in which the replicas that may be faulty can lose their disks.
const LOSSES_PER_MILLE: u64 = 120;

const KEYS: u64 = 0x6e75;
/// Runs in 1000 with keys, TTLs and watches.
const KEYS_PER_MILLE: u64 = 200;

const LOAD: u64 = 0x10ad;
/// Runs in 1000 in which inputs take time, and windows are small.
const LOAD_PER_MILLE: u64 = 150;

const RANKS: u64 = 0x7a4c;
/// Runs in 1000 with ranks and counts.
const RANKS_PER_MILLE: u64 = 300;

impl RunParams {
    /// Draws the parameters of a run.
    pub fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let (replicas, faults) = *rng.pick(SIZES).expect("there are sizes");
        let clients = 1 + rng.index(4);
        let malicious_clients = rng.sometimes(350, 1, 2) as usize;
        let mut setup = Setup::fault_free(replicas, faults);
        setup.seed = seed;
        draw_times(&mut setup, &mut rng);
        setup.conditions = draw_network(&mut rng);
        (setup.client_keys, setup.policy) = (clients, policy(&setup, clients));
        let faults_us = rng.between(50_000, 1_500_000);
        let mut params = Self {
            replica_faults: draw_replica_faults(replicas, faults, faults_us, &mut rng),
            workload: Workload::draw(&mut rng),
            rates: draw_rates(clients, &mut rng),
            phases: rng.chance(350).then(|| Phases::draw(&mut rng)),
            setup,
            clients,
            malicious_clients,
            faults_us,
            reconfigures: false,
            costly: 0,
            speeds: Vec::new(),
            first_start: None,
            successors: 0,
            outages: 0,
            has_keys: false,
        };
        if params.phases.is_some() {
            params.make_phased(&mut rng);
        }
        // An independent sequence, so that these draws do not shift the others.
        let mut rng = Rng::new(!seed);
        params.rates.restarts = rng.sometimes(350, 1, 10);
        params.rates.dropped_outs = rng.sometimes(250, 100, 1000);
        params.reconfigures = rng.chance(RECONFIGURATIONS_PER_MILLE);
        params.reconfigures |= ALWAYS_RECONFIGURED.contains(&seed);
        if rng.chance(LOSSES_PER_MILLE) {
            params.lose_logs(&mut rng);
        }
        params.draw_variants(seed);
        params
    }

    /// Draws the parameters that have random sequences of their own.
    fn draw_variants(&mut self, seed: u64) {
        self.draw_outages(&mut Rng::new(seed ^ OUTAGES));
        self.draw_successors(&mut Rng::new(seed ^ SUCCESSORS));
        self.draw_first_start(&mut Rng::new(seed ^ NEW_CLUSTER));
        let mut rng = Rng::new(seed ^ THRIFTY);
        if rng.chance(THRIFTY_PER_MILLE) {
            self.setup.thrifty_from = rng.index(3);
        }
        let mut rng = Rng::new(seed ^ SMALL_INDEX_STEPS);
        if rng.chance(SMALL_INDEX_STEPS_PER_MILLE) {
            self.setup.limits.index_chunk = rng.between(1, 3) as usize;
        }
        let mut rng = Rng::new(seed ^ COSTLY);
        if rng.chance(COSTLY_PER_MILLE) {
            self.costly = rng.between(1, 3);
        }
        let mut rng = Rng::new(seed ^ LOAD);
        if rng.chance(LOAD_PER_MILLE) {
            let speed = |_| rng.one_of([20, 100, 1000]);
            self.speeds = (0..self.setup.replicas).map(speed).collect();
            self.setup.limits.window = rng.between(1, 3) as usize;
        }
        self.draw_rights();
        let mut rng = Rng::new(seed ^ FULL);
        if rng.chance(FULL_PER_MILLE) {
            self.rates.full_disks = rng.between(1, 10);
        }
        self.draw_sizes(&mut Rng::new(seed ^ LONG));
        self.draw_limits(&mut Rng::new(seed ^ LIMITS));
        self.workload.has_ranks = Rng::new(seed ^ RANKS).chance(RANKS_PER_MILLE);
        if Rng::new(seed ^ KEYS).chance(KEYS_PER_MILLE) {
            self.add_keys();
        }
    }

    /// Lets writes fail on full disks. Seeds do not draw this fault.
    pub fn fail_writes(&mut self) {
        (self.rates.full_disks, self.rates.failed_writes) = (0, 1 + self.setup.seed % 5);
    }

    /// Lets clients use keys, TTLs and watches, and lets liars attack them.
    pub fn add_keys(&mut self) {
        if std::mem::replace(&mut self.has_keys, true) {
            return;
        }
        let mut rng = Rng::new(self.setup.seed ^ KEYS).fork();
        self.workload.expiring_per_mille = rng.below(700);
        if rng.chance(400) {
            self.setup.limits.journal_removals = rng.index(4);
        }
        for (_, fault) in &mut self.replica_faults {
            if let ReplicaFault::Faulty(FaultKind::Liar(misbehaviors)) = fault {
                let more = [
                    (Misbehavior::ExpireEarly, 200),
                    (Misbehavior::FalseJournal, 700),
                    (Misbehavior::FalseVersion, 1000),
                    (Misbehavior::ForgePatch, 700),
                ];
                misbehaviors.extend(more.into_iter().filter(|_| rng.chance(700)));
            }
        }
    }

    /// Makes tuples and templates longer, in some runs.
    fn draw_sizes(&mut self, rng: &mut Rng) {
        if rng.chance(LONG_PER_MILLE) {
            self.workload.fields = rng.between(2, 12) as usize;
            self.workload.padding = rng.one_of([0, 100, 10_000]);
        }
    }

    /// Lowers limits in some runs. Then a reply contains only a few entries, and a message to a
    /// peer only a few decisions.
    fn draw_limits(&mut self, rng: &mut Rng) {
        self.setup.summarize_in_most_runs();
        if !rng.chance(SMALL_REPLIES_PER_MILLE) {
            return;
        }
        let limits = &mut self.setup.limits;
        limits.scanned_entries = rng.between(1, 4) as usize;
        limits.page_entries = rng.between(1, 4) as usize;
        limits.contents_per_status = rng.between(1, 3) as usize;
        limits.reply_bytes = rng.between(2_000, 10_000) as usize + 4 * self.workload.padding;
        limits.applied_batch = rng.between(1, 4) as usize;
    }

    /// Adds outages to some runs. Their clients swap few tuples among many labels, so that reads
    /// often find nothing. Their replicas rarely have other faults, because decisions are collected
    /// only after `n-f` replicas have stored them.
    fn draw_outages(&mut self, rng: &mut Rng) {
        if !rng.chance(OUTAGES_PER_MILLE) || self.phases.is_some() || self.setup.faults == 0 {
            return;
        }
        self.outages = rng.between(1, 3);
        self.workload.keys = rng.between(3, 6);
        self.workload.operations = 40 * self.outages / self.clients as u64;
        self.workload.think_us = 30_000 * self.clients as u64;
        self.workload.shared = !self.workload.trusted;
        self.workload.weights = Weights {
            out: 1,
            read: 1,
            take: rng.between(1, 4),
            swap: 12,
            list: rng.below(2),
            waiting_per_mille: 0,
        };
        if rng.chance(700) {
            self.replica_faults[0].1 = ReplicaFault::Correct;
        }
    }

    fn draw_successors(&mut self, rng: &mut Rng) {
        if rng.chance(SUCCESSORS_PER_MILLE) {
            self.successors = rng.between(1, 5);
        }
    }

    /// Decides whether the run begins with a new cluster. Runs with phases never do. Neither does a
    /// cluster of one replica, because no peer can remember its write-ahead log.
    fn draw_first_start(&mut self, rng: &mut Rng) {
        let is_new = rng.chance(NEW_CLUSTER_PER_MILLE);
        let replicas = self.setup.replicas;
        if is_new && self.phases.is_none() && replicas > 1 {
            let first_start =
                FirstStart::draw(replicas, self.faults_us, &mut self.replica_faults, rng);
            self.first_start = Some(first_start);
        }
    }

    /// Gives clients different rights, in some runs.
    fn draw_rights(&mut self) {
        let drawn = draw_rights(&self.setup, self.clients, self.malicious_clients);
        if let Some((rights, lists)) = drawn {
            self.setup.policy.spaces.insert(restricted(), rights);
            self.workload.restricted = true;
            self.workload.lists = lists;
        }
    }

    /// Returns the replicas that are correct until the end of the run.
    pub fn always_correct(&self) -> Vec<ReplicaId> {
        fault_parameters::always_correct(self.hosts(), &self.replica_faults)
    }

    /// With probability `per_mille`/1000, returns all replicas that stay correct. Otherwise returns
    /// one of them.
    pub(crate) fn all_or_one(&self, per_mille: u64, rng: &mut Rng) -> Vec<ReplicaId> {
        let mut ids = self.always_correct();
        if !rng.chance(per_mille) {
            rng.shuffle(&mut ids);
            ids.truncate(1);
        }
        ids
    }

    /// Returns the number of replicas, including those that begin on standby.
    pub fn hosts(&self) -> u16 {
        self.setup.replicas + if self.reconfigures { SPARES } else { 0 }
    }

    /// Replaces most faults of replicas by the loss of a disk. In some runs the configuration then
    /// changes, which gives these replicas new logs.
    pub fn lose_logs(&mut self, rng: &mut Rng) {
        let faults_us = match self.phases {
            Some(_) => 100_000,
            None => self.faults_us,
        };
        for (_, fault) in &mut self.replica_faults {
            if rng.chance(800) {
                *fault = ReplicaFault::LosesDisk(Loss::draw(faults_us, rng));
            }
        }
        self.reconfigures |= rng.chance(250);
    }

    /// Lets swaps move a single tuple between two [labels](super::workload). Meanwhile replicas
    /// hardly reach each other, and the faulty ones claim that nothing matches. A reader that saw
    /// only half of a swap would find the tuple under neither label (A1).
    fn use_moving_tuple(&mut self) {
        let rng = &mut Rng::new(self.setup.seed ^ MOVING_TUPLE);
        self.workload.moves_one_tuple = true;
        self.malicious_clients = 0;
        self.phases = Some(Phases {
            count: rng.between(8, 25),
            cut_per_mille: 1000,
            is_silent: true,
            length_us: 40_000,
            ..Phases::draw(rng)
        });
        for (_, fault) in &mut self.replica_faults {
            *fault = ReplicaFault::Faulty(FaultKind::says_empty());
        }
    }

    /// Adapts a run to phases: the network is reliable, there are more swaps, and faulty replicas
    /// help to deceive clients.
    fn make_phased(&mut self, rng: &mut Rng) {
        self.setup.conditions = NetworkConditions {
            delay_us: (100, 1_500),
            ..NetworkConditions::reliable(0)
        };
        self.workload.keys = 2;
        self.workload.weights = Weights {
            out: rng.between(2, 4),
            read: rng.between(2, 6),
            take: rng.below(3),
            swap: rng.between(1, 5),
            list: 0,
            waiting_per_mille: rng.below(200),
        };
        for (_, fault) in &mut self.replica_faults {
            if rng.chance(600) {
                *fault = ReplicaFault::Faulty(FaultKind::accomplice(rng));
            }
        }
        if rng.chance(300) {
            self.use_moving_tuple();
        }
    }
}

impl fmt::Display for RunParams {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Setup {
            seed,
            replicas,
            faults,
            conditions,
            ..
        } = &self.setup;
        writeln!(
            f,
            "seed {seed}: n = {replicas}, f = {faults}, faults {:?}",
            self.replica_faults
        )?;
        writeln!(
            f,
            "  {} clients, {} malicious ones, {:?}",
            self.clients, self.malicious_clients, self.workload
        )?;
        if self.has_keys {
            let removals = self.setup.limits.journal_removals;
            writeln!(f, "  keys and watches; journals keep {removals} removals")?;
        }
        if !self.speeds.is_empty() {
            writeln!(
                f,
                "  inputs take time; speeds in thousandths: {:?}",
                self.speeds
            )?;
        }
        if self.reconfigures {
            writeln!(f, "  its configuration changes after the fault stage")?;
        }
        if let Some(first_start) = &self.first_start {
            writeln!(f, "  all disks are empty: {first_start:?}")?;
        }
        if self.successors > 0 {
            writeln!(
                f,
                "  {} times a client is followed by another",
                self.successors
            )?;
        }
        if self.outages > 0 {
            writeln!(f, "  {} outages", self.outages)?;
        }
        if let Some(phases) = &self.phases {
            return write!(f, "  {phases:?}");
        }
        write!(
            f,
            "  faults for {} us: {:?}, {conditions:?}",
            self.faults_us, self.rates
        )
    }
}

fn draw_times(setup: &mut Setup, rng: &mut Rng) {
    setup.encoded_per_mille = if rng.chance(250) { 1000 } else { 0 };
    setup.skew_per_mille = if rng.chance(300) { 50 } else { 0 };
    setup.sync_us = match rng.below(3) {
        0 => (1, 1),
        1 => (100, 2_000),
        _ => (1_000, 40_000),
    };
    setup.ballot_timeout = Span::from_millis(rng.between(10, 100));
    setup.reservation = Span::from_millis(rng.between(1, 100));
    setup.resend = Span::from_millis(rng.between(10, 100));
    setup.candidates = rng.between(1, 5) as u8;
    if rng.chance(500) {
        setup.batch_delay = Span::from_micros(rng.between(0, 3000));
    }
}

fn draw_network(rng: &mut Rng) -> NetworkConditions {
    let mut conditions = NetworkConditions::reliable(0);
    conditions.delay_us = (100, rng.between(100, 8_000));
    if rng.chance(400) {
        conditions.slow_per_mille = rng.between(10, 300);
        conditions.slow_us = rng.between(10_000, 400_000);
    }
    if rng.chance(250) {
        conditions.lose_per_mille = rng.between(5, 200);
    }
    if rng.chance(250) {
        conditions.double_per_mille = rng.between(5, 300);
    }
    conditions.reorder = rng.chance(300);
    conditions
}

fn draw_rates(clients: usize, rng: &mut Rng) -> Rates {
    let mut sometimes = |most| rng.sometimes(400, 1, most);
    Rates {
        resets: sometimes(20),
        cuts: sometimes(20),
        pauses: sometimes(10),
        crashes: if clients > 1 { sometimes(2) } else { 0 },
        ..Rates::default()
    }
}

fn draw_replica_faults(
    replicas: u16,
    faults: usize,
    faults_us: u64,
    rng: &mut Rng,
) -> Vec<(u16, ReplicaFault)> {
    let mut numbers: Vec<u16> = (0..replicas).collect();
    rng.shuffle(&mut numbers);
    numbers.truncate(faults);
    let fault = |number| {
        let fault = match rng.below(8) {
            0 => ReplicaFault::Correct,
            1 => ReplicaFault::CutOff,
            2 => ReplicaFault::Crash(rng.below(faults_us)),
            _ => ReplicaFault::Faulty(FaultKind::draw(rng)),
        };
        (number, fault)
    };
    numbers.into_iter().map(fault).collect()
}

/// Returns a policy that lets only correct clients write and take in `trusted`.
fn policy(setup: &Setup, clients: usize) -> Policy {
    let final_clients = FINAL_CLIENTS..FINAL_CLIENTS + 2;
    let keys = (0..clients)
        .chain(final_clients)
        .map(|number| public(&setup.client_key(number)));
    let correct = Allow::Keys(keys.collect());
    let mut policy = Policy::default();
    let rights = SpacePolicy {
        insert: correct.clone(),
        read: Allow::All,
        take: correct,
        sealed: false,
    };
    policy.spaces.insert(trusted(), rights);
    policy
}
