//! The outcomes of tasks, as Python gets them.

use bts_client::Field;
use bts_client::tasks::{Failed, Verdict};
use pyo3::prelude::*;

use crate::convert::Value;

/// Why a task failed, and any result that the task still delivered.
#[derive(IntoPyObject)]
pub(crate) struct Errors {
    reason: &'static str,
    errors: Vec<String>,
    output: Option<Value>,
}

pub(crate) fn as_json(verdict: Option<&Verdict>) -> Option<String> {
    verdict.map(|verdict| serde_json::json!(verdict).to_string())
}

/// The result of one input, or why there is none.
#[derive(IntoPyObject)]
pub(crate) enum Item {
    Done(Value),
    Failed(Errors),
}

pub(crate) fn item(result: Result<Field, Failed>) -> Item {
    match result {
        Ok(result) => Item::Done(Value(result)),
        Err(failed) => Item::Failed(Errors {
            reason: failed.reason.name(),
            errors: failed.errors,
            output: failed.output.map(|field| Value(*field)),
        }),
    }
}
