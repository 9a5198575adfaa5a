//! What a submitter does with ordinary tasks: it adds them, waits for them, and changes them.
//!
//! | module | contents |
//! |---|---|
//! | `push`, `unique`, `dependencies` | new tasks, their ids, and the tasks that they wait for |
//! | `heartbeat`, `parts` | tasks that end with their process, and the large parts that they share |
//! | `read`, `follow` | the end of one task, and the results of all |

mod dependencies;
mod follow;
mod heartbeat;
pub(crate) mod parts;
mod push;
mod read;
pub(crate) mod unique;

pub(crate) use dependencies::{Prerequisites, await_all};
pub(crate) use follow::follow;
pub(crate) use heartbeat::Heartbeat;
pub(crate) use push::{Comparison, compare, push_unique, write, write_ephemeral};
pub(crate) use read::{change, result_of, save_remains, until_ended};
