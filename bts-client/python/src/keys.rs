//! Keys, and the counters, logs and locks that are built on them.

use std::sync::Mutex;

use bts_client::{Error, Field};
use futures_util::TryStreamExt;
use pyo3::prelude::*;

use crate::call::{Call, Runtime, lock};
use crate::convert::{LeaseTtl, Value, tuple};

/// The keys of one space. The first argument of most methods is the name of a key.
#[pyclass(frozen, module = "bts._native")]
pub(crate) struct Keys {
    pub(crate) runtime: Runtime,
    pub(crate) space: bts_client::Space,
}

#[pyclass(frozen, module = "bts._native")]
pub(crate) struct Log {
    runtime: Runtime,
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
    fn get(&self, name: &str) -> Call {
        let key = self.space.key(name);
        self.runtime.call(async move {
            let found = key.get().await?;
            Ok((found.value.map(Value), found.version))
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
            .call(async move { Ok(key.compare_and_set(version, value.0).await?) })
    }

    fn once(&self, name: &str, value: Value) -> Call {
        let key = self.space.key(name);
        self.runtime
            .call(async move { Ok(Value(key.once(value.0).await?)) })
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
                    .map_ok(|it| (it.value.map(Value), it.version)),
            ))
        })
    }

    fn add(&self, name: &str, amount: i64) -> Call {
        let counter = self.space.counter(name);
        self.runtime
            .call(async move { Ok(counter.add(amount).await?) })
    }

    fn log(&self, name: &str) -> Log {
        Log {
            runtime: self.runtime,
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
        let runtime = self.runtime;
        runtime.call(async move {
            let lease = acquire.await?;
            Ok(Lease {
                runtime,
                token: lease.token(),
                lease: Some(lease).into(),
            })
        })
    }
}

#[pymethods]
impl Log {
    fn append(&self, value: Value) -> Call {
        let log = self.log.clone();
        self.runtime
            .call(async move { Ok(log.append(value.0).await?) })
    }

    fn read(&self, start: u64, follow: bool) -> Call {
        let (log, runtime) = (self.log.clone(), self.runtime);
        runtime.call(async move {
            let values = if follow {
                log.follow(start)
            } else {
                log.read_from(start)
            };
            Ok(runtime.stream(values.map_ok(|(index, value): (u64, Field)| (index, Value(value)))))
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
