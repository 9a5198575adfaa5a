//! Reconfiguration and checkpoints: how a cluster changes its replicas, `f` and
//! its policy, and how it garbage-collects old state.
//!
//! | module | contents |
//! |---|---|
//! | `change`, `selection` | the changes that operators approve, and the proof that a change was decided |
//! | `state` | snapshots, and their merge into the initial state of the next generation |
//! | `transition` | how replicas stop, agree on one change and one initial state, and start again |
//! | `backup` | how an operator saves the state of a running cluster, and restores it |
//! | `rescue` | how an operator makes a backup from disks, without a running cluster |
//!
//! [`Reconfigurer`] is the state machine that makes transitions. It runs beside the
//! [`Replica`](crate::replica::Replica), which knows little about changes: after a full change, the
//! driver stops the old `Replica`, and starts a new `Replica`.
//!
//! One configuration stops before the next begins, as in Lamport, Malkhi and Zhou, "Reconfiguring a
//! state machine", 2010. In a *stop*, the replicas serve no client, and agree on the next
//! configuration and its state. A *generation* lasts from one change or checkpoint to the next.

mod backup;
mod change;
mod rescue;
mod selection;
mod state;
mod transition;

pub use backup::merge::{BackupMerge, BackupProgress};
pub use backup::migrate::{Authored, migrate};
pub use backup::restore::{RestoreError, restore};
pub use backup::saved::{SavedState, SpaceStats};
pub use change::{
    ConfigurationChange, InvalidChange, Resumption, SignedChange, StopOutcome, Successor,
    Transition, Transitions,
};
pub use rescue::{
    ClusterFile, DataDirectory, Doubts, Finding, NoState, Rescue, RescueError, RescuedState,
    SourcedDirectory, Trust, rescue,
};
pub use selection::Selection;
pub use state::archive::{ArchiveWriter, List, Manifest, Note};
pub use state::files::{
    Download, DownloadProgress, FileName, FileOp, Files, PartLength, Unreadable,
};
pub use state::initial_state::read_initial_state;
pub use state::merge::{MergedState, merge};
pub use state::merge_error::MergeError;
pub use state::snapshot::{Snapshot, SnapshotHeader, sign_snapshot, write_snapshot};
pub use transition::agreement::{Agreement, Ballots, StopProposal, Values};
pub use transition::attempt::STOP_BUDGET_MIN;
pub use transition::copy_progress::CopyProgress;
pub use transition::dissent::{Abstention, Dissent};
pub use transition::effects::{
    Action, ChangeReply, ChangeRequest, Condition, Input, Obstacle, Outputs, StopReport,
    StoppedStatus, Wish, Wishes,
};
pub use transition::pause_witness::PauseWitness;
pub use transition::reconfigurer::Reconfigurer;
pub use transition::start::{LogState, LogSummary, LogWriter, Preparation, StartError, Stored};
