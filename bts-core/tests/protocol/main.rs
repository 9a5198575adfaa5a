//! Attacks on messages and consensus through their public interface: signatures, certificates, promises, the choice of values, the
//! acceptor and the codec.

mod operators;
mod reference;
mod samples;
mod signed_statements;
mod support;

mod acceptor;
mod anti_entropy;
mod batches;
mod certificates;
mod choose;
mod contents;
mod crafted;
mod golden;
mod keys;
mod malformed;
mod promises;
mod session_ends;
mod tally;
mod votes;
