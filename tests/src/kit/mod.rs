//! The building blocks that the simulator, the adversaries and the other tools share. This module imports none of these tools.

pub mod constants;
pub mod keys;
pub mod machine;
pub mod messages;
pub mod node;
pub mod parts;
pub mod rng;
pub mod tuples;
