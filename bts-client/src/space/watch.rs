//! Watches: streams of the tuples that clients write and take.

use bts_core::message::JournalChange;
use futures_util::stream;

use super::convert::read_tuple;
use super::{Mode, Space};
use crate::entries::watch::{Observed, Watch, WatchOptions};
use crate::error::Error;
use crate::runtime::stream::ResultStream;
use crate::template::{Query, Template};

/// An event of [`Space::watch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event<T> {
    /// A client wrote this tuple, by `out` or by a swap. The renewal of a [held](Space::hold) tuple
    /// causes no event.
    Written(T),
    /// This tuple was taken or replaced, or has expired. Only watches with [`WatchOptions::taken`]
    /// report this.
    Taken(T),
    /// The watch may have skipped events, for example because it fell too far behind. The watch
    /// continues.
    Missed,
}

impl<M: Mode> Space<M> {
    /// Returns a stream of the matching tuples that clients write from now on, even if other
    /// clients take the tuples at once.
    ///
    /// With rare exceptions, the stream delivers each tuple only once, even across lost connections
    /// and restarts of replicas. If the stream may have skipped events, it delivers
    /// [`Event::Missed`]. The stream applies backpressure: while the program does not read, the
    /// client stops fetching events. `docs/guide/watches.md` has the exact guarantees.
    ///
    /// # Errors
    ///
    /// The call and the stream fail like [`rd`](Self::rd). The stream continues after [errors that
    /// concern one tuple](ResultStream).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn watch<Q: Query + 'static>(
        &self,
        query: Q,
    ) -> Result<ResultStream<Event<Q::Found>>, Error> {
        self.watch_with(query, WatchOptions::default()).await
    }

    /// Returns a stream like [`watch`](Self::watch) that also reports existing or taken tuples.
    ///
    /// # Errors
    ///
    /// Fails like [`watch`](Self::watch).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn watch_with<Q: Query + 'static>(
        &self,
        query: Q,
        options: WatchOptions,
    ) -> Result<ResultStream<Event<Q::Found>>, Error> {
        let template = query.template();
        let mut space = self.clone();
        space.entries = space.entries.through_outages();
        let stored = self.encode_template(&template)?;
        let watch = Watch::start(&space.entries, stored, options).await?;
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
        let event = loop {
            match watch.next().await? {
                Observed::Event(event) if event.change == JournalChange::Renewed => {}
                Observed::Event(event) => break event,
                Observed::Missed => return Ok(Event::Missed),
            }
        };
        let author = event.author();
        // If a large tuple was taken long before the program reads the event, the replicas have
        // removed its files.
        let Some(tuple) = self
            .decode_tuple(&event.id, event.tuple, event.signer, template)
            .await?
        else {
            return Ok(Event::Missed);
        };
        let kind = if event.change == JournalChange::Taken {
            Event::Taken
        } else {
            Event::Written
        };
        read_tuple::<Q>(&tuple, author).map(kind)
    }
}
