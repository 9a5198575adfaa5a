//! Barriers. Each party adds 1 to a counter, and waits until the count is the next multiple of the number of parties.

use super::counter::Counter;
use super::group::KeyGroup;
use super::key::Key;
use crate::access::WriteOptions;
use crate::error::Error;
use crate::space::Space;

/// A point at which a number of processes wait for each other, returned by [`Space::barrier`]. It can be used again and again.
#[derive(Clone, Debug)]
pub struct Barrier {
    keys: KeyGroup,
    arrivals: Counter,
    parties: u64,
}

impl Space {
    /// Returns the barrier with this name. All processes must pass the same number of parties. 0 counts as 1.
    pub fn barrier(&self, name: &str, parties: u32) -> Barrier {
        // The count must not expire, and all parties must be able to change it.
        let space = Self {
            options: WriteOptions::default(),
            ..self.clone()
        };
        let keys = KeyGroup::new(&space, "barrier", name);
        Barrier {
            arrivals: Counter(Key(keys.clone())),
            keys,
            parties: parties.max(1).into(),
        }
    }
}

impl Barrier {
    /// Waits until all parties have arrived. Returns the number of the round, which starts at 0. An arrival counts even if its
    /// process stops waiting or dies.
    pub async fn wait(&self) -> Result<u64, Error> {
        let rounds_of = |arrivals: i64| u64::try_from(arrivals).unwrap_or(0) / self.parties;
        let round = rounds_of(self.arrivals.add(1).await? - 1);
        let mut changes = self.keys.changes();
        while rounds_of(self.arrivals.get().await?) <= round {
            changes.wait(|_, _| true).await?;
        }
        Ok(round)
    }
}
