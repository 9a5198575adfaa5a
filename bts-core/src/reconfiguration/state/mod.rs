//! The state that passes from one generation to the next: snapshots, their merge, and the initial
//! state.

pub(super) mod archive;
pub(super) mod exchange;
pub(super) mod files;
pub(super) mod forget;
pub(super) mod held_entries;
pub(super) mod initial_state;
pub(super) mod merge;
pub(super) mod merge_error;
pub(super) mod snapshot;
