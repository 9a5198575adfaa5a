//! The operations on one tuple space.

use std::fmt::Debug;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bts_core::client::{Op, Outcome};
use bts_core::content::NewTuple;
use bts_core::ids::{BadSpaceName, ContentHash, EntryId, SpaceName};
use bts_core::message::FoundEntry;
use serde::Serialize;

use crate::access::{Access, WriteOptions};
use crate::call::Ended;
use crate::client::{Client, Shared};
use crate::config::Timeout;
use crate::convert::read;
use crate::error::Error;
use crate::keyring::Keyring;
use crate::template::{Query, Template};
use crate::tuple::to_tuple;

/// Default of [`Space::with_size_limit`].
pub const SIZE_LIMIT: u64 = 1 << 30;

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
/// | [`rd_all_stream`](Self::rd_all_stream) | | reads all matching tuples, as a stream |
/// | [`count`](Self::count) | | counts the matching tuples |
/// | [`out_all`](Self::out_all) | | writes many tuples |
/// | [`take_up_to`](Self::take_up_to) | | takes several matching tuples |
/// | [`watch`](Self::watch) | | returns a stream of new matching tuples |
///
/// Linda's `in` is called `take`, because `in` is a keyword in Rust.
///
/// **Waiting.** [`rd`](Self::rd), [`take`](Self::take) and [`swap`](Self::swap) wait for a match for as long as it takes. They
/// end with [`Error::NoQuorum`] if too few replicas can be reached for 30 seconds. Every other operation that is not done within
/// 30 seconds ends with [`Error::NoQuorum`] or [`Error::Timeout`]. The client's settings can change this time. [`with_timeout`]
/// also limits the wait for a match, and [`without_timeout`] removes all limits.
///
/// **Large tuples.** Texts and bytes may have any size. If a tuple exceeds 64 KiB, the client stores its longest fields in pieces.
/// Templates then match these fields only by type, and the deadline applies to each piece.
///
/// **Dropping a future** cancels its operation. An `out` or a swap may still take effect. If a cancelled take still wins a tuple,
/// the client writes the tuple again, for which it needs the right to insert.
///
/// [`with_timeout`]: Self::with_timeout
/// [`without_timeout`]: Self::without_timeout
#[derive(Clone, Debug)]
pub struct Space<M: Mode = Plain> {
    pub(crate) shared: Arc<Shared>,
    pub(crate) name: SpaceName,
    pub(crate) timeout: Timeout,
    pub(crate) options: WriteOptions,
    pub(crate) lease_ttl: Option<Duration>,
    pub(crate) size_limit: u64,
    pub(crate) encoding: Encoding,
    pub(crate) mode: PhantomData<M>,
}

/// The kind of a [`Space`]: [`Plain`] or [`Sealed`].
pub trait Mode: Clone + Debug + Send + Sync + Unpin + 'static {}

/// Marks a [`Space`] whose data the replicas can read.
#[derive(Clone, Debug)]
pub enum Plain {}

/// Marks a [`Space`] whose tuples are [sealed](crate::seal). It has no tasks, keys or locks, because these are not encrypted.
#[derive(Clone, Debug)]
pub enum Sealed {}

impl Mode for Plain {}
impl Mode for Sealed {}

/// How a handle converts the tuples of the caller to those that replicas store.
#[derive(Clone, Debug)]
pub(crate) enum Encoding {
    /// It leaves them unchanged.
    Raw,
    /// It moves long fields into pieces.
    Plain,
    /// It seals them, and then moves long fields into pieces.
    Sealed(Arc<Keyring>),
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
            size_limit: SIZE_LIMIT,
            encoding: Encoding::Plain,
            mode: PhantomData,
        })
    }
}

impl<M: Mode> Space<M> {
    /// Returns the same space with a deadline for each operation. The deadline also limits the wait for a match.
    #[must_use]
    pub fn with_timeout(&self, deadline: Duration) -> Self {
        Self {
            timeout: Timeout::Total(deadline),
            ..self.clone()
        }
    }

    /// Returns the same space without any deadline. Operations then go on even if no quorum can be
    /// reached.
    #[must_use]
    pub fn without_timeout(&self) -> Self {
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

    /// Returns the same space with a limit on the size of the large values in one tuple, task or result of `rd_all`. The default is
    /// 1 GiB. The limit keeps a malicious writer from filling the memory of readers.
    #[must_use]
    pub fn with_size_limit(&self, bytes: u64) -> Self {
        Self {
            size_limit: bytes,
            ..self.clone()
        }
    }

    /// Returns the limit that [`with_size_limit`](Self::with_size_limit) sets.
    pub fn size_limit(&self) -> u64 {
        self.size_limit
    }

    /// Returns a handle that sees the tuples as replicas store them: sealed, and with references instead of large values. A
    /// copy of a reference does not keep its value alive.
    pub fn raw(&self) -> Space {
        self.with_encoding(Encoding::Raw)
    }

    pub(crate) fn with_encoding<N: Mode>(&self, encoding: Encoding) -> Space<N> {
        Space {
            shared: Arc::clone(&self.shared),
            name: self.name.clone(),
            timeout: self.timeout,
            options: self.options.clone(),
            lease_ttl: self.lease_ttl,
            size_limit: self.size_limit,
            encoding,
            mode: PhantomData,
        }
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
        let new = self.options.apply(to_tuple(&tuple)?);
        self.encode_and_write(new).await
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
        let found = self.find_and_decode(query.template(), false).await?;
        found.map(read::<Q>).transpose()
    }

    /// Reads a matching tuple, waiting for one.
    pub async fn rd<Q: Query>(&self, query: Q) -> Result<Q::Found, Error> {
        read::<Q>(waited(self.find_and_decode(query.template(), true).await?))
    }

    /// Takes a matching tuple, if there is one. Nobody else gets this tuple. `None` means the same as for [`rdp`](Self::rdp).
    pub async fn inp<Q: Query>(&self, query: Q) -> Result<Option<Q::Found>, Error> {
        let taken = self.take_one::<Q>(query.template(), false).await?;
        taken.map(|taken| read::<Q>(taken.keep())).transpose()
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
        read::<Q>(waited(self.take_one::<Q>(query.template(), true).await?).keep())
    }

    /// Replaces a matching tuple by another one in a single atomic step, waiting for a match. Returns the old tuple. For example,
    /// a worker can mark a task as taken, so that the task stays in the space if the worker crashes.
    ///
    /// The function gets the matching tuple and returns the tuple that replaces it. If another client takes the tuple first, the
    /// function is called again with another match. It may also be called twice for one tuple.
    /// It may run on the client's own thread, so it must not block. If it panics or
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
        read::<Q>(waited(
            self.swap_one::<Q, P, F>(query.template(), true, with)
                .await?,
        ))
    }

    /// Replaces a matching tuple like [`swap`](Self::swap), if there is one. `None` means the same as for [`rdp`](Self::rdp).
    pub async fn swapp<Q, P, F>(&self, query: Q, with: F) -> Result<Option<Q::Found>, Error>
    where
        Q: Query,
        P: Serialize,
        F: FnMut(Q::Found) -> P + Send + 'static,
    {
        let old = self
            .swap_one::<Q, P, F>(query.template(), false, with)
            .await?;
        old.map(read::<Q>).transpose()
    }

    /// Writes a tuple as it is.
    pub(crate) async fn write(&self, new: NewTuple) -> Result<(EntryId, ContentHash), Error> {
        let space = self.name.clone();
        match self.run(Op::Out { space, new }).await {
            Ended::Outcome(Outcome::Written(id, hash)) => Ok((id, hash)),
            ended => Err(self.error(ended)),
        }
    }

    /// Reads a tuple as replicas store it.
    pub(crate) async fn find(
        &self,
        template: Template,
        wait: bool,
    ) -> Result<Option<FoundEntry>, Error> {
        let space = self.name.clone();
        match self
            .run(Op::Read {
                space,
                template,
                wait,
            })
            .await
        {
            Ended::Outcome(Outcome::Found(found)) => Ok(Some(found)),
            Ended::Outcome(Outcome::None) => Ok(None),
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

    pub(crate) async fn run(&self, op: Op) -> Ended {
        self.shared.call(op, self.timeout).ended().await
    }

    pub(crate) fn error(&self, ended: Ended) -> Error {
        self.shared.error_of(ended)
    }
}

fn waited<T>(found: Option<T>) -> T {
    found.expect("an operation that waits for a match never ends without one")
}
