//! Tests of the replica. The name of a test contains the mark of the attack that it repeats (docs/attacks.md), or the rule that
//! it checks.

mod anti_entropy;
mod crowds;
mod durability;
mod ends;
mod ends_carried;
mod evidence;
mod expiry;
mod forget;
mod full_disk;
mod index;
mod initial_state;
mod journal;
mod keys;
mod limits;
mod merge;
mod merge_random;
mod missed;
mod peers;
mod promises;
mod proposals;
mod quotas;
mod random_history;
mod reads;
mod reconfigurer;
mod recover;
mod reservations;
mod restart;
mod secrets;
mod shortened;
mod signed_messages;
mod support;
mod votes;
