//! Templates that find tasks. The columns are kind, queue, state, priority, id, revision, holder, input, output, notes.

use super::task_tuple::{Row, State};
use crate::template;
use crate::template::TypedTemplate;

#[rustfmt::skip]
pub(crate) fn in_queue(queue: &str) -> TypedTemplate<Row> {
    template![?String, queue, ?String, ?i64, ?String, ?u64, ?String, _, _, ?String]
}

/// Finds tasks of a kind: all that are unfinished, all that have a result, or all that have failed.
#[rustfmt::skip]
pub(crate) fn of_kind(kind: &str, queue: &str) -> TypedTemplate<Row> {
    template![kind, queue, ?String, ?i64, ?String, ?u64, ?String, _, _, ?String]
}

#[rustfmt::skip]
pub(crate) fn in_state(state: State, queue: &str) -> TypedTemplate<Row> {
    template![state.kind(), queue, state.name(), ?i64, ?String, ?u64, ?String, _, _, ?String]
}

#[rustfmt::skip]
pub(crate) fn of_priority(priority: i64, state: State, queue: &str) -> TypedTemplate<Row> {
    template![state.kind(), queue, state.name(), priority, ?String, ?u64, ?String, _, _, ?String]
}

#[rustfmt::skip]
pub(crate) fn held_by(holder: &str, state: State, queue: &str) -> TypedTemplate<Row> {
    template![state.kind(), queue, state.name(), ?i64, ?String, ?u64, holder, _, _, ?String]
}

#[rustfmt::skip]
pub(crate) fn with_id(id: &str, queue: &str) -> TypedTemplate<Row> {
    template![?String, queue, ?String, ?i64, id, ?u64, ?String, _, _, ?String]
}

/// Finds a task if nobody has replaced this revision of it.
#[rustfmt::skip]
pub(crate) fn revision(revision: u64, id: &str, queue: &str) -> TypedTemplate<Row> {
    template![?String, queue, ?String, ?i64, id, revision, ?String, _, _, ?String]
}
