//! The keys that make up one primitive, such as a lock or a log. The keys share a name and differ
//! in an index, so that one watch covers all of them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use bts_core::client::KeyVersion;
use bts_core::content::NewTuple;
use bts_core::ids::VersionId;
use bts_core::key;
use bts_core::template::Template;
use bts_core::tuple::{Field, Tuple};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::client::combining::{Queue, Queues};
use crate::config::Timeout;
use crate::entries::lease::Lease;
use crate::entries::watch::{Observed, Watch, WatchOptions};
use crate::entries::{Entries, Rights};
use crate::error::Error;
use crate::runtime::calls::{self, CallState};
use crate::template::Authored;
use crate::tuple::ToTupleError;
use crate::value::{from_field, to_field};

#[derive(Clone, Debug)]
pub(super) struct KeyGroup {
    pub(super) entries: Entries,
    /// The kind of primitive and the name that the user chose, such as `lock/deploy`.
    name: Arc<str>,
    pub(super) seen: Arc<Hints>,
}

/// Hints that a handle and its clones have cached about their keys. The hints only affect
/// performance.
#[derive(Debug, Default)]
pub(super) struct Hints {
    /// All keys that the handle can hold are known to be written until this generation begins.
    pub(super) written_until: AtomicU64,
    /// Whether other clients write concurrently, in which case this client joins the wait queue.
    pub(super) is_contended: AtomicBool,
    /// The last version that the handle wrote.
    pub(super) written: AtomicU64,
}

impl KeyGroup {
    pub(super) fn new(entries: &Entries, kind: &str, name: &str) -> Self {
        Self::named(entries, &format!("{kind}/{name}"))
    }

    pub(super) fn named(entries: &Entries, name: &str) -> Self {
        Self {
            entries: entries.clone(),
            name: name.into(),
            seen: Arc::default(),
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

    /// Replaces a version by a lease on this value. Returns `None` if another client was faster.
    pub(super) async fn acquire(
        &self,
        free: KeyVersion,
        value: &Field,
    ) -> Result<Option<Lease>, Error> {
        self.check_writable(&free)?;
        let tuple = self.tuple(Some(value.clone()));
        Lease::acquire(&self.entries, free.id, free.hash, tuple).await
    }

    /// Returns the template that matches all keys of the group.
    pub(super) fn template(&self) -> Template {
        key::template(&self.name)
    }

    pub(super) fn with_timeout(&self, timeout: Timeout) -> Self {
        Self {
            entries: self.entries.with_timeout(timeout),
            ..self.clone()
        }
    }

    pub(super) fn through_outages(&self) -> Self {
        self.with_timeout(self.entries.through_outages().timeout)
    }

    /// Fails if this client may not write keys, before a combiner counts an attempt.
    pub(super) async fn check_write(&self) -> Result<(), Error> {
        let space = self.entries.name.keys();
        self.entries.check_write(&space, Rights::Both).await
    }

    /// Passes a value to the combiner of these keys, which writes the value. If no combiner runs,
    /// `combine` creates one.
    pub(super) async fn write_combined<V, R, F>(
        &self,
        queues: &Queues<V, R>,
        value: V,
        combine: impl FnOnce(Queue<V, R>) -> F,
    ) -> Result<R, Error>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let shared = &self.entries.shared;
        // After a fork, the queue may exist without its combiner.
        shared.check_process()?;
        let start = |work: CallState, queue| shared.spawn(work.scope(combine(queue))).map(drop);
        let time_out = |work| async move { shared.time_out(self.entries.timeout, &work).await };
        let written = calls::run(queues.write(
            self.id(0),
            self.entries.options.clone(),
            value,
            start,
            time_out,
        ))
        .await;
        written.map_err(|error| {
            if self.is_contended() {
                self.after_competing(error)
            } else {
                error
            }
        })
    }

    pub(super) async fn watch(&self) -> Result<Watch, Error> {
        let keys = self.entries.unrestricted(self.entries.name.keys());
        Watch::start(&keys, self.template(), WatchOptions::default()).await
    }

    pub(super) fn changes(&self) -> Changes {
        Changes {
            keys: self.clone(),
            watch: None,
        }
    }

    pub(super) fn encode(&self, value: &impl Serialize) -> Result<Field, Error> {
        let field = to_field(value, false).map_err(|reason| self.bad_value(reason))?;
        // A value that no tuple can hold is refused before each attempt copies it.
        let mut alone = Tuple(vec![field]);
        alone.check().map_err(ToTupleError::from)?;
        Ok(alone.0.remove(0))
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

    /// Fails if the replicas would refuse to replace this version. Unlike the replicas' refusal,
    /// this error names the key.
    pub(super) fn check_writable(&self, current: &KeyVersion) -> Result<(), Error> {
        let me = self.entries.shared.public_key();
        let attributes = current
            .content
            .as_ref()
            .and_then(|attributes| attributes.attributes.as_ref());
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

    /// Converts the timeout of a wait for other clients to [`Error::WaitedTooLong`].
    pub(super) fn after_waiting(&self, error: Error) -> Error {
        error.after_waiting_for(|| self.describe())
    }

    /// Converts the timeout of a write that lost to other clients to [`Error::Contended`].
    pub(super) fn after_competing(&self, error: Error) -> Error {
        match self.after_waiting(error) {
            Error::WaitedTooLong { name, after } => Error::Contended { name, after },
            other => other,
        }
    }

    /// Returns the name for error messages, such as `lock "deploy"`.
    pub(super) fn describe(&self) -> String {
        let (kind, name) = self.name.split_once('/').unwrap_or_default();
        let kind = match kind {
            "readers" => "lock",
            "appenders" => "log",
            other => other,
        };
        format!("{kind} {name:?}")
    }
}

/// Wakes an operation that waits for a change of some keys. The watch starts only if the operation
/// has to wait.
#[derive(Debug)]
pub(super) struct Changes {
    keys: KeyGroup,
    watch: Option<Watch>,
}

impl Changes {
    /// Waits until the caller should read the keys again. `is_relevant` gets the index of a key
    /// that changed, and whether the key has a value.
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
            let change = watch
                .next()
                .await
                .map_err(|error| self.keys.after_waiting(error));
            has_changed |= match change? {
                Observed::Event(change) => {
                    let has_value = matches!(key::parse(&change.tuple), Some((_, Some(_))));
                    is_relevant(change.id.seq().0, has_value)
                }
                Observed::Missed => true,
            };
        }
        self.keys.entries.note_wait();
        Ok(())
    }
}
