//! Turns the errors of the Rust client into the exceptions of `bts/errors.py`.

use bts_client::{Effect, Error, ErrorKind};
use pyo3::prelude::*;

/// An error that will be raised as a Python exception.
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
        let class = match error.kind() {
            ErrorKind::Config => "ConfigError",
            ErrorKind::Invalid => "MalformedError",
            ErrorKind::Refused => "RefusedError",
            ErrorKind::NoQuorum => "NoQuorumError",
            ErrorKind::Timeout => "TimeoutError",
            ErrorKind::Unreadable => "UnreadableError",
            ErrorKind::LeaseLost => "LeaseLostError",
            ErrorKind::DeadLetter => "DeadLetterError",
            ErrorKind::Closed => "ClosedError",
            ErrorKind::Forked => "ForkedError",
            ErrorKind::TaskFailed => "TaskError",
            ErrorKind::TaskGone => "TaskGoneError",
            ErrorKind::Unfinished => "UnfinishedError",
            _ => "Error",
        };
        let message = match &error {
            Error::JobConflict(conflict) => {
                conflict.explain("resume=True", "keep_done=True", "remove_job()")
            }
            _ => error.to_string(),
        };
        Self::new(class, message, error.effect())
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
                    .and_then(|module| module.call_method1(class, (message, may_take_effect)));
                exception.map_or_else(|error| error, Self::from_value)
            }),
        }
    }
}
