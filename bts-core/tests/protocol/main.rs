//! Tests of messages and consensus, mostly with malicious input: signatures, certificates,
//! promises, the choice of values, the acceptor and the codec.

mod acceptor;
mod batches;
mod certificates;
mod choose;
mod contents;
mod files;
mod golden;
mod keys;
mod malformed;
mod patches;
mod prechecks;
mod promises;
mod reference;
mod samples;
mod samples_anti_entropy;
mod samples_reconfiguration;
mod samples_spaces;
mod signatures;
mod signed_statements;
mod states;
mod support;
mod tally;
mod votes;
