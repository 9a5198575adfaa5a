//! Faulty replicas and malicious clients. A faulty replica implements the same interface as a
//! correct one ([`ReplicaMachine`](crate::kit::machine::ReplicaMachine)). So the simulator can run
//! it, and a real process too.
//!
//! * [`fault_kind`] draws the kind of a faulty replica: mute, [`twins`], or a [`liar`] that
//!   [misbehaves](misbehavior) in some ways.
//! * A [`change_liar`] attacks changes of the configuration, for example with [`false_snapshots`].
//! * A [`scripted_replica`] is a replica that a test controls.
//! * [`client`] is a malicious client. A [`costly`] one makes the requests of others expensive. A
//!   [`stale_client`] uses the logs of an earlier configuration.
//! * `random_messages` creates random messages, and `keys` attacks keys, expiry and watches.
//! * [`forge`] signs with the private keys of faulty nodes, and [`knowledge`] stores the messages
//!   that any of them has received.

pub mod change_liar;
pub mod client;
pub mod costly;
mod counterfeit;
pub mod edit;
pub mod extra_messages;
mod false_candidates;
mod false_listings;
pub mod false_snapshots;
pub mod fault_kind;
pub mod file_liar;
mod keys;
pub mod knowledge;
pub mod liar;
pub mod liar_context;
pub mod misbehavior;
pub(crate) mod random_messages;
pub mod scripted_replica;
pub mod stale_client;
pub mod twins;
pub(crate) mod votes;

use bts_core::message::ReadMode;
pub use bts_test_signing::forge;
pub use fault_kind::FaultKind;
pub use knowledge::Adversaries;

/// The modes from which a hostile client chooses.
const READ_MODES: [ReadMode; 6] = [
    ReadMode::Rdp,
    ReadMode::Inp,
    ReadMode::Rd,
    ReadMode::In,
    ReadMode::ReserveNow,
    ReadMode::Reserve,
];
