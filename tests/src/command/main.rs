//! The program for all long checks: `cargo run --release -p bts-tests -- --help`. It also starts
//! itself as a replica, a worker or an attacker.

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
    /// Simulates files with lying replicas, a hostile client and the procedures of an operator, one
    /// run per seed.
    Files(runs::Arguments),
    /// Simulates lost, swapped and forged disks, and an operator who follows the advice of the
    /// commands, one run per seed.
    Accidents(runs::Arguments),
    /// Simulates workers, submitters and locks of the client library, one run per seed.
    Library(runs::Arguments),
    /// Simulates only the runs of the library in which locks are held through pauses
    Pauses(runs::Arguments),
    /// Simulates only the runs of the library in which tasks need cores and memory
    Sizes(runs::Arguments),
    /// Simulates only the runs of the library in which workers claim and commit tuples
    Claims(runs::Arguments),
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
        Command::Sim(options) => sim::run(options),
        Command::Files(options) => runs::run("files", options, bts_tests::sim::files::run),
        Command::Accidents(options) => {
            runs::run("accidents", options, bts_tests::sim::accidents::run)
        }
        Command::Pauses(options) => runs::run("pauses", options, bts_tests::library::run_pauses),
        Command::Sizes(options) => runs::run("sizes", options, bts_tests::library::run_sizes),
        Command::Claims(options) => runs::run("claims", options, bts_tests::library::run_claims),
        Command::Library(options) => runs::run("library", options, bts_tests::library::run),
        Command::Model(options) => model::run(options),
        Command::Mutants(options) => mutants::run(options),
        Command::Run(options) => block_on(options.run(&program)),
        Command::CheckHistory(options) => check_history::run(options),
        Command::FuzzSeeds(options) => fuzz_seeds::run(options).map(|()| ExitCode::SUCCESS)?,
        Command::Process(options) => options.run(),
        Command::Attacker(options) => options.run(),
    })
}
