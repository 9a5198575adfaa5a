//! Recognizes the tuples of tasks, for backups.

use super::task::{self, Position, Task, TaskState};
use crate::access::Access;
use crate::template::Template;
use crate::tuple::{Field, Tuple};

/// Number of fields in the tuple of a task.
pub(crate) const FIELDS: usize = task::FIELDS;

/// Returns the queue, the id and the input, if the tuple is a task. These fields are the same in all states of the task.
pub(crate) fn constant_fields(tuple: &Tuple) -> Option<[&Field; 3]> {
    match tuple.fields() {
        [Field::Text(kind), queue, _, _, id, _, _, input, _, _, _, _] if kind == task::TASK => {
            Some([queue, id, input])
        }
        _ => None,
    }
}

/// Returns the template that finds this task in any state, if the tuple is a task.
pub(crate) fn template_of(tuple: &Tuple) -> Option<Template> {
    constant_fields(tuple)?;
    let task = Task::parse(tuple)?;
    Some(task::template([
        (Position::Queue, task.queue.into()),
        (Position::Id, task.id.into()),
    ]))
}

/// Returns the task without its worker, if the tuple is a running task.
pub(crate) fn released(tuple: &Tuple) -> Option<Tuple> {
    constant_fields(tuple)?;
    let task = Task::parse(tuple).filter(|it| it.state == TaskState::Running)?;
    Some(task.released().content(&Access::default()).tuple)
}
