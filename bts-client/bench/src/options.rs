//! The options of `bts bench`.

use std::path::PathBuf;
use std::time::Duration;

use bts_core::limits::{REPLICAS_MAX, TUPLE_BYTES_MAX};
use clap::{ValueEnum, value_parser};

use crate::load::Load;
use crate::tuples::SIZE_MIN;
use crate::workload::Workload;

#[derive(Clone, Debug, clap::Args)]
pub struct Bench {
    /// Workloads to measure [default: those marked with *]
    #[arg(value_name = "WORKLOAD", value_enum)]
    workloads: Vec<Workload>,
    /// Measure all workloads
    #[arg(long, conflicts_with = "workloads")]
    all: bool,
    /// Instead of workloads, measure each kind of call with 8 to 4,096 concurrent calls of one
    /// client, and with tuples of 64 bytes and 30 KB. Takes a few minutes
    #[arg(long, conflicts_with_all = ["workloads", "all", "clients", "seconds", "size", "live", "backlog"])]
    pub(crate) sweep: bool,
    /// Instead of workloads, compare single claims with the worker loop, with lazy task creation and
    /// with plain threads. Takes two minutes
    #[arg(long, conflicts_with_all = ["workloads", "all", "sweep", "clients", "seconds", "size", "live", "backlog", "cluster"])]
    pub(crate) workers: bool,
    /// Loads to measure, as numbers of clients; 32x8 means 32 clients with 8 concurrent operations
    /// each
    #[arg(
        long,
        value_name = "N[xM],...",
        value_delimiter = ',',
        default_value = "1,4,32,32x8"
    )]
    pub(crate) clients: Vec<Load>,
    /// Duration of each measurement in seconds, after a short warm-up
    #[arg(long, value_name = "SECONDS", default_value = "2", value_parser = seconds)]
    pub(crate) seconds: Duration,
    /// Size of each tuple in encoded bytes
    #[arg(long, value_name = "BYTES", default_value_t = 64,
          value_parser = value_parser!(u32).range(SIZE_MIN as i64..=TUPLE_BYTES_MAX as i64))]
    pub(crate) size: u32,
    /// Number of live tuples, which stay in the space during all measurements
    #[arg(long, value_name = "N", default_value_t = 1000,
          value_parser = value_parser!(u64).range(1..=100_000_000))]
    pub(crate) live: u64,
    /// Number of tasks in the workload `backlog`, which runs until all tasks have finished
    #[arg(long, value_name = "N", default_value_t = 5000,
          value_parser = value_parser!(u64).range(1..=10_000_000))]
    pub(crate) backlog: u64,
    /// Number of replicas
    #[arg(long, short = 'n', value_name = "N", default_value_t = 4,
          value_parser = value_parser!(u32).range(1..=REPLICAS_MAX as i64))]
    pub replicas: u32,
    /// Directory for temporary data of the replicas [default: the system's directory for temporary
    /// files]
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Measure the cluster of `--config`, instead of a temporary cluster
    #[arg(long, conflicts_with_all = ["replicas", "dir"])]
    pub cluster: bool,
}

impl Bench {
    /// Returns the workloads to measure. `out` comes before `inp`, which takes the tuples that
    /// `out` has written.
    pub(crate) fn workloads(&self) -> Vec<Workload> {
        let all = Workload::value_variants().iter().copied();
        let is_wanted = |one: &Workload| {
            if self.workloads.is_empty() {
                self.all || one.is_default()
            } else {
                self.workloads.contains(one)
            }
        };
        all.filter(is_wanted).collect()
    }

    pub(crate) fn clients_max(&self) -> usize {
        let clients = self.clients.iter().map(|load| load.clients);
        let submitters = usize::from(self.workloads().contains(&Workload::Backlog));
        clients.max().unwrap_or(1) + submitters
    }
}

fn seconds(text: &str) -> Result<Duration, String> {
    let seconds: Option<f64> = text.parse().ok();
    let is_usable = |seconds: &f64| (0.1..=86_400.0).contains(seconds);
    seconds
        .filter(is_usable)
        .map(Duration::from_secs_f64)
        .ok_or_else(|| "expected 0.1 to 86400 seconds".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_reject_invalid_seconds() {
        assert_eq!(seconds("0.5"), Ok(Duration::from_millis(500)));
        for wrong in ["", "0", "-1", "nan", "inf", "1e9"] {
            assert!(seconds(wrong).is_err(), "{wrong}");
        }
    }
}
