//! Counters: keys whose values are integers.

use bts_core::client::KeyVersion;

use super::key::Key;
use super::wait_queue::Place;
use crate::client::combining::{Queue, Write};
use crate::config::Timeout;
use crate::entries::Entries;
use crate::error::Error;

/// An atomic counter, returned by [`Space::counter`](crate::Space::counter). The count starts at 0.
#[derive(Clone, Debug)]
pub struct Counter(pub(super) Key);

impl Counter {
    pub(crate) fn new(entries: &Entries, name: &str) -> Self {
        Self(Key::new(entries, name))
    }

    /// Returns the count, which is 0 if the key has no value.
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads), or with [`Error::BadValue`] if the value of the key
    /// is not an `i64`.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn get(&self) -> Result<i64, Error> {
        Ok(self.0.get().await?.value.unwrap_or(0))
    }

    /// Adds a number, which may be negative. Returns the new count. Concurrent additions of one
    /// client are batched into one version of the key.
    ///
    /// # Errors
    ///
    /// Fails like a [change of a key](crate::Error#keys-and-locks), or with [`Error::BadValue`] if
    /// the value of the key or the sum is not an `i64`. After an error with a [possible
    /// effect](crate::Error::effect), a second call may add the number twice.
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn add(&self, amount: i64) -> Result<i64, Error> {
        let Self(Key(keys)) = self;
        let combine = |queue| self.without_timeout().combine(queue);
        keys.write_combined(&keys.entries.shared.additions, amount, combine)
            .await
    }

    pub(super) fn without_timeout(&self) -> Self {
        let Self(Key(keys)) = self;
        Self(Key(keys.with_timeout(Timeout::Never)))
    }

    /// Executes the additions of this client, until none is left.
    async fn combine(self, mut queue: Queue<i64, i64>) {
        while queue.continues() {
            if let Err(error) = self.add_all(&mut queue).await {
                queue.fail(&error);
            }
        }
    }

    /// Executes and answers the queued additions, with one new version.
    async fn add_all(&self, queue: &mut Queue<i64, i64>) -> Result<(), Error> {
        let Self(Key(keys)) = self;
        let place = Place::last();
        loop {
            let current = keys.version_to_replace(place).await?;
            let count = self.count_of(&current)?;
            keys.check_writable(&current)?;
            keys.check_write().await?;
            queue.receive();
            queue.writes.retain(Write::begin_attempt);
            let counts = self.sums(count, queue.writes.iter().map(|write| write.value));
            if let Some(&sum) = counts.iter().flatten().next_back()
                && !keys
                    .write(&current, self.0.content(&current, sum.into()))
                    .await?
            {
                queue.writes.iter().for_each(Write::discount_attempt);
                keys.on_lost();
                continue;
            }
            for (write, count) in queue.writes.drain(..).zip(counts) {
                if count.is_err() {
                    write.discount_attempt();
                }
                write.answer(count);
            }
            return Ok(());
        }
    }

    fn count_of(&self, current: &KeyVersion) -> Result<i64, Error> {
        let Self(Key(keys)) = self;
        let count = current.value().map_or(Ok(0), |field| keys.decode(field));
        count.map_err(|_| keys.bad_value("a counter must be an integer".into()))
    }

    /// Returns the count after each amount. An amount that overflows changes nothing.
    fn sums(&self, mut count: i64, amounts: impl Iterator<Item = i64>) -> Vec<Result<i64, Error>> {
        let Self(Key(keys)) = self;
        let add = |amount| {
            let overflow =
                || keys.bad_value(format!("{count} + {amount} does not fit into 64 bits"));
            count = count.checked_add(amount).ok_or_else(overflow)?;
            Ok(count)
        };
        amounts.map(add).collect()
    }
}
