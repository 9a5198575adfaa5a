//! The roles in which the program `bts-tests` starts itself.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use bts_replica::Settings;
use bts_replica::command::{end_with_stdin, log_to_stderr};
use clap::Subcommand;
use clap::builder::RangedU64ValueParser;

use super::{farm_worker, tree_worker};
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
    /// Runs a worker of the scenario `tree`.
    #[command(hide = true)]
    TreeWorker {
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
                end_with_stdin();
                farm_worker::run(config)
            }
            Self::TreeWorker { config } => {
                end_with_stdin();
                tree_worker::run(config)
            }
        }
    }
}

/// Runs a future in a new runtime with one thread.
pub fn block_on<T>(work: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime
        .enable_all()
        .build()
        .expect("a runtime")
        .block_on(work)
}

pub fn exit_code(is_success: bool) -> ExitCode {
    ExitCode::from(u8::from(!is_success))
}

/// Returns a parser for command-line numbers that must be at least 1.
pub(crate) fn positive<T: TryFrom<u64>>() -> RangedU64ValueParser<T> {
    RangedU64ValueParser::new().range(1..)
}

/// Runs a correct or faulty replica until it is told to stop, or until its standard input is
/// closed.
fn be_replica(config: &Path, behavior: Option<Behavior>) -> ExitCode {
    let _log = log_to_stderr();
    end_with_stdin();
    let settings = match Settings::load(config) {
        Ok(settings) => settings,
        Err(error) => {
            eprintln!("bts-tests: {error}");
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
            eprintln!("bts-tests: {error}");
            ExitCode::FAILURE
        }
    }
}
