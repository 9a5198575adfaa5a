//! Heartbeats: entries that a process renews, and with which its tasks end.
//!
//! A heartbeat excludes nobody, so it is no [`Lease`](crate::Lease): it need not be given up by the holder's clock. It is lost only when a
//! read shows that it is gone.

use std::time::Duration;

use bts_core::content::{Attributes, NewTuple};
use bts_core::ids::{ContentHash, VersionId};
use tokio::sync::{oneshot, watch};

use super::parts::Parts;
use crate::access::{millis, now_ms};
use crate::clock::uptime;
use crate::entries::{Entries, Rights};
use crate::error::Error;
use crate::tasks::record::tuple::ending_after;
use crate::tasks::store::{HEARTBEAT, HEARTBEAT_FIELDS, Queue, is_interrupted, patiently};
use crate::tuple::Tuple;

/// A process may be silent for an hour, even just before a renewal.
const TTL: Duration = Duration::from_secs(75 * 60);
const RENEWALS: u32 = 8;
/// Timers stop while the computer is suspended, so the renewal reads the clock at this interval.
const CLOCK_CHECK: Duration = Duration::from_secs(10);
/// Replicas that restart shorten a long TTL by the time since its content was written. A heartbeat is dated this far ahead, so that
/// an outage of up to this length ends no task.
const OUTAGE_MAX_MS: u64 = 24 * 3_600_000;

/// Dropping a heartbeat removes its entry in the background.
#[derive(Debug)]
pub(crate) struct Heartbeat {
    pub(crate) entry: VersionId,
    pub(crate) token: u64,
    pub(crate) parts: Parts,
    is_lost: watch::Sender<bool>,
    /// Ends the renewals when dropped.
    release: oneshot::Sender<()>,
    /// Closes when the entry is removed.
    released: oneshot::Receiver<()>,
}

/// Renews the entry.
struct Maintainer {
    /// Has no timeout.
    entries: Entries,
    token: u64,
    version: VersionId,
    hash: ContentHash,
}

impl Heartbeat {
    pub(crate) async fn create(queue: &Queue, token: u64) -> Result<Self, Error> {
        let entries = queue.entries();
        entries.check_write(&entries.name, Rights::Both).await?;
        let closing = entries.shared.closing.subscribe();
        let create = move |entries: Entries| async move {
            let (version, hash) = patiently(|| entries.write(content(&entries, token))).await?;
            let (release, is_released) = oneshot::channel();
            let (done, released) = oneshot::channel();
            let heartbeat = Self {
                entry: version.clone(),
                token,
                parts: Parts::default(),
                is_lost: watch::Sender::new(false),
                release,
                released,
            };
            let maintainer = Maintainer {
                entries: entries.even_if_sealed(),
                token,
                version,
                hash,
            };
            let keeping = maintainer.keep(heartbeat.is_lost.clone(), is_released, closing);
            entries.shared.spawn(async move {
                keeping.await;
                drop::<oneshot::Sender<()>>(done);
            })?;
            Ok(heartbeat)
        };
        entries.write_in_background(create).await
    }

    /// Returns whether this client has found that the entry is gone, and its tasks with it.
    pub(crate) fn is_lost(&self) -> bool {
        *self.is_lost.borrow()
    }

    /// Waits until [`is_lost`](Self::is_lost).
    pub(crate) async fn lost(&self) {
        let _ = self.is_lost.subscribe().wait_for(|is_lost| *is_lost).await;
    }

    /// Reads the entry, and updates [`is_lost`](Self::is_lost).
    pub(crate) async fn check(&self, queue: &Queue) -> Result<(), Error> {
        if !queue.has_heartbeat(&self.entry).await? {
            self.is_lost.send_replace(true);
        }
        Ok(())
    }

    /// Removes the entry, and waits for that.
    pub(crate) async fn release(self) {
        drop(self.release);
        let _ = self.released.await;
    }
}

impl Maintainer {
    /// A closing client removes the entry too, because no program can read the results any more.
    async fn keep(
        mut self,
        is_lost: watch::Sender<bool>,
        is_released: oneshot::Receiver<()>,
        mut closing: watch::Receiver<bool>,
    ) {
        tokio::select! {
            () = self.renew() => {}
            _ = is_released => {}
            _ = closing.wait_for(|is_closing| *is_closing) => {}
        }
        is_lost.send_replace(true);
        // If this fails, the entry expires.
        let _ = self.replace(|_| None).await;
    }

    /// Ends when the entry is gone.
    async fn renew(&mut self) {
        let every = ttl_of(&self.entries) / RENEWALS;
        loop {
            let due = uptime() + every;
            while let Some(left) = due.checked_sub(uptime()).filter(|left| !left.is_zero()) {
                tokio::time::sleep(left.min(CLOCK_CHECK)).await;
            }
            let next = |maintainer: &Self| Some(content(&maintainer.entries, maintainer.token));
            if !matches!(self.replace(next).await, Ok(true)) {
                return;
            }
        }
    }

    /// Replaces or removes the current version. Returns false if there is none.
    async fn replace(&mut self, next: fn(&Self) -> Option<NewTuple>) -> Result<bool, Error> {
        loop {
            let swap = self
                .entries
                .compare_and_swap(&self.version, self.hash, next(self));
            match swap.await {
                Ok(Some(hash)) => {
                    self.version = self.version.next();
                    self.hash = hash;
                    return Ok(true);
                }
                Err(error) if !is_interrupted(&error) => return Err(error),
                Ok(None) | Err(_) => {}
            }
            let Some(found) = self
                .entries
                .find_entry(&self.version, HEARTBEAT_FIELDS)
                .await?
            else {
                return Ok(false);
            };
            self.version = found.id;
            self.hash = found.hash;
        }
    }
}

fn ttl_of(entries: &Entries) -> Duration {
    entries.lease_ttl.unwrap_or(TTL)
}

fn content(entries: &Entries, token: u64) -> NewTuple {
    let expiry = ending_after(millis(ttl_of(entries)), now_ms() + OUTAGE_MAX_MS);
    NewTuple {
        tuple: Tuple(vec![HEARTBEAT.into(), token.into()]),
        attributes: Some(Attributes {
            take: Some(vec![entries.shared.public_key()]),
            expiry: Some(expiry),
            ..Attributes::default()
        }),
    }
}
