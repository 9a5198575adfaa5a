//! The handlers that belong to no single component. Those that can store or remove an entry are methods of
//! [`Replica`](super::Replica), because they must notify several components. Most others are plain functions.

pub(super) mod fetch;
mod out;
pub(super) mod read;
mod removal;
mod take;
