//! Rescues: turns the data directories of stopped replicas into the state of a backup.
//!
//! A stopped replica votes no more, so its write-ahead log is as good as a snapshot. `n-f` whole logs are therefore merged by.
//! Fewer logs prove less, and `union.rs` keeps what they prove.

mod directory;
mod union;

use std::collections::BTreeSet;
use std::sync::Arc;

pub use directory::{DataDirectory, Finding, LogSummary, LogWriter};
pub use union::Doubts;

use super::archive::Manifest;
use super::change::Transition;
use super::files::Files;
use super::initial_state::read_initial_state;
use super::merge::{MergedState, merge};
use super::merge_error::MergeError;
use super::saved::SavedState;
use super::snapshot::{Snapshot, write_snapshot};
use crate::codec;
use crate::configuration::{Configuration, Genesis};
use crate::hash::FileId;
use crate::ids::ReplicaId;
use crate::replica::Record;
use crate::replica::kernel::Salvage;
use crate::verified::Verifier;

/// The result of [`rescue`].
#[derive(Clone, Debug)]
pub struct Rescue {
    /// What each directory was good for, in the order of the directories.
    pub findings: Vec<Finding>,
    /// `None` if no directory has usable data.
    pub state: Option<RescuedState>,
}

/// The state that data directories prove.
#[derive(Clone, Debug)]
pub struct RescuedState {
    /// The verified transitions from the given configuration to the newest one.
    pub transitions: Vec<Transition>,
    /// Names the stored state, like the genesis of a backup.
    pub genesis: Genesis,
    /// `None` if the state has the effects of all operations that have ended.
    pub doubts: Option<Doubts>,
}

/// Reads at most [`REPLICAS_MAX`](crate::limits::REPLICAS_MAX) directories of the cluster whose configuration was once `given`, and
/// stores the newest state that they prove in `files`. Verifies each signature and hash. Fails only if `files` loses a file.
pub fn rescue(
    given: &Arc<Configuration>,
    directories: &[&dyn DataDirectory],
    files: &dyn Files,
) -> Result<Rescue, MergeError> {
    let (transitions, configurations) = follow_transitions(given, directories);
    let mut findings = Vec::new();
    for (age, configuration) in configurations.iter().rev().enumerate() {
        let logs = Logs::read(configuration, directories, files);
        if let Some((merged, mut doubts)) = logs.merge()? {
            let may_be_stale = age > 0 || logs.findings.contains(&Finding::Unproven);
            if may_be_stale {
                doubts.get_or_insert(logs.doubts()).may_lack_a_change = true;
            }
            let state = RescuedState {
                transitions,
                genesis: merged.begin_generation(&logs.verifier, &[], files),
                doubts,
            };
            return Ok(Rescue {
                findings: logs.findings,
                state: Some(state),
            });
        }
        if age == 0 {
            findings = logs.findings;
        }
    }
    let state = None;
    Ok(Rescue { findings, state })
}

/// Returns the valid transitions that lead on from `given`, and the last configuration of each genesis on their way, oldest first.
fn follow_transitions(
    given: &Arc<Configuration>,
    directories: &[&dyn DataDirectory],
) -> (Vec<Transition>, Vec<Arc<Configuration>>) {
    let stored = directories
        .iter()
        .flat_map(|directory| directory.transitions());
    let mut transitions = Vec::from_iter(stored);
    transitions.sort_by_key(|transition| transition.generation);
    let mut configurations = Vec::new();
    let mut known = Arc::clone(given);
    transitions.retain(|transition| {
        let Ok(next) = transition.verify(&known) else {
            return false;
        };
        // Replicas keep only the last checkpoint, so `known` may be much older than the configuration that has ended.
        let ended = known.at(transition.generation - 1, transition.ended);
        configurations.push(std::mem::replace(&mut known, Arc::new(next)));
        configurations.push(Arc::new(ended));
        true
    });
    configurations.push(known);
    configurations.reverse();
    configurations.dedup_by_key(|configuration| configuration.genesis());
    configurations.reverse();
    (transitions, configurations)
}

/// The logs that began with one genesis, as snapshots.
struct Logs<'a> {
    verifier: Verifier,
    files: &'a dyn Files,
    /// Whether `files` has the whole initial state.
    has_initial_state: bool,
    findings: Vec<Finding>,
    /// The snapshots of distinct replicas that have lost no record.
    whole: Vec<(ReplicaId, FileId)>,
    /// The snapshots of all logs that could be read at least in part.
    all: Vec<FileId>,
}

impl<'a> Logs<'a> {
    fn read(
        configuration: &Arc<Configuration>,
        directories: &[&dyn DataDirectory],
        files: &'a dyn Files,
    ) -> Self {
        let copy = |genesis: Genesis| copy_archive(genesis.state, directories, files);
        let mut logs = Self {
            verifier: Verifier::new(Arc::clone(configuration)),
            files,
            has_initial_state: configuration.genesis().and_then(copy).is_some(),
            findings: Vec::new(),
            whole: Vec::new(),
            all: Vec::new(),
        };
        let summaries = Vec::from_iter(directories.iter().map(|directory| directory.log()));
        for (directory, summary) in directories.iter().zip(&summaries) {
            let finding = match directory::judge(summary.as_ref(), &summaries, configuration) {
                Ok(replica) => logs.add_intact(replica, *directory),
                Err(finding) if finding.is_used() => logs.add_partial(finding, *directory),
                Err(finding) => finding,
            };
            logs.findings.push(finding);
        }
        if logs.all.is_empty() && logs.has_initial_state {
            let initial = logs.salvage_initial_state();
            logs.all.push(write_snapshot(initial.live_records(), files));
        }
        logs
    }

    /// Adds a log that is whole, if all its records are valid.
    fn add_intact(&mut self, replica: ReplicaId, directory: &dyn DataDirectory) -> Finding {
        let mut salvage = Salvage::new(&self.verifier);
        let tally = salvage.replay(directory.records());
        let wrong = tally.invalid + tally.contradictory;
        if wrong > 0 {
            drop(salvage);
            return self.add_partial(Finding::Invalid(wrong), directory);
        }
        let snapshot = write_snapshot(salvage.live_records(), self.files);
        self.all.push(snapshot);
        if self.whole.iter().any(|(other, _)| *other == replica) {
            return Finding::Repeated;
        }
        self.whole.push((replica, snapshot));
        Finding::Whole
    }

    /// Adds a log that may lack records. Each log begins with the initial state, so the archive is a second copy of that part.
    fn add_partial(&mut self, finding: Finding, directory: &dyn DataDirectory) -> Finding {
        let mut salvage = self.salvage_initial_state();
        let tally = salvage.replay(directory.records());
        if tally.valid + tally.contradictory == 0 && finding != Finding::Unaccepted {
            return Finding::Unreadable;
        }
        let snapshot = write_snapshot(salvage.live_records(), self.files);
        // The empty log of a new disk must not pass for the data of a cluster.
        self.all
            .extend((tally.valid + tally.contradictory > 0).then_some(snapshot));
        finding
    }

    fn salvage_initial_state(&self) -> Salvage<'_> {
        let mut salvage = Salvage::new(&self.verifier);
        if self.has_initial_state {
            let configuration = self.verifier.configuration();
            let replay = |encoded: &[u8]| {
                salvage.replay(codec::decode_peer::<Record>(encoded));
                Ok::<_, MergeError>(())
            };
            // If `files` has lost a chunk meanwhile, the union fails.
            let _ = read_initial_state(configuration, self.files, replay);
        }
        salvage
    }

    /// Returns the best state that the logs prove, or `None` if there are none.
    fn merge(&self) -> Result<Option<(MergedState, Option<Doubts>)>, MergeError> {
        if self.all.is_empty() {
            return Ok(None);
        }
        let (verifier, files) = (&self.verifier, self.files);
        let configuration = verifier.configuration();
        if self.whole.len() >= configuration.size().all_but_f() {
            let snapshots = Snapshot::read_all(verifier, &self.whole, files)?;
            match merge(verifier, &Vec::from_iter(&snapshots), &[], files) {
                Ok(merged) => return Ok(Some((merged, None))),
                // Only a faulty replica causes these, and there are no further snapshots to wait for.
                Err(MergeError::UnconfirmedRemoval(_) | MergeError::TooManyFaults(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let numbered = Vec::from_iter((0..).map(ReplicaId).zip(self.all.iter().copied()));
        let snapshots = Snapshot::read_all(verifier, &numbered, files)?;
        let read = || SavedState::read(configuration, files);
        let initial = self.has_initial_state.then(read).transpose()?;
        let mut doubts = self.doubts();
        let merged = union::unite(verifier, &snapshots, initial.as_ref(), &mut doubts, files)?;
        Ok(Some((merged, Some(doubts))))
    }

    fn doubts(&self) -> Doubts {
        Doubts {
            whole: self.whole.len(),
            size: self.verifier.configuration().size(),
            disputed: 0,
            unauthorized: 0,
            may_lack_a_change: false,
        }
    }
}

/// Stores an archive in `files`, with each chunk from any directory that has it undamaged. Returns `None` if none has one of them.
fn copy_archive(
    archive: FileId,
    directories: &[&dyn DataDirectory],
    files: &dyn Files,
) -> Option<()> {
    let copy = |file: FileId| {
        let mut copies = directories
            .iter()
            .filter_map(|directory| directory.archived(file));
        let bytes = copies.find(|bytes| FileId::of(bytes) == file)?;
        files.write(file, &bytes);
        Some(bytes)
    };
    let chunks = BTreeSet::from_iter(Manifest::parse(&copy(archive)?).all());
    chunks
        .into_iter()
        .try_for_each(|chunk| copy(chunk).map(drop))
}
