//! The protocol of BTS, a Byzantine fault-tolerant tuple space: deterministic, sans-I/O state
//! machines for the client and the replica.

mod attributes;
pub mod client;
pub mod codec;
pub mod configuration;
pub mod consensus;
pub mod content;
pub mod counters;
pub mod crypto;
pub mod evidence;
pub mod expiry;
pub mod file;
pub mod format23;
pub mod generation;
pub mod hash;
pub mod ids;
pub mod invalid;
pub mod key;
pub mod limits;
pub mod message;
pub mod peer_wals;
pub mod precheck;
pub mod quorum;
pub mod rank;
pub mod reconfiguration;
pub mod replica;
pub mod replicator;
mod slow_replicas;
pub mod state;
pub mod supervisor;
pub mod template;
pub mod time;
pub mod tombstones;
pub mod tuple;
pub mod verified;
mod wal_history;
