//! The clocks, disks and links around the state machines. They know nothing of the protocol.

pub mod clock;
pub(super) mod cpu;
pub mod disk;
pub(super) mod events;
pub mod file_disk;
pub(super) mod intercepts;
pub mod network;
pub(super) mod timing;
