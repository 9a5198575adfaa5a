//! Decides when a read repeats its request, asks further replicas, or stops waiting for slow ones.
//! A bug here can delay an operation, but cannot make it return a wrong result.

mod read;
mod thrifty;

pub(super) use read::ReadTiming;
