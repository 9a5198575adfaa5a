//! What the seed of a run decides.

use bts_core::configuration::{Allow, SpacePolicy};
use bts_core::ids::SpaceName;
use bts_core::replicator::Limits;

use crate::adversary::file_liar::{FileLiar, ForwardingLiar};
use crate::kit::constants::{shared, trusted};
use crate::kit::rng::Rng;
use crate::sim::process::file_hosts::FileSetup;
use crate::sim::setup::{Setup, public};

/// The numbers of the correct clients, and that of the hostile one.
pub(super) const WRITERS: [usize; 2] = [0, 1];
pub(super) const HOSTILE: usize = 2;
/// What the two zones share. The correct clients never need more than the quarter that is reserved
/// for their zone.
pub(super) const TOTAL_BYTES: u64 = 32 << 20;

#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) seed: u64,
    /// `n` and `f` of the first configuration.
    pub(super) size: (u16, usize),
    /// The number of further hosts.
    pub(super) spares: u16,
    /// The lies of the replicas with the lowest numbers.
    pub(super) liars: Vec<FileLiar>,
    pub(super) forwarding_liars: Vec<ForwardingLiar>,
    /// Whether some files are long enough for pipelines. Over slow links, their repairs would take
    /// too long.
    pub(super) has_long_files: bool,
    pub(super) files: FileSetup,
    /// The longest sync of a write-ahead log, in microseconds.
    sync_us: u64,
    pub(super) procedures: Vec<Procedure>,
    /// How many files each writer stores at most, and how many attacks and crashes there are.
    pub(super) writes: u64,
    pub(super) attacks: u64,
    pub(super) crashes: u64,
}

/// Something that the operator does, or has to cope with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Procedure {
    /// Lets this many seconds pass.
    Wait(u64),
    /// Erases the disk of a replica, and repairs it by a change.
    Repair,
    /// Replaces, adds or removes replicas, and erases the disks of the removed ones.
    Replace,
    /// Restarts one replica after another.
    Upgrade,
    Checkpoint,
    /// Damages or removes a file at one replica.
    Damage,
    /// Destroys all copies of a file, and makes a backup without it. Drops the file, unless a
    /// restore follows.
    LoseFile,
    Backup,
    /// Makes a backup, and continues with a cluster that starts from it.
    Restore,
}

impl Plan {
    pub(super) fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0xf11e5);
        let size = if rng.chance(850) {
            (4, 1)
        } else {
            rng.one_of([(5, 1), (7, 2)])
        };
        let liars = rng.sometimes(600, 1, size.1 as u64);
        let mut plan = Self {
            seed,
            size,
            spares: rng.one_of([1, 1, 2, 4]),
            liars: (0..liars).map(|_| FileLiar::draw(&mut rng)).collect(),
            forwarding_liars: Vec::new(),
            has_long_files: false,
            files: draw_files(&mut rng),
            sync_us: rng.one_of([500, 5_000, 60_000]),
            procedures: draw_procedures(&mut rng),
            writes: rng.between(1, 4),
            attacks: rng.sometimes(600, 1, 3),
            crashes: rng.sometimes(500, 1, 4),
        };
        if rng.once_in(20) {
            let (seconds, block_us) = rng.one_of([(6, 1_000), (45, 12_000_000)]);
            plan.procedures = vec![Procedure::Wait(seconds)];
            plan.files.block_us = block_us;
            plan.files.failures_per_mille = 0;
            plan.crashes = 0;
        }
        plan.has_long_files = plan.files.block_us <= 1_000;
        if plan.has_long_files {
            // The first procedure meets the uploads at any point.
            plan.procedures[0] = Procedure::Wait(rng.between(2, 9));
        }
        if plan.has_long_files && rng.chance(800) {
            plan.forwarding_liars = (0..liars).map(|_| ForwardingLiar::draw(&mut rng)).collect();
        }
        plan
    }

    /// Returns the plan for the cluster that starts from the backup of this one.
    pub(super) fn after_restore(&self) -> Self {
        let mut rest = self.procedures.iter().copied();
        rest.find(|procedure| *procedure == Procedure::Restore);
        Self {
            procedures: rest.collect(),
            writes: 1,
            attacks: 0,
            has_long_files: false,
            ..self.clone()
        }
    }

    /// Returns whether nothing happens but the work of clients. Each replica must then stay ready
    ///
    pub(super) fn is_calm(&self) -> bool {
        let is_wait = |procedure: &Procedure| matches!(procedure, Procedure::Wait(_));
        self.procedures.iter().all(is_wait)
            && !self.procedures.is_empty()
            && (self.crashes, self.files.failures_per_mille) == (0, 0)
    }

    pub(super) fn setup(&self) -> Setup {
        let mut setup = Setup::fault_free(self.size.0, self.size.1);
        setup.seed = self.seed;
        setup.client_keys = HOSTILE + 1;
        setup.encoded_per_mille = 20;
        setup.conditions.delay_us = (200, 4_000);
        setup.sync_us = (200, self.sync_us);
        setup.add_operators();
        let writers = WRITERS.map(|number| public(&setup.client_key(number)));
        let rights = SpacePolicy {
            insert: Allow::Keys(writers.into()),
            take: Allow::Keys(writers.into()),
            ..SpacePolicy::default()
        };
        setup.policy.spaces.insert(trusted(), rights);
        setup
    }
}

/// Returns the space of the anchors of a client. The hostile one has another zone.
pub(super) fn space_of(client: usize) -> SpaceName {
    let space = if client == HOSTILE {
        shared()
    } else {
        trusted()
    };
    space.files()
}

fn draw_files(rng: &mut Rng) -> FileSetup {
    FileSetup {
        limits: Limits {
            disk_bytes: 3 * TOTAL_BYTES,
            total_bytes: TOTAL_BYTES,
            client_bytes: TOTAL_BYTES,
        },
        disk_op_us: rng.one_of([100, 2_000, 80_000]),
        failures_per_mille: rng.sometimes(150, 10, 100),
        block_us: rng.one_of([1_000, 100_000, 600_000]),
        audit_us: rng.one_of([300_000, 2_000_000]),
    }
}

fn draw_procedures(rng: &mut Rng) -> Vec<Procedure> {
    use Procedure::{
        Backup, Checkpoint, Damage, LoseFile, Repair, Replace, Restore, Upgrade, Wait,
    };
    let mut procedures = vec![Wait(rng.between(1, 2))];
    for _ in 0..rng.between(1, 4) {
        let all = [
            Repair, Repair, Replace, Replace, Upgrade, Checkpoint, Damage, LoseFile, Backup,
            Restore,
        ];
        let procedure = rng.one_of(all);
        let is_repeated = matches!(procedure, Repair | Replace) && rng.chance(400);
        let times = if is_repeated { 3 } else { 1 };
        procedures.extend(std::iter::repeat_n(procedure, times));
        if procedure == LoseFile && rng.chance(200) {
            procedures.push(Restore);
        }
    }
    procedures
}
