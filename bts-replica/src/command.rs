//! The commands `bts-replica` and `bts replica`. They run one replica until SIGTERM or SIGINT, or check its settings, data or
//! health.
//!
//! Diagnostic output goes to standard error. `RUST_LOG` sets the level, which is `info` by default. Exit codes: 0 after a normal
//! stop, 1 if the replica failed or was ended by `--end-with-stdin`, 2 for wrong usage or settings.

use std::ffi::OsString;
use std::io::{IsTerminal, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use bts_link::toml_file::TomlFile;
use bts_link::{Role, xdg};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use crate::monitor::{self, HealthError};
use crate::{Settings, replica, serve};

/// Runs one replica of a BTS cluster.
///
/// `bts join --replica` and `bts certs cluster` create the settings file, and all files that it names.
#[derive(Parser)]
#[command(name = "bts-replica", version, args_conflicts_with_subcommands = true)]
struct Cli {
    /// Settings file of the replica [default: ~/.config/bts/replica.toml].
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Data directory. Overrides `data_dir` in the settings.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Exit when standard input closes, so that the replica ends with the process that started it.
    #[arg(long)]
    end_with_stdin: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Checks the settings of a replica, its data directory, or both.
    ///
    /// Exit codes: 0 if the check passes, 1 if the data is damaged or cannot be read, 2 for wrong usage or settings.
    Check {
        /// Data directory whose records are verified and counted. The replica must not be running.
        #[arg(required_unless_present = "config")]
        dir: Option<PathBuf>,
        /// Settings file to check, with all files that it names. If DIR is given too, its records are replayed as at startup.
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
    },
    /// Asks a running replica whether it is ready. Uses the `http` address in its settings.
    ///
    /// Exit codes: 0 if it is ready, 1 if it is not ready or does not answer, 2 for wrong usage or settings.
    Health {
        /// Settings file of the replica [default: ~/.config/bts/replica.toml].
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
    },
}

/// Runs the command. `name` is its name in help texts and errors. The first of the `arguments` is ignored.
pub fn main(name: &str, arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let matches = Cli::command().bin_name(name).get_matches_from(arguments);
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let done = match cli.command {
        Some(Command::Check { dir, config }) => check(dir.as_deref(), config.as_deref()),
        Some(Command::Health { config }) => health(config),
        None => start(cli),
    };
    done.unwrap_or_else(|(code, error)| {
        eprintln!("{name}: {error}");
        ExitCode::from(code)
    })
}

/// An exit code, and the error to print.
type Failed = (u8, Box<dyn std::error::Error>);

/// Returns the given path, or else that of the settings that `bts join` makes.
fn or_joined(given: Option<PathBuf>) -> Result<PathBuf, Failed> {
    let joined = xdg::settings_dir().join("replica.toml");
    if given.is_none() && !joined.exists() {
        let advice = "make it with `bts join --replica`, or name other settings with --config";
        return Err((
            2,
            format!("{} does not exist: {advice}", joined.display()).into(),
        ));
    }
    Ok(given.unwrap_or(joined))
}

fn settings_of(path: &Path, data_dir: Option<&Path>) -> Result<Settings, Failed> {
    bts_link::check_forwards().map_err(|why| (2, why.into()))?;
    let settings = TomlFile::read(path).and_then(|file| Settings::parse_with(&file, data_dir));
    settings.map_err(|error| (2, error.into()))
}

fn check(dir: Option<&Path>, config: Option<&Path>) -> Result<ExitCode, Failed> {
    let settings = config.map(|path| settings_of(path, dir)).transpose()?;
    if let Some(settings) = &settings {
        println!("{}", describe(settings));
        // The data directory may know later authorities.
        if let Err(error) = settings.identity.verify(&settings.cluster, Role::Replica) {
            println!(
                "warning, unless the authorities have changed since the cluster file: {error}"
            );
        }
    }
    if let Some(dir) = dir {
        let checked = crate::check::check(dir, settings.as_ref()).map_err(|e| (1, e.into()))?;
        println!("{checked}");
    }
    Ok(ExitCode::SUCCESS)
}

fn health(config: Option<PathBuf>) -> Result<ExitCode, Failed> {
    let answer = monitor::health(&or_joined(config)?).map_err(|error| match error {
        HealthError::Settings(_) | HealthError::NoHttp(_) => (2, error.into()),
        HealthError::NoAnswer { .. } | HealthError::NotReady(_) => (1, error.into()),
    })?;
    println!("{answer}");
    Ok(ExitCode::SUCCESS)
}

fn start(cli: Cli) -> Result<ExitCode, Failed> {
    let path = or_joined(cli.config)?;
    let settings = settings_of(&path, cli.data_dir.as_deref())?;
    log_to_stderr();
    if cli.end_with_stdin {
        end_with_stdin();
    }
    serve(settings, replica).map_err(|error| (1, error.into()))?;
    Ok(ExitCode::SUCCESS)
}

/// Makes this process exit when standard input closes. The parent process holds the other end, and writes nothing. A replica may
/// exit at any point, because messages leave only after the records that they depend on are durable.
pub fn end_with_stdin() {
    std::thread::spawn(|| {
        let mut ignored = [0; 64];
        while matches!(std::io::stdin().read(&mut ignored), Ok(1..)) {}
        std::process::exit(1);
    });
}

fn describe(settings: &Settings) -> String {
    let size = settings.cluster.configuration().size();
    let which = match settings.id() {
        Some(id) => format!(
            "{}, one of {},",
            settings.cluster.name_at(id),
            size.replicas()
        ),
        None => "on standby".into(),
    };
    format!(
        "the settings are valid: replica {which} in cluster {}; tolerated faults: {}; certificate: {}; listens on {}",
        settings.cluster.id(),
        size.faults(),
        settings.identity.identity(),
        settings.listen,
    )
}

/// Sends diagnostic output to standard error. `RUST_LOG` sets the level, which is `info` by default.
pub fn log_to_stderr() {
    let set = std::env::var("RUST_LOG")
        .ok()
        .and_then(|set| set.parse().ok());
    let filter = set.unwrap_or_else(|| Targets::new().with_default(LevelFilter::INFO));
    let format = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
    tracing_subscriber::registry()
        .with(format.with_ansi(std::io::stderr().is_terminal()))
        .with(filter)
        .init();
}
