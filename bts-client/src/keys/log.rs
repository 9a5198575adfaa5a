//! Append-only logs: one permanent key for each index. Replicas accept an index only after the
//! previous index, so a k-ary search finds the end.
//!
//! Clients that append concurrently take turns. They join the wait queue of a separate key, whose
//! value is the length of the log. That value is only a hint.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bts_core::client::KeyVersion;
use bts_core::content::{Attributes, NewTuple};
use futures_util::future::try_join_all;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::group::{Changes, KeyGroup};
use super::wait_queue::Place;
use crate::client::combining::{Queue, Write};
use crate::config::Timeout;
use crate::entries::Entries;
use crate::error::Error;
use crate::runtime::calls;
use crate::runtime::stream::ResultStream;
use crate::template::Authored;

/// Number of values that a reader requests concurrently.
const READ_AHEAD: usize = 32;
/// Number of indexes that the search for the end reads concurrently.
const PROBES: u64 = 16;
/// Number of indexes that a client tries in its turn after one search for the end. A client outside
/// the wait queue may append during the search. A client that searched again after each lost index
/// might never catch up.
const INDEXES_PER_ATTEMPT: u64 = 4;
/// Time after which a client begins no further append in its turn. Replicas reserve a key for twice
/// as long, by default.
const TURN: Duration = Duration::from_millis(25);
/// Number of values that a client outside the wait queue may append in one turn, however long they
/// take.
const APPENDS_PER_TURN: usize = 16;

/// An append-only log, returned by [`Space::log`](crate::Space::log). Indexes start at 0 and have
/// no gaps. No client can change or remove a value, and all readers see the same order. Operators
/// can delete values, for example to trim the log. Readers skip deleted values, whose indexes are
/// never reused.
#[derive(Clone, Debug)]
pub struct Log {
    keys: KeyGroup,
    /// The key whose wait queue competing clients join.
    appenders: KeyGroup,
}

impl Log {
    pub(crate) fn new(entries: &Entries, name: &str) -> Self {
        Self {
            keys: KeyGroup::new(entries, "log", name),
            appenders: KeyGroup::new(entries, "appenders", name),
        }
    }

    /// Appends a value, and returns its index. Any number of clients may append concurrently. The
    /// appends of one client happen in the order in which they begin.
    ///
    /// # Errors
    ///
    /// Fails like a [write](crate::Error#writes), with [`Error::Contended`] if other clients keep
    /// appending first, or with [`Error::BadValue`] if the value cannot be stored. After an error
    /// with a [possible effect](crate::Error::effect), a second call may append the value twice.
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn append(&self, value: impl Serialize) -> Result<u64, Error> {
        let tuple = self.keys.tuple(Some(self.keys.encode(&value)?));
        let new = NewTuple {
            tuple,
            attributes: Some(Attributes::PERMANENT),
        };
        let log = Self {
            keys: self.keys.with_timeout(Timeout::Never),
            appenders: self.appenders.with_timeout(Timeout::Never),
        };
        let appends = &self.keys.entries.shared.appends;
        let combine = |queue| log.combine(queue);
        self.appenders.write_combined(appends, new, combine).await
    }

    /// Executes the appends of this client, until none is left.
    async fn combine(self, mut queue: Queue<NewTuple, u64>) {
        while queue.continues() {
            if let Err(error) = self.take_turn(&mut queue).await {
                queue.fail(&error);
            }
        }
    }

    /// Answers at least one append in one turn, unless no caller waits any more. Fails only while
    /// no value is being appended.
    async fn take_turn(&self, queue: &mut Queue<NewTuple, u64>) -> Result<(), Error> {
        let (wait_queue, place) = (&self.appenders, Place::last());
        let mut turn = None;
        loop {
            if turn.is_none() && wait_queue.is_contended() {
                turn = Some(self.await_turn(place).await?);
            }
            self.find_end(turn.as_ref()).await?;
            let indexes = if turn.is_some() {
                INDEXES_PER_ATTEMPT
            } else {
                1
            };
            queue.receive();
            let (began, mut is_done) = (Instant::now(), queue.writes.is_empty());
            let mut granted = if turn.is_some() { 1 } else { APPENDS_PER_TURN };
            while let Some(write) = queue
                .writes
                .front()
                .filter(|_| granted > 0 || began.elapsed() < TURN)
            {
                let Some(result) = self.try_append(write, indexes).await.transpose() else {
                    break;
                };
                queue
                    .writes
                    .pop_front()
                    .into_iter()
                    .for_each(|write| write.answer(result.clone()));
                queue.receive();
                granted = granted.saturating_sub(1);
                is_done = true;
            }
            if is_done {
                break;
            }
            wait_queue.on_lost();
        }
        if let Some(turn) = turn {
            let len = self.known_len();
            // After a failure, the replicas pass the turn on when its reservation ends.
            let _ = wait_queue
                .write(&turn, wait_queue.tuple(Some(len.into())).into())
                .await;
        }
        Ok(())
    }

    /// Joins the wait queue. Creates the key of the wait queue if necessary, because all clients
    /// would get version 0 of an unwritten key at once.
    async fn await_turn(&self, place: Place) -> Result<KeyVersion, Error> {
        let wait_queue = &self.appenders;
        loop {
            let turn = wait_queue.await_turn(place).await?;
            if turn.content.is_some() {
                return Ok(turn);
            }
            wait_queue
                .replace(&turn, wait_queue.tuple(None).into())
                .await?;
        }
    }

    /// Raises the known length to the probable end of the log. The previous client in the wait queue has
    /// left a hint, which may be false.
    async fn find_end(&self, turn: Option<&KeyVersion>) -> Result<(), Error> {
        let known = self.known_len();
        let hint = turn.and_then(KeyVersion::value);
        match hint.and_then(|hint| self.appenders.decode::<u64>(hint).ok()) {
            Some(hint) if hint > known && self.has_index(hint - 1).await? => {
                self.raise_known_len(hint);
            }
            _ => drop(self.next_index().await?),
        }
        Ok(())
    }

    /// Appends a value at one of the next indexes. Returns `None` if other clients were faster, or
    /// if the call has ended.
    async fn try_append(
        &self,
        write: &Write<NewTuple, u64>,
        indexes: u64,
    ) -> Result<Option<u64>, Error> {
        let end = self.known_len();
        for index in end..end + indexes {
            if index > end {
                self.appenders.on_lost();
            }
            let unwritten = KeyVersion::unwritten(self.keys.log_id(index));
            self.keys.check_write().await?;
            if !write.begin_attempt() {
                break;
            }
            let replaced = self.keys.replace(&unwritten, write.value.clone()).await;
            if let Ok(false) | Err(Error::Malformed(_)) = replaced {
                write.discount_attempt();
            }
            let has_won = replaced?;
            self.raise_known_len(index + 1);
            if has_won {
                return Ok(Some(index));
            }
        }
        Ok(None)
    }

    /// Returns the index of the next value, which is the length of the log.
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn next_index(&self) -> Result<u64, Error> {
        calls::run(async {
            self.keys.entries.shared.check_process()?;
            let (mut len, mut absent) = (self.known_len(), None);
            // An exponential search, and then one that divides the range. The upper bound only
            // falls, so concurrent appends cannot starve the search.
            for round in 0.. {
                let probes = probes(round, len, absent);
                if probes.is_empty() {
                    break;
                }
                let found = try_join_all(probes.iter().map(|index| self.has_index(*index))).await?;
                for (index, is_present) in probes.into_iter().zip(found) {
                    if is_present {
                        len = index + 1;
                    } else {
                        absent = Some(index.min(absent.unwrap_or(index)));
                    }
                }
            }
            self.raise_known_len(len);
            Ok(len)
        })
        .await
    }

    /// Returns a stream of the values from this index to the current end of the log, each with its
    /// index.
    ///
    /// # Errors
    ///
    /// The stream fails like a [read](crate::Error#reads). The stream continues after
    /// [`Error::BadValue`], which means that one value is not a `T`.
    pub fn read_from<T: DeserializeOwned + 'static>(&self, index: u64) -> ResultStream<(u64, T)> {
        without_authors(self.read_with_authors(index, false))
    }

    /// Returns a stream like [`read_from`](Self::read_from) that waits for further values. The
    /// stream skips only values that operators have deleted.
    ///
    /// # Errors
    ///
    /// The stream fails as for [`read_from`](Self::read_from).
    pub fn follow<T: DeserializeOwned + 'static>(&self, index: u64) -> ResultStream<(u64, T)> {
        without_authors(self.read_with_authors(index, true))
    }

    /// Returns a stream like [`read_from`](Self::read_from), or like [`follow`](Self::follow), with
    /// the client that appended each value.
    ///
    /// # Errors
    ///
    /// The stream fails as for [`read_from`](Self::read_from).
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
        let log = Self {
            keys: self.keys.through_outages(),
            ..log
        };
        let state = (log.clone(), log.keys.changes(), index);
        log.read(stream::try_unfold(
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
        // Lower indexes were deleted by operators, or are being read.
        let skipped_to = Arc::new(AtomicU64::new(0));
        let cursor = Arc::clone(&skipped_to);
        let indexes = ranges.map_ok(move |(mut next, end)| {
            let cursor = Arc::clone(&cursor);
            stream::iter(std::iter::from_fn(move || {
                let index = next.max(cursor.load(Ordering::Relaxed));
                next = index.saturating_add(1);
                (index < end).then_some(Ok(index))
            }))
        });
        let values = indexes.try_flatten().map(move |index: Result<u64, Error>| {
            let log = log.clone();
            async move {
                let index = index?;
                Ok::<_, Error>((index, log.keys.entries.get(log.keys.log_id(index)).await?))
            }
        });
        let values = values.buffered(READ_AHEAD).filter(move |item| {
            if let Err(Error::Dropped { last }) = item {
                skipped_to.fetch_max(last.saturating_add(1), Ordering::Relaxed);
            }
            ready(!matches!(item, Err(Error::Dropped { .. })))
        });
        ResultStream::new(values.map(move |item| {
            let (index, version) = item?;
            let missing = || {
                keys.bad_value(format!(
                    "index {index} is missing, so too many replicas are faulty"
                ))
            };
            Ok((index, keys.value_of(&version)?.ok_or_else(missing)?))
        }))
    }

    /// Returns a lower bound for the length of the log.
    fn known_len(&self) -> u64 {
        let lengths = &self.keys.entries.shared.log_lengths;
        lengths.get(&self.keys.log_id(0)).unwrap_or(0)
    }

    fn raise_known_len(&self, len: u64) {
        let lengths = &self.keys.entries.shared.log_lengths;
        lengths.raise(self.keys.log_id(0), len);
    }

    async fn has_index(&self, index: u64) -> Result<bool, Error> {
        match self.keys.entries.get(self.keys.log_id(index)).await {
            Err(Error::Dropped { .. }) => Ok(true),
            version => Ok(version?.value().is_some()),
        }
    }
}

/// Returns the indexes that a round of the search for the end reads, in ascending order. All indexes
/// below `len` are written, and `absent` was not. Most searches end within two rounds.
fn probes(round: u32, len: u64, absent: Option<u64>) -> Vec<u64> {
    match absent {
        None if round < 2 => vec![len],
        None => {
            let shifts = (0..PROBES).map(|probe| (probe + u64::from(round - 2) * PROBES).min(62));
            shifts.map(|shift| len + (1 << shift) - 1).collect()
        }
        Some(absent) => {
            let step = absent.saturating_sub(len).div_ceil(PROBES).max(1);
            let indexes = (1..=PROBES).map(|probe| len + probe * step - 1);
            indexes.take_while(|index| *index < absent).collect()
        }
    }
}

fn without_authors<T: 'static>(values: ResultStream<(u64, Authored<T>)>) -> ResultStream<(u64, T)> {
    ResultStream::new(values.map_ok(|(index, authored)| (index, authored.value)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_finds_the_end_in_few_rounds() {
        for (end, rounds_max) in [(0, 1), (1, 2), (2, 3), (130, 5), (30_000, 7), (1 << 40, 16)] {
            let (mut len, mut absent, mut rounds) = (0, None, 0);
            while let probes @ [_, ..] = &probes(rounds, len, absent)[..] {
                let written = probes.partition_point(|index| *index < end);
                len = probes[..written].last().map_or(len, |index| index + 1);
                absent = probes.get(written).copied().or(absent);
                rounds += 1;
            }
            assert_eq!(len, end);
            assert!(rounds <= rounds_max, "{rounds} rounds for {end}");
        }
    }
}
