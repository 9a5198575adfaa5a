//! How running replicas end a generation. `reconfigurer` is the state machine, and
//! the other modules are its parts.

pub(super) mod agreement;
mod ancestry;
pub(super) mod approvals;
pub(super) mod attempt;
pub(super) mod bounded_merge;
pub(super) mod copy_progress;
pub(super) mod dissent;
pub(super) mod effects;
pub(super) mod light;
pub(super) mod pause_witness;
pub(super) mod reconfigurer;
pub(super) mod source;
pub(super) mod start;
pub(super) mod wishes;
