//! Tests the command `bts`.
//! The tests are one program, so that they are linked once and run side by side.

mod admin;
#[path = "../../../../certs/link/tests/links/common/authority.rs"]
mod authority;
mod backup;
mod bench;
mod command;
mod frozen;
mod host;
mod inputs;
mod job_edits;
mod join;
mod migration;
mod operations;
mod power_cuts;
mod procedures;
mod sandbox;
mod shell;
mod shell_claims;
mod shell_data;
mod shell_files;
mod shell_ids;
mod shell_jobs;
mod shell_outputs;
mod shell_privacy;
mod shell_results;
mod shell_resume;
mod shell_tasks;
mod site;
mod unchanged;
mod undecided;
mod up;
mod user_files;
