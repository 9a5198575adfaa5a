//! Lets many calls that each wait for one entry share a watch. A waiter for each entry would exceed
//! the limit of the client key at the replicas.

use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use bts_core::ids::VersionId;
use bts_core::template::Template;
use tokio::sync::oneshot;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::Entries;
use super::watch::{Observed, Watch, WatchOptions};
use crate::client::awaited::{Group, GroupId, Wakeup};
use crate::config::Timeout;
use crate::error::Error;
use crate::runtime::mutex::lock;

/// The watch does not report the removal of an entry that never matched. After each interval, the
/// calls of this many entries therefore poll, in rotation.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const POLLED_AT_ONCE: usize = 256;
/// If a poll finds a removed entry, all calls poll, but at most once in this time.
const POLL_ALL_INTERVAL: Duration = Duration::from_secs(10);

/// The state of an awaited entry.
pub(crate) enum Polled<T> {
    Pending,
    Ready(T),
    Removed,
}

impl Entries {
    /// Waits without a timeout until `read` returns a result, or `None` if the entry is removed.
    /// `template` must match the version for which `read` returns a result.
    pub(crate) async fn await_entry<T, F: Future<Output = Result<Polled<T>, Error>>>(
        &self,
        template: Template,
        entry: &VersionId,
        read: impl Fn() -> F,
    ) -> Result<Option<T>, Error> {
        let id = (self.name.clone(), template);
        let mut wakeup = Wakeup::MayMatch;
        loop {
            // Subscribes before the read, so that no change is missed.
            let (woken, is_watched) = self.subscribe(&id, entry)?;
            if is_watched {
                match Box::pin(read()).await? {
                    Polled::Pending => {}
                    Polled::Ready(result) => return Ok(Some(result)),
                    Polled::Removed => {
                        let note = |group: &mut Group| group.has_removal |= wakeup == Wakeup::Poll;
                        self.shared.awaited.with_group(&id, note);
                        return Ok(None);
                    }
                }
            }
            wakeup = woken.await.map_err(|_| Error::Closed)??;
        }
    }

    /// Adds a call to a group. Also returns whether the watch of the group has started.
    fn subscribe(
        &self,
        id: &GroupId,
        entry: &VersionId,
    ) -> Result<(oneshot::Receiver<Result<Wakeup, Error>>, bool), Error> {
        self.shared.check_process()?;
        let mut groups = lock(&self.shared.awaited.groups);
        if !groups.contains_key(id) {
            let entries = self.with_timeout(Timeout::Never);
            groups.insert(id.clone(), Group::default());
            self.shared.spawn(entries.serve_group(id.clone()))?;
        }
        let group = groups.get_mut(id).expect("the group was just inserted");
        let (sender, receiver) = oneshot::channel();
        group.calls.entry(entry.at(0)).or_default().push(sender);
        Ok((receiver, group.is_watched))
    }

    /// Wakes the calls of a group, until none is left or the watch fails.
    async fn serve_group(self, id: GroupId) {
        let error = tokio::select! {
            Err(error) = self.watch_group(&id) => error,
            () = self.poll_group(&id) => return,
        };
        let group = lock(&self.shared.awaited.groups).remove(&id);
        for call in group
            .into_iter()
            .flat_map(|group| group.calls)
            .flat_map(|(_, calls)| calls)
        {
            let _ = call.send(Err(error.clone()));
        }
    }

    async fn watch_group(&self, id: &GroupId) -> Result<!, Error> {
        let mut watch = Watch::start(self, id.1.clone(), WatchOptions::default()).await?;
        let mut event = Observed::Missed;
        loop {
            self.shared.awaited.with_group(id, |group| {
                group.is_watched = true;
                match event {
                    Observed::Event(event) => group.wake(&event.id.at(0), Wakeup::MayMatch),
                    Observed::Missed => group.wake_all(Wakeup::MayMatch),
                }
            });
            event = watch.next().await?;
        }
    }

    /// Lets the calls of a group poll. Removes the group when it is empty.
    async fn poll_group(&self, id: &GroupId) {
        let mut ticks = interval_at(Instant::now() + POLL_INTERVAL, POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last_polled = None;
        let mut may_poll_all_at = Instant::now();
        let mut was_empty = false;
        loop {
            let now = ticks.tick().await;
            let mut groups = lock(&self.shared.awaited.groups);
            let Some(group) = groups.get_mut(id) else {
                return;
            };
            group.calls.retain(|_, calls| {
                calls.retain(|call| !call.is_closed());
                !calls.is_empty()
            });
            // A call that was just woken subscribes again.
            if std::mem::replace(&mut was_empty, group.calls.is_empty()) && was_empty {
                groups.remove(id);
                return;
            }
            if group.has_removal && now >= may_poll_all_at {
                group.has_removal = false;
                may_poll_all_at = now + POLL_ALL_INTERVAL;
                group.wake_all(Wakeup::MayMatch);
            }
            let after = last_polled.take().map_or(Unbounded, Excluded);
            let polled = group.calls.range((after, Unbounded)).take(POLLED_AT_ONCE);
            let polled: Vec<_> = polled.map(|(entry, _)| entry.clone()).collect();
            for entry in &polled {
                group.wake(entry, Wakeup::Poll);
            }
            last_polled = polled.get(POLLED_AT_ONCE - 1).cloned();
        }
    }
}
