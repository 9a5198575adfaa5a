//! Signal handling, and the child processes of `bts`.

pub(crate) mod command_line;
pub(crate) mod executable;
pub(crate) mod pipes;
pub(crate) mod program;
pub(crate) mod run;
pub(crate) mod sentinel;
pub(crate) mod signals;
pub(crate) mod tree;
