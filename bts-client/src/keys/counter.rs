//! Counters: keys whose values are integers.

use super::key::Key;
use crate::entries::Entries;
use crate::error::Error;

/// An integer that clients change atomically, returned by [`Space::counter`](crate::Space::counter). It starts at 0.
#[derive(Clone, Debug)]
pub struct Counter(pub(super) Key);

impl Counter {
    pub(crate) fn new(entries: &Entries, name: &str) -> Self {
        Self(Key::new(entries, name))
    }

    /// Returns the count, which is 0 if the key has no value.
    pub async fn get(&self) -> Result<i64, Error> {
        Ok(self.0.get().await?.value.unwrap_or(0))
    }

    /// Adds a number, which may be negative. Returns the new count.
    pub async fn add(&self, amount: i64) -> Result<i64, Error> {
        let Self(key @ Key(keys)) = self;
        key.update(|current| {
            let count: i64 = current
                .value()
                .map_or(Ok(0), |it| keys.decode(it))
                .map_err(|_| keys.bad_value("a counter must be an integer".into()))?;
            let overflow =
                || keys.bad_value(format!("{count} + {amount} does not fit into 64 bits"));
            let sum = count.checked_add(amount).ok_or_else(overflow)?;
            Ok((Some(key.content(sum.into())), sum))
        })
        .await
    }
}
