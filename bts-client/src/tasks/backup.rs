//! Recognizes the tuples of tasks, for backups.

use super::find;
use super::task_tuple::{KINDS, State, TaskTuple};
use crate::template::{Query, Template};
use crate::tuple::{Field, Tuple, from_tuple, to_tuple};

/// Number of fields in the tuple of a task.
pub(crate) const FIELDS: usize = 10;
/// Maximum total length of the queue's name and the id in [`template_of`]. A malicious client can write much longer texts.
const NAMES_BYTES_MAX: usize = 512;

/// Returns the queue, the id and the input, if the tuple is a task. These fields are the same in all states of the task.
pub(crate) fn constant_fields(tuple: &Tuple) -> Option<[&Field; 3]> {
    match tuple.fields() {
        [Field::Text(kind), queue, _, _, id, _, _, input, _, _] if KINDS.contains(&&**kind) => {
            Some([queue, id, input])
        }
        _ => None,
    }
}

/// Returns the template that finds this task in any state. Returns `None` if the tuple is no task, or if it exceeds
/// `NAMES_BYTES_MAX`.
pub(crate) fn template_of(tuple: &Tuple) -> Option<Template> {
    let [Field::Text(queue), Field::Text(id), _] = constant_fields(tuple)? else {
        return None;
    };
    (queue.len() + id.len() <= NAMES_BYTES_MAX).then(|| find::with_id(id, queue).template())
}

/// Returns the task without its worker or reader, if the tuple is a task that has one, and the changed task fits into a tuple.
pub(crate) fn released(tuple: &Tuple) -> Option<Tuple> {
    constant_fields(tuple)?;
    let task = TaskTuple::from_row(from_tuple(tuple.clone()).ok()?)?;
    if !matches!(task.state, State::Running | State::Reading) {
        return None;
    }
    let released = to_tuple(&task.returned().to_row()).ok()?;
    released.check().is_ok().then_some(released)
}
