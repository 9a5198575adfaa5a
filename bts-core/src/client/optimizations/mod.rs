//! State that the operations of a client share to save time and work. Wrong estimates and stale
//! candidates cost only time.

pub(super) mod batcher;
pub(super) mod prefetch;
pub(super) mod rtt;
mod spread;
