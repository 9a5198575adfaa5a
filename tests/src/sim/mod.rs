//! The deterministic simulator. It runs the state machines of the real programs with a simulated clock, network and disk, and
//! causes faults. To *plan* an event is to put it into the event queue. A *cut* delays all messages from one node to another
//! until it is *healed*.
//!
//! * [`cluster`]: the API for directed tests. Start there.
//! * [`world`]: the simulated cluster and its events. Most private modules contain parts of it.
//! * [`network`], [`disk`], [`clock`]: the environment of the state machines.
//! * [`run`], [`params`], [`workload`]: random runs, each determined by a seed.
//! * [`file_hosts`], [`file_disk`], [`files`]: the files of the replicas, and random runs with files.
//! * [`accidents`]: random runs in which more than `f` disks are lost, swapped or forged.
//! * [`observer`], [`coverage`]: check and count all messages. `guards` checks each step against the specification.

pub mod accidents;
pub mod batching_client;
pub mod clock;
pub mod cluster;
mod convergence;
pub mod coverage;
pub mod disk;
pub mod fault_parameters;
pub mod file_disk;
pub mod file_hosts;
pub mod files;
pub mod network;
pub mod observer;
pub mod params;
pub mod rights;
pub mod run;
pub mod seeds;
pub mod setup;
pub mod trace;
pub mod watch_check;
pub mod workload;
pub mod world;

mod backups;
mod change_check;
mod change_state;
mod changes;
mod contents;
mod counts;
mod cpu;
mod data_dirs;
mod driver;
mod events;
mod faults;
mod fetches;
mod first_start;
mod forwards;
mod guards;
mod handshakes;
mod host;
mod hosts;
mod inputs;
mod intercepts;
mod invocation;
mod key_check;
mod key_workload;
mod links;
mod operations;
mod outages;
mod pause_state;
mod pauses;
mod phases;
mod power;
mod relays;
mod replicators;
mod rescues;
mod secrets;
mod successors;
mod timing;
mod trace_format;
mod wal_writes;
mod watches;
mod work_limits;

pub use intercepts::Interception;
pub use invocation::Invocation;
