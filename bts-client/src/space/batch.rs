//! Batch operations on many tuples.

use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use bts_core::limits::RESERVED_AT_ONCE_MAX;
use bts_core::message::FoundVersion;
use bts_core::state::Scope;
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{Stream, StreamExt, TryFutureExt, TryStreamExt};
use serde::Serialize;

use super::convert::{read, read_tuple};
use super::encoding::Decoded;
use super::take::Taken;
use super::{Mode, Space, TupleId};
use crate::entries::Partial;
use crate::entries::fields::Fields;
use crate::entries::removal::{self, Removal};
use crate::error::Error;
use crate::large::{Defect, large_bytes};
use crate::runtime::calls;
use crate::runtime::stream::ResultStream;
use crate::template::{Query, Template};
use crate::tuple::{ToTupleError, Tuple, to_tuple};

/// Number of tuples that `out_all` writes concurrently. Concurrent writes share signatures and disk
/// syncs.
const CONCURRENT_WRITES: usize = 128;
/// Number of tuples that `take_up_to` takes concurrently, at first and after a large tuple.
const CONCURRENT_TAKES: usize = 16;
/// The same while all tuples have been small, so that each reservation is full.
const CONCURRENT_SMALL_TAKES: usize = 2 * RESERVED_AT_ONCE_MAX;
/// A listing decodes this many tuples concurrently, unless their files exceed this size.
const DECODED_AHEAD: usize = 32;
const DECODED_AHEAD_BYTES_MAX: u64 = 1 << 20;

/// A listed tuple, before the reader asks for it.
enum Ahead {
    /// `None` if the tuple is skipped.
    Decoded(Option<FoundVersion>),
    /// The tuple is large or damaged.
    Postponed(FoundVersion),
}

impl<M: Mode> Space<M> {
    /// Writes many tuples, much faster than sequential writes. Returns the ids in the order of the
    /// tuples.
    ///
    /// The batch is not atomic: the tuples appear one by one, in any order.
    ///
    /// ```
    /// use bts_client::template;
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// space.out_all((0..100).map(|number| ("job", number))).await?;
    /// assert_eq!(space.take_up_to(30, template!["job", ?u64]).await?.len(), 30);
    /// assert_eq!(space.count(template!["job", _]).await?, 70);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails like [`out`](Self::out), at the first error. Any subset of the tuples may then be in
    /// the space.
    ///
    /// # Cancel safety
    ///
    /// After the future is dropped, the call may have done any part of its work.
    pub fn out_all<'a, T: Serialize + 'a, I>(
        &'a self,
        tuples: I,
    ) -> impl Future<Output = Result<Vec<TupleId>, Error>> + Send
    where
        I: IntoIterator<Item = T, IntoIter: Send + 'a>,
    {
        // The compiler cannot see that a future is `Send` if it holds a closure over references.
        self.write_all(Box::new(tuples.into_iter().map(|tuple| to_tuple(&tuple))))
    }

    /// Works like [`out_all`](Self::out_all), but does not copy the tuples.
    ///
    /// # Cancel safety
    ///
    /// After the future is dropped, the call may have done any part of its work.
    #[doc(hidden)]
    pub async fn out_tuples(&self, tuples: Vec<Tuple>) -> Result<Vec<TupleId>, Error> {
        let checked = |tuple: Tuple| Ok(tuple.check_arity().map(|()| tuple)?);
        self.write_all(Box::new(tuples.into_iter().map(checked)))
            .await
    }

    async fn write_all(
        &self,
        mut tuples: Box<dyn Iterator<Item = Result<Tuple, ToTupleError>> + Send + '_>,
    ) -> Result<Vec<TupleId>, Error> {
        calls::run(async {
            // Otherwise each of the first writes would check this.
            self.entries.check_not_sealed().await?;
            let (mut ids, mut writing) = (Vec::new(), stream::FuturesOrdered::new());
            while let Some(tuple) = calls::outside(|| tuples.next()) {
                let write = self.encode_and_write(self.entries.options.apply(tuple?), None);
                writing.push_back(write.map_ok(TupleId).inspect_ok(|_| calls::note_progress()));
                if writing.len() == CONCURRENT_WRITES {
                    ids.extend(writing.try_next().await?);
                }
            }
            ids.extend(writing.try_collect::<Vec<_>>().await?);
            Ok(ids)
        })
        .await
    }

    /// Takes up to `limit` matching tuples, without waiting for matches. Returns fewer only if
    /// nothing matched at some instant, if a take failed, or if the tuples exceed the [size
    /// limit](Self::with_size_limit).
    ///
    /// Each tuple is taken separately. If the process crashes during the call, up to `limit` tuples
    /// may be lost.
    ///
    /// # Errors
    ///
    /// Fails like [`inp`](Self::inp), but only if the call has taken nothing, so that an error
    /// never loses a tuple.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the client puts back what it has taken. Without the right to
    /// insert, it [saves](crate::guide::clients#cancelling) these tuples in a file.
    pub async fn take_up_to<Q: Query>(
        &self,
        limit: usize,
        query: Q,
    ) -> Result<Vec<Q::Found>, Error> {
        calls::run(async {
            let taken = self.take_many(limit, query).await?.into_iter();
            taken.map(|taken| read::<Q>(taken.keep())).collect()
        })
        .await
    }

    /// Works like [`take_up_to`](Self::take_up_to), but passes each tuple to `consume`. Puts back
    /// the tuples for which `consume` fails, as [`take_and_consume`](Self::take_and_consume) does.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the client puts back what it has taken. Without the right to
    /// insert, it [saves](crate::guide::clients#cancelling) these tuples in a file.
    #[doc(hidden)]
    pub async fn take_up_to_and_consume<Q: Query, E>(
        &self,
        limit: usize,
        query: Q,
        mut consume: impl FnMut(Q::Found) -> Result<(), E>,
    ) -> Result<(), Error> {
        calls::run(async {
            let mut refused = Vec::new();
            for taken in self.take_many(limit, query).await? {
                let tuple = read_tuple::<Q>(&taken.found().tuple, taken.found().author())?;
                match calls::outside(|| consume(tuple)) {
                    Ok(()) => drop(taken.keep()),
                    Err(_) => refused.push(taken),
                }
            }
            if refused.is_empty() {
                return Ok(());
            }
            let writes: Vec<_> = refused.iter_mut().map(Taken::put_back).collect();
            let writing = stream::iter(writes).buffer_unordered(CONCURRENT_WRITES);
            // One failed write must not cancel the others.
            let all = writing.fold(Ok(()), |all, written| ready(all.and(written)));
            self.entries.write_in_background(|_| all).await
        })
        .await
    }

    async fn take_many<Q: Query>(&self, limit: usize, query: Q) -> Result<Vec<Taken<M>>, Error> {
        let mut taken = Vec::new();
        let mut taking = FuturesUnordered::new();
        let mut wanted = limit;
        let mut size = 0;
        let mut error = None;
        loop {
            let concurrent = if size == 0 && taken.len() >= CONCURRENT_TAKES {
                CONCURRENT_SMALL_TAKES
            } else {
                CONCURRENT_TAKES
            };
            while wanted > 0 && taking.len() < concurrent {
                taking.push(self.take_one::<Q>(query.template(), false));
                wanted -= 1;
            }
            match taking.next().await {
                Some(Ok(Some(tuple))) => {
                    size += tuple.large_bytes();
                    wanted = if size > self.size_limit() { 0 } else { wanted };
                    taken.push(tuple);
                    calls::note_progress();
                }
                Some(Ok(None)) => wanted = 0,
                Some(Err(failed)) => (wanted, error) = (0, Some(failed)),
                None => break,
            }
        }
        match error.filter(|_| taken.is_empty()) {
            Some(error) => Err(error),
            None => Ok(taken),
        }
    }

    /// Reads all matching tuples, in no particular order. The result is not a snapshot: it may omit
    /// tuples that are written or taken during the call. If a match is swapped for another match
    /// meanwhile, the result contains at least one of the two. If disks or quotas are full, the
    /// result may contain tuples whose `out` timed out, because only some replicas could store
    /// them.
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads), with [`Error::WrongType`] if any match has another
    /// type, or with [`Error::Unreadable`] if a match is damaged, or if the large tuples together
    /// exceed the [size limit](Self::with_size_limit). [`rd_all_stream`](Self::rd_all_stream) can
    /// read the other matches in these cases.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn rd_all<Q: Query>(&self, query: Q) -> Result<Vec<Q::Found>, Error> {
        calls::run(async {
            let (mut found, mut size) = (Vec::new(), 0);
            let mut all = Box::pin(self.list_and_decode(query.template()));
            while let Some(next) = all.try_next().await? {
                calls::note_progress();
                size += large_bytes(&next.tuple);
                if size > self.size_limit() {
                    let reason =
                        "the large tuples together exceed the size limit: read them as a stream"
                            .into();
                    return Err(Error::Unreadable {
                        signer: next.signer,
                        reason,
                    });
                }
                found.push(next);
            }
            found.into_iter().map(read::<Q>).collect()
        })
        .await
    }

    /// Reads the same tuples as [`rd_all`](Self::rd_all), but keeps only a few hundred of them in
    /// memory. The client requests further tuples while the program reads the stream. The timeout
    /// applies to each request.
    ///
    /// ```
    /// use bts_client::template;
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// space.out_all((1..=300).map(|number| ("weight", number))).await?;
    /// let (mut weights, mut sum) = (space.rd_all_stream(template!["weight", ?u64]), 0);
    /// while let Some((_, weight)) = weights.next().await.transpose()? {
    ///     sum += weight;
    /// }
    /// assert_eq!(sum, 45_150);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// The stream fails like a [read](crate::Error#reads). The stream continues after
    /// [`Error::WrongType`] and [`Error::Unreadable`], which concern only one tuple. Unreadable
    /// tuples come last, so that they hide no other tuple from a reader that stops at an error.
    pub fn rd_all_stream<Q: Query + 'static>(&self, query: Q) -> ResultStream<Q::Found> {
        let all = unreadable_last(self.list_and_decode(query.template()).boxed());
        ResultStream::new(all.map(|found| read::<Q>(found?)))
    }

    /// Counts the tuples that [`rd_all`](Self::rd_all) would return, and also the matches that this
    /// client cannot convert or decode. The call takes time proportional to the count, but not to
    /// the size of the tuples, because the client checks the id of each tuple. Faulty replicas can
    /// therefore neither invent tuples nor hide tuples that are present throughout the call.
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn count<Q: Query>(&self, query: Q) -> Result<u64, Error> {
        calls::run(async {
            let template = self.encode_template(&query.template())?;
            let count = self.entries.count_listed(template).await?;
            if count == 0 {
                self.check_not_overlooked().await?;
            }
            Ok(count)
        })
        .await
    }

    /// Removes all tuples that match the template of the query, whatever their Rust type. The call
    /// is not atomic, and may miss tuples that are written meanwhile. It leaves and counts the
    /// tuples that are claimed or [held](Space::hold), and those that this client may not take.
    ///
    /// ```
    /// use bts_client::template;
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// space.out_all([("job", 1), ("job", 2), ("job", 3)]).await?;
    /// let claim = space.claim(template!["job", 1]).await?;
    /// let removal = space.remove_all(template!["job", _]).await?;
    /// assert_eq!((removal.removed, removal.left), (2, 1));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails like a [write](crate::Error#writes). Some tuples may already have been removed. The
    /// call is safe to retry.
    ///
    /// # Cancel safety
    ///
    /// After the future is dropped, the call may have done any part of its work.
    pub async fn remove_all(&self, query: impl Query) -> Result<Removal, Error> {
        calls::run(self.remove_matches(query.template(), |_| true)).await
    }

    /// Only a sealed tuple is decoded, and checked with `is_meant`, because replicas cannot match
    /// it exactly.
    pub(super) async fn remove_matches(
        &self,
        template: Template,
        is_meant: fn(&Tuple) -> bool,
    ) -> Result<Removal, Error> {
        let (template, stored) = (&template, self.encode_template(&template)?);
        let remove = |found: FoundVersion| async move {
            if self.encoding.is_sealed() {
                match self.decode(found.clone(), template).await {
                    Ok(Some(decoded)) if is_meant(&decoded.tuple) => {}
                    Ok(_) | Err(Error::BadValue { .. }) => return Ok(Removal::default()),
                    Err(Error::Unreadable { .. }) => return Ok(Removal::LEFT),
                    Err(error) => return Err(error),
                }
            }
            self.entries.remove_if_unused(found).await
        };
        let fields = if self.encoding.is_sealed() {
            Fields::All
        } else {
            Fields::Names
        };
        let stored = stored.with_scope(Scope::Pending);
        let listed = self.entries.list_with(stored, Partial::Include, fields);
        removal::total(listed.map_ok(remove).boxed()).await
    }

    /// Removes the matching tuples that are [unreadable](Error::Unreadable), and returns their
    /// number. It keeps tuples that exceed the size limit, and invalid seals if the space has
    /// another sealing key. The call reads all matching tuples.
    ///
    /// # Errors
    ///
    /// Fails like a [write](crate::Error#writes). Some tuples may already have been removed. The
    /// call is safe to retry.
    ///
    /// # Cancel safety
    ///
    /// After the future is dropped, the call may have done any part of its work.
    pub async fn purge<Q: Query>(&self, query: Q) -> Result<u64, Error> {
        calls::run(async {
            let (template, mut removed) = (query.template(), 0);
            let mut all = pin!(
                self.entries
                    .list_including_partial(self.encode_template(&template)?)
            );
            while let Some(found) = all.try_next().await? {
                calls::note_progress();
                if !self.entries.may_take(&found) {
                    continue;
                }
                // A removal must not rely on the cached result of an earlier attempt.
                match self
                    .try_decode(&found.id, found.tuple.clone(), found.signer, &template)
                    .await
                {
                    Ok(Decoded::Tuple(_) | Decoded::Unreadable(Defect::TooLarge { .. }))
                    | Err(Error::BadValue { .. }) => {}
                    Ok(Decoded::Unreadable(Defect::Invalid(_)))
                        if self.encoding.is_sealed()
                            && self.entries.count_sealing_keys().await? > 1 =>
                    {
                        self.check_member().await?
                    }
                    Ok(Decoded::Removed | Decoded::Unreadable(_)) => {
                        self.check_member().await?;
                        removed += u64::from(self.entries.remove_listed(found).await?);
                    }
                    Err(error) => return Err(error),
                }
            }
            Ok(removed)
        })
        .await
    }

    /// Decodes a tuple of a listing. Returns `None` if it was removed, or if a hidden or large field
    /// does not match the template.
    pub(super) async fn decode_listed(
        &self,
        found: FoundVersion,
        template: &Template,
    ) -> Result<Option<FoundVersion>, Error> {
        if self.encoding.leaves_unchanged(&found.tuple) {
            return Ok(Some(found));
        }
        match self.decode(found, template).await {
            Err(Error::BadValue { .. }) => Ok(None),
            Err(unreadable @ Error::Unreadable { .. }) => {
                self.check_member().await?;
                Err(unreadable)
            }
            decoded => decoded,
        }
    }

    fn list_and_decode(
        &self,
        template: Template,
    ) -> impl Stream<Item = Result<FoundVersion, Error>> + Send + use<M> {
        let listed = self
            .encode_template(&template)
            .map(|stored| self.entries.list_including_partial(stored));
        let space = self.clone();
        let unless_overlooked = async move {
            let mut listed = Box::pin(listed?.peekable());
            if listed.as_mut().peek().await.is_none() {
                space.check_not_overlooked().await?;
            }
            Ok::<_, Error>(listed)
        };
        let modest = self.with_size_limit(self.size_limit().min(DECODED_AHEAD_BYTES_MAX));
        let modest = Arc::new((modest, template.clone()));
        let decode_ahead = move |found: FoundVersion| {
            let modest = Arc::clone(&modest);
            async move {
                let (space, template) = &*modest;
                if space.encoding.leaves_unchanged(&found.tuple) {
                    return Ok(Ahead::Decoded(Some(found)));
                }
                match Box::pin(space.decode_listed(found.clone(), template)).await {
                    Err(Error::Unreadable { .. }) => Ok(Ahead::Postponed(found)),
                    decoded => decoded.map(Ahead::Decoded),
                }
            }
        };
        let whole = Arc::new((self.clone(), template));
        let finish = move |ahead| {
            let whole = Arc::clone(&whole);
            async move {
                match ahead {
                    Ahead::Decoded(decoded) => Ok(decoded),
                    Ahead::Postponed(found) => whole.0.decode_listed(found, &whole.1).await,
                }
            }
        };
        let listed = unless_overlooked.try_flatten_stream();
        let ahead = listed.map_ok(decode_ahead).try_buffered(DECODED_AHEAD);
        ahead.try_filter_map(finish)
    }
}

/// Moves the errors for unreadable tuples to the end of a stream.
fn unreadable_last<T>(
    mut items: impl Stream<Item = Result<T, Error>> + Unpin,
) -> impl Stream<Item = Result<T, Error>> {
    let (mut deferred, mut has_ended) = (Vec::new(), false);
    stream::poll_fn(move |context| {
        while !has_ended {
            match std::task::ready!(items.poll_next_unpin(context)) {
                Some(Err(error @ Error::Unreadable { .. })) => deferred.push(error),
                Some(item) => return Poll::Ready(Some(item)),
                None => has_ended = true,
            }
        }
        Poll::Ready(deferred.pop().map(Err))
    })
}
