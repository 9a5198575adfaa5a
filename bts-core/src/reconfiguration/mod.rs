//! Reconfiguration: how a cluster changes its replicas, `f` and its policy, and how it forgets.
//!
//! | step | file |
//! |---|---|
//! | A replica starts only with its own data, and keeps it if too many peers have lost theirs. | `start.rs`, `dissent.rs` |
//! | Operators approve a change, or a checkpoint is due. Replicas wish for a stop. | `change.rs`, `selection.rs`, `approvals.rs`, `wishes.rs` |
//! | The replicas stop, and exchange snapshots of their state. | `snapshot.rs`, `snapshots.rs`, `archive.rs` |
//! | The snapshots are merged into the initial state of the next configuration. | `merge.rs`, `held_entries.rs`, `forget.rs`, `initial_state.rs` |
//! | The replicas agree on one change and one initial state, or on giving up. | `agreement.rs`, `attempt.rs`, `bounded_merge.rs` |
//! | The new replicas fetch this state, and start. | `files.rs`, `source.rs` |
//! | For a light change or a backup, the replicas only agree, and keep serving. | `light.rs` |
//! | An operator merges snapshots into a backup, and starts the cluster again from it. | `backup.rs`, `saved.rs`, `restore.rs` |
//! | Without a running cluster, an operator makes a backup from the replicas' disks. | `rescue/` |
//!
//! [`Reconfigurer`] is the state machine that takes these steps. It runs beside the [`Replica`](crate::replica::Replica), which
//! knows little about changes: after a full one, the driver stops the old `Replica`, and starts a new one.
//!
//! One configuration stops before the next one begins, as in Lamport, Malkhi and Zhou, "Reconfiguring a state machine", 2010.

mod agreement;
mod approvals;
mod archive;
mod attempt;
mod backup;
mod bounded_merge;
mod change;
mod copy_progress;
mod dissent;
mod effects;
mod files;
mod forget;
mod held_entries;
mod initial_state;
mod light;
mod merge;
mod merge_error;
mod pause_witness;
mod reconfigurer;
mod rescue;
mod restore;
mod saved;
mod selection;
mod snapshot;
mod snapshots;
mod source;
mod start;
mod wishes;

pub use agreement::{Agreement, Ballots, StopProposal, Values};
pub use archive::{ArchiveWriter, List, Manifest, Note};
pub use attempt::STOP_BUDGET_MIN;
pub use backup::{BackupMerge, BackupProgress};
pub use change::{
    ConfigurationChange, InvalidChange, Resumption, SignedChange, StopOutcome, Successor,
    Transition, Transitions,
};
pub use copy_progress::CopyProgress;
pub use dissent::{Abstention, Dissent};
pub use effects::{
    Action, ChangeReply, ChangeRequest, Condition, Input, Obstacle, Outputs, StopReport,
    StoppedStatus, Wish, Wishes,
};
pub use files::{Download, DownloadProgress, FileName, FileOp, Files, PartLength, Unreadable};
pub use initial_state::read_initial_state;
pub use merge::{MergedState, merge};
pub use merge_error::MergeError;
pub use pause_witness::PauseWitness;
pub use reconfigurer::Reconfigurer;
pub use rescue::{
    ClusterFile, DataDirectory, Doubts, Finding, NoState, Rescue, RescueError, RescuedState,
    SourcedDirectory, Trust, rescue,
};
pub use restore::{RestoreError, restore};
pub use saved::{Census, SavedState};
pub use selection::Selection;
pub use snapshot::{Snapshot, SnapshotHeader, sign_snapshot, write_snapshot};
pub use start::{LogState, LogSummary, LogWriter, Preparation, StartError, Stored};
