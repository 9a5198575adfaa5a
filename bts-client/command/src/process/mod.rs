//! Signals, and the programs that the command starts.

pub(crate) mod program;
pub(crate) mod signals;
pub(crate) mod tree;
