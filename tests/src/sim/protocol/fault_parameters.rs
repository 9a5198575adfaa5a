//! The parameters of the faults in a random run: what happens to the replicas that may be faulty,
//! how often connections and machines fail, and which replicas reach each other in a phase.

use bts_core::ids::ReplicaId;

use crate::adversary::FaultKind;
use crate::kit::rng::Rng;

/// The fault of a replica that may be faulty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaFault {
    /// Crashes at this time, in microseconds.
    Crash(u64),
    /// Is correct, but stays cut off after the other faults have ended.
    CutOff,
    /// Has no fault.
    Correct,
    /// Is Byzantine.
    Faulty(FaultKind),
    /// Is correct until it loses its disk, or restarts with an older copy.
    LosesDisk(Loss),
}

/// How a replica loses its disk. Times are in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loss {
    pub at_us: u64,
    /// The age of the copy with which the replica restarts. `None` if the replica restarts with an
    /// empty disk.
    pub copied_before_us: Option<u64>,
    /// How long the replica is down, in addition to
    /// [`RESTART_US`](crate::kit::constants::RESTART_US).
    pub away_us: u64,
}

impl Loss {
    pub fn draw(faults_us: u64, rng: &mut Rng) -> Self {
        let at_us = rng.between(10_000, faults_us);
        Self {
            at_us,
            copied_before_us: rng.chance(500).then(|| rng.below(at_us)),
            away_us: rng.below(100_000),
        }
    }
}

/// Returns the replicas with numbers below `replicas` that stay correct, and do not crash forever,
/// in a run with these faults.
pub fn always_correct(replicas: u16, replica_faults: &[(u16, ReplicaFault)]) -> Vec<ReplicaId> {
    let ends = |number: &u16| {
        use ReplicaFault::{Crash, Faulty, LosesDisk};
        let fault = replica_faults.iter().find(|(of, _)| of == number);
        matches!(fault, Some((_, Crash(_) | Faulty(_) | LosesDisk(_))))
    };
    let numbers = (0..replicas).filter(|number| !ends(number));
    numbers.map(ReplicaId).collect()
}

/// Rates of faults. All but `dropped_outs` are in events per second of the fault stage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rates {
    /// Connections that end and begin again.
    pub resets: u64,
    /// Cuts that last for a while: of one direction, of both, or of one node from all others.
    pub cuts: u64,
    /// Machines that stop for a while.
    pub pauses: u64,
    /// Clients that crash and never return.
    pub crashes: u64,
    /// Restarts of one correct replica, or of all at once.
    pub restarts: u64,
    /// Disks that are full for a while, of one correct replica or of all at once.
    pub full_disks: u64,
    /// Disks that are full without warning, so that a write fails.
    pub failed_writes: u64,
    /// How many of a thousand entries one correct replica does not receive from their creators.
    pub dropped_outs: u64,
}

/// The parameters of a run that consists of phases, each with another network partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Phases {
    /// Number of phases. One operation begins in each.
    pub count: u64,
    /// How many of a thousand directions between replicas are cut in a phase.
    pub cut_per_mille: u64,
    /// How many of a thousand cuts reset their connection when a later phase heals them.
    pub lost_per_mille: u64,
    /// Whether faulty replicas are cut off from all other replicas.
    pub is_silent: bool,
    /// Longest phase, in microseconds.
    pub length_us: u64,
}

impl Phases {
    pub fn draw(rng: &mut Rng) -> Self {
        Self {
            count: rng.between(3, 10),
            cut_per_mille: rng.one_of([300, 700, 1000]),
            lost_per_mille: rng.one_of([0, 300]),
            is_silent: false,
            length_us: rng.one_of([4_000, 20_000, 150_000]),
        }
    }
}
