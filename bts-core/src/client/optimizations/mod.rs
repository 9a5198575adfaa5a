//! Optimizations whose state all operations of a client share. Wrong estimates affect
//! only performance.

pub(super) mod batcher;
pub(super) mod rtt;
pub(super) mod spread;
