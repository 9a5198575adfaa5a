//! Liveness and readiness of a replica.

use std::time::Duration;

use bts_core::file::{FileCount, FileSummary};
use bts_core::ids::{PublicKey, ReplicaId};
use bts_core::message::StatusReport;
use bts_core::peer_wals::WalVerdict;
use bts_core::replica::DiskState;
use bts_link::Identity;
use bts_link::cluster::Cluster;
use tokio::time::Instant;

use crate::host::Host;
use crate::session_registry::ClientWarning;
use crate::shared::wal_rejected;
use crate::store::Usage;

/// The driver counts as stuck if its last sample is older than this.
const STUCK_AFTER: Duration = Duration::from_secs(10);
/// The disk counts as stalled if a write takes longer than this.
const STALLED_AFTER: Duration = Duration::from_secs(5);

/// The current phase of the replica's process.
#[derive(Debug)]
pub(crate) enum Phase {
    /// The replica replays its write-ahead log, which may take minutes.
    Replaying,
    /// The replica waits for a configuration change to finish, or is on standby until a change adds
    /// it.
    Waiting,
    Running(Box<Sample>),
    /// The replica closes its store.
    Stopping,
}

/// The state of a running replica at one instant.
#[derive(Debug)]
pub(crate) struct Sample {
    pub(crate) at: Instant,
    pub(crate) wal: WalVerdict,
    /// Connected peers.
    pub(crate) peers: Vec<ReplicaId>,
    /// Lower bounds on the clock skew between this replica and the connected peers.
    pub(crate) clock_errors_ms: Vec<u64>,
    pub(crate) clients: Vec<ClientWarning>,
    /// Whether the data directory has damage.
    pub(crate) is_damaged: bool,
    pub(crate) disk: DiskState,
    /// For how long the store has been writing the current batch.
    pub(crate) writing_for: Duration,
    pub(crate) is_disk_slow: bool,
    /// See the methods of [`Replica`](bts_core::replica::Replica) with these names.
    pub(crate) is_catching_up: bool,
    pub(crate) checkpoint_helps: bool,
    pub(crate) usage: Usage,
    /// Time spent on received messages.
    pub(crate) busy: Duration,
    pub(crate) requests: Vec<(&'static str, u64)>,
    pub(crate) events: Vec<(&'static str, u64)>,
    pub(crate) report: StatusReport,
}

/// The phase, with the configuration to which it belongs.
#[derive(Debug)]
pub(super) struct Status {
    pub(super) cluster: Cluster,
    /// `None` if the configuration does not contain this replica.
    pub(super) id: Option<ReplicaId>,
    pub(super) phase: Phase,
}

/// The state of a replica, as `/readyz` names it. Only `Ready` is ready, and only `Stuck` is not
/// live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Ready,
    Starting,
    Standby,
    Changing,
    Stopping,
    Stuck,
    LostRecords,
    Dissenting,
    Damaged,
    DiskStalled,
    DiskFailing,
    DiskFull,
    DiskHeadroom,
    NoQuorum,
    CatchingUp,
    FilesLost,
    FetchingFiles,
}

impl Status {
    pub(super) fn new(cluster: &Cluster, own: &Identity, phase: Phase) -> Self {
        Self {
            cluster: cluster.clone(),
            id: cluster.configuration().replica_of(&PublicKey(own.key)),
            phase,
        }
    }

    pub(super) fn name(&self) -> &str {
        self.id.map_or("", |id| self.cluster.name_at(id))
    }

    /// Returns a line about the stored files, if there are any.
    pub(super) fn describe_files(&self) -> Option<String> {
        let Phase::Running(sample) = &self.phase else {
            return None;
        };
        let files = sample.report.files;
        let count = |count: FileCount| format!("{} ({} bytes)", count.files, count.bytes);
        let [held, arriving, lacking, lost] =
            [files.held, files.arriving, files.lacking, files.lost].map(count);
        (files != FileSummary::default()).then(|| {
            format!(
                "files: held {held}, fetching {arriving}, missing {lacking}, of which lost {lost}\n"
            )
        })
    }

    pub(super) fn state(&self, host: &Host) -> State {
        match (&self.phase, self.id) {
            (Phase::Replaying, _) => State::Starting,
            (Phase::Waiting, None) => State::Standby,
            (Phase::Waiting, Some(_)) => State::Changing,
            (Phase::Stopping, _) => State::Stopping,
            (Phase::Running(_), _) if host.is_disk_failing => State::DiskFailing,
            (Phase::Running(sample), _) => {
                let probing_for = host.busy_since.map(|since| since.elapsed());
                sample.state(
                    self.cluster.configuration().size().quorum(),
                    probing_for.unwrap_or_default(),
                )
            }
        }
    }
}

impl Sample {
    pub(super) fn has_caught_up(&self, peer: ReplicaId) -> bool {
        let mut passes = self.report.anti_entropy.iter();
        passes.any(|pass| pass.peer == peer && pass.is_caught_up)
    }

    /// Returns the most urgent state that applies.
    fn state(&self, quorum: usize, probing_for: Duration) -> State {
        let conditions = [
            (self.at.elapsed() > STUCK_AFTER, State::Stuck),
            (self.wal == WalVerdict::Rejected, State::LostRecords),
            (self.is_damaged, State::Damaged),
            (
                self.writing_for.max(probing_for) > STALLED_AFTER,
                State::DiskStalled,
            ),
            (self.disk.is_full(), State::DiskFull),
            (self.wal == WalVerdict::Pending, State::NoQuorum),
            (self.peers.len() + 1 < quorum, State::NoQuorum),
            (matches!(self.disk, DiskState::Low(_)), State::DiskHeadroom),
            (!self.report.is_caught_up(quorum), State::CatchingUp),
            (self.report.files.lost.files > 0, State::FilesLost),
            (self.report.files.lacking.files > 0, State::FetchingFiles),
        ];
        let first = conditions.into_iter().find(|(holds, _)| *holds);
        first.map_or(State::Ready, |(_, state)| state)
    }
}

impl State {
    pub(super) const ALL: [Self; 17] = [
        Self::Ready,
        Self::Starting,
        Self::Standby,
        Self::Changing,
        Self::Stopping,
        Self::Stuck,
        Self::LostRecords,
        Self::Dissenting,
        Self::Damaged,
        Self::DiskStalled,
        Self::DiskFailing,
        Self::DiskFull,
        Self::DiskHeadroom,
        Self::NoQuorum,
        Self::CatchingUp,
        Self::FilesLost,
        Self::FetchingFiles,
    ];

    /// Returns the label of the state, and what the state means for the replica with this name.
    pub(super) fn describe(self, name: &str) -> (&'static str, String) {
        let (label, text) = match self {
            Self::Ready => (
                "ready",
                "this replica serves, reaches a quorum, has caught up, and holds all files",
            ),
            Self::Starting => ("starting", "this replica is replaying its write-ahead log"),
            Self::Standby => (
                "standby",
                "the cluster does not contain this replica: `bts cluster change --add-replica` adds it",
            ),
            Self::Changing => (
                "changing",
                "this replica is waiting for its peers to complete a change of the cluster",
            ),
            Self::Stopping => (
                "stopping",
                "this replica is closing its store, to exit or to change the cluster",
            ),
            Self::Stuck => (
                "stuck",
                "the main loop has not run for 10 seconds: restart this replica",
            ),
            Self::LostRecords => return ("lost_records", wal_rejected(name)),
            Self::Dissenting => (
                "dissenting",
                "too many peers have lost records: erase no disk, and see `bts cluster status`",
            ),
            Self::Damaged => {
                let text = format!(
                    "this replica serves, but its data directory is damaged: do not restart it, and run `bts cluster repair {name}`"
                );
                return ("damaged", text);
            }
            Self::DiskStalled => (
                "disk_stalled",
                "a write did not finish within 5 seconds: check the disk, and stop no other replica",
            ),
            Self::DiskFailing => (
                "disk_failing",
                "a test write to the data directory failed: check the disk, and stop no other replica",
            ),
            Self::DiskFull => (
                "disk_full",
                "this replica cannot store any data: free up disk space",
            ),
            Self::DiskHeadroom => (
                "disk_reserve",
                "this replica refuses new tuples: take tuples, or free up disk space",
            ),
            Self::NoQuorum => (
                "no_quorum",
                "too few peers answer: check that they are running, and reachable over UDP",
            ),
            Self::CatchingUp => (
                "catching_up",
                "this replica is catching up: wait before you stop another replica",
            ),
            Self::FilesLost => return ("files_lost", files_lost()),
            Self::FetchingFiles => (
                "fetching_files",
                "this replica is missing stored files: wait before you stop or erase another replica",
            ),
        };
        (label, text.into())
    }
}

fn files_lost() -> String {
    let advice = bts_core::file::LOST_FILES_ADVICE;
    format!(
        "some stored files are on no reachable replica: {advice}. If no copy is left, see `When files are lost` in docs/recovering.md"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `tests/monitoring.rs` causes the other states in real replicas.
    #[test]
    fn state_depends_on_the_disk() {
        let state = |disk, seconds| {
            let sample = Sample {
                at: Instant::now(),
                wal: WalVerdict::Accepted,
                peers: Vec::new(),
                clock_errors_ms: Vec::new(),
                clients: Vec::new(),
                is_damaged: false,
                disk,
                writing_for: Duration::from_secs(seconds),
                is_disk_slow: false,
                is_catching_up: false,
                checkpoint_helps: false,
                usage: Usage::default(),
                busy: Duration::ZERO,
                requests: Vec::new(),
                events: Vec::new(),
                report: StatusReport::default(),
            };
            sample.state(1, Duration::ZERO)
        };
        assert_eq!(state(DiskState::Normal, 4), State::Ready);
        assert_eq!(state(DiskState::Normal, 6), State::DiskStalled);
        assert_eq!(state(DiskState::Full("full".into()), 0), State::DiskFull);
    }
}
