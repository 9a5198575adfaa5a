//! Combines the JSON views of the library for the shell and the console.

use bts_client::Client;
use bts_client::tasks::TaskInfo;
use bts_client::views::{Author, Task};
use serde::Serialize;
use serde_json::{Value, json};

pub(crate) fn task(client: &Client, task: &TaskInfo) -> Task<Author> {
    Task::of(task, |key| Author::of(client, key))
}

/// Adds the members of a view to an object.
pub(crate) fn with(mut object: Value, view: impl Serialize) -> Value {
    if let (Some(object), Value::Object(members)) = (object.as_object_mut(), json!(view)) {
        object.extend(members);
    }
    object
}
