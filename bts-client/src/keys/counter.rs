//! Counters: keys whose values are integers.

use super::key::Key;
use crate::error::Error;
use crate::space::Space;

/// An integer that clients change atomically, returned by [`Space::counter`]. It starts at 0.
#[derive(Clone, Debug)]
pub struct Counter(pub(super) Key);

impl Space {
    /// Returns the counter that the [key](Self::key) with this name stores. Use the key to watch or reset the counter.
    pub fn counter(&self, name: &str) -> Counter {
        Counter(self.key(name))
    }
}

impl Counter {
    /// Returns the count.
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
