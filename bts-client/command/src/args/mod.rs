//! The command-line definition.

mod examples;
pub(crate) mod help;
pub(crate) mod manual;

use std::path::PathBuf;
use std::time::Duration;

use bts_bench::Bench;
use bts_client::{Config, Tuple};
use bts_core::ids::SpaceName;
use clap::{Parser, Subcommand};

use crate::cluster::ClusterCommand;
use crate::exit::{Exit, Failure};
use crate::keys::hold::{LockCommand, Program};
use crate::keys::{CounterCommand, KeyCommand, LogCommand};
use crate::process::command_line::SPACE_VARIABLE;
use crate::seal::SealCommand;
use crate::syntax::tuple;
use crate::tasks;
use crate::tasks::verify::ReceiptCommand;
use crate::tuples::TupleCommand;
use crate::up::{self, LIAR_COMMAND, Up, demo};
use crate::web::console::ConsoleOptions;

/// Default timeout of `cluster status` and `cluster evidence` for each replica. It exceeds the 5 s
/// after which a connection attempt fails, so that the cause of the failure can be shown.
const STATUS_TIMEOUT: Duration = Duration::from_secs(7);

/// Byzantine fault-tolerant task queues, keys, locks and tuples, from the shell.
#[derive(Debug, Parser)]
#[command(name = "bts", version, next_help_heading = "Global options")]
pub(crate) struct Args {
    /// Client settings, which name the cluster file, certificate and private key [default:
    /// $BTS_CONFIG, else client.toml or the settings of `bts up` in the current directory, else
    /// ~/.config/bts/client.toml]
    #[arg(
        long,
        global = true,
        default_value_os_t = default_settings(),
        hide_default_value = true,
        value_name = "FILE"
    )]
    pub(crate) config: PathBuf,
    /// The space (namespace) to use [default: $BTS_SPACE, else `default`; for `bench`, a new space]
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) space: Option<String>,
    /// Timeout for each call, in seconds, or `none`. Without this option, `rd`, `take`, `swap`,
    /// `claim`, `wait-none` and `tasks wait` block indefinitely. `work`, `tasks work` and `tasks map`
    /// ignore this timeout
    #[arg(long, global = true, value_name = "SECONDS", value_parser = timeout)]
    timeout: Option<Timeout>,
    /// Encrypt and decrypt tuples with the sealing key that the client FOUNDER created (see
    /// `bts seal`)
    #[arg(long, global = true, value_name = "FOUNDER")]
    pub(crate) sealed: Option<String>,
    /// Show tuples as replicas store them: encrypted, and with references instead of large values.
    /// Also allows plaintext writes to a sealed space
    #[arg(long, global = true, conflicts_with = "sealed")]
    pub(crate) raw: bool,
    /// Maximum size of the large values in a tuple or task that this client reads. Also limits the
    /// results of `tasks work`, the files of a task, and the request bodies of `serve`. K, M and G
    /// are powers of 1024, as in 10M [default: 1G; for the files of a task, the quota]
    #[arg(long, global = true, value_name = "SIZE", value_parser = crate::value::size)]
    pub(crate) size_limit: Option<u64>,
    /// Print JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Log connections to replicas, and each decision of a worker, on stderr
    #[arg(long, short, global = true)]
    verbose: bool,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
#[expect(clippy::large_enum_variant, reason = "a process has only one")]
pub(crate) enum Command {
    /// Start a local cluster of four replicas and a web console, to try BTS
    Up(Up),
    #[command(name = demo::WORKER_COMMAND, hide = true)]
    DemoWorker(demo::WorkerOptions),
    #[command(name = LIAR_COMMAND, hide = true)]
    DemoLiar,
    #[command(flatten)]
    Tuples(TupleCommand),
    /// Run a program for many inputs, on any number of hosts
    #[command(subcommand)]
    Tasks(tasks::Command),
    /// Read, write, list and watch named values
    #[command(subcommand)]
    Key(KeyCommand),
    /// Read and change atomic counters
    #[command(subcommand)]
    Counter(CounterCommand),
    /// Write and read append-only logs
    #[command(subcommand)]
    Log(LogCommand),
    /// Use locks, semaphores, leader elections and barriers
    #[command(subcommand)]
    Lock(LockCommand),
    /// Write a tuple, and remove it when a program exits
    Hold {
        /// The tuple to write
        #[arg(value_parser = tuple)]
        tuple: Tuple,
        #[command(flatten)]
        program: Program,
    },
    /// Manage the key that encrypts the tuples of a space end to end
    ///
    /// A CLIENT or FOUNDER is a name in the cluster file, a certificate file, or a public key.
    #[command(subcommand)]
    Seal(SealCommand),
    /// Verify the receipt of a checked task offline
    #[command(subcommand)]
    Receipt(ReceiptCommand),
    /// Serve a live web dashboard of replicas, tuples and tasks on 127.0.0.1
    Console(ConsoleOptions),
    /// Serve an HTTP/JSON gateway to tuples, keys and tasks on 127.0.0.1
    ///
    /// Requests need the header `Authorization: Bearer TOKEN`. The token is the value of BTS_TOKEN,
    /// or else a random token that the command prints. /openapi.yaml describes the interface, and
    /// needs no token.
    Serve(crate::web::serve::Serve),
    /// Benchmark a temporary local cluster, or a running cluster
    Bench(Bench),
    /// Inspect, change, back up and restore the cluster
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Run one replica, like the program `bts-replica`; see `bts replica --help`
    Replica,
    /// Create all files of a cluster at once, like the program `bts-certs`; see `bts certs --help`
    Certs,
    /// Print a shell completion script
    Completions {
        /// The shell that runs the script
        shell: clap_complete::Shell,
    },
    /// Write the manual pages into a directory, such as ~/.local/share/man/man1
    Man(manual::Pages),
}

impl Command {
    /// Returns whether the connection and all steps share one timeout. Other commands make a
    /// separate call for each input or request.
    pub(crate) fn is_one_call(&self) -> bool {
        match self {
            Self::Tuples(TupleCommand::Out { tuples, file, .. }) => {
                tuples.len() == 1 && file.is_none()
            }
            Self::Tuples(
                TupleCommand::Load { .. }
                | TupleCommand::Dump { .. }
                | TupleCommand::Claim(_)
                | TupleCommand::Work(_),
            ) => false,
            Self::Tasks(command) => matches!(
                command,
                tasks::Command::Wait { .. } | tasks::Command::Show { .. }
            ),
            Self::Cluster(command) => {
                matches!(command, ClusterCommand::Spaces | ClusterCommand::Invite)
            }
            Self::Console(_) | Self::Serve(_) | Self::DemoWorker(_) => false,
            _ => true,
        }
    }

    /// Returns whether the command handles Ctrl-C and SIGTERM itself.
    pub(crate) fn handles_interruption(&self) -> bool {
        match self {
            Self::Tasks(command) => command.handles_interruption(),
            other => other.is_service(),
        }
    }

    /// Returns whether other processes depend on the running command, so that a blocked stderr must
    /// not stall the command.
    pub(crate) fn is_service(&self) -> bool {
        matches!(
            self,
            Self::Lock(LockCommand::Run(_) | LockCommand::Semaphore(_) | LockCommand::Elect(_))
                | Self::Hold { .. }
                | Self::Key(KeyCommand::Hold(_))
                | Self::Tuples(TupleCommand::Claim(_) | TupleCommand::Work(_))
                | Self::Serve(_)
                | Self::Tasks(tasks::Command::Work(_))
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Timeout {
    After(Duration),
    Never,
}

impl Args {
    /// Returns `bts` with the global options that select the same data, for suggested commands.
    pub(crate) fn prefix(&self) -> Vec<String> {
        let mut words = vec!["bts".into()];
        if self.config != default_settings() {
            words.extend(["--config".into(), self.config.to_string_lossy().into()]);
        }
        if let Some(space) = &self.space {
            words.push(format!("--space={space}"));
        }
        if let Some(limit) = self.size_limit {
            words.push(format!("--size-limit={limit}"));
        }
        words
    }

    /// Returns a function that applies the timeout of the command line to settings.
    pub(crate) fn apply_timeout(&self) -> impl Fn(Config) -> Config + 'static {
        let timeout = self.timeout;
        move |config| match timeout {
            Some(Timeout::After(timeout)) => config
                .with_timeout(Some(timeout))
                .with_connect_timeout(timeout),
            Some(Timeout::Never) => config.with_timeout(None),
            None => config,
        }
    }

    /// Rejects `--space` for commands that always cover all spaces.
    pub(crate) fn check_space(&self) -> Result<(), Failure> {
        let why = "a backup covers all spaces: omit --space. `bts dump` prints only the tuples of one space";
        if self.space.is_some()
            && matches!(
                self.command,
                Command::Cluster(
                    ClusterCommand::Backup(_)
                        | ClusterCommand::Rescue(_)
                        | ClusterCommand::Migrate(_)
                        | ClusterCommand::Restore(_)
                )
            )
        {
            Err(Failure::new(Exit::Usage, why))
        } else {
            Ok(())
        }
    }

    /// Rejects `--sealed` for commands that do not support it, because some would write plaintext.
    pub(crate) fn check_sealed(&self) -> Result<(), Failure> {
        let can_seal = matches!(self.command, Command::Tuples(_) | Command::Seal(_));
        if self.sealed.is_none() || can_seal {
            Ok(())
        } else {
            Err(Failure::new(
                Exit::Usage,
                "--sealed works only for tuples: tasks, keys, logs and locks cannot be sealed",
            ))
        }
    }

    /// Returns the value of `--space`, or else its default. `bench` has another default.
    pub(crate) fn space(&self) -> String {
        let inherited = std::env::var_os(SPACE_VARIABLE).filter(|name| !name.is_empty());
        let inherited = inherited.map(|name| name.to_string_lossy().into_owned());
        (self.space.clone().or(inherited)).unwrap_or_else(|| "default".into())
    }

    /// Returns the log level that applies if `RUST_LOG` is not set. `bench` and `up` log only
    /// errors, because their replicas may be faulty on purpose.
    pub(crate) fn log_level(&self) -> &'static str {
        match (self.verbose, &self.command) {
            (true, _) => "debug",
            (false, Command::Bench(_) | Command::Up(_)) => "error",
            (false, _) => "warn",
        }
    }

    /// Returns the global options that `bench` needs. Without `--space`, it uses a new space.
    pub(crate) fn bench_context(&self) -> Result<bts_bench::Context, Failure> {
        let new = || format!("bench-{:08x}", bts_link::random::<u32>());
        let name = self.space.clone().unwrap_or_else(new);
        let space = SpaceName::new(&name).map_err(|error| Failure::new(Exit::Usage, error))?;
        Ok(bts_bench::Context {
            replica: crate::process::program::replica,
            config: self.config.clone(),
            space,
            apply_timeout: Box::new(self.apply_timeout()),
            has_timeout: self.timeout.is_some(),
            json: self.json,
        })
    }

    pub(crate) fn given_timeout(&self) -> Option<Duration> {
        match self.timeout {
            Some(Timeout::After(timeout)) => Some(timeout),
            Some(Timeout::Never) | None => None,
        }
    }

    pub(crate) fn status_timeout(&self) -> Duration {
        self.given_timeout().unwrap_or(STATUS_TIMEOUT)
    }
}

fn default_settings() -> PathBuf {
    let usual = Config::default_path();
    let is_named = std::env::var_os("BTS_CONFIG").is_some_and(|path| path == usual);
    if is_named || usual.is_relative() {
        return usual;
    }
    up::settings_here().unwrap_or(usual)
}

fn timeout(text: &str) -> Result<Timeout, String> {
    if text == "none" {
        return Ok(Timeout::Never);
    }
    let seconds = text.parse().ok();
    let timeout = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    if timeout == Some(Duration::ZERO) {
        let why = "the timeout must be positive, because the replicas need time to respond. To avoid blocking, use `lock run --try`, `lock semaphore --try`, `inp` or `rdp`";
        return Err(why.into());
    }
    timeout
        .map(Timeout::After)
        .ok_or_else(|| "expected seconds, such as 5 or 0.5, or `none`".into())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn args_are_consistent() {
        Args::command().debug_assert();
    }

    #[test]
    fn args_bench_uses_a_new_space_unless_one_is_named() {
        let space = |line: &[&str]| {
            let args = Args::try_parse_from(line).expect("they are right");
            let context = args.bench_context().map_err(|failure| failure.message);
            context.expect("a good name").space
        };
        let named = space(&["bts", "bench", "--space", "default"]);
        assert_eq!(named.as_str(), "default");
        assert!(space(&["bts", "bench"]).as_str().starts_with("bench-"));
    }

    #[test]
    fn args_timeout_is_seconds_or_none() {
        assert_eq!(
            timeout("0.5"),
            Ok(Timeout::After(Duration::from_millis(500)))
        );
        assert_eq!(timeout("none"), Ok(Timeout::Never));
        for wrong in ["", "-1", "1s", "nan", "1e30"] {
            assert!(timeout(wrong).is_err(), "{wrong}");
        }
    }
}
