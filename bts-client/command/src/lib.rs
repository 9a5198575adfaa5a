//! The `bts` command-line client. Results go to stdout, and everything else to stderr. Scripts can
//! rely on the exit code.

mod args;
mod authors;
mod cluster;
mod exit;
mod input;
mod keys;
pub mod options;
mod output;
mod process;
mod safekeeping;
mod seal;
mod syntax;
mod tasks;
mod tuples;
mod up;
mod value;
mod web;
mod writing;

use std::ffi::OsString;
use std::io::Write;
use std::process::ExitCode;

use bts_bench::BenchError;
use bts_client::{Client, Config, Error, Space};
use clap::FromArgMatches;
use futures_util::FutureExt;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use args::{Args, Command};
use cluster::evidence::{self, Evidence};
use cluster::{ClusterCommand, admin, join, status};
use exit::{Exit, Failure};
use keys::lists;
use output::{Output, Stderr};
use tasks::verify::ReceiptCommand;
use tuples::TupleCommand;
use web::console;

pub use args::help::ExternalCommand;
pub use bts_link::os::threads::with_spare_thread;
pub use bts_link::telemetry::diagnostics;
pub use process::program::set_command;
pub use process::sentinel::Sentinel;
#[cfg(unix)]
pub use process::tree::watchdog::Descendants;

/// Runs the command. The first of the `arguments` is the name of the program. The help also lists
/// the `external` commands.
pub fn main(arguments: Vec<OsString>, external: &[ExternalCommand]) -> ExitCode {
    // These commands have options of their own, and none of the global ones.
    let rest = arguments.iter().skip(1).cloned();
    match arguments.get(1).and_then(|argument| argument.to_str()) {
        Some("replica") => return bts_replica::command::main("bts replica", rest),
        Some("certs") => return bts_certs::command::main("bts certs", rest),
        #[cfg(unix)]
        Some(process::tree::watchdog::SUBCOMMAND) => {
            return process::tree::watchdog::main(rest.skip(1));
        }
        _ => {}
    }
    let matches = args::help::command(external).try_get_matches_from(arguments);
    let args = match matches.and_then(|matches| Args::from_arg_matches(&matches)) {
        Ok(args) => args,
        Err(error) if error.use_stderr() => {
            // Nothing can be done if stderr is closed.
            let _ = Stderr.write_all(error.to_string().as_bytes());
            return Exit::Usage.into();
        }
        Err(help) => help.exit(),
    };
    log_to_stderr(args.log_level());
    let output = Output::new(args.json);
    let done = run(args, external, &output);
    output::printer::clear_bar();
    let exit = done.unwrap_or_else(|failure| {
        output.message(&failure.message);
        failure.exit
    });
    diagnostics::flush();
    exit.into()
}

fn run(args: Args, external: &[ExternalCommand], output: &Output) -> Result<Exit, Failure> {
    args.check_sealed()?;
    args.check_space()?;
    if let Some(done) = run_offline(&args, external, output) {
        return done;
    }
    bts_link::check_forwards().map_err(Error::Config)?;
    // The runtime's worker thread runs tasks, even while a slow reader of stdout blocks the main
    // thread.
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = with_spare_thread(builder.worker_threads(1).enable_all())
        .map_err(|error| Failure::new(Exit::Failed, error))?;
    runtime.block_on(async { process::signals::keep_exit_codes() });
    if let Command::Bench(options) = &args.command {
        let print = |line: &str| {
            let printed = output.lines(line.split('\n'));
            printed.map_err(|failure| BenchError::Failed(failure.message))
        };
        let context = args.bench_context()?;
        runtime.block_on(bts_bench::run(options, context, print, interrupted))?;
        return Ok(Exit::Done);
    }
    if let Command::Up(options) = &args.command {
        return runtime.block_on(up::run(options, interrupted(), output));
    }
    if let Command::Cluster(ClusterCommand::Join(options)) = &args.command {
        return runtime.block_on(Box::pin(options.run(args.given_timeout(), output)));
    }
    let config = Config::load(&args.config)?;
    let config = args.apply_timeout()(config);
    if args.command.is_service() {
        diagnostics::start();
    }
    let running = Box::pin(connect_and_execute(&args, config, output));
    let done = if args.command.is_one_call() {
        runtime.block_on(bts_client::as_one_call(running))
    } else {
        runtime.block_on(running)
    };
    // A thread may still wait for a slow reader of stdout.
    runtime.shutdown_background();
    done
}

/// Runs a command that needs no async runtime. Returns `None` for all other commands.
fn run_offline(
    args: &Args,
    external: &[ExternalCommand],
    output: &Output,
) -> Option<Result<Exit, Failure>> {
    Some(match &args.command {
        Command::Cluster(command) => match command {
            ClusterCommand::Evidence(Evidence {
                check: Some(check), ..
            }) => evidence::check(check, &args.config, output),
            ClusterCommand::Backup(backup) if backup.verify => backup.verify(output),
            ClusterCommand::Rescue(rescue) => rescue.run(&args.config, output),
            ClusterCommand::Migrate(old) => cluster::migrate::data(old, &args.config, output),
            ClusterCommand::Restore(restore) => restore.run(&args.config, output),
            ClusterCommand::Found(found) => found.run(output),
            _ => return None,
        },
        Command::Receipt(ReceiptCommand::Verify(verify)) => verify.run(args.space.clone(), output),
        Command::Receipt(ReceiptCommand::Pem(pem)) => pem.run(output),
        Command::Replica | Command::Certs => Err(Failure::new(
            Exit::Usage,
            "write `bts replica` or `bts certs` first, and all options after it",
        )),
        Command::DemoLiar => up::lie(&args.config),
        Command::Completions { shell } => {
            args::manual::completions(*shell, args::help::command(external))
        }
        Command::Man(pages) => pages.write(args::help::command(external)),
        _ => return None,
    })
}

async fn connect_and_execute(
    args: &Args,
    config: Config,
    output: &Output,
) -> Result<Exit, Failure> {
    let space = args.space();
    let as_operator = match &args.command {
        Command::Cluster(ClusterCommand::Admin(command)) => {
            Some(admin::run(&config, &space, command, output).boxed_local())
        }
        Command::Cluster(ClusterCommand::Backup(backup)) => {
            let has_timeout = args.given_timeout().is_some();
            Some(backup.run(&config, has_timeout, output).boxed_local())
        }
        Command::Cluster(ClusterCommand::Invite) => {
            Some(join::invite(&config, output).boxed_local())
        }
        _ => None,
    };
    if let Some(command) = as_operator {
        return tokio::select! {
            done = command => done,
            () = interrupted() => Err(Failure::new(Exit::Interrupted, "interrupted: run it again")),
        };
    }
    drop(as_operator);
    let client = match args.command {
        Command::Cluster(ClusterCommand::Status { .. } | ClusterCommand::Evidence(_))
        | Command::Console(_)
        | Command::DemoWorker(_)
        | Command::Tuples(TupleCommand::Work(_))
        | Command::Tasks(tasks::Command::Work(_)) => Client::start(config)?,
        _ => Client::connect(config).await?,
    };
    let command = async {
        tokio::select! {
            done = execute(args, &client, output) => done,
            () = interrupted(), if !args.command.handles_interruption() => {
                Err(Failure::interrupted())
            }
        }
    };
    safekeeping::run(&client, Box::pin(command), args.given_timeout(), output).await
}

async fn execute(args: &Args, client: &Client, output: &Output) -> Result<Exit, Failure> {
    let mut space = client.space(&args.space())?;
    if let Some(limit) = args.size_limit {
        space = space.with_size_limit(limit);
    }
    let space = if args.raw { space.raw() } else { space };
    match &args.command {
        Command::Tuples(command) => on_tuples(args, client, &space, command, output).await,
        Command::Seal(command) => {
            seal::run(client, &space, args.sealed.as_deref(), command, output).await
        }
        Command::Cluster(ClusterCommand::Evidence(options)) => {
            evidence::save(client, options, args.status_timeout(), output).await
        }
        Command::Tasks(command) => {
            let suggester = tasks::Suggester::new(args.prefix());
            tasks::run(client, &space, command, &suggester, output).await
        }
        Command::Key(command) => keys::key(client, &space, command, output).await,
        Command::Counter(command) => keys::counter(&space, command, &output.for_ids()).await,
        Command::Log(command) => keys::log(client, &space, command, output).await,
        Command::Lock(command) => command.run(client, &space, output).await,
        Command::Hold { tuple, program } => {
            let hold = async |space: Space| space.hold(tuple).await;
            program.run(&space, hold, std::future::pending()).await
        }
        Command::Cluster(ClusterCommand::Status { ready }) => {
            status::run(client, args.status_timeout(), *ready, output).await
        }
        Command::Cluster(ClusterCommand::Spaces) => lists::spaces(client, output).await,
        Command::Console(options) => console::run(client, *options, output).await,
        Command::Serve(command) => command.run(client, space.size_limit(), output).await,
        Command::DemoWorker(options) => up::demo::work(client, *options).await,
        Command::Cluster(_)
        | Command::Receipt(_)
        | Command::Up(_)
        | Command::DemoLiar
        | Command::Bench(_)
        | Command::Completions { .. }
        | Command::Man(_)
        | Command::Replica
        | Command::Certs => {
            unreachable!("`run` handles this command")
        }
    }
}

/// Runs a command on the sealed, raw or plain tuples of a space.
async fn on_tuples(
    args: &Args,
    client: &Client,
    space: &Space,
    command: &TupleCommand,
    output: &Output,
) -> Result<Exit, Failure> {
    match &args.sealed {
        Some(founder) => {
            let key = space
                .load_sealing_key(authors::resolve(client, founder)?)
                .await?;
            tuples::run(client, &space.sealed(&key), command, output).await
        }
        // `load` could not restore such a dump.
        None if !args.raw
            && matches!(command, TupleCommand::Dump { .. })
            && space.is_sealed().await? =>
        {
            let space = space.name().into();
            Err(Error::Sealed { space }.into())
        }
        None => tuples::run(client, space, command, output).await,
    }
}

/// Waits for SIGTERM or Ctrl-C.
async fn interrupted() {
    process::signals::Signals::listen().next().await;
}

/// Logs client events at `level` and above, unless `RUST_LOG` overrides the filter. Only the first
/// call has an effect.
pub fn log_to_stderr(level: &str) {
    let set = std::env::var("RUST_LOG")
        .ok()
        .and_then(|set| set.parse().ok());
    let filter: Targets = set.unwrap_or_else(|| {
        let level = format!("bts_client={level},bts_link={level}");
        level.parse().expect("these are valid filters")
    });
    let format = tracing_subscriber::fmt::layer().with_ansi(false);
    let _ = tracing_subscriber::registry()
        .with(format.with_writer(|| Stderr))
        .with(filter)
        .try_init();
}
