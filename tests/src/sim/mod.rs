//! The deterministic simulator. It runs the state machines of the real programs with a simulated
//! clock, network and disk, and causes faults. To *plan* an event is to put it into the event
//! queue. A *cut* delays all messages from one node to another until it is *healed*.
//!
//! * [`cluster`]: the API for directed tests. Start there.
//! * [`world`]: the simulated cluster and its events. [`drivers`] and [`process`] contain parts of
//!   it.
//! * [`environment`]: clocks, disks and the network.
//! * [`protocol`], [`files`], [`accidents`]: three kinds of random runs, each determined by a seed.
//! * [`checks`]: the invariants. `guards` checks each step against the specification.

pub mod accidents;
pub mod checks;
pub mod cluster;
pub mod drivers;
pub mod environment;
pub mod files;
pub mod process;
pub mod protocol;
pub mod seeds;
pub mod setup;
pub mod trace;
pub mod world;

mod guards;
mod trace_format;

pub use drivers::invocation::Invocation;
pub use environment::intercepts::Interception;
