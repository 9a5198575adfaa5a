//! Keys: linearizable registers with names and versions.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bts_core::client::KeyVersion;
use bts_core::content::{Attributes, NewTuple};
use bts_core::ids::PublicKey;
use bts_core::key;
use bts_core::tuple::Field;
use futures_util::{StreamExt, stream};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::group::KeyGroup;
use super::wait_queue::Place;
use crate::access::Access;
use crate::entries::Entries;
use crate::entries::lease::Lease;
use crate::entries::watch::{Observed, Watch};
use crate::error::Error;
use crate::runtime::calls;
use crate::runtime::stream::ResultStream;
use crate::template::Authored;

/// How long a watch waits for a missing version after a later version has arrived.
const REORDER_WAIT: Duration = Duration::from_secs(2);

/// A named value (a register), returned by [`Space::key`](crate::Space::key). All operations are
/// linearizable.
#[derive(Clone, Debug)]
pub struct Key(pub(super) KeyGroup);

/// The state of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versioned<T> {
    /// The value, unless the key was never set, was deleted, or has expired.
    pub value: Option<T>,
    /// The version number, which never decreases. Each change, including a deletion, adds 1. The
    /// version of a key without a value may also jump ahead, when the replicas garbage-collect
    /// deleted keys.
    pub version: u64,
}

/// An item of [`Key::watch`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyChange<T> {
    /// The new value, or `None` if the key has no value.
    pub value: Option<T>,
    /// The new version. The renewals of a [held](Key::hold) key also count as versions, but a watch
    /// does not report them.
    pub version: u64,
    /// The number of versions that the watch skipped just before this version, because it fell
    /// behind.
    pub missed: u64,
}

impl Key {
    pub(crate) fn new(entries: &Entries, name: &str) -> Self {
        Self(KeyGroup::new(entries, "key", name))
    }

    /// Returns the key that replicas store under this name.
    pub(crate) fn internal(entries: &Entries, name: &str) -> Self {
        Self(KeyGroup::named(entries, name))
    }

    /// Returns the value and the version.
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads), or with [`Error::BadValue`] if the value is not a
    /// `T`.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn get<T: DeserializeOwned>(&self) -> Result<Versioned<T>, Error> {
        let Versioned { value, version } = self.get_with_author().await?;
        let value = value.map(|authored| authored.value);
        Ok(Versioned { value, version })
    }

    /// Returns the value with the client that set it, and the version.
    ///
    /// # Errors
    ///
    /// Fails like [`get`](Self::get).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn get_with_author<T: DeserializeOwned>(
        &self,
    ) -> Result<Versioned<Authored<T>>, Error> {
        let current = self.current().await?;
        Ok(Versioned {
            value: self.0.value_of(&current)?,
            version: current.id.version(),
        })
    }

    /// Sets the value, and returns the new version. The value expires if the handle of the space
    /// has a [TTL](crate::Space::with_ttl).
    ///
    /// # Errors
    ///
    /// Fails like a [change of a key](crate::Error#keys-and-locks), or with [`Error::BadValue`] if
    /// the value cannot be stored.
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn set(&self, value: impl Serialize) -> Result<u64, Error> {
        let value = self.0.encode(&value)?;
        self.update(|current| {
            Ok((
                Some(self.content(current, value.clone())),
                current.id.version() + 1,
            ))
        })
        .await
    }

    /// Compare-and-set: sets the value only if the key has this version. Returns the new version if
    /// the value was set.
    ///
    /// Version 0 also matches a key that the replicas do not know: the key was never set, or was
    /// deleted and then garbage-collected.
    ///
    /// # Errors
    ///
    /// Fails like [`set`](Self::set). A version mismatch is not an error. After an error with a
    /// [possible effect](crate::Error::effect), a retry may return `None` because the first call
    /// has set the value.
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn compare_and_set(
        &self,
        version: u64,
        value: impl Serialize,
    ) -> Result<Option<u64>, Error> {
        calls::run(async {
            let value = self.0.encode(&value)?;
            loop {
                let current = self.current().await?;
                let is_new = version == 0 && current.content.is_none();
                if current.id.version() != version && !is_new {
                    return Ok(None);
                }
                if self
                    .0
                    .replace(&current, self.content(&current, value.clone()))
                    .await?
                {
                    return Ok(Some(current.id.version() + 1));
                }
                if !is_new {
                    return Ok(None);
                }
            }
        })
        .await
    }

    /// Write-once: sets a permanent value, unless the key already has a permanent value. Returns
    /// the permanent value, which is the same for all clients. Nobody can change or delete a
    /// permanent value, and it does not expire.
    ///
    /// # Errors
    ///
    /// Fails like a [change of a key](crate::Error#keys-and-locks), but never with
    /// [`Error::Permanent`]. [`Error::BadValue`] means that the value cannot be stored, or that the
    /// permanent value is not a `T`. The call is safe to retry.
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn once<T: Serialize + DeserializeOwned>(&self, value: T) -> Result<T, Error> {
        let own = self.0.encode(&value)?;
        // Nobody could correct an unreadable value.
        self.0.decode::<T>(&own)?;
        let first = self.update(|current| {
            // The client overwrites a value that is not permanent. Making the value of another
            // client permanent would use this client's quota forever.
            if let Some(first) = current.value().filter(|_| current.is_permanent()) {
                return Ok((None, first.clone()));
            }
            let (tuple, attributes) =
                (self.0.tuple(Some(own.clone())), Some(Attributes::PERMANENT));
            Ok((Some(NewTuple { tuple, attributes }), own.clone()))
        });
        self.0.decode(&first.await?)
    }

    /// Sets the value unless the key has one, and returns the value that the key then has. Of
    /// several concurrent calls, one wins, and all return its value. Unlike the value of
    /// [`once`](Self::once), this value is ordinary: it can change, expire and be deleted.
    ///
    /// # Errors
    ///
    /// Fails like [`set`](Self::set), or with [`Error::BadValue`] if the existing value is not a
    /// `T`. The call is safe to retry.
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn set_if_absent<T: Serialize + DeserializeOwned>(
        &self,
        value: T,
    ) -> Result<T, Error> {
        let own = self.0.encode(&value)?;
        let first = self.update(|current| {
            Ok(match current.value() {
                Some(first) => (None, first.clone()),
                None => (Some(self.content(current, own.clone())), own.clone()),
            })
        });
        self.0.decode(&first.await?)
    }

    /// Deletes the value. Returns whether the key had a value. The replicas garbage-collect the key
    /// later.
    ///
    /// # Errors
    ///
    /// Fails like a [change of a key](crate::Error#keys-and-locks).
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn delete(&self) -> Result<bool, Error> {
        self.update(|current| {
            let has_value = current.value().is_some();
            Ok((has_value.then(|| self.0.tuple(None).into()), has_value))
        })
        .await
    }

    /// Waits until the key has no value. Then sets an ephemeral value, which stays while the
    /// returned [`Lease`] is held. Waiting clients are served in FIFO order.
    ///
    /// # Errors
    ///
    /// Fails like a [wait for other clients](crate::Error#keys-and-locks), or with
    /// [`Error::BadValue`] if the value cannot be stored.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped and the client still acquires the lease, the client releases it.
    pub async fn hold(&self, value: impl Serialize) -> Result<Lease, Error> {
        let value = self.0.encode(&value)?;
        calls::run(self.0.hold(1, &value)).await
    }

    /// Returns a stream of versions in order, starting with the current version.
    /// [`KeyChange::missed`] counts skipped versions.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// let owner = space.key("owner");
    /// let mut versions = owner.watch::<String>().await?;
    /// owner.set("alice").await?;
    /// while let Some(next) = versions.next().await.transpose()? {
    ///     if next.value.is_some() {
    ///         break;
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// The call and the stream fail like a [read](crate::Error#reads). The stream continues after
    /// [`Error::BadValue`], which means that one value is not a `T`.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn watch<T: DeserializeOwned>(&self) -> Result<ResultStream<KeyChange<T>>, Error> {
        let keys = self.0.clone();
        let decode = move |change: Result<KeyChange<Field>, Error>| {
            let KeyChange {
                value,
                version,
                missed,
            } = change?;
            let value = value.map(|stored| keys.decode(&stored)).transpose()?;
            Ok(KeyChange {
                value,
                version,
                missed,
            })
        };
        Ok(ResultStream::new(self.watch_stored().await?.map(decode)))
    }

    pub(super) async fn watch_stored(&self) -> Result<ResultStream<KeyChange<Field>>, Error> {
        calls::run(async {
            let key = Self(self.0.through_outages());
            let watch = key.0.watch().await?;
            let current = key.current().await?;
            let next = current.id.version();
            let arrived = BTreeMap::from([(next, KeyState::of(&current))]);
            let versions = Versions {
                key,
                watch,
                next,
                last: KeyState::default(),
                arrived,
            };
            Ok(ResultStream::new(stream::unfold(
                versions,
                |mut versions| async { Some((versions.next().await, versions)) },
            )))
        })
        .await
    }

    /// Changes the key atomically, in a compare-and-swap loop. `change` runs once for each attempt,
    /// and returns the new content, if any, and the result. The changes of this client take turns.
    pub(super) async fn update<R>(
        &self,
        mut change: impl FnMut(&KeyVersion) -> Result<(Option<NewTuple>, R), Error>,
    ) -> Result<R, Error> {
        calls::run(async {
            let entries = &self.0.entries;
            let turn = entries.shared.turn_for(self.0.id(0), entries.timeout);
            let turn = turn.await.map_err(|error| self.0.after_competing(error))?;
            let place = Place::last();
            let result = loop {
                let current = self.0.version_to_replace(place).await?;
                let (new, result) = change(&current)?;
                let Some(new) = new else {
                    break result;
                };
                if self.0.write(&current, new).await? {
                    break result;
                }
                self.0.on_lost();
            };
            turn.finish();
            Ok(result)
        })
        .await
    }

    pub(super) fn content(&self, current: &KeyVersion, value: Field) -> NewTuple {
        let old = current.signer.zip(current.content.as_ref());
        let old = old.map(|(signer, old)| Access::heritable(signer, old.attributes.as_ref()));
        let options = self.0.entries.options.inheriting(old.unwrap_or_default());
        options.apply(self.0.tuple(Some(value)))
    }

    async fn current(&self) -> Result<KeyVersion, Error> {
        self.0.entries.get(self.0.id(0)).await
    }
}

/// A reorder buffer for the versions of a key. A faulty replica can make a watch report versions
/// out of order.
struct Versions {
    key: Key,
    watch: Watch,
    next: u64,
    /// The last reported version.
    last: KeyState,
    arrived: BTreeMap<u64, KeyState>,
}

/// What a watch knows about one version of a key.
#[derive(Default, PartialEq)]
struct KeyState {
    value: Option<Field>,
    /// The holder, and when it acquired the key.
    lease: Option<(PublicKey, u64)>,
}

impl KeyState {
    fn of(version: &KeyVersion) -> Self {
        Self {
            value: version.value().cloned(),
            lease: version.signer.zip(version.leased_at_ms()),
        }
    }
}

impl Versions {
    /// Returns the next change. Skips the renewals of a version that was reported.
    async fn next(&mut self) -> Result<KeyChange<Field>, Error> {
        loop {
            let (version, state) = self.next_version().await?;
            let missed = version - std::mem::replace(&mut self.next, version + 1);
            if state.lease.is_none() || state != self.last {
                let value = state.value.clone();
                self.last = state;
                return Ok(KeyChange {
                    value,
                    version,
                    missed,
                });
            }
        }
    }

    async fn next_version(&mut self) -> Result<(u64, KeyState), Error> {
        let shared = Arc::clone(&self.key.0.entries.shared);
        // The timer starts when `select!` first polls it.
        let mut overdue = pin!(shared.sleep(REORDER_WAIT));
        while !self.arrived.contains_key(&self.next) {
            tokio::select! {
                event = self.watch.next() => self.on_event(event?).await?,
                () = &mut overdue, if !self.arrived.is_empty() => break,
            }
        }
        let first = self.arrived.pop_first();
        Ok(first.expect("the loop ends after a version has arrived"))
    }

    async fn on_event(&mut self, event: Observed) -> Result<(), Error> {
        let (id, state) = match event {
            Observed::Event(event) => {
                let value = key::parse(&event.tuple).and_then(|(_, value)| value.cloned());
                let lease = event.leased_at_ms.map(|at| (event.signer, at));
                (event.id, KeyState { value, lease })
            }
            Observed::Missed => {
                let current = self.key.current().await?;
                if current.content.is_none() && self.last.value.is_none() && self.arrived.is_empty()
                {
                    // The key is still unwritten, and only its version number has advanced.
                    self.next = self.next.max(current.id.version() + 1);
                }
                (current.id.clone(), KeyState::of(&current))
            }
        };
        // A malicious client can write other keys with the same name.
        if id.at(0) == self.key.0.id(0) && id.version() >= self.next {
            self.arrived.insert(id.version(), state);
        }
        Ok(())
    }
}
