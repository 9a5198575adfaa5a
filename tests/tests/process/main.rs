//! Clusters of real processes, which communicate over QUIC on loopback or in network namespaces.
//! Correct clients work during faults, and their history is checked.

mod backups;
mod calls;
mod changes;
mod claims;
mod clients;
mod crash;
mod damage;
mod durable;
mod faulty;
mod files;
mod full_disks;
mod generations;
mod keys;
mod large;
mod logged;
mod malicious_clients;
mod namespaces;
mod network;
mod scenarios;
mod sealed;

const NODE: &str = env!("CARGO_BIN_EXE_bts-tests");
