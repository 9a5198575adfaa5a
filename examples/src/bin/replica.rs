//! `replica`: runs one replica of your own cluster, like `bts-replica`, but can lie.

use std::path::PathBuf;
use std::process::ExitCode;

use bts_examples::Result;
use bts_examples::faults::Liar;
use bts_replica::{Settings, replica, serve};
use clap::Parser;

/// Runs one replica until it is interrupted. Use it to test your programs against a liar.
#[derive(Parser)]
struct Arguments {
    /// The settings of the replica.
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Hide all data from clients, and deny their takes.
    #[arg(long)]
    lie: bool,
}

fn main() -> ExitCode {
    bts_examples::exit_code(run(&Arguments::parse()))
}

fn run(arguments: &Arguments) -> Result {
    let settings = Settings::load(&arguments.config)?;
    match arguments.lie {
        true => serve(settings, |start| replica(start).map(Liar::new))?,
        false => serve(settings, replica)?,
    }
    Ok(())
}
