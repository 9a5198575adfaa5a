//! Runs each example as a user does: on its embedded cluster, and on a cluster of real processes.

mod basics;
mod kv;
mod log;
mod mail;
mod peers;
mod support;
mod thesis;
