//! The caller's side of a watch of entries.

use std::sync::Arc;

use bts_core::client::{Op, WatchEvent};
use bts_core::message::JournalEvent;
use bts_core::template::Template;
use tokio::sync::mpsc;

use crate::client::Shared;
use crate::config::Timeout;
use crate::driver::operation::Operation;
use crate::entries::{Entries, unexpected};
use crate::error::Error;

/// Flow control: the caller acknowledges events to the driver in batches of this size. A watch
/// pauses if too many events are unacknowledged, so the size must be below that limit.
const ACKNOWLEDGED_AT_ONCE: usize = 64;

/// The events that a watch reports besides new tuples.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WatchOptions {
    /// First report the tuples that already exist, as [`Event::Written`](crate::Event::Written).
    pub existing: bool,
    /// Also report [`Event::Taken`](crate::Event::Taken).
    pub taken: bool,
}

impl WatchOptions {
    /// Sets whether the watch first reports the tuples that already exist.
    #[must_use]
    pub fn existing(self, existing: bool) -> Self {
        Self { existing, ..self }
    }

    /// Sets whether the watch reports taken tuples.
    #[must_use]
    pub fn taken(self, taken: bool) -> Self {
        Self { taken, ..self }
    }
}

/// An event of a [`Watch`].
pub(crate) enum Observed {
    Event(JournalEvent),
    /// The watch may have missed events.
    Missed,
}

/// A running watch of entries.
#[derive(Debug)]
pub(crate) struct Watch {
    shared: Arc<Shared>,
    operation: Operation,
    events: mpsc::UnboundedReceiver<WatchEvent>,
    unacknowledged: usize,
}

impl Entries {
    /// Returns entries whose operations wait for the cluster, unless the user has set a timeout.
    pub(crate) fn through_outages(&self) -> Self {
        match self.timeout {
            Timeout::ExceptWaiting(_) => self.with_timeout(Timeout::Never),
            _ => self.clone(),
        }
    }
}

impl Watch {
    pub(crate) async fn start(
        entries: &Entries,
        template: Template,
        options: WatchOptions,
    ) -> Result<Self, Error> {
        let op = Op::Watch {
            space: entries.name.clone(),
            template,
            with_existing: options.existing,
            with_taken: options.taken,
        };
        let (sender, events) = mpsc::unbounded_channel();
        let operation = entries
            .shared
            .invoke_with_events(op, entries.timeout, Some(sender));
        let mut watch = Self {
            shared: Arc::clone(&entries.shared),
            operation,
            events,
            unacknowledged: 0,
        };
        let first = watch.next_event().await?;
        debug_assert_eq!(
            first,
            WatchEvent::Started,
            "a watch starts before it reports events"
        );
        Ok(watch)
    }

    /// Waits for the next event. Cancel-safe. The caller must not call this again after an error.
    pub(crate) async fn next(&mut self) -> Result<Observed, Error> {
        match self.next_event().await? {
            WatchEvent::Journal(event) => Ok(Observed::Event(event)),
            WatchEvent::Missed => Ok(Observed::Missed),
            WatchEvent::Started => unreachable!("a watch starts once"),
        }
    }

    async fn next_event(&mut self) -> Result<WatchEvent, Error> {
        let event = tokio::select! {
            biased;
            Some(event) = self.events.recv() => event,
            ended = self.operation.wait() => unexpected(&self.shared.result_of(ended)?),
        };
        self.unacknowledged += 1;
        if self.unacknowledged == ACKNOWLEDGED_AT_ONCE {
            self.operation
                .acknowledge(std::mem::take(&mut self.unacknowledged));
        }
        Ok(event)
    }

    /// Returns whether [`Watch::next`] would return an event at once.
    pub(crate) fn has_event(&self) -> bool {
        !self.events.is_empty()
    }
}
