//! Barriers. Each party adds 1 to a counter, and waits until the count reaches the next multiple of
//! the number of parties.

use super::counter::Counter;
use super::group::KeyGroup;
use super::key::Key;
use crate::entries::Entries;
use crate::error::Error;
use crate::runtime::calls;

/// A reusable barrier, at which a number of processes wait for each other. Returned by
/// [`Space::barrier`](crate::Space::barrier).
#[derive(Clone, Debug)]
pub struct Barrier {
    keys: KeyGroup,
    arrivals: Counter,
    parties: u64,
}

impl Barrier {
    pub(crate) fn new(entries: &Entries, name: &str, parties: u32) -> Self {
        // The count must not expire, and all parties must be able to change it.
        let entries = entries.unrestricted(entries.name.clone()).even_if_sealed();
        let keys = KeyGroup::new(&entries, "barrier", name);
        Self {
            arrivals: Counter(Key(keys.clone())),
            keys,
            parties: parties.max(1).into(),
        }
    }

    /// Waits until all parties have arrived. Returns the number of the round, which starts at 0.
    ///
    /// # Errors
    ///
    /// Fails like a [wait for other clients](crate::Error#keys-and-locks). The client then
    /// withdraws its arrival, so that the caller can retry. If the replicas do not confirm the
    /// withdrawal within 2 seconds, the error reports
    /// [`Effect::Possible`](crate::Effect::Possible).
    ///
    /// # Cancel safety
    ///
    /// The arrival stays counted if the caller drops the future, or if the process dies.
    pub async fn wait(&self) -> Result<u64, Error> {
        calls::run(async {
            let round = self.rounds_of(self.arrivals.add(1).await? - 1);
            let Err(error) = self.wait_for_end(round).await else {
                return Ok(round);
            };
            let barrier = Self {
                arrivals: self.arrivals.without_timeout(),
                ..self.clone()
            };
            let withdrawal = async move { barrier.withdraw(round).await };
            match self.keys.entries.undo(&error, withdrawal).await {
                Some(false) => Ok(round),
                Some(true) | None => Err(self.keys.after_waiting(error)),
            }
        })
        .await
    }

    async fn wait_for_end(&self, round: u64) -> Result<(), Error> {
        let mut changes = self.keys.changes();
        while self.rounds_of(self.arrivals.get().await?) <= round {
            changes.wait(|_, _| true).await?;
        }
        Ok(())
    }

    /// Withdraws an arrival. Returns false if the round has ended meanwhile.
    async fn withdraw(&self, round: u64) -> Result<bool, Error> {
        let Counter(key) = &self.arrivals;
        key.update(|current| {
            let arrivals: i64 = current
                .value()
                .map_or(Ok(0), |field| self.keys.decode(field))?;
            let is_open = self.rounds_of(arrivals) <= round;
            Ok((
                is_open.then(|| key.content(current, arrivals.saturating_sub(1).into())),
                is_open,
            ))
        })
        .await
    }

    /// Returns how many rounds these arrivals complete.
    fn rounds_of(&self, arrivals: i64) -> u64 {
        u64::try_from(arrivals).unwrap_or(0) / self.parties
    }
}
