//! The module `bts._native`: the Rust client, with each operation as a [`call::Call`] that Python
//! can wait for or cancel. The public interface is written in Python, in `bts/`.

mod call;
mod capture;
mod child;
mod claim;
mod client;
mod convert;
mod errors;
mod events;
mod feed;
mod keys;
mod map;
mod mutex;
mod options;
mod outcome;
mod pool;
mod records;
mod set;
mod space;
mod tasks;
mod worker;

use std::ffi::OsString;
use std::process::ExitCode;

use bts_command::diagnostics;
use pyo3::prelude::*;

#[pymodule]
mod _native {
    #[pymodule_export]
    use super::{
        call::{Call, Runtime, Stream, Wakeups},
        child::{
            Guard, pack_borrow, pack_declined, pack_failure, pack_log, pack_outdated, pack_report,
            pack_result, unpack_request,
        },
        claim::Claim,
        client::Client,
        command,
        convert::Prefix,
        default_settings, escape,
        feed::{Feed, Part},
        flush_diagnostics,
        keys::{Keys, Lease, Log},
        map::Map,
        pool::{ReapRequest, SpawnRequest, Worker},
        print_diagnostic, processors,
        set::TaskSet,
        space::{SealingKey, Space, connect},
        start_diagnostics,
        tasks::{Handle, Queue, verify},
        worker::{Delivery, TupleWorker},
    };
}

/// Runs the command `bts`, and returns its exit code. The command starts further processes with
/// `python SCRIPT`, because `python -m` would import modules from the working directory.
#[pyfunction]
fn command(py: Python<'_>, python: OsString, script: OsString, arguments: Vec<OsString>) -> u8 {
    bts_command::set_command(vec![python, script]);
    // `_bts_command.py` runs this command.
    let worker = bts_command::ExternalCommand {
        name: "worker",
        about: "Run the calls of Python's bts.Executor and of joblib",
    };
    let exit = py.detach(|| bts_command::main(arguments, &[worker]));
    // An `ExitCode` does not reveal its number.
    (0..=u8::MAX)
        .find(|code| ExitCode::from(*code) == exit)
        .unwrap_or(1)
}

/// Makes [`print_diagnostic`] and the events of `RUST_LOG` non-blocking.
#[pyfunction]
fn start_diagnostics() {
    diagnostics::start();
}

/// Queues output for the descriptor 1 or 2. Drops it if the reader is too slow.
#[pyfunction]
fn print_diagnostic(descriptor: i32, bytes: &[u8]) {
    let stream = match descriptor {
        1 => diagnostics::Stream::Stdout,
        _ => diagnostics::Stream::Stderr,
    };
    diagnostics::print(stream, bytes.into());
}

/// Waits a few seconds at most until the queued output is written.
#[pyfunction]
fn flush_diagnostics(py: Python<'_>) {
    py.detach(diagnostics::flush);
}

/// Return another client's text without characters that could manipulate a terminal. Line feeds and
/// tabs stay, and the others become escapes such as ``\u{1b}``.
#[pyfunction]
fn escape(text: &Bound<'_, pyo3::types::PyString>) -> String {
    bts_client::text::escape_lines(&text.to_string_lossy())
}

/// Returns the path of the settings that a client uses unless it is given another.
#[pyfunction]
fn default_settings() -> OsString {
    bts_client::Config::default_path().into()
}

/// Returns the number of processors that this process may use.
#[pyfunction]
fn processors() -> usize {
    bts_client::tasks::default_slots()
}
