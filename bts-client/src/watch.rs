//! Watches: streams of the tuples that clients write and take.

use bts_core::client::{Op, WatchEvent};
use bts_core::ids::SpaceName;
use bts_core::message::TupleChange;
use bts_core::template::Template;
use futures_util::stream;
use tokio::sync::mpsc;

use crate::call::Call;
use crate::convert::read_tuple;
use crate::error::Error;
use crate::space::{Mode, Space};
use crate::stream::ResultStream;
use crate::template::Query;

/// The caller acknowledges events to the driver in batches of this size. A watch pauses if too many events are unacknowledged, so
/// the size must be below that limit.
const ACKNOWLEDGED_AT_ONCE: usize = 64;

/// An event of [`Space::watch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event<T> {
    /// A client wrote this tuple, by `out` or by a swap.
    Written(T),
    /// This tuple was taken or replaced, or has expired. Only watches with [`WatchOptions::taken`] report this.
    Taken(T),
    /// The watch may have left out events, for example because it fell too far behind. The watch continues.
    Missed,
}

/// The events that a watch reports besides new tuples.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchOptions {
    /// First report the tuples that already exist, as [`Event::Written`].
    pub existing: bool,
    /// Also report [`Event::Taken`].
    pub taken: bool,
}

impl<M: Mode> Space<M> {
    /// Returns a stream of the matching tuples that clients write from now on, even if others take them at once.
    ///
    /// The stream delivers each tuple once, also across lost connections and restarts of replicas. If it may have left something
    /// out, it delivers [`Event::Missed`]. While the program does not read the stream, the client stops fetching events. The
    /// stream fails under the same conditions as [`rd`](Self::rd). `docs/guide/watches.md` has the exact guarantees.
    pub async fn watch<Q: Query + 'static>(
        &self,
        query: Q,
    ) -> Result<ResultStream<Event<Q::Found>>, Error> {
        self.watch_with(query, WatchOptions::default()).await
    }

    /// Returns a stream like [`watch`](Self::watch) that also reports existing or taken tuples.
    pub async fn watch_with<Q: Query + 'static>(
        &self,
        query: Q,
        options: WatchOptions,
    ) -> Result<ResultStream<Event<Q::Found>>, Error> {
        let (space, template) = (self.clone(), query.template());
        let stored = self.encode_template(&template)?;
        let watch = Watch::start(&self.raw(), self.name.clone(), stored, options).await?;
        let state = (watch, space, template);
        Ok(ResultStream::new(stream::unfold(
            state,
            |mut state| async {
                let event = state.1.next_event::<Q>(&mut state.0, &state.2).await;
                Some((event, state))
            },
        )))
    }

    async fn next_event<Q: Query>(
        &self,
        watch: &mut Watch,
        template: &Template,
    ) -> Result<Event<Q::Found>, Error> {
        let Observed::Change(change) = watch.next().await? else {
            return Ok(Event::Missed);
        };
        // The pieces of a large tuple are gone if the program reads the event late.
        let Some(tuple) = self
            .decode_tuple(change.tuple, change.author, template)
            .await?
        else {
            return Ok(Event::Missed);
        };
        let event = if change.is_taken {
            Event::Taken
        } else {
            Event::Written
        };
        read_tuple::<Q>(&tuple, change.author).map(event)
    }
}

/// An event of a [`Watch`].
pub(crate) enum Observed {
    Change(TupleChange),
    /// The watch may have missed changes.
    Missed,
}

/// The caller's side of a watch that has started.
#[derive(Debug)]
pub(crate) struct Watch {
    space: Space,
    call: Call,
    events: mpsc::UnboundedReceiver<WatchEvent>,
    unacknowledged: usize,
}

impl Watch {
    /// Starts a watch of the space `name`, with the client and the deadline of `space`.
    pub(crate) async fn start(
        space: &Space,
        name: SpaceName,
        template: Template,
        options: WatchOptions,
    ) -> Result<Self, Error> {
        let op = Op::Watch {
            space: name,
            template,
            with_existing: options.existing,
            with_taken: options.taken,
        };
        let (sender, events) = mpsc::unbounded_channel();
        let call = space
            .shared
            .call_with_events(op, space.timeout, Some(sender));
        let mut watch = Self {
            space: space.clone(),
            call,
            events,
            unacknowledged: 0,
        };
        let first = watch.next_event().await?;
        debug_assert_eq!(
            first,
            WatchEvent::Started,
            "a watch starts before it reports changes"
        );
        Ok(watch)
    }

    /// Waits for the next event. Cancel-safe. The caller must not call this
    /// again after an error.
    pub(crate) async fn next(&mut self) -> Result<Observed, Error> {
        match self.next_event().await? {
            WatchEvent::Changed(change) => Ok(Observed::Change(change)),
            WatchEvent::Missed => Ok(Observed::Missed),
            WatchEvent::Started => unreachable!("a watch starts once"),
        }
    }

    async fn next_event(&mut self) -> Result<WatchEvent, Error> {
        let event = tokio::select! {
            biased;
            Some(event) = self.events.recv() => event,
            ended = self.call.wait() => return Err(self.space.error(ended)),
        };
        self.unacknowledged += 1;
        if self.unacknowledged == ACKNOWLEDGED_AT_ONCE {
            self.call
                .acknowledge(std::mem::take(&mut self.unacknowledged));
        }
        Ok(event)
    }

    /// Returns whether [`Watch::next`] would return an event at once.
    pub(crate) fn has_event(&self) -> bool {
        !self.events.is_empty()
    }
}
