//! Logs: one permanent key for each index. Replicas accept an index only after the previous one, so a binary search finds the end.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bts_core::client::KeyVersion;
use bts_core::content::{Attributes, NewTuple};
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::group::{Changes, KeyGroup};
use crate::entries::Entries;
use crate::error::Error;
use crate::stream::ResultStream;
use crate::template::Authored;

/// Number of values that a reader requests at the same time.
const READ_AHEAD: usize = 32;
/// Number of indexes that an append tries after one search for the end. Other clients append during the search. If this client
/// searched again after each lost index, it might never catch up with them.
const INDEXES_PER_ATTEMPT: u64 = 4;

/// A list of values that only grows, returned by [`Space::log`](crate::Space::log). Its indexes start at 0 and have no gaps.
/// Nobody can change or remove a value, and all readers see the same order.
#[derive(Clone, Debug)]
pub struct Log {
    keys: KeyGroup,
    /// The log has at least this length.
    known_len: Arc<AtomicU64>,
}

impl Log {
    pub(crate) fn new(entries: &Entries, name: &str) -> Self {
        Self {
            keys: KeyGroup::new(entries, "log", name),
            known_len: Arc::default(),
        }
    }

    /// Appends a value, and returns its index. Any number of clients may append at the same time.
    pub async fn append(&self, value: impl Serialize) -> Result<u64, Error> {
        let tuple = self.keys.tuple(Some(self.keys.encode(&value)?));
        let new = NewTuple {
            tuple,
            attributes: Some(Attributes::PERMANENT),
        };
        let mut backoff = self.keys.backoff().await;
        loop {
            let end = self.next_index().await?;
            for index in end..end + INDEXES_PER_ATTEMPT {
                let unwritten = KeyVersion::unwritten(&self.keys.log_id(index));
                let has_won = self.keys.replace(&unwritten, new.clone()).await?;
                self.known_len.fetch_max(index + 1, Ordering::Relaxed);
                if has_won {
                    if index > end {
                        backoff.on_lost();
                    }
                    return Ok(index);
                }
            }
            backoff.pause().await?;
        }
    }

    /// Returns the index of the next value, which is the length of the log.
    pub async fn next_index(&self) -> Result<u64, Error> {
        let mut len = self.known_len.load(Ordering::Relaxed);
        // An exponential search. The upper bound stays fixed once it is past the end, so concurrent appends cannot starve the
        // search.
        let mut step = 1;
        while self.has_index(len + step - 1).await? {
            (len, step) = (len + step, step * 2);
        }
        while step > 1 {
            step /= 2;
            if self.has_index(len + step - 1).await? {
                len += step;
            }
        }
        self.known_len.fetch_max(len, Ordering::Relaxed);
        Ok(len)
    }

    /// Returns a stream of the values from this index to the current end of the log, each with its index.
    pub fn read_from<T: DeserializeOwned + 'static>(&self, index: u64) -> ResultStream<(u64, T)> {
        without_authors(self.read_with_authors(index, false))
    }

    /// Returns a stream like [`read_from`](Self::read_from) that waits for further values. The stream never skips a value.
    pub fn follow<T: DeserializeOwned + 'static>(&self, index: u64) -> ResultStream<(u64, T)> {
        without_authors(self.read_with_authors(index, true))
    }

    /// Returns a stream like [`read_from`](Self::read_from), or like [`follow`](Self::follow), with the client that appended
    /// each value.
    pub fn read_with_authors<T: DeserializeOwned>(
        &self,
        index: u64,
        follow: bool,
    ) -> ResultStream<(u64, Authored<T>)> {
        let log = self.clone();
        if !follow {
            return self.read(stream::once(
                async move { Ok((index, log.next_index().await?)) },
            ));
        }
        let state = (log, self.keys.changes(), index);
        self.read(stream::try_unfold(
            state,
            |(log, mut changes, first)| async move {
                let end = log.wait_for(first, &mut changes).await?;
                Ok(Some(((first, end), (log, changes, end))))
            },
        ))
    }

    /// Waits until the log has a value at this index. Returns the length of the log.
    async fn wait_for(&self, index: u64, changes: &mut Changes) -> Result<u64, Error> {
        loop {
            match self.next_index().await? {
                len if len > index => return Ok(len),
                _ => changes.wait(|written, _| written >= index).await?,
            }
        }
    }

    /// Returns the values in these ranges of written indexes.
    fn read<T: DeserializeOwned>(
        &self,
        ranges: impl Stream<Item = Result<(u64, u64), Error>> + Send + 'static,
    ) -> ResultStream<(u64, Authored<T>)> {
        let (log, keys) = (self.clone(), self.keys.clone());
        let indexes = ranges
            .map_ok(|(first, end)| stream::iter(first..end).map(Ok))
            .try_flatten();
        let values = indexes.map(move |index: Result<u64, Error>| {
            let log = log.clone();
            async move {
                let index = index?;
                Ok::<_, Error>((index, log.keys.entries.get(log.keys.log_id(index)).await?))
            }
        });
        ResultStream::new(values.buffered(READ_AHEAD).map(move |item| {
            let (index, version) = item?;
            let missing = || {
                keys.bad_value(format!(
                    "index {index} is missing, so too many replicas are faulty"
                ))
            };
            Ok((index, keys.value_of(&version)?.ok_or_else(missing)?))
        }))
    }

    pub(crate) async fn has_index(&self, index: u64) -> Result<bool, Error> {
        let version = self.keys.entries.get(self.keys.log_id(index)).await?;
        Ok(version.value().is_some())
    }
}

fn without_authors<T: 'static>(values: ResultStream<(u64, Authored<T>)>) -> ResultStream<(u64, T)> {
    ResultStream::new(values.map_ok(|(index, authored)| (index, authored.value)))
}
