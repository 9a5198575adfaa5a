//! Turns the errors of the Rust client into the exceptions of `bts/errors.py`.

use bts_client::tasks::TaskError;
use bts_client::{ConfigError, ConnectError, Effect, Error};
use pyo3::prelude::*;

/// An error on its way to Python.
pub(crate) enum Failure {
    Raised(PyErr),
    Client {
        class: &'static str,
        message: String,
        may_take_effect: bool,
    },
}

impl Failure {
    pub(crate) fn new(class: &'static str, error: impl ToString, effect: Effect) -> Self {
        Self::Client {
            class,
            message: error.to_string(),
            may_take_effect: effect == Effect::Possible,
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let class = match error.reason() {
            Error::NoQuorum { .. } => "NoQuorumError",
            Error::Timeout { .. }
            | Error::WaitedTooLong { .. }
            | Error::Contended { .. }
            | Error::UploadStalled => "TimeoutError",
            Error::Refused { .. }
            | Error::Permanent { .. }
            | Error::WriteProtected { .. }
            | Error::Sealed { .. }
            | Error::Dropped { .. }
            | Error::Excluded => "RefusedError",
            Error::Malformed(_) | Error::NotATuple(_) | Error::BadValue { .. } => "MalformedError",
            Error::WrongType { .. } | Error::Unreadable { .. } => "UnreadableError",
            Error::SealingKey(_) => "SealingKeyError",
            Error::LeaseLost => "LeaseLostError",
            Error::ClosedDuringOperation(_) | Error::Closed => "ClosedError",
            Error::Forked(_) => "ForkedError",
            _ => "Error",
        };
        Self::new(class, &error, error.effect())
    }
}

impl From<TaskError> for Failure {
    fn from(error: TaskError) -> Self {
        let class = match error {
            TaskError::Space(error) => return error.into(),
            TaskError::Gone { .. } => "TaskGoneError",
            TaskError::Unfinished { .. } => "UnfinishedError",
            TaskError::NotSubmitter { .. } => "RefusedError",
            TaskError::Invalid { .. } => "MalformedError",
            _ => "Error",
        };
        Self::new(class, error, Effect::None)
    }
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        let class = match error {
            ConnectError::Refused(_) => "RefusedError",
            ConnectError::NoQuorum(_) => "NoQuorumError",
            ConnectError::Forked(_) => "ForkedError",
            _ => "Error",
        };
        Self::new(class, error, Effect::None)
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        Self::new("ConfigError", error, Effect::None)
    }
}

impl From<PyErr> for Failure {
    fn from(error: PyErr) -> Self {
        Self::Raised(error)
    }
}

impl From<Failure> for PyErr {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Raised(error) => error,
            Failure::Client {
                class,
                message,
                may_take_effect,
            } => Python::attach(|py| {
                let exception = py
                    .import("bts.errors")
                    .and_then(|it| it.call_method1(class, (message, may_take_effect)));
                exception.map_or_else(|error| error, Self::from_value)
            }),
        }
    }
}
