//! The exit codes, and the errors that lead to them.

use std::fmt::Display;
use std::path::Path;
use std::process::ExitCode;

use bts_bench::BenchError;
use bts_client::admin::AdminError;
use bts_client::seal::SealingKeyError;
use bts_client::{ConfigError, ConnectError, Error};
use bts_cluster::ClusterError;
use bts_core::reconfiguration::InvalidChange;

/// An exit code. `bts --help` explains them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    Done,
    NotFound,
    Usage,
    Timeout,
    Refused,
    NoQuorum,
    Failed,
    Interrupted,
    /// The exit code of a program that `bts` has run.
    Program(u8),
}

impl Exit {
    pub(crate) fn found(is_found: bool) -> Self {
        if is_found { Self::Done } else { Self::NotFound }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(match exit {
            Exit::Done => 0,
            Exit::NotFound => 1,
            Exit::Usage => 2,
            Exit::Timeout => 3,
            Exit::Refused => 4,
            Exit::NoQuorum => 5,
            Exit::Failed => 6,
            Exit::Interrupted => 130,
            Exit::Program(code) => code,
        })
    }
}

/// An error message, and the exit code for it.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    pub(crate) message: String,
}

impl Failure {
    pub(crate) fn new(exit: Exit, message: impl Display) -> Self {
        Self {
            exit,
            message: message.to_string(),
        }
    }

    /// Returns the failure to `verb` a file that the user has named.
    pub(crate) fn cannot(verb: &str, path: &Path, why: impl Display) -> Self {
        let path = path.display();
        Self::new(Exit::Usage, format!("cannot {verb} {path}: {why}"))
    }

    pub(crate) fn of_config(error: ConfigError) -> Self {
        let help = "name the settings of a client with --config or BTS_CONFIG; `bts-certs` makes them with its certificate\n\
                    to try BTS, run `bts up` in this directory, in another terminal";
        Self::new(Exit::Usage, format!("{error}\n{help}"))
    }
}

impl From<BenchError> for Failure {
    fn from(error: BenchError) -> Self {
        match error {
            BenchError::Config(error) => Self::of_config(error),
            BenchError::Connect(error) => error.into(),
            BenchError::Operation(error) => error.into(),
            BenchError::Task(error) => error.into(),
            BenchError::Measurement { name, cause } => {
                let Self { exit, message } = (*cause).into();
                Self::new(exit, format!("{name}: {message}"))
            }
            BenchError::Usage(_) => Self::new(Exit::Usage, error),
            BenchError::Cluster(error) => error.into(),
            BenchError::Interrupted => Self::new(Exit::Interrupted, error),
            BenchError::Failed(_) => Self::new(Exit::Failed, error),
        }
    }
}

impl From<ClusterError> for Failure {
    fn from(error: ClusterError) -> Self {
        match error {
            ClusterError::Unreachable(_) => Self::new(Exit::NoQuorum, error),
            _ => Self::new(Exit::Failed, error),
        }
    }
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        let exit = match error {
            ConnectError::Refused(_) => Exit::Refused,
            ConnectError::NoQuorum(_) => Exit::NoQuorum,
            _ => Exit::Failed,
        };
        Self::new(exit, error)
    }
}

impl From<AdminError> for Failure {
    fn from(error: AdminError) -> Self {
        let exit = match error {
            AdminError::Invalid(InvalidChange::NotAnOperator(_)) | AdminError::Superseded(_) => {
                Exit::Refused
            }
            AdminError::Invalid(_) | AdminError::File(_) => Exit::Usage,
            AdminError::NoQuorum(_) | AdminError::NotStarted(_) => Exit::NoQuorum,
            AdminError::Incomplete(_) | AdminError::NoBackup(_) => Exit::Timeout,
            _ => Exit::Failed,
        };
        Self::new(exit, error)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let exit = match error.reason() {
            Error::NoQuorum { .. } => Exit::NoQuorum,
            Error::Timeout { .. } | Error::Contended { .. } | Error::WaitedTooLong { .. } => {
                Exit::Timeout
            }
            Error::SealingKey(
                SealingKeyError::InvalidMember(_) | SealingKeyError::UnknownMember(_),
            ) => Exit::Usage,
            Error::Refused { .. }
            | Error::SealingKey(_)
            | Error::Dropped { .. }
            | Error::Excluded
            | Error::Permanent { .. }
            | Error::WriteProtected { .. } => Exit::Refused,
            Error::Sealed { .. } => {
                let help = "pass --sealed FOUNDER, or --raw to bypass the encryption";
                return Self::new(Exit::Usage, format!("{error}\n{help}"));
            }
            Error::Unreadable { .. } => {
                return Self::new(
                    Exit::Failed,
                    format!(
                        "{error}\n`bts purge` removes damaged tuples, and --size-limit raises the limit"
                    ),
                );
            }
            Error::Malformed(_) | Error::NotATuple(_) | Error::BadValue { .. } => Exit::Usage,
            _ => Exit::Failed,
        };
        Self::new(exit, error)
    }
}

/// Returns the error of a command that had already written this many items.
pub(crate) fn after_writes(written: usize, error: Error) -> Error {
    match written {
        0 => error,
        _ => error.after_write(),
    }
}
