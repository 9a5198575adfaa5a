//! Mutexes, read-write locks and semaphores. Each holder has a lease on one key of the lock.
//!
//! A writer holds the writer's key, and then waits until all readers have left. A reader holds the writer's key only while it
//! acquires its own key. So no reader can enter while a writer holds the writer's key.

use std::ops::Range;

use bts_core::tuple::Field;
use futures_util::future::try_join_all;

use super::group::{Changes, KeyGroup};
use crate::entries::Entries;
use crate::error::Error;
use crate::lease::Lease;

/// The indexes of a lock's keys. `hold_in_turn` explains the turnstile. Readers and holders of permits use the first free index
/// from `SHARED` on.
const TURNSTILE: u64 = 0;
const WRITER: u64 = 1;
const SHARED: u64 = 2;
/// Maximum number of readers' keys that a writer reads at the same time.
const READS_AT_ONCE: u64 = 64;

/// A lock with one holder at a time, returned by [`Space::mutex`](crate::Space::mutex).
#[derive(Clone, Debug)]
pub struct Mutex(RwLock);

/// A lock for one writer or any number of readers, returned by [`Space::rw_lock`](crate::Space::rw_lock).
#[derive(Clone, Debug)]
pub struct RwLock(KeyGroup);

/// A lock with a limited number of holders, returned by [`Space::semaphore`](crate::Space::semaphore).
#[derive(Clone, Debug)]
pub struct Semaphore {
    keys: KeyGroup,
    permits: u32,
}

impl Mutex {
    pub(crate) fn new(entries: &Entries, name: &str) -> Self {
        Self(RwLock::new(entries, name))
    }

    /// Waits for the lock. [`Space::with_timeout`](crate::Space::with_timeout) limits the wait.
    pub async fn lock(&self) -> Result<Lease, Error> {
        self.0.write().await
    }
}

impl RwLock {
    pub(crate) fn new(entries: &Entries, name: &str) -> Self {
        Self(KeyGroup::new(entries, "lock", name))
    }

    /// Waits until no writer holds the lock, and shares it with other readers.
    pub async fn read(&self) -> Result<Lease, Error> {
        let (keys, mut changes) = (&self.0, self.0.changes());
        loop {
            let entering = hold_in_turn(keys, WRITER..SHARED, &mut changes).await?;
            let lease = keys
                .hold(SHARED..u64::MAX, &holder(keys), &mut changes)
                .await?;
            match entering.release().await {
                Ok(()) if lease.is_held() => return Ok(lease.without_token()),
                // A writer may have entered meanwhile.
                Ok(()) | Err(Error::LeaseLost) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits until no reader or writer holds the lock, and acquires it exclusively.
    pub async fn write(&self) -> Result<Lease, Error> {
        let mut changes = self.0.changes();
        loop {
            let lease = hold_in_turn(&self.0, WRITER..SHARED, &mut changes).await?;
            wait_for_readers(&self.0, &mut changes).await?;
            if lease.is_held() {
                return Ok(lease);
            }
        }
    }
}

impl Semaphore {
    pub(crate) fn new(entries: &Entries, name: &str, permits: u32) -> Self {
        Self {
            keys: KeyGroup::new(entries, "semaphore", name),
            permits,
        }
    }

    /// Waits for a permit.
    pub async fn acquire(&self) -> Result<Lease, Error> {
        let permits = SHARED..SHARED + u64::from(self.permits);
        let lease = hold_in_turn(&self.keys, permits, &mut self.keys.changes()).await?;
        Ok(lease.without_token())
    }
}

/// Waits until one of these keys is free, and holds it. The next client in line holds another key, the *turnstile*, while it
/// waits. Otherwise a client that releases and locks in a loop would always get the lock first. Safety does not depend on the
/// turnstile.
async fn hold_in_turn(
    keys: &KeyGroup,
    indexes: Range<u64>,
    changes: &mut Changes,
) -> Result<Lease, Error> {
    let (holder, mut backoff) = (holder(keys), keys.backoff().await);
    let nobody_waits = keys
        .entries
        .get(keys.id(TURNSTILE))
        .await?
        .value()
        .is_none();
    if nobody_waits && let Some(lease) = keys.try_hold(indexes.clone(), &holder).await? {
        return Ok(lease);
    }
    let _turnstile = loop {
        if let Some(turnstile) = keys.try_hold(TURNSTILE..WRITER, &holder).await? {
            break turnstile;
        }
        backoff.on_lost();
        changes
            .wait(|index, has_value| index == TURNSTILE && !has_value)
            .await?;
        // All waiting clients wake up together. Without the pause, the same clients would always be first.
        backoff.jitter().await;
    };
    keys.hold(indexes, &holder, changes).await
}

/// Waits until all readers have left. Readers take the lowest free index, so the scan stops at the first unwritten key.
async fn wait_for_readers(keys: &KeyGroup, changes: &mut Changes) -> Result<(), Error> {
    let (mut first, mut count) = (SHARED, 1);
    loop {
        let reads = (first..first + count).map(|index| keys.entries.get(keys.id(index)));
        let readers = try_join_all(reads).await?;
        if let Some(reader) = readers.iter().find(|it| it.value().is_some()) {
            first = reader.id.seq().0;
            changes
                .wait(|index, has_value| index == first && !has_value)
                .await?;
        } else if readers.iter().any(|it| it.id.version() == 0) {
            return Ok(());
        } else {
            (first, count) = (first + count, (count * 2).min(READS_AT_ONCE));
        }
    }
}

/// Returns the value of a held key: the name of the client, for operators who look for the holder.
fn holder(keys: &KeyGroup) -> Field {
    keys.entries.shared.name().into()
}
