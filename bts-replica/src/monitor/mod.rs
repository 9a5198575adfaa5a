//! Serves `/metrics`, `/livez` and `/readyz` (docs/operations.md).
//!
//! The driver publishes a [`Sample`] twice a second, and a separate thread answers from the last one. So an HTTP request causes no
//! work in the driver, and gets an answer even if the driver is stuck.

mod health;
mod http;
mod metrics;
mod status;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bts_link::Identity;
use bts_link::cluster::Cluster;
use bts_link::traces::{Side, Tracer};
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use tokio::sync::watch;

use crate::settings::Settings;

pub(crate) use health::{HealthError, health};
pub(crate) use http::serve_http;
use status::Status;
pub(crate) use status::{Phase, Sample};

/// The state that the replica shares with its HTTP thread. It persists across changes of the configuration.
#[derive(Clone, Debug)]
pub(crate) struct Monitor {
    pub(crate) tracer: Option<Tracer>,
    wants_samples: bool,
    identity: Identity,
    started: SystemTime,
    status: watch::Sender<Arc<Status>>,
    wal_sync_seconds: Histogram,
}

impl Monitor {
    pub(crate) fn new(settings: &Settings) -> Self {
        let identity = settings.identity.identity().clone();
        let status = Status::new(&settings.cluster, &identity, Phase::Replaying);
        Self {
            tracer: Tracer::from_env(Side::Replica, &identity.name),
            wants_samples: settings.http.is_some(),
            identity,
            started: SystemTime::now(),
            status: watch::Sender::new(Arc::new(status)),
            // From 0.125 ms to 4 s.
            wal_sync_seconds: Histogram::new(exponential_buckets(0.000_125, 2.0, 16)),
        }
    }

    pub(crate) fn wants_samples(&self) -> bool {
        self.wants_samples
    }

    /// Publishes the current phase and configuration of the replica.
    pub(crate) fn enter(&self, cluster: &Cluster, phase: Phase) {
        let status = Status::new(cluster, &self.identity, phase);
        self.status.send_replace(Arc::new(status));
    }

    pub(crate) fn on_wal_sync(&self, took: Duration) {
        self.wal_sync_seconds.observe(took.as_secs_f64());
    }

    fn status(&self) -> Arc<Status> {
        self.status.borrow().clone()
    }
}
