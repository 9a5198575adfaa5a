//! Barriers. Each party appends to a log, and waits until the log is long enough.

use super::group::KeyGroup;
use super::log::Log;
use crate::error::Error;
use crate::space::Space;

/// A point at which a number of processes wait for each other, returned by [`Space::barrier`]. It can be used again and again.
#[derive(Clone, Debug)]
pub struct Barrier {
    keys: KeyGroup,
    arrivals: Log,
    parties: u64,
}

impl Space {
    /// Returns the barrier with this name. All processes must pass the same number of parties. 0 counts as 1.
    pub fn barrier(&self, name: &str, parties: u32) -> Barrier {
        let keys = KeyGroup::new(self, "barrier", name);
        Barrier {
            arrivals: Log::new(keys.clone()),
            keys,
            parties: parties.max(1).into(),
        }
    }
}

impl Barrier {
    /// Waits until all parties have arrived. Returns the number of the round, which starts at 0. An arrival counts even if its
    /// process stops waiting or dies.
    pub async fn wait(&self) -> Result<u64, Error> {
        let round = self.arrivals.append(self.keys.space.identity()).await? / self.parties;
        let last = (round + 1) * self.parties - 1;
        self.arrivals
            .wait_for(last, &mut self.keys.changes())
            .await?;
        Ok(round)
    }
}
