//! Measures how much malicious clients slow down correct ones: `cargo run --release -p bts-tests -- attacks`.
//!
//! In its table, `a → b` compares two values: `a` is measured beside a busy loop that uses as much CPU as the attack, and `b` under
//! the attack. `noise` is the ratio between the p99 latencies of the two runs beside the busy loop. If it is above 2, repeat the
//! measurement. An attack is `ok` if all answers are right, the p99 latency at most doubles, and the throughput at most halves.
//! Expect floods of expensive requests to fail this test, because replicas finish each request that they have begun.

use std::process::ExitCode;
use std::time::Duration;

use bts_tests::attacks::{Attack, TABLE_HEAD, measure};
use bts_tests::process::exit_code;
use clap::{Parser, ValueEnum};

/// The exit code of a command that was ended by Ctrl-C.
const INTERRUPTED: u8 = 130;

/// Measures how much malicious clients slow down a correct one. Exits with 1 if an attack more than doubles the p99 latency of
/// the correct client, more than halves its throughput, or if an operation fails or returns a wrong answer.
#[derive(Debug, Parser)]
pub(crate) struct Arguments {
    /// The attacks to measure (default: all).
    attacks: Vec<Attack>,
    /// Seconds of each run. Each attack needs three runs, and a trial of 2 seconds.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Print one JSON object per attack instead of the table.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(arguments: Arguments, program: &std::path::Path) -> ExitCode {
    let attacks = match &arguments.attacks[..] {
        [] => Attack::value_variants(),
        chosen => chosen,
    };
    let duration = Duration::from_secs(arguments.seconds.max(1));
    let mut harms_found = Vec::new();
    if !arguments.json {
        println!("{TABLE_HEAD}");
    }
    for attack in attacks {
        // Dropping the measurement ends its processes, and removes its files and disks.
        let measured = tokio::select! {
            measured = measure(program, *attack, duration) => measured,
            _ = tokio::signal::ctrl_c() => return ExitCode::from(INTERRUPTED),
        };
        match measured {
            Ok(row) => {
                match arguments.json {
                    true => println!("{}", row.to_json()),
                    false => println!("{row}"),
                }
                let harms = row.harms().into_iter();
                harms_found.extend(harms.map(|harm| format!("{}: {harm}", attack.name())));
            }
            Err(why) => harms_found.push(format!("{}: not measured: {why}", attack.name())),
        }
    }
    for harm in &harms_found {
        eprintln!("{harm}");
    }
    exit_code(harms_found.is_empty())
}
