//! Clients, and the operations on tuples.

use std::path::PathBuf;
use std::time::Duration;

use bts_client::Streamed;
use bts_client::seal::Protection;
use bts_client::views;
use bts_client::{ClaimInfo, ClaimState, Config, Event, Query, Sealed, SpaceInfo, WatchOptions};
use bts_command::options::Lists;
use futures_util::TryStreamExt;
use futures_util::stream;
use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyDict;
use serde_json::json;
use std::io;

use crate::call::{Call, Runtime};
use crate::claim::Claim;
use crate::client::Client;
use crate::convert::{Condition, LeaseTtl, Seconds, Ttl, Value, fields, template, tuple};
use crate::keys::Keys;
use crate::options::Keywords;
use crate::records::{self, Removal};
use crate::tasks::Queue;
use crate::worker::{Settings, TupleWorker};

#[pyclass(frozen, module = "bts._native")]
pub(crate) struct Space {
    client: Client,
    plain: bts_client::Space,
    /// If present, the operations on tuples use this handle.
    sealed: Option<bts_client::Space<Sealed>>,
}

#[pyclass(frozen, module = "bts._native")]
pub(crate) struct SealingKey {
    client: Client,
    key: bts_client::seal::SealingKey,
}

/// Returns a call that runs `$body` with the client, and with the plain or the sealed space.
macro_rules! call {
    ($self:ident, |$client:ident, $space:ident| $body:expr) => {{
        let (runtime, $client) = ($self.client.runtime, $self.client.clone());
        match ($self.sealed.clone(), $self.plain.clone()) {
            (Some($space), _) => runtime.call(async move { Ok($body) }),
            (None, $space) => runtime.call(async move { Ok($body) }),
        }
    }};
}

/// Connects to the cluster. Without `waits`, the call returns a client without waiting for any
/// replica.
#[pyfunction]
pub(crate) fn connect(
    py: Python<'_>,
    runtime: Runtime,
    config: PathBuf,
    waits: bool,
) -> PyResult<Call> {
    crate::events::follow_logger(py)?;
    Ok(runtime.call(async move {
        let client = if waits {
            bts_client::Client::connect(Config::load(config)?).await?
        } else {
            bts_client::Client::start(Config::load(config)?)?
        };
        runtime.close_at_exit(&client);
        Ok(Client { runtime, client })
    }))
}

#[pymethods]
impl Client {
    fn space(
        &self,
        name: &str,
        timeout: Option<Seconds>,
        ttl: Option<Ttl>,
        readers: Option<Vec<String>>,
        takers: Option<Vec<String>>,
        size_limit: Option<u64>,
    ) -> PyResult<Space> {
        let mut plain = self
            .client
            .space(name)
            .map_err(|error| PyValueError::new_err(error.to_string()))?;
        if let Some(timeout) = timeout {
            plain = plain.with_timeout(timeout.0);
        }
        if let Some(ttl) = ttl {
            plain = plain.with_ttl(ttl.0);
        }
        if let Some(bytes) = size_limit {
            plain = plain.with_size_limit(bytes);
        }
        let plain = Lists { readers, takers }.apply(&plain, |names| self.keys_of(names))?;
        Ok(Space {
            client: self.clone(),
            plain,
            sealed: None,
        })
    }

    fn name(&self) -> String {
        self.name_of(self.client.public_key())
    }

    fn public_key_of(&self, client: String) -> PyResult<String> {
        Ok(self.keys_of(&[client])?[0].to_string())
    }

    fn spaces(&self) -> Call {
        let client = self.clone();
        self.runtime.call(async move {
            let row = |space: SpaceInfo| {
                let clients = space
                    .clients
                    .iter()
                    .map(|(key, bytes)| (client.name_of(*key), *bytes));
                records::SpaceInfo {
                    clients: clients.collect(),
                    name: space.name,
                    tuples: space.tuples,
                    keys: space.keys,
                    bytes: space.bytes,
                }
            };
            let spaces = client.client.spaces().await?;
            Ok(spaces.into_iter().map(row).collect::<Vec<_>>())
        })
    }

    fn close(&self) -> Call {
        let client = self.client.clone();
        self.runtime.call(async move {
            client.close().await;
            Ok(())
        })
    }
}

/// Adapts a binary Python file object to [`io::Read`].
struct Reader(Py<PyAny>);

impl io::Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = |py: Python<'_>| {
            Ok(self
                .0
                .call_method1(py, "read", (buffer.len(),))?
                .extract(py)?)
        };
        let bytes: PyResult<PyBackedBytes> = Python::attach(read);
        io::Write::write(&mut &mut *buffer, &bytes?)
    }
}

#[pymethods]
impl Space {
    fn out_all(&self, tuples: Vec<Vec<Value>>) -> Call {
        let tuples: Vec<_> = tuples.into_iter().map(tuple).collect();
        call!(self, |_client, space| drop(space.out_tuples(tuples).await?))
    }

    fn out_file(&self, fields: Vec<Value>, path: PathBuf) -> Call {
        call!(self, |_client, space| drop(
            space.out_file(tuple(fields), path).await?
        ))
    }

    fn out_stream(&self, fields: Vec<Value>, file: Py<PyAny>) -> Call {
        call!(self, |_client, space| drop(
            space.out_stream(tuple(fields), Reader(file)).await?
        ))
    }

    /// The call returns the fields of a match except the last, and a call for the stream of the
    /// last field.
    fn stream(&self, conditions: Vec<Condition>, takes: bool) -> Call {
        let last = conditions.len().saturating_sub(1);
        let query = template(conditions);
        call!(self, |client, space| {
            let found = if takes {
                space.take_stream(query, last, true).await?
            } else {
                space.read_stream(query, last, true).await?
            };
            let found = found.expect("the call has waited for a match");
            let fields: Vec<_> = found.tuple.0[..last].iter().cloned().map(Value).collect();
            let next = async |mut streamed: Streamed| {
                Ok(streamed.next().await?.map(|bytes| (bytes, streamed)))
            };
            let stream = client.runtime.stream(stream::try_unfold(found, next));
            (fields, client.runtime.call(async { Ok(stream) }))
        })
    }

    fn read(&self, conditions: Vec<Condition>, wait: bool) -> Call {
        let query = template(conditions).with_author();
        call!(self, |client, space| if wait {
            Some(client.found(space.rd(query).await?))
        } else {
            space.rdp(query).await?.map(|tuple| client.found(tuple))
        })
    }

    fn take(&self, conditions: Vec<Condition>, wait: bool) -> Call {
        let query = template(conditions).with_author();
        call!(self, |client, space| {
            // If Ctrl-C has arrived meanwhile, the delivery fails, and the client puts the tuple
            // back.
            let deliver = |taken| {
                let found = client.found(taken);
                Python::attach(|py| py.check_signals()).map(|()| found)
            };
            space
                .take_and_consume(query, wait, deliver)
                .await?
                .transpose()?
        })
        .holding_gil()
    }

    fn swap(&self, conditions: Vec<Condition>, function: Py<PyAny>, wait: bool) -> Call {
        let (query, names) = (template(conditions).with_author(), self.client.clone());
        let replace = move |old| {
            Python::attach(|py| {
                function
                    .call1(py, (names.found(old),))?
                    .extract(py)
                    .map(tuple)
            })
        };
        call!(self, |client, space| {
            let old = space.try_swap(query, wait, replace).await?;
            old.transpose()?.map(|tuple| client.found(tuple))
        })
    }

    /// The call returns the tuple and its claim.
    fn claim(&self, conditions: Vec<Condition>, ttl: LeaseTtl) -> Call {
        let query = template(conditions).with_author();
        call!(self, |client, space| {
            let claim = space.with_lease_ttl(ttl.0).claim(query).await?;
            let found = client.found(claim.tuple().clone());
            (found, Claim::new(client.runtime, claim))
        })
    }

    fn wait_none(&self, conditions: Vec<Condition>) -> Call {
        let query = template(conditions);
        call!(self, |_client, space| space.wait_none(query).await?)
    }

    fn worker(
        &self,
        conditions: Vec<Condition>,
        function: Py<PyAny>,
        settings: Settings,
    ) -> TupleWorker {
        let (client, query) = (&self.client, template(conditions));
        match &self.sealed {
            Some(sealed) => TupleWorker::new(client, sealed, query, function, settings),
            None => TupleWorker::new(client, &self.plain, query, function, settings),
        }
    }

    fn claims(&self, conditions: Vec<Condition>) -> Call {
        call!(self, |client, space| {
            let row = |ClaimInfo {
                           tuple,
                           holder,
                           state,
                           ..
                       }| {
                let (name, seconds) = (state.name(), |time: Duration| time.as_secs_f64());
                let (deliveries, age, due_in, reason) = match state {
                    ClaimState::Held { age, deliveries } => (Some(deliveries), age, None, None),
                    ClaimState::Delayed { due_in, deliveries } => {
                        (Some(deliveries), None, Some(due_in), None)
                    }
                    ClaimState::Dead { reason } => (None, None, None, Some(reason)),
                    _ => (None, None, None, None),
                };
                let (age, due_in) = (age.map(seconds), due_in.map(seconds));
                records::ClaimInfo {
                    tuple: fields(tuple),
                    state: name,
                    holder: client.name_of(holder),
                    deliveries,
                    age,
                    due_in,
                    reason,
                }
            };
            let all = space.claims(template(conditions)).await?;
            all.into_iter().map(row).collect::<Vec<_>>()
        })
    }

    fn break_claims(&self, conditions: Vec<Condition>) -> Call {
        let query = template(conditions);
        call!(self, |_client, space| Removal::from(
            space.break_claims(query).await?
        ))
    }

    fn retry_dead_letters(&self, conditions: Vec<Condition>) -> Call {
        let query = template(conditions);
        call!(self, |_client, space| Removal::from(
            space.retry_dead_letters(query).await?
        ))
    }

    fn discard_dead_letters(&self, conditions: Vec<Condition>) -> Call {
        let query = template(conditions);
        call!(self, |_client, space| Removal::from(
            space.discard_dead_letters(query).await?
        ))
    }

    fn remove_all(&self, conditions: Vec<Condition>) -> Call {
        let query = template(conditions);
        call!(self, |_client, space| Removal::from(
            space.remove_all(query).await?
        ))
    }

    fn take_up_to(&self, limit: usize, conditions: Vec<Condition>) -> Call {
        let query = template(conditions).with_author();
        call!(self, |client, space| {
            let taken = space.take_up_to(limit, query).await?.into_iter();
            taken.map(|tuple| client.found(tuple)).collect::<Vec<_>>()
        })
        .holding_gil()
    }

    fn count(&self, conditions: Vec<Condition>) -> Call {
        call!(self, |_client, space| space
            .count(template(conditions))
            .await?)
    }

    fn purge(&self, conditions: Vec<Condition>) -> Call {
        call!(self, |_client, space| space
            .purge(template(conditions))
            .await?)
    }

    fn rd_all(&self, conditions: Vec<Condition>) -> Call {
        let query = template(conditions).with_author();
        call!(self, |client, space| {
            let all = space.rd_all_stream(query);
            client
                .runtime
                .stream(all.map_ok(move |tuple| client.found(tuple)))
        })
    }

    /// Each item of the stream is a pair: whether the tuple was taken, and the tuple. The tuple is
    /// `None` if the watch has missed events.
    fn watch(&self, conditions: Vec<Condition>, existing: bool, taken: bool) -> Call {
        let (query, options) = (
            template(conditions).with_author(),
            WatchOptions::default().existing(existing).taken(taken),
        );
        call!(self, |client, space| {
            let events = space.watch_with(query, options).await?;
            client
                .runtime
                .stream(events.map_ok(move |event| match event {
                    Event::Written(found) => (false, Some(client.found(found))),
                    Event::Taken(found) => (true, Some(client.found(found))),
                    Event::Missed => (false, None),
                }))
        })
    }

    fn create_sealing_key(&self, layout: Vec<String>, members: Vec<String>) -> PyResult<Call> {
        let protection = |name: String| match name.as_str() {
            "open" => Ok(Protection::Open),
            "matchable" => Ok(Protection::Matchable),
            "secret" => Ok(Protection::Secret),
            _ => Err(PyValueError::new_err(format!(
                "a field of the layout must be \"open\", \"matchable\" or \"secret\", not {name:?}"
            ))),
        };
        let layout: Vec<_> = layout
            .into_iter()
            .map(protection)
            .collect::<PyResult<_>>()?;
        let (client, space, members) = (
            self.client.clone(),
            self.plain.clone(),
            self.client.keys_of(&members)?,
        );
        Ok(client.runtime.call(async move {
            let key = space.create_sealing_key(&layout, &members).await?;
            Ok(SealingKey { client, key })
        }))
    }

    fn load_sealing_key(&self, founder: String) -> PyResult<Call> {
        let (client, space, founder) = (
            self.client.clone(),
            self.plain.clone(),
            self.client.keys_of(&[founder])?[0],
        );
        Ok(client.runtime.call(async move {
            let key = space.load_sealing_key(founder).await?;
            Ok(SealingKey { client, key })
        }))
    }

    fn is_sealed(&self) -> Call {
        let space = self.plain.clone();
        self.client
            .runtime
            .call(async move { Ok(space.is_sealed().await?) })
    }

    fn sealed(&self, key: &SealingKey) -> Self {
        Self {
            client: self.client.clone(),
            plain: self.plain.clone(),
            sealed: Some(self.plain.sealed(&key.key)),
        }
    }

    fn without_timeout(&self) -> PyResult<Self> {
        Ok(Self {
            client: self.client.clone(),
            plain: self.unsealed()?.without_timeout(),
            sealed: None,
        })
    }

    fn keys(&self) -> PyResult<Keys> {
        Ok(Keys {
            client: self.client.clone(),
            runtime: self.client.runtime,
            space: self.unsealed()?.clone(),
        })
    }

    #[pyo3(signature = (name, **options))]
    fn queue(&self, name: &str, options: Option<&Bound<'_, PyDict>>) -> PyResult<Queue> {
        let queue = Queue {
            client: self.client.clone(),
            tasks: self.unsealed()?.tasks(name),
        };
        Ok(queue.with(Keywords(options))?)
    }

    /// The call returns a list of views as JSON.
    fn queues(&self) -> PyResult<Call> {
        let space = self.unsealed()?.clone();
        Ok(self.client.runtime.call(async move {
            let all: Vec<_> = space
                .queues()
                .await?
                .iter()
                .map(views::Queue::from)
                .collect();
            Ok(json!(all).to_string())
        }))
    }

    /// The call returns a list of views as JSON.
    fn workers(&self) -> PyResult<Call> {
        let space = self.unsealed()?.clone();
        Ok(self.client.runtime.call(async move {
            let all: Vec<_> = space
                .workers()
                .await?
                .iter()
                .map(views::Worker::from)
                .collect();
            Ok(json!(all).to_string())
        }))
    }
}

impl Space {
    /// Fails for a sealed space, whose user expects that nothing is written unencrypted.
    fn unsealed(&self) -> PyResult<&bts_client::Space> {
        match self.sealed {
            None => Ok(&self.plain),
            Some(_) => Err(PyTypeError::new_err(
                "a sealed space has only tuples: tasks, keys, logs and locks cannot be sealed",
            )),
        }
    }
}

#[pymethods]
impl SealingKey {
    fn replace(&self, add: Vec<String>, remove: Vec<String>) -> PyResult<Call> {
        let (key, add, remove) = (
            self.key.clone(),
            self.client.keys_of(&add)?,
            self.client.keys_of(&remove)?,
        );
        Ok(self
            .client
            .runtime
            .call(async move { Ok(key.replace(&add, &remove).await?) }))
    }

    fn members(&self) -> Call {
        let (key, client) = (self.key.clone(), self.client.clone());
        client.runtime.call(async move {
            let members = key.members().await?.into_iter();
            Ok(members
                .map(|member| client.name_of(member))
                .collect::<Vec<_>>())
        })
    }
}
