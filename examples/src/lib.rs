//! Examples of programs that use BTS. The first comment of each program says what it shows. This library contains the code that
//! they share.

#![warn(missing_docs)]

pub mod cluster;
mod faulty_replica;
pub mod lab;
pub mod picture;

pub use cluster::playground;

/// Tests the examples of the guide.
#[cfg(doctest)]
#[doc = include_str!("../../docs/guide/tasks.md")]
#[doc = include_str!("../../docs/guide/tuples.md")]
#[doc = include_str!("../../docs/guide/keys.md")]
#[doc = include_str!("../../docs/guide/watches.md")]
#[doc = include_str!("../../docs/guide/expiry.md")]
#[doc = include_str!("../../docs/guide/locks.md")]
#[doc = include_str!("../../docs/guide/clients.md")]
struct Guide;
