//! `bts bench`: a load generator that measures the throughput, latency and CPU cost of a cluster.
//! See docs/performance.md.
//!
//! `bts` calls [`run`]. Tests with real processes also use [`usage`].

mod environment;
mod error;
mod load;
mod measure;
mod options;
mod problems;
mod report;
mod searches;
mod sweep;
mod tuples;
pub mod usage;
mod worker;
mod workload;

use std::path::PathBuf;

use bts_client::Config;
use bts_core::ids::SpaceName;

use environment::Environment;
use report::Report;

pub use error::BenchError;
pub use options::Bench;

/// The global options that `bench` uses.
#[expect(missing_debug_implementations, reason = "it contains a closure")]
pub struct Context {
    /// The file with the settings of a client, for `--cluster`.
    pub config: PathBuf,
    /// Returns the command of a replica for the temporary cluster.
    pub replica: fn() -> std::process::Command,
    pub space: SpaceName,
    /// Applies the timeout of the command line to settings.
    pub apply_timeout: Box<dyn Fn(Config) -> Config>,
    /// Whether the command line has a timeout.
    pub has_timeout: bool,
    /// Whether to print one JSON object instead of a table.
    pub json: bool,
}

/// Measures the workloads, and prints the results. Then removes the benchmark's tuples from a
/// running cluster (`--cluster`), even after an interrupt. An interrupt during this cleanup leaves
/// the remaining tuples in the cluster.
///
/// `print` prints a line, and `interrupted` waits for the next interrupt.
pub async fn run(
    options: &Bench,
    context: Context,
    print: impl Fn(&str) -> Result<(), BenchError>,
    interrupted: impl AsyncFn(),
) -> Result<(), BenchError> {
    let json = context.json;
    let mut environment = Environment::prepare(options, context)?;
    until(interrupted(), environment.open()).await?;
    let table = |text: &str| if json { Ok(()) } else { print(text) };
    let measuring = measure_all(options, &mut environment, &table);
    let measured = until(interrupted(), measuring).await;
    let cleared = until(interrupted(), async {
        let cleared = environment.clear().await;
        environment.close().await;
        cleared
    });
    let cleared = cleared.await;
    let results = measured?;
    cleared?;
    if json {
        print(&results.to_string())?;
    }
    Ok(())
}

/// Runs `work`, and cancels it if the process is interrupted.
async fn until<T>(
    interrupted: impl Future<Output = ()>,
    work: impl Future<Output = Result<T, BenchError>>,
) -> Result<T, BenchError> {
    tokio::select! {
        done = work => done,
        () = interrupted => Err(BenchError::Interrupted),
    }
}

/// Prints the results as rows of a table, and returns them as JSON.
async fn measure_all(
    options: &Bench,
    environment: &mut Environment,
    print: &dyn Fn(&str) -> Result<(), BenchError>,
) -> Result<serde_json::Value, BenchError> {
    if options.sweep {
        return sweep::run(&environment.worker().await?.space, print).await;
    }
    if options.workers {
        return searches::run(environment, print).await;
    }
    let mut report = Report::new(options, environment.size());
    let mut all = Vec::new();
    print(&report.describe_setup())?;
    report.bytes_per_tuple = environment.fill().await?;
    print(&report.head())?;
    for &load in &options.clients {
        for workload in options.workloads() {
            let figures = measure::measure(environment, options, workload, load).await;
            let figures = figures.map_err(|cause| BenchError::Measurement {
                name: format!("{} with {} clients", workload.name(), load.clients),
                cause: Box::new(cause),
            })?;
            report
                .rows(&figures)
                .iter()
                .try_for_each(|row| print(row))?;
            all.push(figures);
        }
    }
    Ok(report.as_json(&all))
}
