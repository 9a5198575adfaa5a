//! The exit codes, and the errors that lead to them.

use std::fmt::Display;
use std::path::Path;
use std::process::ExitCode;

use bts_bench::BenchError;
use bts_client::admin::AdminError;
use bts_client::{Error, ErrorKind};
use bts_cluster::ClusterError;

/// An exit code. `bts help exit-codes` explains the codes.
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
    /// The reader of stdout closed the pipe before all results had arrived.
    ClosedPipe,
    /// The exit code of a program that `bts` has run.
    Program(u8),
}

impl From<ErrorKind> for Exit {
    fn from(kind: ErrorKind) -> Self {
        match kind {
            ErrorKind::TaskFailed | ErrorKind::DeadLetter => Self::NotFound,
            ErrorKind::Config | ErrorKind::Invalid | ErrorKind::TaskGone => Self::Usage,
            ErrorKind::Timeout | ErrorKind::Unfinished => Self::Timeout,
            ErrorKind::Refused => Self::Refused,
            ErrorKind::NoQuorum => Self::NoQuorum,
            _ => Self::Failed,
        }
    }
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
            Exit::ClosedPipe => 141,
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

    pub(crate) fn interrupted() -> Self {
        Self::new(Exit::Interrupted, "interrupted")
    }

    /// Returns the failure to `verb` a file that the user has named.
    pub(crate) fn cannot(verb: &str, path: &Path, why: impl Display) -> Self {
        let path = path.display();
        Self::new(Exit::Usage, format!("cannot {verb} {path}: {why}"))
    }
}

impl From<BenchError> for Failure {
    fn from(error: BenchError) -> Self {
        match error {
            BenchError::Operation(error) => error.into(),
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

impl From<AdminError> for Failure {
    fn from(error: AdminError) -> Self {
        Self::new(error.kind().into(), error)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let help = match error.reason() {
            Error::Config(_) => {
                "\njoin a cluster with `bts cluster join`, or name the settings of a client with --config or BTS_CONFIG\n\
                 to try BTS, run `bts up` in this directory, in another terminal"
            }
            Error::DeadLetter { .. } => {
                "\n`bts claims ls` lists all dead letters, and `bts claims retry` runs them again"
            }
            Error::Sealed { .. } => "\npass --sealed FOUNDER, or --raw to bypass the encryption",
            Error::Unreadable { .. } => {
                "\n`bts purge` removes damaged tuples, and --size-limit raises the limit"
            }
            _ => "",
        };
        let exit = match error.reason() {
            Error::File { .. } => Exit::Usage,
            _ => error.kind().into(),
        };
        Self::new(exit, format!("{error}{help}"))
    }
}

/// Returns `error`, marked as a partial write if the command had already written items.
pub(crate) fn after_writes(written: usize, error: Error) -> Error {
    match written {
        0 => error,
        _ => error.after_write(),
    }
}
