//! Tests of the replica. The name of a test contains the mark of the attack that it reproduces (docs/attacks.md), or the rule
//! that it checks.

mod anti_entropy;
mod catch_up;
mod compaction;
mod durability;
mod evidence;
mod expiry;
mod flooding;
mod full_disk;
mod gc;
mod index;
mod initial_state;
mod journal;
mod keys;
mod limits;
mod merge;
mod merge_random;
mod patches;
mod peers;
mod promises;
mod proposals;
mod queries;
mod quotas;
mod random_history;
mod reads;
mod reconfigurer;
mod recover;
mod reservations;
mod restart;
mod secrets;
mod sessions;
mod signed_messages;
mod steps;
mod support;
mod votes;
