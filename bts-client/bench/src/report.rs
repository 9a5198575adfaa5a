//! Figures as a table for people and as JSON for programs.

use std::time::Duration;

use serde_json::{Value, json};

use crate::floors::Floors;
use crate::measure::Figures;
use crate::setup::Setup;

#[derive(Debug)]
pub(crate) struct Report {
    setup: Setup,
    /// `None` for a running cluster (`--cluster`), which may run on other machines.
    floors: Option<Floors>,
    /// Bytes of memory that a replica needs for each live tuple, if known.
    pub(crate) bytes_per_tuple: Option<f64>,
}

/// A column of the table: the two lines of its title, its width, and a function for its cells.
type Column = (
    &'static str,
    &'static str,
    usize,
    fn(&Report, &Figures) -> Option<String>,
);

const COLUMNS: &[Column] = &[
    ("", "clients", 8, |_, it| Some(it.load.clients.to_string())),
    ("in", "flight", 7, |_, it| {
        Some(it.load.workers().to_string())
    }),
    ("", "ops/s", 8, |_, it| whole(it.per_second())),
    ("p50", "us", 8, |_, it| whole(it.us(500)?)),
    ("p99", "us", 8, |_, it| whole(it.us(990)?)),
    ("p99.9", "us", 8, |_, it| whole(it.us(999)?)),
    ("x", "floor", 7, |report, it| {
        Some(format!("{:.1}", report.ratio(it)?))
    }),
    ("replicas", "CPU us/op", 10, |_, it| {
        whole(it.us_per_op(it.replicas_cpu)?)
    }),
    ("clients", "CPU us/op", 10, |_, it| {
        whole(it.us_per_op(it.clients_cpu)?)
    }),
    ("messages", "CPU us/op", 10, |report, it| {
        whole(micros(report.cpu_floor(it)?))
    }),
    ("wire", "B/op", 7, |_, it| whole(it.bytes_per_op()?)),
    ("fast", "%", 6, |_, it| whole(it.fast_share()? * 100.0)),
];

/// Width of the column with the names of the workloads.
const NAMES: usize = 10;

impl Report {
    pub(crate) fn new(setup: Setup, floors: Option<Floors>) -> Self {
        Self {
            setup,
            floors,
            bytes_per_tuple: None,
        }
    }

    /// Describes the machine, the cluster and the floors.
    pub(crate) fn describe_setup(&self) -> String {
        let floors = self
            .floors
            .as_ref()
            .map(|floors| format!("\n{}", floors.as_text()));
        format!("{}{}", self.setup.as_text(), floors.unwrap_or_default())
    }

    /// Returns the lines above the rows.
    pub(crate) fn head(&self) -> String {
        let line = |first: &str, titles: fn(&Column) -> (&'static str, usize)| {
            let cells = COLUMNS.iter().map(titles);
            let cells = cells.map(|(title, width)| format!("{title:>width$}"));
            format!("{first:NAMES$}{}", cells.collect::<String>())
        };
        let above = line("", |column| (column.0, column.2));
        let below = line("workload", |column| (column.1, column.2));
        let bytes = self
            .bytes_per_tuple
            .map(|bytes| format!("memory of a replica for each live tuple: {bytes:.0} bytes\n"));
        format!("{}\n{above}\n{below}", bytes.unwrap_or_default())
    }

    /// Returns the row of a workload. If its workers compete, a second line compares the slowest worker with the mean.
    pub(crate) fn rows(&self, figures: &Figures) -> Vec<String> {
        let cells = COLUMNS.iter().map(|(_, _, width, of)| {
            let text = of(self, figures).unwrap_or_else(|| "-".into());
            format!("{text:>width$}")
        });
        let name = figures.workload.name();
        let mut rows = vec![format!("{name:NAMES$}{}", cells.collect::<String>())];
        if let Some(slowest_share) = figures.slowest_share {
            let share = slowest_share * 100.0;
            rows.push(format!(
                "{:NAMES$}  the slowest worker completed {share:.0} % of the mean number of operations",
                ""
            ));
        }
        rows
    }

    pub(crate) fn as_json(&self, all: &[Figures]) -> Value {
        let mut value = self.setup.as_json();
        value["version"] = env!("CARGO_PKG_VERSION").into();
        value["memory_bytes_per_live_tuple"] = self.bytes_per_tuple.into();
        value["floors"] = self.floors.as_ref().map_or(Value::Null, floors_as_json);
        value["workloads"] = all
            .iter()
            .map(|figures| self.figures_as_json(figures))
            .collect();
        value
    }

    fn floor(&self, figures: &Figures) -> Option<Duration> {
        self.floors.as_ref()?.of(figures.workload)
    }

    /// Returns the CPU time that the messages of an operation need.
    fn cpu_floor(&self, figures: &Figures) -> Option<Duration> {
        let floors = self.floors.as_ref()?;
        floors.cpu_of(figures.workload, figures.load)
    }

    /// Returns the median latency, divided by the minimum latency on this machine (the floor).
    fn ratio(&self, figures: &Figures) -> Option<f64> {
        Some(figures.us(500)? / micros(self.floor(figures)?))
    }

    fn figures_as_json(&self, figures: &Figures) -> Value {
        let replicas = figures.us_per_op(figures.replicas_cpu);
        let clients = figures.us_per_op(figures.clients_cpu);
        json!({
            "name": figures.workload.name(),
            "clients": figures.load.clients,
            "in_flight": figures.load.workers(),
            "ops": figures.latencies.total(),
            "seconds": figures.elapsed.as_secs_f64(),
            "ops_per_s": figures.per_second(),
            "p50_us": figures.us(500),
            "p99_us": figures.us(990),
            "p999_us": figures.us(999),
            "cpu_us_per_op": replicas.zip(clients).map(|(replicas, clients)| replicas + clients),
            "replicas_cpu_us_per_op": replicas,
            "clients_cpu_us_per_op": clients,
            "messages_cpu_us_per_op": self.cpu_floor(figures).map(micros),
            "wire_bytes_per_op": figures.bytes_per_op(),
            "fast_share": figures.fast_share(),
            "counters": figures.counters,
            "slowest_worker_share": figures.slowest_share,
            "floor_us": self.floor(figures).map(micros),
            "ratio_to_floor": self.ratio(figures),
        })
    }
}

fn floors_as_json(floors: &Floors) -> Value {
    json!({
        "echo_us": micros(floors.echo),
        "sign_us": micros(floors.sign),
        "verify_us": micros(floors.verify),
        "fdatasync_us": floors.sync.map(micros),
        "loaded": floors.loaded.iter().map(|echoed| json!({
            "clients": echoed.load.clients,
            "in_flight": echoed.load.in_flight,
            "echo_us": micros(echoed.took),
            "message_cpu_us": echoed.cpu.map(micros),
        })).collect::<Vec<_>>(),
    })
}

fn micros(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e6
}

fn whole(number: f64) -> Option<String> {
    Some(format!("{number:.0}"))
}
