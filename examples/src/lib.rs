//! Examples of programs that use BTS. `examples/README.md` lists them. This library contains the
//! code that they share.

#![warn(missing_docs)]

mod command;
pub mod faults;
pub mod picture;
pub mod statistics;
pub mod workers;

pub use command::{Lab, Result, Target, exit_code, run};

/// Compiles the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct Readme;

/// Compiles the example of the book's tour.
#[cfg(doctest)]
#[doc = include_str!("../../docs/tour.md")]
struct Tour;
