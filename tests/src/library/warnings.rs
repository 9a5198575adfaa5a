//! The warnings that the library logs during a run. Some losses are allowed only with a warning.

use std::fmt::Debug;
use std::sync::{Arc, Mutex};

use tracing::field::Field;
use tracing::subscriber::DefaultGuard;
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

#[derive(Clone, Debug, Default)]
pub(super) struct Warnings(Arc<Mutex<Vec<String>>>);

impl Warnings {
    /// Collects the warnings of this thread, until the guard is dropped.
    pub(super) fn collect(&self) -> DefaultGuard {
        let subscriber = tracing_subscriber::registry().with(LevelFilter::WARN);
        tracing::subscriber::set_default(subscriber.with(self.clone()))
    }

    /// Returns how many results a job has said that it removed, because no worker had room.
    pub(super) fn results_removed_by(&self, job: &str) -> u64 {
        let before = format!("no worker has room, so job {job} has removed ");
        let count = |warning: &String| {
            let (count, _) = warning.strip_prefix(&before)?.split_once(' ')?;
            count.parse::<u64>().ok()
        };
        let all = self.0.lock().expect("not poisoned");
        all.iter().filter_map(count).sum()
    }
}

impl<S: Subscriber> Layer<S> for Warnings {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        event.record(&mut |field: &Field, value: &dyn Debug| {
            if field.name() == "message" {
                let mut all = self.0.lock().expect("not poisoned");
                all.push(format!("{value:?}"));
            }
        });
    }
}
