//! Model checks. A model is a small system that runs code of bts-core. [`search`] visits every state that it can reach.
//!
//! * [`instance`]: agreement on one entry, or on the successor of a configuration
//! * [`votes`]: replicas decide without a client; also the first write of a key, and reads of it
//! * [`swap`]: reads during a swap; [`swap::rules`] checks a reimplementation of the rules
//! * [`gc`]: garbage collection
//! * [`merge`]: the merge of snapshots when the configuration changes
//! * [`forget`]: the rules by which a change forgets removed entries and deleted keys
//!
//! Each module has bounds and a function `run`. Most implement the trait `search::Model`: the first states, the steps between
//! states, and what must hold in each state. If a model runs whole replicas or clients, a state contains only their numbers in
//! `automaton`.

mod automaton;
mod cluster;
pub mod forget;
pub mod gc;
pub mod instance;
pub mod merge;
pub mod search;
pub mod swap;
pub mod votes;
