//! The results of a measurement, as a row of a table and as JSON.

use std::fmt;
use std::time::Duration;

use serde_json::{Value, json};

use super::Attack;
use super::correct_client::ClientResults;
use crate::process::usage::{mib, per_mille};

/// The head of the table, in Markdown.
pub const TABLE_HEAD: &str = "\
| attack | CPU | p50 ms | p99 ms | operations/s | memory MiB | disk MiB | noise | answers | result |
|---|---|---|---|---|---|---|---|---|---|";

/// The attack may at most double the p99 latency of the correct client.
const P99_FACTOR_MAX: f64 = 2.0;
/// The attack may at most halve the throughput of the correct client.
const RATE_FACTOR_MIN: f64 = 0.5;

#[derive(Clone, Debug)]
pub(super) struct Run {
    /// How long each operation took, in ascending order.
    took: Vec<Duration>,
    /// Successful operations per second.
    rate: f64,
    failed: u64,
    wrong: u64,
    first_fault: Option<String>,
    /// The share of one core that the process beside the correct client used.
    pub(super) cpu: f64,
    /// The highest memory usage of a replica.
    pub(super) memory_kib: u64,
    /// The highest disk usage of a replica.
    pub(super) disk_kib: u64,
}

impl Run {
    /// Summarizes the results of a client that worked for `time`.
    pub(super) fn new(mut results: ClientResults, time: Duration) -> Self {
        results.took.sort_unstable();
        let succeeded = results.took.len() as f64 - results.failed as f64;
        Self {
            rate: succeeded / time.as_secs_f64(),
            took: results.took,
            failed: results.failed,
            wrong: results.wrong,
            first_fault: results.first_fault,
            cpu: 0.0,
            memory_kib: 0,
            disk_kib: 0,
        }
    }

    /// Counts a failure outside the client, such as a replica that ended.
    pub(super) fn on_fault(&mut self, what: String) {
        self.failed += 1;
        self.first_fault.get_or_insert(what);
    }

    fn is_right(&self) -> bool {
        self.failed == 0 && self.wrong == 0
    }

    fn ms(&self, share: usize) -> f64 {
        per_mille(&self.took, share).as_secs_f64() * 1e3
    }

    fn answers(&self) -> String {
        match (self.wrong, self.failed) {
            (0, 0) => "right".to_owned(),
            (0, failed) => format!("{failed} failed"),
            (wrong, 0) => format!("{wrong} wrong"),
            (wrong, failed) => format!("{wrong} wrong, {failed} failed"),
        }
    }

    fn to_json(&self) -> Value {
        json!({
            "p50_ms": self.ms(500),
            "p99_ms": self.ms(990),
            "operations_per_second": self.rate,
            "operations": self.took.len(),
            "failed": self.failed,
            "wrong": self.wrong,
            "first_fault": self.first_fault,
            "cpu": self.cpu,
            "memory_mib": mib(self.memory_kib),
            "disk_mib": mib(self.disk_kib),
        })
    }
}

/// The effect of one attack.
#[derive(Clone, Debug)]
pub struct Row {
    pub(super) attack: Attack,
    /// The runs beside a busy loop, one before the attack and one after it.
    pub(super) alone: [Run; 2],
    pub(super) attacked: Run,
}

impl Row {
    /// Returns why the attack counts as harmful. The list is empty if it does not.
    pub fn harms(&self) -> Vec<String> {
        let mut harms = Vec::new();
        if self.attack == Attack::Neighbour {
            return harms;
        }
        let [p99, rate] = [self.p99(), self.rate()].map(|(before, after)| after / before);
        if p99 > P99_FACTOR_MAX {
            harms.push(format!("p99 is {p99:.1} times as long"));
        }
        if rate < RATE_FACTOR_MIN {
            harms.push(format!("throughput is {rate:.2} times as high"));
        }
        let runs = [
            ("without", &self.alone[0]),
            ("without", &self.alone[1]),
            ("with", &self.attacked),
        ];
        for (how, run) in runs.into_iter().filter(|(_, run)| !run.is_right()) {
            let first = run.first_fault.as_deref().unwrap_or_default();
            harms.push(format!("{} {how} the attack: {first}", run.answers()));
        }
        harms
    }

    pub fn name(&self) -> String {
        self.attack.name()
    }

    pub fn to_json(&self) -> Value {
        json!({
            "attack": self.name(),
            "busy_loop": self.alone.each_ref().map(Run::to_json),
            "attacked": self.attacked.to_json(),
            "misses": self.harms(),
        })
    }

    fn p50(&self) -> (f64, f64) {
        self.compare(|run| run.ms(500))
    }

    fn p99(&self) -> (f64, f64) {
        self.compare(|run| run.ms(990))
    }

    fn rate(&self) -> (f64, f64) {
        self.compare(|run| run.rate)
    }

    /// Returns a figure beside the busy loop, as the mean of both runs, and the same figure beside the attack.
    fn compare(&self, figure: impl Fn(&Run) -> f64) -> (f64, f64) {
        let [before, after] = self.alone.each_ref().map(&figure);
        ((before + after) / 2.0, figure(&self.attacked))
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let change = |(before, after): (f64, f64)| {
            format!("{before:.1} → {after:.1} (×{:.2})", after / before)
        };
        let most = |(before, after): (f64, f64)| format!("{before:.0} → {after:.0}");
        let [one, other] = self.alone.each_ref().map(|run| run.ms(990));
        let result = match self.harms().is_empty() {
            _ if self.attack == Attack::Neighbour => "",
            true => "ok",
            false => "**harmful**",
        };
        write!(
            f,
            "| {} | {:.0}% | {} | {} | {} | {} | {} | ×{:.2} | {} | {result} |",
            self.name(),
            self.attacked.cpu * 100.0,
            change(self.p50()),
            change(self.p99()),
            change(self.rate()),
            most(self.compare(|run| mib(run.memory_kib))),
            most(self.compare(|run| mib(run.disk_kib))),
            one.max(other) / one.min(other),
            self.attacked.answers(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a run of 100 operations that took this many milliseconds each.
    fn run(ms: u64) -> Run {
        let took = vec![Duration::from_millis(ms); 100];
        let results = ClientResults {
            took,
            ..ClientResults::default()
        };
        Run::new(results, Duration::from_millis(100 * ms))
    }

    fn harms(attacked: Run) -> Vec<String> {
        let row = Row {
            attack: Attack::Hide,
            alone: [run(1), run(3)],
            attacked,
        };
        row.harms()
    }

    #[test]
    fn attacks_report_compares_with_the_mean_of_the_busy_loops() {
        assert_eq!(harms(run(2)), [""; 0]);
        // 333 operations per second are half of the mean of 1000 and 333.
        assert_eq!(harms(run(3)), [""; 0]);
        let slow = harms(run(5));
        assert_eq!(slow.len(), 2, "{slow:?}");
    }

    #[test]
    fn attacks_report_names_the_first_fault() {
        let mut faulty = run(1);
        faulty.on_fault("no quorum".to_owned());
        assert_eq!(harms(faulty), ["1 failed with the attack: no quorum"]);
    }
}
