//! [`Space`], the API of one tuple space. A `Space` converts between the caller's values and the
//! entries that replicas store.

pub(crate) mod catalog;

mod batch;
mod browse;
pub(crate) mod claim;
mod convert;
mod encoding;
mod keys;
mod own;
#[cfg(feature = "seal")]
mod sealed;
mod search;
mod streams;
mod take;

pub use streams::Streamed;
mod watch;
mod worker;

use std::fmt::{self, Debug, Display};
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bts_core::ids::{SpaceName, VersionId};
use serde::Serialize;

pub use browse::TupleInfo;
pub use claim::{COMMIT_TUPLES_MAX, Claim, ClaimInfo, ClaimState};
#[cfg(feature = "tasks")]
pub(crate) use own::BINDING;
pub use watch::Event;
pub use worker::{Delivery, NewTuples, Worker};

use crate::access::{Access, WriteOptions};
use crate::client::Client;
use crate::config::Timeout;
use crate::entries::Entries;
use crate::entries::lease::Lease;
use crate::error::Error;
use crate::runtime::calls;
use crate::template::Query;
use crate::tuple::to_tuple;
use convert::read;
use encoding::Encoding;

/// Default of [`Space::with_size_limit`].
pub const SIZE_LIMIT: u64 = 1 << 30;

/// A tuple space, as in Linda. Cheap to clone. Many tasks can use a space concurrently.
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
/// | [`claim`](Self::claim) | | hides a matching tuple until a commit replaces it, or its holder dies |
/// | [`worker`](Self::worker) | | replaces each matching tuple by the results of a function |
/// | [`wait_none`](Self::wait_none) | | waits until no tuple matches, including claimed tuples |
/// | [`rd_all`](Self::rd_all) | | reads all matching tuples |
/// | [`rd_all_stream`](Self::rd_all_stream) | | reads all matching tuples, as a stream |
/// | [`count`](Self::count) | | counts the matching tuples |
/// | [`out_all`](Self::out_all) | | writes many tuples |
/// | [`take_up_to`](Self::take_up_to) | | takes several matching tuples |
/// | [`remove_all`](Self::remove_all) | | removes all matching tuples |
/// | [`watch`](Self::watch) | | returns a stream of new matching tuples |
///
/// Linda's `in` is called `take`, because `in` is a keyword in Rust.
///
/// **Waiting.** [`rd`](Self::rd), [`take`](Self::take), [`swap`](Self::swap),
/// [`claim`](Self::claim), [`wait_none`](Self::wait_none) and watches wait
/// for as long as a quorum can be reached. The other operations in the table fail after the
/// timeout in the client's settings. [`with_timeout`] also limits the wait for a match, and
/// [`without_timeout`] removes all limits.
///
/// **Large tuples.** Texts and bytes may have any size, but by default readers reject more than 1
/// GiB per tuple. If a tuple exceeds 64 KiB, the client stores its longest fields as files.
/// Templates then match these fields only by type, and the timeout restarts after each 64 KiB.
/// [`out_file`](Self::out_file) and [`read_stream`](Self::read_stream) need little memory for any
/// size.
///
/// **Unreadable tuples.** A malicious client can write tuples with missing files or invalid seals.
/// Operations on one tuple skip these tuples and tuples above the size limit, and log a warning.
/// Listings report them. If unreadable tuples match, `None` means that no readable tuple matched throughout the operation.
///
/// **A take that was sent** waits for its decision, however long the replicas need. Only an explicit
/// timeout ends this wait, and only if the client may insert, so that it can put the tuple back.
///
/// **Dropping a future** cancels its operation. An `out` or a swap may still take effect. If a
/// cancelled take still removes a tuple, the client puts the tuple back, which needs the right to
/// insert. The tuple then has no [author](crate::Authored).
///
/// [`with_timeout`]: Self::with_timeout
/// [`without_timeout`]: Self::without_timeout
#[derive(Clone, Debug)]
pub struct Space<M: Mode = Plain> {
    pub(crate) entries: Entries,
    /// `None` unless the program has set a limit.
    pub(crate) chosen_size_limit: Option<u64>,
    /// The position of a streamed field, whose reference the handle does not replace by its value.
    streamed: Option<usize>,
    encoding: Encoding,
    mode: PhantomData<M>,
}

/// Identifies a tuple that [`Space::out`] has written, for logging. Equal tuples have different
/// ids.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TupleId(#[doc(hidden)] pub VersionId);

impl Display for TupleId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Display::fmt(&self.0, f)
    }
}

/// The kind of a [`Space`]: [`Plain`] or [`Sealed`].
pub trait Mode: Clone + Debug + Send + Sync + Unpin + 'static {}

/// Marks a [`Space`] whose data the replicas can read.
#[derive(Clone, Debug)]
pub enum Plain {}

/// Marks a [`Space`] whose tuples are [sealed](crate::seal). A sealed handle offers no tasks, keys
/// or locks, because these are not encrypted.
#[cfg(feature = "seal")]
#[derive(Clone, Debug)]
pub enum Sealed {}

impl Mode for Plain {}
#[cfg(feature = "seal")]
impl Mode for Sealed {}

impl Client {
    /// Returns the space with this name. A space is created implicitly when a program first uses
    /// it.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] unless the name has 1 to 64 bytes, without control characters.
    pub fn space(&self, name: &str) -> Result<Space, Error> {
        let name = SpaceName::new(name).map_err(|error| Error::Invalid {
            what: "name",
            reason: error.to_string(),
        })?;
        let entries = Entries {
            shared: Arc::clone(&self.shared),
            name,
            timeout: self.config().timeout,
            options: WriteOptions::default(),
            lease_ttl: None,
            is_plain: true,
            progress: None,
        };
        Ok(Space {
            entries,
            chosen_size_limit: None,
            streamed: None,
            encoding: Encoding::Plain,
            mode: PhantomData,
        })
    }
}

impl Space {
    /// Returns whether the space is sealed: its name ends in `.sealed`, the policy says so, or this
    /// client key has loaded a sealing key here. No other client can change the result.
    ///
    /// In a sealed space, a handle that is neither `sealed` nor [`raw`](Self::raw) refuses to search for
    /// tuples, and to write tuples, tasks, keys and logs, with [`Error::Sealed`]. A client checks whether its own key
    /// has marked the space as sealed only before its first write, and in this call.
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn is_sealed(&self) -> Result<bool, Error> {
        let known = &self.entries.shared.sealed;
        let space = self.entries.name.keys();
        let is_sealed = self.entries.is_sealed().await?;
        if is_sealed && !self.entries.is_sealed_for_all()? {
            known.set(space.clone(), true);
        }
        // This client may have loaded the sealing key without being able to store its marker.
        Ok(is_sealed || known.get_or_set(space, false))
    }
}

impl<M: Mode> Space<M> {
    /// Returns a handle to the same space with a timeout for each call, however many steps the call
    /// has. The timeout also limits the wait for a match. The timeout restarts whenever a transfer,
    /// a listing or a batch call makes progress.
    ///
    /// ```
    /// use bts_client::{Error, template};
    /// use std::time::Duration;
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// let impatient = space.with_timeout(Duration::from_secs(1));
    /// match impatient.take(template!["order", ?u64]).await {
    ///     Ok((_, number)) => println!("order {number}"),
    ///     Err(Error::Timeout { .. } | Error::NoQuorum { .. }) => println!("no order yet"),
    ///     Err(error) => return Err(error.into()),
    /// }
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            entries: self.entries.with_timeout(Timeout::Total(timeout)),
            ..self.clone()
        }
    }

    /// Returns a handle to the same space without any timeout. Operations then keep waiting even if
    /// no quorum can be reached.
    #[must_use]
    pub fn without_timeout(&self) -> Self {
        Self {
            entries: self.entries.with_timeout(Timeout::Never),
            ..self.clone()
        }
    }

    /// Returns a handle to the same space with access control lists. Only the clients on these
    /// lists may read or take the tuples that are written through this handle, and only if the
    /// policy of the space also allows it. `once`, logs and barriers ignore the lists, and leases
    /// ignore the `take` list.
    ///
    /// This client is always on the lists, so that it can find and remove the tuples that count
    /// against its quota. The exception is an empty `take` list, which makes tuples permanent.
    ///
    /// A swap, a commit and a write of a key inherit each list that the handle does not set from what
    /// they replace. [`allow_any_reader`](Self::allow_any_reader) and
    /// [`allow_any_taker`](Self::allow_any_taker) drop these lists instead.
    #[must_use]
    pub fn with_access(&self, mut access: Access) -> Self {
        let me = self.entries.shared.public_key();
        let takers = access.take.as_mut().filter(|takers| !takers.is_empty());
        for list in access.read.iter_mut().chain(takers) {
            list.extend((!list.contains(&me)).then_some(me));
        }
        let mut space = self.clone();
        space.entries.options.access = access;
        space.entries.options.differ_from_lease();
        space
    }

    /// Returns a handle to the same space that writes no read list, not even an inherited one, or
    /// that of a task with named workers.
    #[must_use]
    pub fn allow_any_reader(&self) -> Self {
        let mut space = self.clone();
        let options = &mut space.entries.options;
        (options.access.read, options.unlisted.read) = (None, true);
        space
    }

    /// Returns a handle to the same space that writes no take list, not even an inherited one.
    #[must_use]
    pub fn allow_any_taker(&self) -> Self {
        let mut space = self.clone();
        let options = &mut space.entries.options;
        (options.access.take, options.unlisted.take) = (None, true);
        space
    }

    /// Returns a handle to the same space with a time to live (TTL). Tuples and values of keys that
    /// are written through this handle expire after this time, unless a client replaces them first.
    /// `once`, logs and barriers ignore this TTL. Leases use
    /// [`with_lease_ttl`](Self::with_lease_ttl) instead.
    #[must_use]
    pub fn with_ttl(&self, ttl: Duration) -> Self {
        let mut space = self.clone();
        space.entries.options.ttl = Some(ttl);
        space.entries.options.differ_from_lease();
        space
    }

    /// Returns a handle to the same space with another TTL for leases and claims. The TTL is
    /// clamped to [`Lease::TTL_MIN`] and [`Lease::TTL_MAX`].
    #[must_use]
    pub fn with_lease_ttl(&self, ttl: Duration) -> Self {
        let mut space = self.clone();
        space.entries.lease_ttl = Some(ttl.clamp(Lease::TTL_MIN, Lease::TTL_MAX));
        space
    }

    /// Returns a handle to the same space with a limit on the size of the large values in one
    /// tuple. The limit also applies to the total size of the large tuples of one `rd_all`. The
    /// default is 1 GiB. The limit prevents a malicious writer from exhausting the memory of
    /// readers.
    ///
    /// The files of a task are written to disk, so by default only the quota limits their size.
    #[must_use]
    pub fn with_size_limit(&self, bytes: u64) -> Self {
        Self {
            chosen_size_limit: Some(bytes),
            ..self.clone()
        }
    }

    /// Returns the limit that [`with_size_limit`](Self::with_size_limit) sets.
    #[doc(hidden)]
    pub fn size_limit(&self) -> u64 {
        self.chosen_size_limit.unwrap_or(SIZE_LIMIT)
    }

    /// Returns a handle that sees the tuples as replicas store them: sealed, and with references
    /// instead of large values. A large value is deleted with its original tuple, even if another
    /// tuple has a copy of the reference.
    pub fn raw(&self) -> Space {
        self.with_encoding(Encoding::Raw)
    }

    fn with_encoding<N: Mode>(&self, encoding: Encoding) -> Space<N> {
        Space {
            entries: self.entries.even_if_sealed(),
            chosen_size_limit: self.chosen_size_limit,
            streamed: None,
            encoding,
            mode: PhantomData,
        }
    }

    /// Returns the name of the space.
    pub fn name(&self) -> &str {
        self.entries.name.as_str()
    }

    /// Writes a tuple, and returns its id. Once this returns, every client that may read the tuple
    /// can find it, until it is taken or expires.
    ///
    /// ```no_run
    /// # async fn f(jobs: bts_client::Space) -> Result<(), bts_client::Error> {
    /// jobs.out(("task", 17u64, b"payload")).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails like a [write](crate::Error#writes), or with [`Error::NotATuple`] if the value cannot
    /// be converted. After an error with a [possible effect](crate::Error::effect), a second call
    /// may write the tuple twice.
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn out<T: Serialize>(&self, tuple: T) -> Result<TupleId, Error> {
        let new = self.entries.options.apply(to_tuple(&tuple)?);
        drop(tuple);
        calls::run(self.encode_and_write(new, None))
            .await
            .map(TupleId)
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
    ///
    /// # Errors
    ///
    /// Fails like a [search for a match](crate::Error#matches).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn rdp<Q: Query>(&self, query: Q) -> Result<Option<Q::Found>, Error> {
        let found = calls::run(self.find_and_decode::<Q>(query.template(), false)).await?;
        found.map(read::<Q>).transpose()
    }

    /// Waits for a matching tuple, and reads it.
    ///
    /// # Errors
    ///
    /// Fails like a [search for a match](crate::Error#matches). If nothing matches within the time
    /// of [`with_timeout`](Self::with_timeout), the error is [`Error::Timeout`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn rd<Q: Query>(&self, query: Q) -> Result<Q::Found, Error> {
        read::<Q>(waited(
            calls::run(self.find_and_decode::<Q>(query.template(), true)).await?,
        ))
    }

    /// Takes a matching tuple, if there is one. No other take gets this tuple. `None` means the
    /// same as for [`rdp`](Self::rdp).
    ///
    /// # Errors
    ///
    /// Fails like a [search for a match](crate::Error#matches), and like a
    /// [write](crate::Error#writes). If the call still takes a tuple after an error, the client
    /// puts the tuple back.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the client puts back what it has taken. Without the right to
    /// insert, it [saves](crate::guide::clients#cancelling) these tuples in a file.
    pub async fn inp<Q: Query>(&self, query: Q) -> Result<Option<Q::Found>, Error> {
        let taken = calls::run(self.take_one::<Q>(query.template(), false)).await?;
        taken.map(|taken| read::<Q>(taken.keep())).transpose()
    }

    /// Waits for a matching tuple, and takes it. No other take gets this tuple. If the process
    /// crashes during the call or before it has used the tuple, the tuple is lost.
    /// [`claim`](Self::claim) avoids this loss.
    ///
    /// ```no_run
    /// # async fn f(jobs: bts_client::Space) -> Result<(), bts_client::Error> {
    /// use bts_client::template;
    ///
    /// let (_, number, payload) = jobs.take(template!["task", ?u64, ?Vec<u8>]).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails like [`inp`](Self::inp). If nothing matches within the time of
    /// [`with_timeout`](Self::with_timeout), the error is [`Error::Timeout`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the client puts back what it has taken. Without the right to
    /// insert, it [saves](crate::guide::clients#cancelling) these tuples in a file.
    pub async fn take<Q: Query>(&self, query: Q) -> Result<Q::Found, Error> {
        read::<Q>(waited(calls::run(self.take_one::<Q>(query.template(), true)).await?).keep())
    }

    /// Waits for a matching tuple, and atomically replaces it by a new tuple. Returns the old
    /// tuple. For example, a swap can increment a counter without losing a concurrent increment.
    ///
    /// The function gets the matching tuple and returns the tuple that replaces it. If another
    /// client takes the tuple first, the function is called again with another match. The function
    /// may also be called twice for one tuple. If the function panics or returns an invalid tuple,
    /// the old tuple stays, and the call panics or fails as well.
    ///
    /// The function may run on the client's network thread, so it must not block.
    /// [`try_swap`](Self::try_swap) allows blocking.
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
    ///
    /// # Errors
    ///
    /// Fails like [`rd`](Self::rd) for the old tuple, and like [`out`](Self::out) for the new
    /// tuple. After an error with a [possible effect](crate::Error::effect), the swap may have
    /// happened, or may still happen.
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn swap<Q, P, F>(&self, query: Q, with: F) -> Result<Q::Found, Error>
    where
        Q: Query,
        P: Serialize,
        F: FnMut(Q::Found) -> P + Send + 'static,
    {
        read::<Q>(waited(
            calls::run(self.swap_one::<Q, P, F>(query.template(), true, with)).await?,
        ))
    }

    /// Replaces a matching tuple like [`swap`](Self::swap), if there is one. `None` means the same
    /// as for [`rdp`](Self::rdp).
    ///
    /// # Errors
    ///
    /// Fails like [`swap`](Self::swap), except that a missing match is not an error.
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn swapp<Q, P, F>(&self, query: Q, with: F) -> Result<Option<Q::Found>, Error>
    where
        Q: Query,
        P: Serialize,
        F: FnMut(Q::Found) -> P + Send + 'static,
    {
        let old = calls::run(self.swap_one::<Q, P, F>(query.template(), false, with)).await?;
        old.map(read::<Q>).transpose()
    }
}

/// Unwraps the result of an operation that waits for a match.
fn waited<T>(found: Option<T>) -> T {
    found.expect("an operation that waits for a match never ends without one")
}
