//! Checks the histories in files: `cargo run --release -p bts-tests -- check-history FILE`.
//! `check/lines.rs` describes the format. Prints the violations in each history, then
//! `N histories, V violations`. `V` counts the histories with a violation.

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;

use bts_tests::check::{self, lines};
use bts_tests::process::exit_code;
use clap::Parser;

/// Checks whether the histories of clients are linearizable.
#[derive(Debug, Parser)]
pub(crate) struct Arguments {
    /// Files with histories, one operation per line.
    #[arg(required = true)]
    files: Vec<PathBuf>,
}

pub(crate) fn run(arguments: Arguments) -> ExitCode {
    let (mut histories, mut violations, mut undecided) = (0, 0, 0);
    for file in arguments.files {
        let text = fs::read_to_string(&file).map_err(|error| error.to_string());
        let named = match text.and_then(|text| lines::read(&text)) {
            Ok(named) => named,
            Err(why) => {
                eprintln!("{}: {why}", file.display());
                return ExitCode::from(2);
            }
        };
        for (name, history) in named {
            let result = check::check_history(&history);
            histories += 1;
            undecided += u64::from(result.undecided);
            violations += u64::from(!result.violations.is_empty());
            for violation in &result.violations {
                println!("{} {name}: {violation}", file.display());
            }
        }
    }
    if undecided > 0 {
        println!("{undecided} too long for the exact checker");
    }
    println!("{histories} histories, {violations} violations");
    exit_code(violations == 0)
}
