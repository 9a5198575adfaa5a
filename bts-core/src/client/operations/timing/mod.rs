//! Decides when an operation repeats a request, asks further replicas, or stops waiting for slow ones. A bug here can delay an
//! operation, but cannot make it return a wrong result.

mod read;
mod take;
mod thrifty;

pub(super) use read::ReadTiming;
pub(super) use take::TakeTiming;
