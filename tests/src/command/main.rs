//! The program for all long checks: `cargo run --release -p bts-tests -- --help`. It also starts itself as a replica, a worker or
//! an attacker.

mod check_history;
mod fuzz_seeds;
mod model;
mod mutants;
mod runs;
mod sim;

use std::process::ExitCode;

use bts_tests::process::{ProcessRole, block_on};
use bts_tests::scenarios::LongRun;
use bts_tests::scenarios::attack::AttackerProcess;
use clap::Parser;

/// The long checks of BTS. See docs/verification.md.
#[derive(Debug, Parser)]
enum Command {
    Sim(sim::Arguments),
    /// Simulates files with lying replicas, a hostile client and the procedures of an operator, one run per seed.
    Files(runs::Arguments),
    /// Simulates workers, submitters and locks of the client library, one run per seed.
    Library(runs::Arguments),
    Model(model::Arguments),
    Mutants(mutants::Arguments),
    #[command(subcommand)]
    Run(LongRun),
    CheckHistory(check_history::Arguments),
    FuzzSeeds(fuzz_seeds::Arguments),
    #[command(flatten)]
    Process(ProcessRole),
    #[command(hide = true)]
    Attacker(AttackerProcess),
}

fn main() -> std::io::Result<ExitCode> {
    let program = std::env::current_exe()?;
    Ok(match Command::parse() {
        Command::Sim(it) => sim::run(it),
        Command::Files(it) => runs::run("files", it, bts_tests::sim::files::run),
        Command::Library(it) => runs::run("library", it, bts_tests::library::run),
        Command::Model(it) => model::run(it),
        Command::Mutants(it) => mutants::run(it),
        Command::Run(it) => block_on(it.run(&program)),
        Command::CheckHistory(it) => check_history::run(it),
        Command::FuzzSeeds(it) => fuzz_seeds::run(it).map(|()| ExitCode::SUCCESS)?,
        Command::Process(it) => it.run(),
        Command::Attacker(it) => it.run(),
    })
}
