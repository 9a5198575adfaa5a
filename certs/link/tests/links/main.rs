//! Tests authenticated links.
//! The tests are one program, so that they are linked once and run side by side.

mod admission;
mod common;
mod flood;
mod invitation;
mod link;
mod stall;
mod tcp;
