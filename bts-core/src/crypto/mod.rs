//! Merkle batches and signatures. In this crate, only [`crate::verified`] checks signatures.

pub mod batch;
pub(crate) mod roots;
pub mod sign;
