//! Task queues. Heartbeats run on the runtime's thread, so they continue while a task holds the GIL.

use std::sync::{Arc, Mutex};

use bts_client::Field;
use bts_client::tasks::{self, Order, Priority, Push, TaskState, Tasks};
use pyo3::exceptions::{PyRuntimeError, PyValueError};
use pyo3::prelude::*;

use crate::call::{Call, Runtime, lock};
use crate::convert::Value;

#[pyclass(frozen, module = "bts._native")]
pub(crate) struct Queue {
    runtime: Runtime,
    tasks: Tasks<Field, Field>,
}

#[pyclass(frozen, module = "bts._native")]
pub(crate) struct Claim {
    runtime: Runtime,
    claim: Mutex<Option<tasks::Claim<Field, Field>>>,
}

#[pyclass(frozen, module = "bts._native")]
pub(crate) struct Results {
    runtime: Runtime,
    results: Arc<tokio::sync::Mutex<Option<tasks::Results<Field, Field>>>>,
}

impl Queue {
    pub(crate) fn new(runtime: Runtime, tasks: Tasks<Field, Field>, order: &str) -> PyResult<Self> {
        let tasks = tasks.order(match order {
            "any" => Order::Any,
            "priority" => Order::Priority,
            "oldest" => Order::Oldest,
            _ => {
                return Err(PyValueError::new_err(format!(
                    "the order is \"any\", \"priority\" or \"oldest\", not {order:?}"
                )));
            }
        });
        Ok(Self { runtime, tasks })
    }
}

#[pymethods]
impl Queue {
    fn push_all(&self, values: Vec<Value>, priority: &str, after: Vec<String>) -> PyResult<Call> {
        let options = Push::default().after(after).priority(match priority {
            "low" => Priority::Low,
            "normal" => Priority::Normal,
            "high" => Priority::High,
            _ => {
                return Err(PyValueError::new_err(format!(
                    "the priority is \"low\", \"normal\" or \"high\", not {priority:?}"
                )));
            }
        });
        let (tasks, values): (_, Vec<_>) = (
            self.tasks.clone(),
            values.into_iter().map(|it| it.0).collect(),
        );
        Ok(self
            .runtime
            .call(async move { Ok(tasks.push_all_with(values, options).await?) }))
    }

    /// Claims a task. The call returns the id, the task and the claim, or `None` if the queue is closed and all tasks are done.
    fn claim(&self) -> Call {
        let (tasks, runtime) = (self.tasks.clone(), self.runtime);
        runtime.call(async move {
            let claim = tokio::select! {
                biased;
                claim = tasks.claim() => claim?,
                done = tasks.wait_until_done() => return Ok(done.map(|()| None)?),
            };
            let (id, task) = (claim.id().to_owned(), Value(claim.task().clone()));
            Ok(Some((
                id,
                task,
                Claim {
                    runtime,
                    claim: Some(claim).into(),
                },
            )))
        })
    }

    fn results(&self) -> Call {
        let (tasks, runtime) = (self.tasks.clone(), self.runtime);
        runtime.call(async move {
            Ok(Results {
                runtime,
                results: Arc::new(Some(tasks.results()).into()),
            })
        })
    }

    fn list(&self) -> Call {
        let tasks = self.tasks.clone();
        let show = |it: tasks::TaskInfo| {
            let state = match it.state {
                TaskState::Blocked { .. } => "blocked",
                TaskState::Waiting => "waiting",
                TaskState::Running { .. } => "running",
                TaskState::Finished => "finished",
                TaskState::Failed => "failed",
            };
            (it.id, Value(it.task), state, it.errors)
        };
        self.runtime.call(async move {
            Ok(tasks
                .list()
                .await?
                .into_iter()
                .map(show)
                .collect::<Vec<_>>())
        })
    }

    fn retry(&self, ids: Vec<String>) -> Call {
        let tasks = self.tasks.clone();
        self.runtime
            .call(async move { Ok(tasks.retry(&ids).await?) })
    }

    fn cancel(&self, id: String) -> Call {
        let tasks = self.tasks.clone();
        self.runtime
            .call(async move { Ok(tasks.cancel(&id).await?) })
    }

    fn close(&self) -> Call {
        let tasks = self.tasks.clone();
        self.runtime.call(async move { Ok(tasks.close().await?) })
    }

    fn clear(&self) -> Call {
        let tasks = self.tasks.clone();
        self.runtime.call(async move { Ok(tasks.clear().await?) })
    }
}

#[pymethods]
impl Claim {
    fn deliver(&self, result: Value) -> PyResult<Call> {
        let claim = self.end()?;
        Ok(self
            .runtime
            .call(async move { Ok(claim.deliver(&result.0).await?) }))
    }

    fn fail(&self, error: String) -> PyResult<Call> {
        let claim = self.end()?;
        Ok(self
            .runtime
            .call(async move { Ok(claim.fail(&error).await?) }))
    }

    fn abandon(&self) {
        lock(&self.claim).take();
    }
}

impl Claim {
    fn end(&self) -> PyResult<tasks::Claim<Field, Field>> {
        let claim = lock(&self.claim).take();
        claim.ok_or_else(|| PyRuntimeError::new_err("this claim has ended: claim another task"))
    }
}

#[pymethods]
impl Results {
    /// Reads the next result. The call returns the id, the task, its result and its errors, or `None` at the end.
    fn next(&self) -> Call {
        let results = self.results.clone();
        self.runtime.call(async move {
            let finished = match results.lock().await.as_mut() {
                Some(results) => results.next().await.transpose()?,
                None => None,
            };
            Ok(finished.map(|it| match it.result {
                Ok(result) => (it.id, Value(it.task), Some(Value(result)), Vec::new()),
                Err(failed) => (it.id, Value(it.task), None, failed.errors),
            }))
        })
    }

    fn close(&self, confirm: bool) -> Call {
        let results = self.results.clone();
        self.runtime.call(async move {
            let results = results.lock().await.take();
            match results {
                Some(results) if confirm => Ok(results.finish().await?),
                Some(results) => Ok(results.abandon().await?),
                None => Ok(()),
            }
        })
    }
}
