//! Breaks rules of the protocol on purpose, one at a time, and shows which checks notice it:
//! `cargo run --release -p bts-tests -- mutants`. Prints a table (docs/verification.md), then
//! `M mutants, C caught`. Fails if a mutant was not caught.

use std::process::ExitCode;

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
    /// Run the checks against the mutant in this process, with this budget as JSON.
    #[arg(long, hide = true)]
    run_checks: Option<String>,
    #[command(flatten)]
    budget: SearchBudget,
    /// Number of mutants to test at once (default: one for each processor).
    #[arg(long)]
    threads: Option<usize>,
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
    if let Some(budget) = &arguments.run_checks {
        let budget = serde_json::from_str(budget).map_err(|error| error.to_string())?;
        let mutant = arguments.only.first().and(wanted.first());
        let findings = mutants::run_checks(mutant, budget);
        println!("{}", serde_json::json!(findings));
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
    let short = SearchBudget {
        most_seeds: 200,
        ..arguments.budget
    };
    let original = mutated.test(None, short);
    if original.is_caught() || !original.unfinished.is_empty() {
        return Err(format!("with no rule broken: {original:#?}"));
    }
    let threads = arguments.threads.unwrap_or(cores);
    let all = mutated.test_all(&wanted, threads, arguments.budget, |mutant, findings| {
        let state = if findings.is_caught() {
            "caught"
        } else {
            "NOT CAUGHT"
        };
        let seconds = findings.took.as_secs_f64();
        println!(
            "{}: {state}, {seconds:.1} s\n    {}",
            mutant.name,
            serde_json::json!(findings)
        );
    });
    println!("\n{}", table(&all));
    let caught = all.iter().filter(|(_, findings)| findings.is_caught());
    let caught = caught.count();
    println!("{} mutants, {caught} caught", all.len());
    Ok(caught == all.len())
}
