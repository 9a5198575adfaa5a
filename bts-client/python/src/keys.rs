//! Keys, and the counters, logs and locks that are built on them.

use std::sync::Mutex;

use bts_client::Error;
use bts_client::keys::{KeyEvent, KeyInfo, LockInfo};
use futures_util::TryStreamExt;
use futures_util::future::OptionFuture;
use pyo3::prelude::*;

use crate::call::{Call, Runtime};
use crate::client::Client;
use crate::convert::{LeaseTtl, Value, tuple};
use crate::mutex::lock;
use crate::records::{self, Removal};

/// The keys of one space. The first argument of most methods is the name of a key.
#[pyclass(frozen, module = "bts._native")]
pub(crate) struct Keys {
    pub(crate) client: Client,
    pub(crate) runtime: Runtime,
    pub(crate) space: bts_client::Space,
}

#[pyclass(frozen, module = "bts._native")]
pub(crate) struct Log {
    client: Client,
    log: bts_client::keys::Log,
}

#[pyclass(frozen, module = "bts._native")]
pub(crate) struct Lease {
    runtime: Runtime,
    #[pyo3(get)]
    token: Option<u64>,
    lease: Mutex<Option<bts_client::Lease>>,
}

#[pymethods]
impl Keys {
    fn names(&self, prefix: String) -> Call {
        let (space, client) = (self.space.clone(), self.client.clone());
        self.runtime.call(async move {
            let keys = space.keys(&prefix).await?.into_iter();
            let record = |key: KeyInfo| records::KeyInfo {
                name: key.name,
                version: key.version,
                author: key.author.map(|key| client.name_of(key)),
            };
            Ok(keys.map(record).collect::<Vec<_>>())
        })
    }

    fn locks(&self) -> Call {
        let (space, client) = (self.space.clone(), self.client.clone());
        self.runtime.call(async move {
            let locks = space.locks().await?.into_iter();
            let record = |lock: LockInfo| records::LockInfo {
                name: lock.name,
                kind: lock.kind.name(),
                holder: client.name_of(lock.holder),
            };
            Ok(locks.map(record).collect::<Vec<_>>())
        })
    }

    fn get(&self, name: &str) -> Call {
        let (key, client) = (self.space.key(name), self.client.clone());
        self.runtime.call(async move {
            let found = key.get_with_author().await?;
            let author = found.value.as_ref().and_then(|authored| authored.author);
            Ok(client.authored(
                (
                    found.value.map(|authored| Value(authored.value)),
                    found.version,
                ),
                author,
            ))
        })
    }

    fn set(&self, name: &str, value: Value) -> Call {
        let key = self.space.key(name);
        self.runtime
            .call(async move { Ok(key.set(value.0).await?) })
    }

    fn compare_and_set(&self, name: &str, version: u64, value: Value) -> Call {
        let key = self.space.key(name);
        self.runtime
            .call(async move { Ok(key.compare_and_set(version, value.0).await?.is_some()) })
    }

    fn once(&self, name: &str, value: Value) -> Call {
        let key = self.space.key(name);
        self.runtime
            .call(async move { Ok(Value(key.once(value.0).await?)) })
    }

    fn set_if_absent(&self, name: &str, value: Value) -> Call {
        let key = self.space.key(name);
        self.runtime
            .call(async move { Ok(Value(key.set_if_absent(value.0).await?)) })
    }

    fn delete_all(&self, prefix: String) -> Call {
        let space = self.space.clone();
        self.runtime
            .call(async move { Ok(Removal::from(space.delete_keys(&prefix).await?)) })
    }

    fn delete(&self, name: &str) -> Call {
        let key = self.space.key(name);
        self.runtime.call(async move { Ok(key.delete().await?) })
    }

    fn watch(&self, name: &str) -> Call {
        let (key, runtime) = (self.space.key(name), self.runtime);
        runtime.call(async move {
            Ok(runtime.stream(
                key.watch()
                    .await?
                    .map_ok(|versioned| (versioned.value.map(Value), versioned.version)),
            ))
        })
    }

    fn watch_prefix(&self, prefix: String) -> Call {
        let (space, client) = (self.space.clone(), self.client.clone());
        let runtime = self.runtime;
        runtime.call(async move {
            let events = space.watch_keys(&prefix).await?;
            Ok(runtime.stream(events.map_ok(move |event| match event {
                KeyEvent::Set {
                    name,
                    value,
                    version,
                    author,
                    ..
                } => records::KeyEvent {
                    kind: "set",
                    name,
                    value: Some(Value(value)),
                    version: Some(version),
                    author: author.map(|key| client.name_of(key)),
                },
                KeyEvent::Deleted { name, .. } => records::KeyEvent {
                    kind: "deleted",
                    name,
                    ..Default::default()
                },
                KeyEvent::Synced => records::KeyEvent {
                    kind: "synced",
                    ..Default::default()
                },
                _ => unreachable!("the library of this release has no other events"),
            })))
        })
    }

    fn add(&self, name: &str, amount: i64) -> Call {
        let counter = self.space.counter(name);
        self.runtime
            .call(async move { Ok(counter.add(amount).await?) })
    }

    fn log(&self, name: &str) -> Log {
        Log {
            client: self.client.clone(),
            log: self.space.log(name),
        }
    }

    fn barrier(&self, name: &str, parties: u32) -> Call {
        let barrier = self.space.barrier(name, parties);
        self.runtime.call(async move { Ok(barrier.wait().await?) })
    }

    fn leader(&self, name: &str) -> Call {
        let election = self.space.election(name);
        self.runtime
            .call(async move { Ok(election.leader().await?.map(Value)) })
    }

    /// Each item of the stream is a list with the value of the leader, or an empty list.
    fn watch_leader(&self, name: &str) -> Call {
        let (election, runtime) = (self.space.election(name), self.runtime);
        runtime.call(async move {
            let leaders = election.watch().await?;
            let lists = leaders.map_ok(|leader| leader.into_iter().map(Value).collect::<Vec<_>>());
            Ok(runtime.stream(lists))
        })
    }

    fn lock(&self, name: &str, shared: bool, ttl: LeaseTtl) -> Call {
        let lock = self.space.with_lease_ttl(ttl.0).rw_lock(name);
        self.lease(async move {
            if shared {
                lock.read().await
            } else {
                lock.write().await
            }
        })
    }

    fn try_lock(&self, name: &str, shared: bool, ttl: LeaseTtl) -> Call {
        let lock = self.space.with_lease_ttl(ttl.0).rw_lock(name);
        self.lease_if_free(async move {
            if shared {
                lock.try_read().await
            } else {
                lock.try_write().await
            }
        })
    }

    fn try_semaphore(&self, name: &str, permits: u32, ttl: LeaseTtl) -> Call {
        let semaphore = self.space.with_lease_ttl(ttl.0).semaphore(name, permits);
        self.lease_if_free(async move { semaphore.try_acquire().await })
    }

    fn semaphore(&self, name: &str, permits: u32, ttl: LeaseTtl) -> Call {
        let semaphore = self.space.with_lease_ttl(ttl.0).semaphore(name, permits);
        self.lease(async move { semaphore.acquire().await })
    }

    fn campaign(&self, name: &str, value: Value, ttl: LeaseTtl) -> Call {
        let election = self.space.with_lease_ttl(ttl.0).election(name);
        self.lease(async move { election.campaign(value.0).await })
    }

    fn hold_key(&self, name: &str, value: Value, ttl: LeaseTtl) -> Call {
        let key = self.space.with_lease_ttl(ttl.0).key(name);
        self.lease(async move { key.hold(value.0).await })
    }

    fn hold_tuple(&self, values: Vec<Value>, ttl: LeaseTtl) -> Call {
        let space = self.space.with_lease_ttl(ttl.0);
        self.lease(async move { space.hold(tuple(values)).await })
    }
}

impl Keys {
    fn lease(
        &self,
        acquire: impl Future<Output = Result<bts_client::Lease, Error>> + Send + 'static,
    ) -> Call {
        self.lease_if_free(async { acquire.await.map(Some) })
    }

    fn lease_if_free(
        &self,
        acquire: impl Future<Output = Result<Option<bts_client::Lease>, Error>> + Send + 'static,
    ) -> Call {
        let runtime = self.runtime;
        runtime.call(async move {
            Ok(acquire.await?.map(|lease| Lease {
                runtime,
                token: lease.token(),
                lease: Some(lease).into(),
            }))
        })
    }
}

#[pymethods]
impl Log {
    fn append(&self, value: Value) -> Call {
        let log = self.log.clone();
        (self.client.runtime).call(async move { Ok(log.append(value.0).await?) })
    }

    fn next_index(&self) -> Call {
        let log = self.log.clone();
        (self.client.runtime).call(async move { Ok(log.next_index().await?) })
    }

    fn read(&self, start: u64, follow: bool) -> Call {
        let (log, client) = (self.log.clone(), self.client.clone());
        client.runtime.call(async move {
            let (runtime, values) = (client.runtime, log.read_with_authors(start, follow));
            Ok(runtime.stream(values.map_ok(move |(index, authored)| {
                client.authored((index, Value(authored.value)), authored.author)
            })))
        })
    }
}

#[pymethods]
impl Lease {
    fn is_held(&self) -> bool {
        lock(&self.lease)
            .as_ref()
            .is_some_and(bts_client::Lease::is_held)
    }

    fn lost(&self) -> Call {
        let lost = lock(&self.lease).as_ref().map(bts_client::Lease::lost);
        self.runtime
            .call(async move { Ok(OptionFuture::from(lost).await.is_some()) })
    }

    fn release(&self) -> Call {
        let lease = lock(&self.lease).take();
        self.runtime.call(async move {
            match lease {
                Some(lease) => Ok(lease.release().await?),
                None => Ok(()),
            }
        })
    }
}
