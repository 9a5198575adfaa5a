//! Writes a worker's [reports of dropped results](drops) in the background. A report needs room in
//! the quota, and it may take many drops to make this room. So drops go on while a report is held
//! up, and are reported after it.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::shutdown::ShutdownGuard;
use crate::space::Space;
use crate::tasks::store::{Queue, drops, patiently};

/// A report that takes longer is held up.
const REPORT_TIME: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Default)]
pub(super) struct DropReports {
    /// The number of results that are not reported yet, by queue.
    unreported: watch::Sender<BTreeMap<String, u64>>,
}

impl DropReports {
    /// Reports that this many results are about to be dropped. Waits for the report, unless it or
    /// an earlier one is held up.
    pub(super) async fn add(&self, queue: &str, results: u64) {
        let is_held_up = !self.unreported.borrow().is_empty();
        self.unreported
            .send_modify(|queues| *queues.entry(queue.into()).or_default() += results);
        if !is_held_up {
            self.flush().await;
        }
    }

    /// Writes the reports until the worker has ended or its client closes. Warns of those that are
    /// still held up then.
    pub(super) async fn run(self, space: Space, ended: CancellationToken, shutdown: ShutdownGuard) {
        let ending = async {
            ended.run_until_cancelled(shutdown.requested()).await;
            self.flush().await;
        };
        tokio::select! {
            () = self.write_all(&space) => {}
            () = ending => {}
        }
        for (queue, results) in self.unreported.borrow().iter() {
            tracing::warn!(
                queue,
                results,
                "the worker ends before it could report dropped results"
            );
        }
    }

    /// Waits until all is reported, or a report is held up.
    async fn flush(&self) {
        let mut unreported = self.unreported.subscribe();
        let _ = timeout(REPORT_TIME, unreported.wait_for(BTreeMap::is_empty)).await;
    }

    async fn write_all(&self, space: &Space) {
        let mut unreported = self.unreported.subscribe();
        while unreported
            .wait_for(|queues| !queues.is_empty())
            .await
            .is_ok()
        {
            let queues = unreported.borrow().clone();
            for (name, results) in queues {
                let queue = Queue::new(space, &name);
                if let Err(error) = patiently(|| drops::report(&queue, results)).await {
                    tracing::warn!(
                        queue = name,
                        results,
                        "cannot report dropped results: {error}"
                    );
                }
                self.unreported.send_modify(|queues| {
                    queues.entry(name).and_modify(|left| *left -= results);
                    queues.retain(|_, left| *left > 0);
                });
            }
        }
    }
}
