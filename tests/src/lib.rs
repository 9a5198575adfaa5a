//! Tools that test and measure whole clusters.
//!
//! * [`kit`]: random numbers, nodes, messages and tuples for all other modules
//! * [`sim`]: a deterministic simulator, with the state machines of the real programs
//! * [`library`]: runs the tasks and locks of the real client library on this simulator
//! * [`adversary`]: the behavior of malicious replicas and clients, as state machines that any
//!   driver can run
//! * [`check`]: checks whether histories are linearizable
//! * [`directed`]: tests that each execute one attack or accident, in a fixed order of messages and
//!   faults
//! * [`model`]: a model check of all states of a small system
//! * [`mutants`]: rules that are broken on purpose, to show that some check notices it
//! * [`fuzz`]: fuzz targets
//! * [`process`]: clusters of real processes
//! * [`faulty`]: malicious replicas as real processes, most of which run a state machine of
//!   [`adversary`]
//! * [`scenarios`]: long runs with real processes, each with a workload, a schedule of faults and a
//!   checker

pub mod adversary;
pub mod check;
pub mod directed;
pub mod faulty;
pub mod fuzz;
pub mod kit;
pub mod library;
pub mod model;
pub mod mutants;
pub mod process;
pub mod scenarios;
pub mod sim;
