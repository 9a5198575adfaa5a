//! The main function of programs that can run as a replica: `bts-node`, and those that start themselves as replicas.

use std::fmt::Display;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use bts_replica::Settings;
use clap::Subcommand;
use clap::builder::RangedU64ValueParser;
use tracing_subscriber::filter::LevelFilter;

use super::Failure;
use super::farm_worker;
use crate::faulty::{self, Behavior};

/// The role of a process that tests start.
#[derive(Debug, Subcommand)]
pub enum ProcessRole {
    /// Runs a replica, like `bts-replica`.
    #[command(hide = true)]
    Replica {
        /// The settings of the replica.
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
    },
    /// Runs a replica that misbehaves.
    #[command(hide = true)]
    Faulty {
        /// The settings of the replica.
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// How it misbehaves.
        #[arg(long)]
        behavior: Behavior,
    },
    /// Runs a worker of the task farm.
    #[command(hide = true)]
    Worker {
        /// The settings of the client.
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
    },
}

impl ProcessRole {
    /// Runs in this role until the process is told to stop.
    pub fn run(&self) -> ExitCode {
        match self {
            Self::Replica { config } => be_replica(config, None),
            Self::Faulty { config, behavior } => be_replica(config, Some(*behavior)),
            Self::Worker { config } => {
                std::thread::spawn(end_with_stdin);
                farm_worker::run(config)
            }
        }
    }

    /// Runs in the role if there is one. Otherwise runs `work`, which gets the path of this program to start child processes.
    pub fn run_or(role: Option<&Self>, work: impl AsyncFnOnce(&Path) -> ExitCode) -> ExitCode {
        if let Some(role) = role {
            return role.run();
        }
        let program = std::env::current_exe().expect("a program that runs has a file");
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        runtime.block_on(work(&program))
    }
}

/// Prints the result or the error of a program, and returns its exit code.
pub fn print_result(result: Result<impl Display, Failure>) -> ExitCode {
    match &result {
        Ok(result) => println!("{result}"),
        Err(why) => println!("{why}"),
    }
    exit_code(result.is_ok())
}

pub fn exit_code(is_success: bool) -> ExitCode {
    ExitCode::from(u8::from(!is_success))
}

/// Returns a parser for command-line numbers that must be at least 1.
pub(crate) fn positive<T: TryFrom<u64>>() -> RangedU64ValueParser<T> {
    RangedU64ValueParser::new().range(1..)
}

/// Runs a correct or faulty replica until it is told to stop, or until its standard input is closed.
fn be_replica(config: &Path, behavior: Option<Behavior>) -> ExitCode {
    log_to_stderr();
    std::thread::spawn(end_with_stdin);
    let settings = match Settings::load(config) {
        Ok(settings) => settings,
        Err(error) => {
            eprintln!("bts-node: {error}");
            return ExitCode::from(2);
        }
    };
    let ended = match behavior {
        None => bts_replica::serve(settings, bts_replica::replica),
        Some(behavior) => faulty::serve(settings, behavior),
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bts-node: {error}");
            ExitCode::FAILURE
        }
    }
}

fn log_to_stderr() {
    tracing_subscriber::fmt()
        .with_max_level(LevelFilter::INFO)
        .with_ansi(false)
        .with_writer(std::io::stderr)
        .init();
}

/// Ends this process when its standard input is closed. The process that started it holds the other end, and writes nothing.
pub fn end_with_stdin() {
    let mut nothing = [0; 64];
    while matches!(std::io::stdin().read(&mut nothing), Ok(1..)) {}
    std::process::exit(3);
}
