//! The two HTTP servers: the console for people, and `bts serve` for programs.

pub(crate) mod console;
pub(crate) mod loopback;
pub(crate) mod serve;
