//! Breaks rules of the protocol on purpose, one at a time, and shows which checks notice it:
//! `cargo run --release -p bts-tests -- mutants`. Prints a table (docs/verification.md), then `M mutants, C caught`. Fails if
//! a mutant was not caught.

use std::process::ExitCode;
use std::time::Duration;

use bts_tests::mutants::{self, Failure, Mutated, SearchBudget, table};
use clap::Parser;

/// Breaks rules of the protocol on purpose, one at a time, and shows which checks notice it.
#[derive(Debug, Parser)]
pub(crate) struct Arguments {
    /// Test only these mutants.
    #[arg(long, num_args = 1..)]
    only: Vec<String>,
    /// Print the names of all mutants, and exit.
    #[arg(long)]
    list: bool,
    /// Check only whether the mutants compile.
    #[arg(long)]
    check: bool,
    /// Run the checks against the mutant in this process.
    #[arg(long, hide = true)]
    run_checks: bool,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Maximum number of seeds to simulate if a directed test or a model has already caught the mutant. With 0, the first
    /// check that catches it is the last.
    #[arg(long, default_value_t = 300)]
    least_seeds: u64,
    /// Maximum number of seeds to simulate if no other check has caught the mutant.
    #[arg(long, default_value_t = 20_000)]
    most_seeds: u64,
    /// Maximum number of states to visit in each model.
    #[arg(long, default_value_t = 100_000)]
    states: u64,
    /// Time limit for each mutant, in seconds.
    #[arg(long, default_value_t = 240)]
    seconds: u64,
    /// Number of mutants to test at once (default: one for each processor).
    #[arg(long)]
    jobs: Option<usize>,
}

pub(crate) fn run(arguments: Arguments) -> ExitCode {
    match drive(&arguments) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(failure) => {
            eprintln!("{failure}");
            ExitCode::FAILURE
        }
    }
}

/// Does what the arguments ask. Returns false if a tested mutant was not caught.
fn drive(arguments: &Arguments) -> Result<bool, Failure> {
    if arguments.check {
        return Mutated::check().map(|()| true);
    }
    let mut wanted = mutants::all();
    wanted.retain(|mutant| arguments.only.is_empty() || arguments.only.contains(&mutant.name));
    if arguments.run_checks {
        let mutant = arguments.only.first().and(wanted.first());
        let findings = mutants::run_checks(mutant, budget(arguments));
        findings.lines().iter().for_each(|line| println!("{line}"));
        return Ok(true);
    }
    if wanted.len() < arguments.only.len() {
        return Err("no such mutant: --list names all".to_owned());
    }
    if arguments.list {
        for mutant in wanted {
            println!("{} ({}): {}", mutant.name, mutant.rule, mutant.breaks);
        }
        return Ok(true);
    }
    let mutated = Mutated::build()?;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let budget = [
        ("--from", arguments.from),
        ("--least-seeds", arguments.least_seeds),
        ("--most-seeds", arguments.most_seeds),
        ("--states", arguments.states),
    ];
    let budget = budget.map(|(flag, value)| format!("{flag}={value}"));
    let time = Duration::from_secs(arguments.seconds);
    let original = mutated.test_original(&budget, time);
    if original.is_caught() {
        return Err(format!(
            "with no rule broken:\n{}",
            original.lines().join("\n")
        ));
    }
    let all = mutated.test_all(
        &wanted,
        arguments.jobs.unwrap_or(cores),
        &budget,
        time,
        |mutant, findings| {
            let state = if findings.is_caught() {
                "caught"
            } else {
                "NOT CAUGHT"
            };
            let seconds = findings.took.as_secs_f64();
            println!("{}: {state}, {seconds:.1} s", mutant.name);
            findings
                .lines()
                .iter()
                .for_each(|line| println!("    {line}"));
        },
    );
    println!("\n{}", table(&all));
    let caught = all.iter().filter(|(_, findings)| findings.is_caught());
    let caught = caught.count();
    println!("{} mutants, {caught} caught", all.len());
    Ok(caught == all.len())
}

fn budget(arguments: &Arguments) -> SearchBudget {
    SearchBudget {
        from: arguments.from,
        least_seeds: arguments.least_seeds,
        most_seeds: arguments.most_seeds,
        states: arguments.states as usize,
        time: Duration::from_secs(arguments.seconds),
    }
}
