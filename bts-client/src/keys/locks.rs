//! Mutexes, read-write locks and semaphores. Each holder has a lease on one key of the lock.
//!
//! A client first holds another key, the *turnstile*, and releases it when it has the lock. So no reader can enter while a writer
//! waits for the earlier readers, and a client that has just released the lock cannot overtake the one that waits next.

use bts_core::tuple::Field;

use super::group::{Changes, KeyGroup};
use crate::error::Error;
use crate::lease::Lease;
use crate::space::Space;

/// The indexes of a lock's keys. Readers and holders of permits use the first free one from `SHARED` on.
const TURNSTILE: u64 = 0;
const WRITER: u64 = 1;
const SHARED: u64 = 2;

/// A lock with one holder at a time, returned by [`Space::mutex`].
#[derive(Clone, Debug)]
pub struct Mutex(RwLock);

/// A lock for one writer or any number of readers, returned by [`Space::rw_lock`].
#[derive(Clone, Debug)]
pub struct RwLock(KeyGroup);

/// A lock with a limited number of holders, returned by [`Space::semaphore`].
#[derive(Clone, Debug)]
pub struct Semaphore {
    keys: KeyGroup,
    permits: u32,
}

impl Space {
    /// Returns the mutex with this name. It is the write lock of the [`rw_lock`](Self::rw_lock) with the same name.
    pub fn mutex(&self, name: &str) -> Mutex {
        Mutex(self.rw_lock(name))
    }

    /// Returns the read-write lock with this name.
    pub fn rw_lock(&self, name: &str) -> RwLock {
        RwLock(KeyGroup::new(self, "lock", name))
    }

    /// Returns the semaphore with this name. All processes must pass the same number of permits.
    pub fn semaphore(&self, name: &str, permits: u32) -> Semaphore {
        Semaphore {
            keys: KeyGroup::new(self, "semaphore", name),
            permits,
        }
    }
}

impl Mutex {
    /// Waits for the lock. [`Space::with_deadline`] limits the wait.
    pub async fn lock(&self) -> Result<Lease, Error> {
        self.0.write().await
    }
}

impl RwLock {
    /// Waits until no writer holds the lock, and shares it with other readers.
    pub async fn read(&self) -> Result<Lease, Error> {
        acquire(&self.0, Mode::Read).await
    }

    /// Waits until nobody else holds the lock.
    pub async fn write(&self) -> Result<Lease, Error> {
        acquire(&self.0, Mode::Write).await
    }
}

impl Semaphore {
    /// Waits for a permit.
    pub async fn acquire(&self) -> Result<Lease, Error> {
        acquire(&self.keys, Mode::Permit(self.permits)).await
    }
}

#[derive(Clone, Copy)]
enum Mode {
    Read,
    Write,
    Permit(u32),
}

async fn acquire(keys: &KeyGroup, mode: Mode) -> Result<Lease, Error> {
    let (holder, mut changes) = (Field::from(keys.space.identity()), keys.changes());
    loop {
        let turnstile = keys.hold(TURNSTILE..WRITER, &holder, &mut changes).await?;
        let entered = enter(keys, mode, &holder, &mut changes).await;
        let passed = turnstile.release().await;
        let lease = entered?;
        match passed {
            Ok(()) if lease.is_held() => return Ok(lease),
            // Another client may have entered at the same time.
            Ok(()) | Err(Error::LeaseLost) => drop(lease),
            Err(error) => return Err(error),
        }
    }
}

/// Waits for the holders that exclude this client, and holds a key. The caller holds the turnstile, so no others enter meanwhile.
async fn enter(
    keys: &KeyGroup,
    mode: Mode,
    holder: &Field,
    changes: &mut Changes,
) -> Result<Lease, Error> {
    let indexes = match mode {
        Mode::Read => {
            wait_until_free(keys, WRITER, changes).await?;
            SHARED..u64::MAX
        }
        Mode::Write => {
            // Readers use the first free key, so none holds a key after one that was never written.
            let mut index = SHARED;
            while wait_until_free(keys, index, changes).await? > 0 {
                index += 1;
            }
            WRITER..SHARED
        }
        Mode::Permit(permits) => SHARED..SHARED + u64::from(permits),
    };
    keys.hold(indexes, holder, changes).await
}

/// Waits until a key has no value. Returns its version.
async fn wait_until_free(keys: &KeyGroup, index: u64, changes: &mut Changes) -> Result<u64, Error> {
    loop {
        let current = keys.get(keys.id(index)).await?;
        if current.value().is_none() {
            return Ok(current.id.version());
        }
        changes
            .wait(|changed, has_value| changed == index && !has_value)
            .await?;
    }
}
