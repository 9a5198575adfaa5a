//! Counts what the driver does, for status reports and for the [`Monitor`].

use std::collections::BTreeMap;
use std::time::Duration;

use bts_core::counters;
use bts_core::ids::ClientId;
use bts_core::message::{ClientBody, ClientRequest, StatusReport};
use bts_core::replica::{DiskState, Unreplayable};
use tokio::time::Instant;

use super::Driver;
use super::spans::Spans;
use crate::monitor::{Monitor, Phase, Sample};
use crate::resident::ResidentMemory;
use crate::state_machine::{Start, StateMachine};
use crate::store::Usage;

/// How often the driver passes a sample to the monitor.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// The measurements of a driver.
pub(super) struct Observations {
    pub(super) monitor: Monitor,
    pub(super) spans: Option<Spans>,
    pub(super) usage: Usage,
    /// Time spent on received messages.
    pub(super) busy: Duration,
    /// When the store began to write the current batch.
    pub(super) write_began: Option<Instant>,
    /// Since when the disk is low or full.
    disk_low_since: Option<Instant>,
    /// Number of requests, by their name.
    requests: BTreeMap<&'static str, u64>,
    memory: ResidentMemory,
    /// When the next sample is due. `None` if nobody reads samples.
    sample_at: Option<Instant>,
}

impl Observations {
    pub(super) fn new(monitor: Monitor, usage: Usage) -> Self {
        Self {
            sample_at: monitor.wants_samples().then(Instant::now),
            spans: monitor.tracer.clone().map(Spans::new),
            monitor,
            usage,
            busy: Duration::ZERO,
            write_began: None,
            disk_low_since: None,
            requests: ClientBody::NAMES.iter().map(|name| (*name, 0)).collect(),
            memory: ResidentMemory::default(),
        }
    }

    pub(super) fn on_request(&mut self, client: ClientId, request: &ClientRequest) {
        *self.requests.entry(request.body.name()).or_default() += 1;
        if let Some(spans) = &mut self.spans {
            spans.on_request(client, request);
        }
    }

    /// Logs the beginning and the end of a period in which the disk is low or full.
    pub(super) fn on_disk_state(&mut self, disk: &DiskState) {
        match (disk, self.disk_low_since) {
            (DiskState::Normal, Some(since)) => {
                tracing::warn!(
                    "the disk has enough free space again, after {:.1?}",
                    since.elapsed()
                );
            }
            (DiskState::Low(why), None) => {
                tracing::error!(
                    "{why}. Until disk space is freed, this replica refuses new tuples"
                );
            }
            _ => {}
        }
        let since = self.disk_low_since.unwrap_or_else(Instant::now);
        self.disk_low_since = disk.warning().map(|_| since);
    }

    /// Adds the counters of the server to a status report for a client.
    pub(super) fn add_to(&mut self, report: &mut StatusReport) {
        let all: u64 = self.requests.values().sum();
        let requests = all - self.requests[ClientBody::Inspect.name()];
        let own = [
            (counters::REQUESTS, Some(requests)),
            (counters::STORE_BYTES, Some(self.usage.bytes)),
            (counters::MEMORY_BYTES, self.memory.bytes()),
        ];
        let known = |(name, value): (&str, Option<u64>)| Some((name.to_owned(), value?));
        report.counters.extend(own.into_iter().filter_map(known));
    }
}

impl<M: StateMachine, F> Driver<M, F>
where
    F: FnMut(Start<'_>) -> Result<M, Unreplayable>,
{
    /// Passes a sample to the monitor if one is due. Returns the time of the next one.
    pub(super) fn publish(&mut self) -> Option<Instant> {
        if self.observed.sample_at? <= Instant::now() {
            let running = Phase::Running(Box::new(self.sample()));
            let cluster = &self.shared.settings.cluster;
            self.observed.monitor.enter(cluster, running);
            self.observed.sample_at = Some(Instant::now() + SAMPLE_INTERVAL);
        }
        self.observed.sample_at
    }

    fn sample(&self) -> Sample {
        let writing_for = self.observed.write_began.map(|began| began.elapsed());
        Sample {
            at: Instant::now(),
            wal: self.supervisor.wal_verdict(),
            peers: self.peers.keys().copied().collect(),
            disk: self.supervisor.disk_state().clone(),
            writing_for: writing_for.unwrap_or_default(),
            usage: self.observed.usage,
            busy: self.observed.busy,
            requests: self.observed.requests.clone().into_iter().collect(),
            events: self.shared.event_log.totals(),
            report: self.machine.summary(),
        }
    }
}
