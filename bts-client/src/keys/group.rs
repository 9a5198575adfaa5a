//! The keys that make up one primitive, such as a lock or a log. They share a name and differ in an index, so one watch covers
//! all of them.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bts_core::client::KeyVersion;
use bts_core::content::NewTuple;
use bts_core::ids::VersionId;
use bts_core::key;
use bts_core::tuple::{Field, Tuple};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::entries::Entries;
use crate::error::Error;
use crate::lease::Lease;
use crate::template::Authored;
use crate::value::{from_field, to_field};
use crate::watch::{Observed, Watch, WatchOptions};

/// Maximum length of the contention window, which bounds the pauses of `RandomPauses`.
const WINDOW_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(super) struct KeyGroup {
    pub(super) entries: Entries,
    /// The kind of primitive and the name that the user chose, such as `lock/deploy`.
    name: Arc<str>,
    /// The contention window of [`RandomPauses`], and when the last attempt began.
    contention: Arc<Mutex<(Duration, Instant)>>,
}

impl KeyGroup {
    pub(super) fn new(entries: &Entries, kind: &str, name: &str) -> Self {
        Self {
            entries: entries.clone(),
            name: format!("{kind}/{name}").into(),
            contention: Arc::new(Mutex::new((Duration::ZERO, Instant::now()))),
        }
    }

    pub(super) fn id(&self, index: u64) -> VersionId {
        key::id(&self.entries.name, &self.name, index)
    }

    pub(super) fn log_id(&self, index: u64) -> VersionId {
        key::log_id(&self.entries.name, &self.name, index)
    }

    pub(super) fn tuple(&self, value: Option<Field>) -> Tuple {
        key::tuple(&self.name, value)
    }

    /// Replaces a version. Returns false if another client was faster.
    pub(super) async fn replace(&self, current: &KeyVersion, new: NewTuple) -> Result<bool, Error> {
        self.check_writable(current)?;
        let replaced = self
            .entries
            .compare_and_swap(&current.id, current.hash, Some(new));
        Ok(replaced.await?.is_some())
    }

    /// Acquires a lease on the first of these keys that has no value. Returns `None` if all have values, or if other clients were
    /// faster.
    pub(super) async fn try_hold(
        &self,
        indexes: Range<u64>,
        value: &Field,
    ) -> Result<Option<Lease>, Error> {
        for index in indexes {
            if let current = self.entries.get(self.id(index)).await?
                && current.value().is_none()
            {
                self.check_writable(&current)?;
                let tuple = self.tuple(Some(value.clone()));
                if let Some(lease) =
                    Lease::acquire(&self.entries, current.id, current.hash, tuple).await?
                {
                    return Ok(Some(lease));
                }
            }
        }
        Ok(None)
    }

    /// Waits until one of these keys has no value, and holds it.
    pub(super) async fn hold(
        &self,
        indexes: Range<u64>,
        value: &Field,
        changes: &mut Changes,
    ) -> Result<Lease, Error> {
        loop {
            if let Some(lease) = self.try_hold(indexes.clone(), value).await? {
                return Ok(lease);
            }
            changes
                .wait(|index, has_value| !has_value && indexes.contains(&index))
                .await?;
        }
    }

    pub(super) async fn watch(&self) -> Result<Watch, Error> {
        let keys = self.entries.unrestricted(self.entries.name.keys());
        Watch::start(&keys, key::template(&self.name), WatchOptions::default()).await
    }

    pub(super) fn changes(&self) -> Changes {
        Changes {
            keys: self.clone(),
            watch: None,
        }
    }

    /// Begins a write. If earlier writes through this handle met contention, the client first pauses, so that other clients can
    /// write.
    pub(super) async fn backoff(&self) -> RandomPauses<'_> {
        let began = Instant::now();
        let pause = {
            let (window, last) = &mut *self.contention();
            *window = *window * 7 / 8;
            window
                .mul_f64(rand::random())
                .saturating_sub(last.elapsed())
        };
        let mut backoff = RandomPauses {
            keys: self,
            began,
            attempt_began: began,
        };
        backoff.sleep(pause).await;
        backoff
    }

    fn contention(&self) -> MutexGuard<'_, (Duration, Instant)> {
        self.contention
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn encode(&self, value: &impl Serialize) -> Result<Field, Error> {
        to_field(value).map_err(|reason| self.bad_value(reason))
    }

    pub(super) fn decode<T: DeserializeOwned>(&self, value: &Field) -> Result<T, Error> {
        from_field(value).map_err(|reason| self.bad_value(reason))
    }

    /// Returns the value of a version with its author, if the version has a value.
    pub(super) fn value_of<T: DeserializeOwned>(
        &self,
        version: &KeyVersion,
    ) -> Result<Option<Authored<T>>, Error> {
        let Some(value) = version.value() else {
            return Ok(None);
        };
        let (author, value) = (version.author(), self.decode(value)?);
        Ok(Some(Authored { author, value }))
    }

    pub(super) fn bad_value(&self, reason: String) -> Error {
        Error::BadValue {
            name: self.describe(),
            reason,
        }
    }

    /// Fails if the replicas would refuse to replace this version. Unlike their refusal, this error names the key.
    fn check_writable(&self, current: &KeyVersion) -> Result<(), Error> {
        let me = self.entries.shared.public_key();
        let attributes = current
            .content
            .as_ref()
            .and_then(|it| it.attributes.as_ref());
        match attributes.and_then(|attributes| attributes.take.as_ref()) {
            _ if current.is_permanent() => Err(Error::Permanent {
                name: self.describe(),
            }),
            Some(writers) if !writers.contains(&me) => Err(Error::WriteProtected {
                name: self.describe(),
            }),
            _ => Ok(()),
        }
    }

    /// Returns the name for error texts, such as `lock "deploy"`.
    fn describe(&self) -> String {
        let (kind, name) = self.name.split_once('/').unwrap_or_default();
        format!("{kind} {name:?}")
    }
}

/// Wakes an operation that waits for a change of some keys. The watch starts only if the operation has to wait.
#[derive(Debug)]
pub(super) struct Changes {
    keys: KeyGroup,
    watch: Option<Watch>,
}

impl Changes {
    /// Waits until the caller should read the keys again. `is_relevant` gets the index of a key that changed, and whether the key
    /// has a value.
    pub(super) async fn wait(
        &mut self,
        is_relevant: impl Fn(u64, bool) -> bool,
    ) -> Result<(), Error> {
        let Some(watch) = &mut self.watch else {
            // The keys may have changed before the watch started.
            self.watch = Some(self.keys.watch().await?);
            return Ok(());
        };
        let mut has_changed = false;
        while !has_changed || watch.has_event() {
            let change = watch.next().await.map_err(|error| match error {
                Error::Timeout { after, answers, .. } if answers.refused.is_empty() => {
                    Error::WaitedTooLong {
                        name: self.keys.describe(),
                        after,
                    }
                }
                other => other,
            });
            has_changed |= match change? {
                Observed::Event(change) => {
                    let has_value = matches!(key::parse(&change.tuple), Some((_, Some(_))));
                    is_relevant(change.id.seq().0, has_value)
                }
                Observed::Missed => true,
            };
        }
        Ok(())
    }
}

/// Random pauses between attempts to write a key. Without these pauses, competing clients would split the replicas' votes in
/// every attempt.
///
/// The length of a pause is random, between zero and the *contention window*. The window grows with each lost attempt, and
/// shrinks by an eighth with each write. A client also pauses between two successful writes. If only the losers paused, as in
/// exponential backoff, a client that writes in a loop would starve the others.
pub(super) struct RandomPauses<'a> {
    keys: &'a KeyGroup,
    began: Instant,
    attempt_began: Instant,
}

impl RandomPauses<'_> {
    /// Pauses after a lost attempt. Fails if the timeout of the operation has passed.
    pub(super) async fn pause(&mut self) -> Result<(), Error> {
        let entries = &self.keys.entries;
        if let Some(after) = entries
            .timeout
            .duration()
            .filter(|it| self.began.elapsed() >= *it)
        {
            return Err(Error::Contended {
                name: self.keys.describe(),
                after,
            });
        }
        self.on_lost();
        self.jitter().await;
        Ok(())
    }

    /// Widens the window after a lost attempt.
    pub(super) fn on_lost(&self) {
        let (window, _) = &mut *self.keys.contention();
        *window = (*window + self.attempt_began.elapsed() * 2).min(WINDOW_MAX);
    }

    /// Sleeps for a random part of the window.
    pub(super) async fn jitter(&mut self) {
        let (window, _) = *self.keys.contention();
        self.sleep(window.mul_f64(rand::random())).await;
    }

    async fn sleep(&mut self, pause: Duration) {
        if !pause.is_zero() {
            self.keys.entries.shared.sleep(pause).await;
        }
        self.attempt_began = Instant::now();
        self.keys.contention().1 = self.attempt_began;
    }
}
