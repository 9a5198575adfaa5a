//! Puts the inputs and results of tasks into directories on the user's machine.

pub(super) mod answers;
pub(super) mod directories;
pub(super) mod fetched;
