//! The overview of a cluster: its replicas, their problems, waiters and evidence, from the status
//! reports of the replicas.
//!
//! A faulty replica may report anything. So the overview contains an operation only if `f+1`
//! replicas report it, and evidence only after verifying it. The figures that a replica reports
//! about itself cannot be verified.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bts_client::evidence::VerifiedEvidence;
use bts_client::tasks::is_internal_template;
use bts_client::text::{escape, show_template};
use bts_client::{Client, Error, LinkState, PublicKey, ReplicaStatus, is_wait_none};
use bts_core::counters;
use bts_core::message::{ReportedWaiter, StatusReport};
use bts_core::quorum::{ClusterSize, reached_by};
use bts_link::hex;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::authors::short_name;
use crate::cluster::progress::{Progress, describe_files};
use crate::cluster::status;

const INTERVAL: Duration = Duration::from_secs(1);
/// A replica that needs longer for its status report is shown as silent.
const REPORT_TIMEOUT: Duration = Duration::from_millis(1500);
/// The number of samples in a chart.
const SAMPLES: usize = 120;

#[derive(Clone, Debug, Default)]
pub(super) struct Overview {
    /// The data of the event `overview`, which the page shows.
    pub(super) shown: Value,
    /// Evidence against replicas. It stays here when the replicas restart and lose it.
    pub(super) proofs: Vec<VerifiedEvidence>,
}

/// The recent figures of one replica.
#[derive(Default)]
struct Charts {
    samples: VecDeque<Value>,
    /// The uptime in microseconds and the number of requests in the last report.
    last: Option<(u64, u64)>,
}

/// Publishes an overview every second, until the client fails.
pub(super) async fn keep_current(
    client: &Client,
    published: watch::Sender<Overview>,
    is_repaired: &AtomicBool,
) -> Error {
    let (mut charts, mut proofs) = (BTreeMap::new(), Vec::new());
    loop {
        let began = Instant::now();
        if is_repaired.swap(false, Ordering::Relaxed) {
            proofs.clear();
        }
        let replicas = match client.inspect(REPORT_TIMEOUT).await {
            Ok(replicas) => replicas,
            Err(error) => return error,
        };
        add_proofs(client, &replicas, &mut proofs).await;
        published.send_replace(overview(client, &replicas, &mut charts, &proofs));
        tokio::time::sleep(INTERVAL.saturating_sub(began.elapsed())).await;
    }
}

async fn add_proofs(
    client: &Client,
    replicas: &[ReplicaStatus],
    proofs: &mut Vec<VerifiedEvidence>,
) {
    let is_new = |key| proofs.iter().all(|proof| proof.key() != key);
    let reports = replicas
        .iter()
        .filter_map(|replica| replica.report.as_ref());
    if reports
        .flat_map(|report| &report.evidence)
        .any(|evidence| is_new(evidence.accused()))
    {
        let mut found = client.evidence(REPORT_TIMEOUT).await.unwrap_or_default();
        found.retain(|proof| is_new(proof.key()));
        proofs.extend(found);
    }
}

fn overview(
    client: &Client,
    replicas: &[ReplicaStatus],
    charts: &mut BTreeMap<PublicKey, Charts>,
    proofs: &[VerifiedEvidence],
) -> Overview {
    let size = client.cluster().configuration().size();
    let reports: Vec<_> = replicas
        .iter()
        .filter_map(|replica| replica.report.as_ref())
        .collect();
    let entries = agreed_number(size, reports.iter().map(|report| report.entries).collect());
    charts.retain(|key, _| replicas.iter().any(|replica| replica.key == *key));
    let show_replica = |replica: &ReplicaStatus| {
        let charts = charts.entry(replica.key).or_default();
        charts.add(replica, entries);
        let report = replica.report.as_ref();
        json!({
            "name": replica.name,
            "address": replica.address,
            "state": status::state(replica),
            "data": report.map(|report| Progress::of(report, replicas, size.quorum()).shown()),
            "files": report.map(|report| describe_files(report.files)),
            "lied": proofs.iter().any(|proof| proof.key() == replica.key),
            "samples": charts.samples,
        })
    };
    let show_blocked = |(blocked, count): (ReportedWaiter, u64)| {
        let operation = match &blocked.template {
            _ if blocked.is_take => "in",
            Some(template) if is_wait_none(template) => "wait-none",
            _ => "rd",
        };
        json!({
            "client": short_name(client, blocked.client.key),
            "operation": operation,
            "space": blocked.space.as_str(),
            "label": escape(blocked.space.as_str()),
            "template": blocked.template.as_ref().map(show_template),
            "count": count,
        })
    };
    let show_proof = |proof: &VerifiedEvidence| json!({ "text": proof.to_string(), "signatures": proof.signatures().map(|signature| hex(&signature)) });
    let shown = json!({
        "client": short_name(client, client.public_key()),
        "refusal": refusal(client, replicas),
        "faults": size.faults(),
        "quorum": size.quorum(),
        "answered": reports.len(),
        "replicas": replicas.iter().map(show_replica).collect::<Value>(),
        "pause": client.pause().map(|pause| pause.to_string()),
        "lastPause": status::last_pause(client, replicas).map(|pause| pause.to_string()),
        "problems": status::problems(client, replicas),
        "blocked": blocked(size, &reports).into_iter().map(show_blocked).collect::<Value>(),
        "evidence": proofs.iter().map(show_proof).collect::<Value>(),
    });
    Overview {
        shown,
        proofs: proofs.to_vec(),
    }
}

/// Returns why the cluster does not serve this client, unless only faulty replicas may say so.
fn refusal(client: &Client, replicas: &[ReplicaStatus]) -> Option<String> {
    let cluster = client.cluster();
    let configuration = cluster.configuration();
    if !configuration.policy().admits(&client.public_key()) {
        return Some("The operators have removed this client from the cluster.".into());
    }
    let mut reasons = replicas.iter().filter_map(|replica| match &replica.link {
        LinkState::RefusesUs(reason) => Some(reason),
        _ => None,
    });
    let reason = reasons.nth(configuration.size().faults())?;
    Some(format!(
        "The replicas refuse this client, which the operators may have removed: {}",
        escape(reason)
    ))
}

impl Charts {
    /// Adds a sample. The lag is the difference between the replica's number of entries and
    /// `agreed_entries`.
    fn add(&mut self, replica: &ReplicaStatus, agreed_entries: Option<u64>) {
        let report = replica.report.as_ref();
        let counter =
            |name: &str| Some(report?.counters.iter().find(|counter| counter.0 == name)?.1);
        let now = report
            .map(|report| report.uptime_us)
            .zip(counter(counters::REQUESTS));
        let throughput = self.last.zip(now).and_then(|(last, now)| {
            let micros = now.0.checked_sub(last.0).filter(|micros| *micros > 0)?;
            Some(now.1.checked_sub(last.1)? as f64 * 1e6 / micros as f64)
        });
        self.last = now;
        if self.samples.len() == SAMPLES {
            self.samples.pop_front();
        }
        self.samples.push_back(json!({
            "latency": replica.latency.map(|latency| latency.as_secs_f64() * 1e3),
            "lag": report.zip(agreed_entries).map(|(report, agreed)| report.entries.abs_diff(agreed)),
            "throughput": throughput,
            "disk": counter(counters::STORE_BYTES),
            "memory": counter(counters::MEMORY_BYTES),
        }));
    }
}

/// Returns each distinct waiter of each session, with its number of copies. Leaves out the waiters
/// of task queues.
fn blocked(size: ClusterSize, reports: &[&StatusReport]) -> BTreeMap<ReportedWaiter, u64> {
    let count = |report: &&StatusReport| {
        let mut counts = BTreeMap::new();
        for blocked in report
            .blocked
            .iter()
            .filter(|blocked| !is_of_a_queue(blocked))
        {
            *counts.entry(blocked.clone()).or_default() += 1;
        }
        counts
    };
    agreed(size, reports.iter().map(count))
}

fn is_of_a_queue(waiter: &ReportedWaiter) -> bool {
    let template = waiter.template.as_ref();
    template.is_some_and(|template| !is_wait_none(template) && is_internal_template(template))
}

/// Combines the counts that each replica reports. Leaves out the items whose agreed count is 0.
fn agreed<T: Ord>(
    size: ClusterSize,
    reports: impl ExactSizeIterator<Item = BTreeMap<T, u64>>,
) -> BTreeMap<T, u64> {
    let (answered, mut listed) = (reports.len(), BTreeMap::<T, Vec<u64>>::new());
    for (item, count) in reports.flatten() {
        listed.entry(item).or_default().push(count);
    }
    let agree = |(item, mut counts): (T, Vec<u64>)| {
        counts.resize(answered, 0);
        Some((
            item,
            agreed_number(size, counts).filter(|count| *count > 0)?,
        ))
    };
    listed.into_iter().filter_map(agree).collect()
}

/// Returns the `f+1`-th largest number, or `None` without a quorum. The result lies between the
/// numbers of two correct replicas.
fn agreed_number(size: ClusterSize, numbers: Vec<u64>) -> Option<u64> {
    let has_quorum = numbers.len() >= size.quorum();
    reached_by(size.weak_quorum(), numbers).filter(|_| has_quorum)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn agreed_of(reports: &[&[(&'static str, u64)]]) -> Vec<(&'static str, u64)> {
        let size = ClusterSize::new(4, 1).expect("four replicas tolerate one fault");
        let reports = reports
            .iter()
            .map(|report| report.iter().copied().collect());
        agreed(size, reports).into_iter().collect()
    }

    #[test]
    fn overview_one_liar_cannot_invent_hide_or_change_a_count() {
        let truth: &[_] = &[("jobs", 7)];
        let lies: [&[_]; 4] = [
            &[],
            &[("jobs", 1)],
            &[("jobs", u64::MAX)],
            &[("fake", 3), ("fake", 3)],
        ];
        for lie in lies {
            assert_eq!(agreed_of(&[truth, lie, truth]), truth);
            assert_eq!(agreed_of(&[lie, truth, truth, truth]), truth);
        }
    }

    #[test]
    fn overview_shows_nothing_without_a_quorum() {
        assert_eq!(agreed_of(&[&[("jobs", 7)], &[("jobs", 7)]]), []);
    }
}
