//! What the seed of a run decides: the cluster, the programs, and the kinds of faults.

use std::time::Duration;

use crate::adversary::FaultKind;
use crate::kit::rng::Rng;

/// The names of the clients, in the order of their key numbers.
pub(super) const CLIENTS: [&str; 6] = ["alice", "bob", "w1", "w2", "w3", "mallory"];
pub(super) const WORKERS: [&str; 3] = ["w1", "w2", "w3"];
pub(super) const REPLICAS: u16 = 4;
/// The number of the replica that may be faulty.
pub(super) const LIAR: u16 = 3;
/// The number of the replica that may join in a run about claims.
pub(super) const SPARE: u16 = REPLICAS;
/// The wall clock at the start of each run.
pub(super) const EPOCH: Duration = Duration::from_secs(1_800_000_000);
/// One of this many runs lasts two days.
const LONG_RUN_EVERY: u64 = 500;
/// One of this many runs is about pauses, one about sizes, and one about claims.
const SPECIAL_RUN_EVERY: u64 = 8;

#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) seed: u64,
    pub(super) subject: Subject,
    pub(super) length: Length,
    /// The least and the greatest delay of a message, in microseconds.
    pub(super) delay_us: (u64, u64),
    /// The behavior of the faulty replica, if there is one.
    pub(super) liar: Option<FaultKind>,
    pub(super) pressure: Pressure,
    /// The number of slots of each worker process.
    pub(super) slots: Vec<usize>,
    /// Whether a further worker is busy with one task until the end.
    pub(super) has_busy_worker: bool,
    /// Whether workers name their submitters.
    pub(super) is_trusting: bool,
    /// Whether submitters name their workers. A stranger then attacks their tasks.
    pub(super) names_workers: bool,
    /// How many tasks each submitter pushes, how many inputs are mapped, and how many tasks are
    /// checked.
    pub(super) pushes: u64,
    pub(super) mapped: u64,
    pub(super) checked: u64,
    /// How many tasks Bob pushes at once. Most are so short that workers claim ahead.
    pub(super) burst: u64,
    /// How many tasks have files and logs.
    pub(super) with_files: u64,
    pub(super) lockers: usize,
    pub(super) has_hostile_client: bool,
    pub(super) faults: u64,
    pub(super) claims: ClaimPlan,
}

/// The further choices of a run about claims.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ClaimPlan {
    pub(super) scene: Scene,
    pub(super) lease_ttl: Duration,
    /// The TTL of all tuples. None expires during a run.
    pub(super) ttl: Option<Duration>,
    pub(super) has_lists: bool,
    /// Whether workers sometimes commit a tuple that other workers may not read.
    pub(super) has_private_counts: bool,
    pub(super) has_large_values: bool,
    pub(super) has_short_timeouts: bool,
    pub(super) is_sealed: bool,
    /// Whether the space has so many other tuples that replicas use their indexes.
    pub(super) is_indexed: bool,
    /// The time for lazy task creation, if most workers use the worker loop.
    pub(super) loop_budget: Option<Duration>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Scene {
    /// Workers count a tree.
    #[default]
    Tree,
    /// Workers count a tree, and the cluster returns to a backup from the middle of their work.
    Restore,
    /// The replicas pause as in a run about pauses, while one client holds a claim.
    Pause,
    ForgedRecord,
    /// Workers are stopped, fail and crash, without other faults.
    Service,
    RoundTrips,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    /// All kinds of programs run through the three stages.
    Work,
    /// Only locks, through long pauses and with drifting clocks. Such a run ignores the programs
    /// and faults of its plan.
    Pauses,
    /// Only tasks that need cores and memory, with the workers and the faults of the plan.
    Sizes,
    /// Only claims and commits.
    Claims,
    /// Only the removal of old results. No seed draws this subject.
    Retention,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Length {
    Minutes,
    TwoDays,
}

/// What fills the quotas, which are small then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pressure {
    None,
    /// A service is down, so large tasks wait for their retries.
    Retries,
    /// Alice reads her large results only after all other work has finished.
    KeptResults,
    /// Nobody has asked to keep the large results.
    UnreadResults,
    /// In a run about claims, workers write large tuples just before they commit.
    Ballast,
}

impl Plan {
    pub(super) fn draw(seed: u64) -> Self {
        match seed % SPECIAL_RUN_EVERY {
            5 => Self::of_claims(seed),
            6 => Self::of_sizes(seed),
            7 => Self::of_pauses(seed),
            _ => Self::of_work(seed),
        }
    }

    pub(super) fn of_sizes(seed: u64) -> Self {
        Self {
            subject: Subject::Sizes,
            length: Length::Minutes,
            pressure: Pressure::None,
            ..Self::of_work(seed)
        }
    }

    pub(super) fn of_pauses(seed: u64) -> Self {
        Self {
            subject: Subject::Pauses,
            length: Length::Minutes,
            liar: None,
            pressure: Pressure::None,
            ..Self::of_work(seed)
        }
    }

    pub(super) fn of_claims(seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0xc1a1);
        let scene = match rng.below(20) {
            0 => Scene::ForgedRecord,
            1 | 2 => Scene::Pause,
            3..=5 => Scene::Restore,
            6..=9 => Scene::Service,
            _ => Scene::Tree,
        };
        // Access lists and files would not fit into the small quota.
        let is_tight = scene == Scene::Tree && rng.chance(200);
        let work = Self::of_work(seed);
        let may_lie = matches!(scene, Scene::Tree | Scene::ForgedRecord | Scene::Service);
        Self {
            subject: Subject::Claims,
            length: Length::Minutes,
            liar: work.liar.clone().filter(|_| may_lie),
            pressure: if is_tight {
                Pressure::Ballast
            } else {
                Pressure::None
            },
            slots: vec![1; 1 + rng.index(3)],
            faults: rng.sometimes(if is_tight { 500 } else { 900 }, 1, 6),
            claims: ClaimPlan {
                scene,
                lease_ttl: Duration::from_secs(rng.one_of([4, 4, 15])),
                ttl: rng.chance(300).then_some(Duration::from_secs(7200)),
                has_lists: !is_tight && rng.chance(300),
                has_private_counts: !is_tight && rng.chance(250),
                has_large_values: !is_tight && rng.chance(250),
                has_short_timeouts: rng.chance(400),
                is_sealed: rng.chance(250),
                is_indexed: rng.chance(400),
                loop_budget: (rng.chance(500))
                    .then(|| Duration::from_secs(rng.one_of([0, 1, 1, 30]))),
            },
            ..work
        }
    }

    /// Returns a plan without faults, in which each message takes 20 ms.
    pub(super) fn of_round_trips() -> Self {
        Self {
            subject: Subject::Claims,
            delay_us: (20_000, 20_000),
            liar: None,
            pressure: Pressure::None,
            claims: ClaimPlan {
                scene: Scene::RoundTrips,
                ..ClaimPlan::default()
            },
            ..Self::of_work(1)
        }
    }

    /// Returns the plan of a later seed, in which a worker drops results. One seed in 32 has one.
    pub(super) fn of_drops(seed: u64) -> Self {
        let mut plans = (seed.wrapping_mul(32)..).map(Self::draw);
        let found = plans.find(|plan| plan.pressure == Pressure::UnreadResults);
        found.expect("the seeds do not end")
    }

    /// Returns whether the replicas are those of a run about pauses.
    pub(super) fn has_pauses(&self) -> bool {
        self.subject == Subject::Pauses || self.claims.scene == Scene::Pause
    }

    pub(super) fn is_calm(&self) -> bool {
        self.faults == 0 && self.liar.is_none()
    }

    /// Returns the TTL of the locks in a run about pauses.
    pub(super) fn lease_ttl(&self) -> Duration {
        Duration::from_secs(Rng::new(self.seed ^ 0x771).one_of([3, 15, 15, 40]))
    }

    fn of_work(seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x11b);
        let length = match seed % LONG_RUN_EVERY {
            0 => Length::TwoDays,
            _ => Length::Minutes,
        };
        let pressure = match (length, rng.below(24)) {
            (Length::Minutes, 0) => Pressure::Retries,
            (Length::Minutes, 1) => Pressure::KeptResults,
            (Length::Minutes, 2) => Pressure::UnreadResults,
            _ => Pressure::None,
        };
        let workers = match pressure {
            Pressure::None => rng.between(1, 3),
            _ => 1,
        };
        let slots = (0..workers).map(|_| 1 + rng.index(3)).collect();
        Self {
            seed,
            subject: Subject::Work,
            length,
            delay_us: rng.one_of([(200, 2_000), (5_000, 15_000), (20_000, 40_000)]),
            liar: (length == Length::Minutes && rng.chance(300)).then(|| FaultKind::draw(&mut rng)),
            pressure,
            slots,
            has_busy_worker: rng.chance(200),
            is_trusting: rng.chance(300),
            pushes: rng.sometimes(700, 1, 8),
            mapped: rng.sometimes(400, 1, 60),
            checked: rng.sometimes(250, 1, 4),
            lockers: rng.sometimes(300, 2, 3) as usize,
            has_hostile_client: rng.chance(250),
            faults: rng.sometimes(900, 1, 8),
            burst: match pressure {
                Pressure::None => rng.sometimes(150, 6, 30),
                _ => 0,
            },
            with_files: match (length, pressure) {
                (Length::Minutes, Pressure::None) => rng.sometimes(250, 1, 3),
                _ => 0,
            },
            names_workers: rng.chance(300),
            claims: ClaimPlan::default(),
        }
    }

    /// Returns the length of the first stage.
    pub(super) fn fault_time(&self) -> Duration {
        self.scaled(Duration::from_secs(60))
    }

    /// Stretches a time of a run of minutes to the length of this run.
    pub(super) fn scaled(&self, time: Duration) -> Duration {
        match self.length {
            Length::Minutes => time,
            Length::TwoDays => time * 2 * 24 * 60,
        }
    }

    pub(super) fn claim_ttl(&self) -> Duration {
        match self.length {
            Length::Minutes => Duration::from_secs(15),
            Length::TwoDays => Duration::from_secs(600),
        }
    }

    pub(super) fn quota_bytes(&self) -> u64 {
        match self.pressure {
            Pressure::None => 1 << 30,
            Pressure::Ballast => 64 << 10,
            _ => 512 << 10,
        }
    }
}

pub(super) fn micros(time: Duration) -> u64 {
    time.as_micros() as u64
}
