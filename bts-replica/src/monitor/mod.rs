//! Serves `/metrics`, `/livez` and `/readyz` (docs/running.md).
//!
//! The driver publishes a [`Sample`] twice a second, and a separate thread answers from the last
//! sample, so that an HTTP request causes no work in the driver, and gets a response even if the
//! driver is stuck.

mod health;
mod http;
mod metrics;
mod status;
mod warnings;

use std::sync::Arc;
use std::time::Duration;

use bts_core::limits::REPORTED_PROBLEMS_MAX;
use bts_core::message::Problem;
use bts_core::peer_wals::WalView;
use bts_core::reconfiguration::{Abstention, StopReport};
use bts_link::Identity;
use bts_link::cluster::Cluster;
use bts_link::telemetry::traces::{Side, Tracer};
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use tokio::sync::watch;

use crate::host::Host;
use crate::pauses::Pauses;
use crate::settings::Settings;
use crate::store::StoreError;

pub(crate) use health::{HealthError, health};
pub(crate) use http::serve_http;
pub(crate) use status::{Phase, Sample};
use status::{State, Status};
use warnings::Warning;

/// The state that the replica shares with its HTTP thread. This state outlives configuration
/// changes.
#[derive(Clone, Debug)]
pub(crate) struct Monitor {
    pub(crate) tracer: Option<Tracer>,
    pub(crate) host: watch::Sender<Host>,
    pub(crate) stops: watch::Sender<StopReport>,
    pub(crate) pauses: watch::Sender<Pauses>,
    pub(crate) abstention: watch::Sender<Option<Abstention>>,
    /// Why the reconfigurer cannot continue, while it retries a write to the disk.
    pub(crate) change_error: watch::Sender<Option<StoreError>>,
    /// What the replica knows about the write-ahead logs, or knew when it stopped.
    pub(crate) wals: watch::Sender<Option<WalView>>,
    identity: Identity,
    status: watch::Sender<Arc<Status>>,
    wal_sync_seconds: Histogram,
}

impl Monitor {
    pub(crate) fn new(settings: &Settings) -> Self {
        let identity = settings.identity.identity().clone();
        let status = Status::new(&settings.cluster, &identity, Phase::Replaying);
        Self {
            tracer: Tracer::from_env(Side::Replica, &identity.name),
            host: watch::Sender::new(Host::new(settings)),
            stops: watch::Sender::default(),
            pauses: watch::Sender::default(),
            abstention: watch::Sender::default(),
            change_error: watch::Sender::default(),
            wals: watch::Sender::default(),
            identity,
            status: watch::Sender::new(Arc::new(status)),
            // From 0.125 ms to 4 s.
            wal_sync_seconds: Histogram::new(exponential_buckets(0.000_125, 2.0, 16)),
        }
    }

    /// Returns the texts of the current problems that no other part of the replica logs.
    pub(crate) fn unlogged_problems(&self) -> Vec<String> {
        let status = self.status();
        let (state, warnings) = self.health(&status, true);
        let of_disk = matches!(
            state,
            State::Damaged | State::DiskStalled | State::DiskFailing
        )
        .then(|| state.describe(status.name()).1);
        of_disk
            .into_iter()
            .chain(warnings.into_iter().map(|(_, text)| text))
            .collect()
    }

    /// Returns a value from the last sample, if the replica is running.
    pub(crate) fn of_sample<T>(&self, value: impl FnOnce(&Sample) -> T) -> Option<T> {
        match &self.status().phase {
            Phase::Running(sample) => Some(value(sample)),
            Phase::Replaying | Phase::Waiting | Phase::Stopping => None,
        }
    }

    /// Publishes the current phase and configuration of the replica.
    pub(crate) fn enter(&self, cluster: &Cluster, phase: Phase) {
        let status = Status::new(cluster, &self.identity, phase);
        self.status.send_replace(Arc::new(status));
    }

    pub(crate) fn on_wal_sync(&self, took: Duration) {
        self.wal_sync_seconds.observe(took.as_secs_f64());
    }

    /// Returns everything that is wrong with a running replica, for a client's status report.
    pub(crate) fn problems(&self, cluster: &Cluster, sample: Sample) -> Vec<Problem> {
        let status = Status::new(cluster, &self.identity, Phase::Running(Box::new(sample)));
        let (state, warnings) = self.health(&status, true);
        let (name, text) = state.describe(status.name());
        let unready = (state != State::Ready).then_some((name, text, false));
        let warnings = warnings
            .into_iter()
            .map(|(kind, text)| (kind.name(), text, true));
        let problem = |(name, text, is_warning): (&str, _, _)| Problem {
            name: name.into(),
            text,
            is_warning,
        };
        unready
            .into_iter()
            .chain(warnings)
            .map(problem)
            .take(REPORTED_PROBLEMS_MAX)
            .collect()
    }

    /// Returns the state and the warnings of the replica. Status reports, `/readyz` and the metrics
    /// all show this result. Only status reports may name clients and spaces.
    fn health(&self, status: &Status, with_names: bool) -> (State, Vec<(Warning, String)>) {
        let host = self.host.borrow().clone();
        let mut warnings = warnings::of_stops(&self.stops.borrow(), &status.cluster);
        warnings.extend(warnings::of(status, &host, with_names));
        let is_full = matches!(*self.change_error.borrow(), Some(StoreError::Full { .. }));
        let state = match *self.abstention.borrow() {
            Some(Abstention::AwaitsRepair(_)) => State::LostRecords,
            Some(Abstention::Dissents(_)) => State::Dissenting,
            None => match status.state(&host) {
                State::Changing if is_full => State::DiskFull,
                state => state,
            },
        };
        (state, warnings)
    }

    fn status(&self) -> Arc<Status> {
        self.status.borrow().clone()
    }
}
