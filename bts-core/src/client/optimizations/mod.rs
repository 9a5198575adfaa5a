//! State that the operations of a client share to save time and work. Safety depends on none of it.

pub(super) mod batcher;
pub(super) mod prefetch;
pub(super) mod rtt;
