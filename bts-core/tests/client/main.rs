//! Tests of the client's state machine. Each test plays the replicas, and checks what the client
//! sends and returns. The marks in names are those of docs/attacks.md.

mod absent;
mod batch;
mod cancel;
mod count;
mod demands;
mod harness;
mod keys;
mod list;
mod out;
mod prefetch;
mod ranks;
mod read;
mod reconfigure;
mod reports;
mod reserve;
mod sessions;
mod spaces;
mod steps;
mod stragglers;
mod summaries;
mod swap;
mod take;
mod thrifty;
mod uploads;
mod wait;
mod watch;
mod window;
mod writeback;
