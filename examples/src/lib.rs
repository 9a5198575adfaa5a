//! Examples of programs that use BTS. `examples/README.md` lists them. This library contains the code that they share.

#![warn(missing_docs)]

mod command;
pub mod faults;
pub mod picture;
pub mod statistics;
pub mod workers;

pub use command::{Lab, Result, Target, exit_code, run};

/// Tests the examples of the guide.
#[cfg(doctest)]
#[doc = include_str!("../../docs/guide/tasks.md")]
#[doc = include_str!("../../docs/guide/checked.md")]
#[doc = include_str!("../../docs/guide/tuples.md")]
#[doc = include_str!("../../docs/guide/keys.md")]
#[doc = include_str!("../../docs/guide/watches.md")]
#[doc = include_str!("../../docs/guide/locks.md")]
#[doc = include_str!("../../docs/guide/clients.md")]
struct Guide;

/// Compiles the examples of the README.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct Readme;
