//! The operations on one tuple space.

use std::sync::Arc;
use std::time::Duration;

use bts_core::client::{Op, Outcome, TakeCallback};
use bts_core::content::NewTuple;
use bts_core::ids::{BadSpaceName, ContentHash, EntryId, SpaceName};

use serde::Serialize;

use crate::access::{Access, WriteOptions};
use crate::call::Ended;
use crate::client::{Client, Shared};
use crate::config::Timeout;
use crate::convert::{Declined, check_readable, swap_with};
use crate::error::Error;
use crate::template::Query;
use crate::tuple::{Tuple, to_tuple};

/// A tuple space. Cheap to clone. Many tasks can use it at the same time.
///
/// | method | Linda | effect |
/// |---|---|---|
/// | [`out`](Self::out) | `out` | writes a tuple |
/// | [`rdp`](Self::rdp) | `rdp` | reads a matching tuple, if there is one |
/// | [`rd`](Self::rd) | `rd` | reads a matching tuple, waiting for one |
/// | [`inp`](Self::inp) | `inp` | takes a matching tuple, if there is one |
/// | [`take`](Self::take) | `in` | takes a matching tuple, waiting for one |
/// | [`swapp`](Self::swapp) | | replaces a matching tuple, if there is one |
/// | [`swap`](Self::swap) | | replaces a matching tuple, waiting for one |
/// | [`rd_all`](Self::rd_all) | | reads all matching tuples |
/// | [`watch`](Self::watch) | | returns a stream of new matching tuples |
///
/// Linda's `in` is called `take`, because `in` is a keyword in Rust.
///
/// **Waiting.** [`rd`](Self::rd), [`take`](Self::take) and [`swap`](Self::swap) wait for a match for as long as it takes. They
/// end with [`Error::NoQuorum`] if too few replicas can be reached for 30 seconds. Every other operation that is not done within
/// 30 seconds ends with [`Error::NoQuorum`] or [`Error::Timeout`]. The client's settings can change this time. [`with_deadline`]
/// also limits the wait for a match, and [`without_deadline`] removes all limits.
///
/// **Dropping a future** cancels its operation. An `out` or a swap may still take effect. If a cancelled take still wins a tuple,
/// the client writes the tuple again, for which it needs the right to insert.
///
/// [`with_deadline`]: Self::with_deadline
/// [`without_deadline`]: Self::without_deadline
#[derive(Clone, Debug)]
pub struct Space {
    pub(crate) shared: Arc<Shared>,
    pub(crate) name: SpaceName,
    pub(crate) timeout: Timeout,
    pub(crate) options: WriteOptions,
    pub(crate) lease_ttl: Option<Duration>,
}

impl Client {
    /// Returns the space with this name. You need not create it: a space exists as soon as a program uses it.
    pub fn space(&self, name: &str) -> Result<Space, BadSpaceName> {
        Ok(Space {
            shared: Arc::clone(&self.shared),
            name: SpaceName::new(name)?,
            timeout: self.config().timeout,
            options: WriteOptions::default(),
            lease_ttl: None,
        })
    }
}

impl Space {
    /// Returns the same space with a deadline for each operation. The deadline also limits the wait for a match.
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self {
            timeout: Timeout::Total(deadline),
            ..self.clone()
        }
    }

    /// Returns the same space without any deadline. Operations then go on even if no quorum can be
    /// reached.
    #[must_use]
    pub fn without_deadline(&self) -> Self {
        Self {
            timeout: Timeout::Never,
            ..self.clone()
        }
    }

    /// Returns the same space with access lists. Only the clients on these lists may read or take the tuples that are written
    /// through this handle, and only if the policy of the space allows it too.
    #[must_use]
    pub fn with_access(&self, access: Access) -> Self {
        let mut space = self.clone();
        space.options.access = access;
        space
    }

    /// Returns the same space with a time to live. Tuples and values of keys that are written through this handle expire after this
    /// time, unless a client replaces them first. `once`, logs and barriers ignore this TTL. Leases use
    /// [`with_lease_ttl`](Self::with_lease_ttl) instead.
    #[must_use]
    pub fn with_ttl(&self, ttl: Duration) -> Self {
        let mut space = self.clone();
        space.options.ttl = Some(ttl);
        space
    }

    /// Returns the name of the space.
    pub fn name(&self) -> &str {
        self.name.as_str()
    }

    /// Returns the name in the client's certificate.
    pub(crate) fn identity(&self) -> &str {
        &self.shared.config.identity().name
    }

    /// Writes a tuple, and returns its id. Once this returns, every reader finds the tuple until somebody takes it.
    ///
    /// ```no_run
    /// # async fn f(jobs: bts_client::Space) -> Result<(), bts_client::Error> {
    /// jobs.out(("task", 17u64, b"payload")).await?;
    /// # Ok(()) }
    /// ```
    pub async fn out<T: Serialize>(&self, tuple: T) -> Result<EntryId, Error> {
        Ok(self.write(to_tuple(&tuple)?).await?.0)
    }

    pub(crate) async fn write(&self, tuple: Tuple) -> Result<(EntryId, ContentHash), Error> {
        let (space, new) = (self.name.clone(), self.options.apply(tuple));
        match self.run(Op::Out { space, new }).await {
            Ended::Outcome(Outcome::Written(id, hash)) => Ok((id, hash)),
            ended => Err(self.error(ended)),
        }
    }

    /// Reads a matching tuple, if there is one. `None` means that at one instant during this
    /// operation nothing matched.
    ///
    /// ```no_run
    /// # async fn f(jobs: bts_client::Space) -> Result<(), bts_client::Error> {
    /// use bts_client::template;
    ///
    /// if let Some((_, number, payload)) = jobs.rdp(template!["task", ?u64, ?Vec<u8>]).await? {
    ///     println!("task {number} has {} bytes", payload.len());
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn rdp<Q: Query>(&self, query: Q) -> Result<Option<Q::Found>, Error> {
        let ended = self.run(self.read(&query, false)).await;
        self.found_or_none::<Q>(ended)
    }

    /// Reads a matching tuple, waiting for one.
    pub async fn rd<Q: Query>(&self, query: Q) -> Result<Q::Found, Error> {
        let ended = self.run(self.read(&query, true)).await;
        self.found::<Q>(ended)
    }

    /// Takes a matching tuple, if there is one. Nobody else gets this tuple. `None` means the same as for [`rdp`](Self::rdp).
    pub async fn inp<Q: Query>(&self, query: Q) -> Result<Option<Q::Found>, Error> {
        let ended = self.take_readable(&query, false).await?;
        self.found_or_none::<Q>(ended)
    }

    /// Takes a matching tuple, waiting for one. Nobody else gets this tuple. If the process crashes during the call, one tuple
    /// may be lost.
    ///
    /// ```no_run
    /// # async fn f(jobs: bts_client::Space) -> Result<(), bts_client::Error> {
    /// use bts_client::template;
    ///
    /// let (_, number, payload) = jobs.take(template!["task", ?u64, ?Vec<u8>]).await?;
    /// # Ok(()) }
    /// ```
    pub async fn take<Q: Query>(&self, query: Q) -> Result<Q::Found, Error> {
        let ended = self.take_readable(&query, true).await?;
        self.found::<Q>(ended)
    }

    /// Replaces a matching tuple by another one in a single atomic step, waiting for a match. Returns the old tuple. For example,
    /// a worker can mark a task as taken, so that the task stays in the space if the worker crashes.
    ///
    /// The function gets the matching tuple and returns the tuple that replaces it. If another client takes the tuple first, the
    /// function is called again with another match. It runs on the client's own thread, so it must not block. If it panics or
    /// returns an invalid tuple, nothing is taken, and the call panics or fails as well.
    ///
    /// ```no_run
    /// # async fn f(jobs: bts_client::Space, me: String) -> Result<(), bts_client::Error> {
    /// use bts_client::template;
    ///
    /// let (_, number) = jobs
    ///     .swap(template!["task", ?u64], move |(_, number)| ("doing", number, me.clone()))
    ///     .await?;
    /// println!("I do task {number}");
    /// # Ok(()) }
    /// ```
    pub async fn swap<Q, P, F>(&self, query: Q, with: F) -> Result<Q::Found, Error>
    where
        Q: Query,
        P: Serialize,
        F: FnMut(Q::Found) -> P + Send + 'static,
    {
        let ended = self.swap_readable(&query, true, with).await?;
        self.found::<Q>(ended)
    }

    /// Replaces a matching tuple like [`swap`](Self::swap), if there is one. `None` means the same as for [`rdp`](Self::rdp).
    pub async fn swapp<Q, P, F>(&self, query: Q, with: F) -> Result<Option<Q::Found>, Error>
    where
        Q: Query,
        P: Serialize,
        F: FnMut(Q::Found) -> P + Send + 'static,
    {
        let ended = self.swap_readable(&query, false, with).await?;
        self.found_or_none::<Q>(ended)
    }

    /// Reads all matching tuples, in no particular order. The result is not a snapshot: it may lack tuples that are written or
    /// taken during the call. If a tuple is swapped meanwhile, it may contain the old and the new one, or neither.
    pub async fn rd_all<Q: Query>(&self, query: Q) -> Result<Vec<Q::Found>, Error> {
        let (space, template) = (self.name.clone(), query.template());
        match self.run(Op::List { space, template }).await {
            Ended::Outcome(Outcome::Listed(found)) => found
                .into_iter()
                .map(|found| read::<Q>(found.tuple))
                .collect(),
            ended => Err(self.error(ended)),
        }
    }

    /// Replaces or removes a known version. Returns the hash of the replacement, or `None` if somebody else was faster.
    pub(crate) async fn compare_and_swap(
        &self,
        id: &EntryId,
        hash: ContentHash,
        replacement: Option<NewTuple>,
    ) -> Result<Option<ContentHash>, Error> {
        let id = id.clone();
        match self
            .run(Op::CompareAndSwap {
                id,
                hash,
                replacement,
            })
            .await
        {
            Ended::Outcome(Outcome::Replaced(hash)) => Ok(Some(hash)),
            Ended::Outcome(Outcome::None) => Ok(None),
            ended => Err(self.error(ended)),
        }
    }

    fn read<Q: Query>(&self, query: &Q, wait: bool) -> Op {
        Op::Read {
            space: self.name.clone(),
            template: query.template(),
            wait,
        }
    }

    /// Takes a tuple that can be converted to the caller's type. Other tuples stay in the space.
    async fn take_readable<Q: Query>(&self, query: &Q, wait: bool) -> Result<Ended, Error> {
        let declined = Declined::default();
        let with = check_readable::<Q>(declined.clone());
        self.take_with(query, wait, with, declined).await
    }

    async fn take_with<Q: Query>(
        &self,
        query: &Q,
        wait: bool,
        with: TakeCallback,
        declined: Declined,
    ) -> Result<Ended, Error> {
        let op = Op::Take {
            space: self.name.clone(),
            template: query.template(),
            wait,
            with: Some(with),
        };
        let ended = self.run(op).await;
        match &ended {
            Ended::Outcome(Outcome::Declined(_)) => declined.check()?,
            _ => declined.check_panic(),
        }
        Ok(ended)
    }

    async fn swap_readable<Q, P, F>(&self, query: &Q, wait: bool, with: F) -> Result<Ended, Error>
    where
        Q: Query,
        P: Serialize,
        F: FnMut(Q::Found) -> P + Send + 'static,
    {
        let declined = Declined::default();
        let with = swap_with::<Q, P, F>(with, self.options.clone(), declined.clone());
        self.take_with(query, wait, with, declined).await
    }

    fn found<Q: Query>(&self, ended: Ended) -> Result<Q::Found, Error> {
        match ended {
            Ended::Outcome(
                Outcome::Found(found) | Outcome::Swapped(found) | Outcome::Taken(found, _),
            ) => read::<Q>(found.tuple),
            ended => Err(self.error(ended)),
        }
    }

    fn found_or_none<Q: Query>(&self, ended: Ended) -> Result<Option<Q::Found>, Error> {
        match ended {
            Ended::Outcome(Outcome::None) => Ok(None),
            ended => self.found::<Q>(ended).map(Some),
        }
    }

    pub(crate) async fn run(&self, op: Op) -> Ended {
        self.shared.call(op, self.timeout).ended().await
    }

    pub(crate) fn error(&self, ended: Ended) -> Error {
        self.shared.error_of(ended)
    }
}

pub(crate) fn read<Q: Query>(tuple: Tuple) -> Result<Q::Found, Error> {
    Q::read(tuple.clone()).map_err(|source| Error::Unreadable { tuple, source })
}
