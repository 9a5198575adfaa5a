//! Fills the options that Python shares with the command from the keywords of a call. `aio.py`
//! checks the minimum of each number first.

use std::path::PathBuf;

use bts_client::tasks::Files;
use bts_command::options::{self, Limits, Needs, Retention, Schedule, Signers, Working};
use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::convert::{ClaimTtl, Seconds};

/// The keywords of a call. A missing keyword counts as `None`. Reading a keyword removes it.
pub(crate) struct Keywords<'a, 'py>(pub(crate) Option<&'a Bound<'py, PyDict>>);

impl<'py> Keywords<'_, 'py> {
    pub(crate) fn limits(&self) -> PyResult<Limits> {
        Ok(Limits {
            attempts: self.get("attempts")?,
            backoff: self.seconds("backoff", options::SecondsOrZero)?,
            time_limit: self.seconds("time_limit", options::Seconds)?,
        })
    }

    pub(crate) fn retention(&self) -> PyResult<Retention> {
        Ok(Retention {
            keep_results: self.seconds("keep_results", options::SecondsOrZero)?,
        })
    }

    pub(crate) fn needs(&self) -> PyResult<Needs> {
        Ok(Needs {
            cores: self.get("cores")?,
            memory: self.get("memory")?,
        })
    }

    pub(crate) fn signers(&self) -> PyResult<Signers> {
        Ok(Signers {
            workers: self.get("workers")?,
            readers: self.get("readers")?,
            attesters: self.get("attesters")?,
            agree: self.get("agree")?,
            deadline: self.seconds("deadline", options::Seconds)?,
        })
    }

    /// The caller adds the dependencies, which are handles.
    pub(crate) fn schedule(&self) -> PyResult<Schedule> {
        let priority: String = self.get("priority")?.unwrap_or_default();
        let unknown = |_| {
            PyValueError::new_err(format!(
                "the priority must be \"low\", \"normal\" or \"high\", not {priority:?}"
            ))
        };
        Ok(Schedule {
            id: self.get("id")?,
            delay: self.seconds("delay", options::SecondsOrZero)?,
            priority: serde_json::from_value(priority.as_str().into()).map_err(unknown)?,
            after: Vec::new(),
        })
    }

    pub(crate) fn working(&self) -> PyResult<Working> {
        Ok(Working {
            slots: self.get("slots")?,
            memory: self.get("memory")?,
            files_from_anybody: self.is_set("files_from_anybody")?,
            until_empty: self.is_set("until_empty")?,
            idle_timeout: self.seconds("idle_timeout", options::Seconds)?,
            grace: self.seconds("grace", options::SecondsOrZero)?,
            results_max: self.get("results_max")?,
            claim_ttl: self.get::<ClaimTtl>("claim_ttl")?.map(|ttl| ttl.0),
        })
    }

    pub(crate) fn files(&self) -> PyResult<Files> {
        let directory = self.get::<PathBuf>("directory")?.into_iter();
        let results = self.get::<PathBuf>("results")?.into_iter();
        let mut files = results.fold(
            directory.fold(Files::default(), Files::within),
            Files::results,
        );
        if self.is_set("overwrite")? {
            files = files.overwriting();
        }
        self.with_names(
            files,
            [
                |files, name| files.sending(&name),
                |files, name| files.returning(&name),
                |files, name| files.returning_optional(&name),
            ],
        )
    }

    /// Adds the names in `files`, `returns` and `returns_optional`, each with its own function.
    pub(crate) fn with_names<T>(&self, mut to: T, add: [fn(T, String) -> T; 3]) -> PyResult<T> {
        for (keyword, add) in ["files", "returns", "returns_optional"]
            .into_iter()
            .zip(add)
        {
            let names: Vec<String> = self.get(keyword)?.unwrap_or_default();
            to = names.into_iter().fold(to, add);
        }
        Ok(to)
    }

    pub(crate) fn is_set(&self, name: &str) -> PyResult<bool> {
        Ok(self.get(name)?.unwrap_or(false))
    }

    pub(crate) fn get<T: FromPyObjectOwned<'py>>(&self, name: &str) -> PyResult<Option<T>> {
        let value = self.0.map(|all| all.get_item(name)).transpose()?.flatten();
        if let Some(all) = self.0.filter(|_| value.is_some()) {
            all.del_item(name)?;
        }
        let Some(value) = value.filter(|value| !value.is_none()) else {
            return Ok(None);
        };
        value.extract::<T>().map(Some).map_err(|error| {
            let (error, py): (PyErr, _) = (error.into(), value.py());
            if error.is_instance_of::<PyTypeError>(py) {
                return PyTypeError::new_err(format!("argument '{name}': {}", error.value(py)));
            }
            error
        })
    }

    /// Fails if a keyword was not read, because its setting would have no effect.
    pub(crate) fn finish(self) -> PyResult<()> {
        match self.0.filter(|rest| !rest.is_empty()) {
            Some(rest) => Err(PyTypeError::new_err(format!(
                "unknown keywords: {}",
                rest.keys()
            ))),
            None => Ok(()),
        }
    }

    fn seconds<T>(&self, name: &str, wrap: fn(std::time::Duration) -> T) -> PyResult<Option<T>> {
        Ok(self.get::<Seconds>(name)?.map(|seconds| wrap(seconds.0)))
    }
}
