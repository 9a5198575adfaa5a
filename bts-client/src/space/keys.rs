//! The methods that return leases, keys, and the primitives that are built on keys.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Space;
use crate::entries::lease::Lease;
use crate::entries::page::{Cursor, Page};
use crate::entries::removal::Removal;
use crate::error::Error;
use crate::keys::{
    Barrier, Counter, Election, Key, KeyEvent, KeyInfo, LockInfo, Log, Mutex, RwLock, Semaphore,
    list, prefix,
};
use crate::runtime::calls;
use crate::runtime::stream::ResultStream;
use crate::tuple::{Field, to_tuple};

impl Space {
    /// Returns the key with this name. Keys are separate from tuples: no template matches them.
    pub fn key(&self, name: &str) -> Key {
        Key::new(&self.entries, name)
    }

    /// Lists the keys and counters that have a value and whose names begin with `prefix`, sorted by
    /// name. The result includes every key that has a value throughout the call. Once the replicas
    /// have an [index](crate::guide::keys#prefixes), the cost is proportional to the size of the
    /// result.
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn keys(&self, prefix: &str) -> Result<Vec<KeyInfo>, Error> {
        calls::run(list::keys(&self.entries, prefix)).await
    }

    /// Deletes the values of all keys and counters whose names begin with `prefix`. The call is not
    /// atomic. It leaves and counts the keys that are permanent, [held](Key::hold) or
    /// write-protected, and those that change meanwhile.
    ///
    /// # Errors
    ///
    /// Fails like a [write](crate::Error#writes). Some keys may already have been deleted. The call
    /// is safe to retry.
    ///
    /// # Cancel safety
    ///
    /// After the future is dropped, the call may have done any part of its work.
    pub async fn delete_keys(&self, prefix: &str) -> Result<Removal, Error> {
        calls::run(list::delete(&self.entries, prefix)).await
    }

    /// Returns a page of at most `limit` of the [`keys`](Self::keys), with their values. Pass no
    /// cursor for the first page. Each page is sorted by name, but the keys are distributed over
    /// the pages by their hashes.
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn page_of_keys(
        &self,
        prefix: &str,
        cursor: Option<Cursor>,
        limit: usize,
    ) -> Result<Page<(KeyInfo, Field)>, Error> {
        calls::run(list::page(&self.entries, prefix, cursor, limit)).await
    }

    /// Watches the keys and counters whose names begin with `prefix`. The stream reports the
    /// current values, then [`KeyEvent::Synced`], and then each change and deletion.
    ///
    /// The events of one key are in order. Events of different keys are not ordered. If the watch
    /// misses events, it lists the keys again, and reports the differences and another `Synced`.
    /// The stream may therefore skip intermediate values, but always reaches the current values.
    ///
    /// ```
    /// use bts_client::keys::KeyEvent;
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// space.key("services/db").set("10.0.0.7:5432").await?;
    /// let mut events = space.watch_keys::<String>("services/").await?;
    /// while let Some(KeyEvent::Set { name, value, .. }) = events.next().await.transpose()? {
    ///     println!("{name} is at {value}");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// The call fails like a [read](crate::Error#reads). The stream waits through outages, unless
    /// [`with_timeout`](Self::with_timeout) has set a timeout. The stream continues after
    /// [`Error::BadValue`], which means that one value is not a `T`.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn watch_keys<T: DeserializeOwned>(
        &self,
        prefix: &str,
    ) -> Result<ResultStream<KeyEvent<T>>, Error> {
        calls::run(prefix::watch(&self.entries, prefix)).await
    }

    /// Lists the holders of all mutexes, read-write locks, semaphores and elections, sorted by
    /// name. The result has the guarantee of [`keys`](Self::keys).
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn locks(&self) -> Result<Vec<LockInfo>, Error> {
        calls::run(list::locks(&self.entries)).await
    }

    /// Returns the counter that is stored in the [key](Self::key) with this name. Use the key to
    /// watch or reset the counter.
    pub fn counter(&self, name: &str) -> Counter {
        Counter::new(&self.entries, name)
    }

    /// Returns the log with this name. Reuse the handle, because it caches the end of the log.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// let events = space.log("events");
    /// assert_eq!(events.append("started").await?, 0);
    /// assert_eq!(events.append("finished").await?, 1);
    /// let mut values = events.read_from::<String>(0);
    /// while let Some((index, value)) = values.next().await.transpose()? {
    ///     println!("{index} {value}");
    /// }
    /// # Ok(()) }
    /// ```
    pub fn log(&self, name: &str) -> Log {
        Log::new(&self.entries, name)
    }

    /// Returns the mutex with this name. The mutex is the write lock of the
    /// [`rw_lock`](Self::rw_lock) with the same name.
    pub fn mutex(&self, name: &str) -> Mutex {
        Mutex::new(&self.entries, name)
    }

    /// Returns the read-write lock with this name.
    pub fn rw_lock(&self, name: &str) -> RwLock {
        RwLock::new(&self.entries, name)
    }

    /// Returns the semaphore with this name. All processes must pass the same number of permits.
    pub fn semaphore(&self, name: &str, permits: u32) -> Semaphore {
        Semaphore::new(&self.entries, name, permits)
    }

    /// Returns the barrier with this name. All processes must pass the same number of parties. 0
    /// counts as 1.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// let barrier = space.barrier("phase", 2);
    /// assert_eq!(tokio::try_join!(barrier.wait(), barrier.wait())?, (0, 0));
    /// # Ok(()) }
    /// ```
    pub fn barrier(&self, name: &str, parties: u32) -> Barrier {
        Barrier::new(&self.entries, name, parties)
    }

    /// Returns the election with this name.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// let election = space.election("scheduler");
    /// let leadership = election.campaign("10.0.0.7").await?;
    /// assert_eq!(election.leader().await?, Some("10.0.0.7".to_owned()));
    /// leadership.release().await?;
    /// # Ok(()) }
    /// ```
    pub fn election(&self, name: &str) -> Election {
        Election::new(&self.entries, name)
    }

    /// Writes an ephemeral tuple, which stays in the space while the returned [`Lease`] is held,
    /// for example to announce that this process is alive. Watches do not report the renewals.
    ///
    /// ```
    /// use bts_client::template;
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// let lease = space.hold(("worker", "10.0.0.7")).await?;
    /// assert!(space.rdp(template!["worker", _]).await?.is_some());
    /// lease.release().await?;
    /// assert!(space.rdp(template!["worker", _]).await?.is_none());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails like [`out`](Self::out), with [`Error::Malformed`] if the tuple has large values, or
    /// with [`Error::LeaseLost`] if the tuple expires before its first renewal. If the call still
    /// writes the tuple after an error, the client removes it.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped and the client still acquires the lease, the client releases it.
    pub async fn hold<T: Serialize>(&self, tuple: T) -> Result<Lease, Error> {
        let tuple = to_tuple(&tuple)?;
        if !self.encoding.leaves_unchanged(&tuple) {
            return Err(Error::Malformed(
                "a held tuple cannot have large values: keep it below 64 KiB".into(),
            ));
        }
        Ok(calls::run(Lease::write(&self.entries, tuple)).await?.1)
    }
}
