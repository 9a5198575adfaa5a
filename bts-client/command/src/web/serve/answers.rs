//! The bodies of responses. The comment of a type is the description of its response in
//! `openapi.yaml`.

use bts_client::views::{Author, Field, Outcome, Queue, Task, Worker};
use schemars::JsonSchema;
use serde::Serialize;

use super::json::Problem;
use crate::keys::lists::{KeyView, LockView, SpaceView};

/// Derives the encoding and the schema of each response.
macro_rules! answers {
    ($($answer:item)*) => {$(
        #[derive(Serialize, JsonSchema)]
        $answer
    )*};
}

answers! {
    /// The operation is done.
    pub(super) struct Done {}

    /// The tuple and its author. Both are null if nothing matched at one instant during the
    /// request. A tuple that was put back has no author.
    pub(super) struct Found {
        pub(super) tuple: Option<Vec<Field>>,
        pub(super) author: Option<Author>,
    }

    /// The matching tuples, in no order.
    pub(super) struct All {
        pub(super) tuples: Vec<Found>,
    }

    /// The number of tuples or tasks.
    pub(super) struct Count {
        pub(super) count: u64,
    }

    /// One JSON object on each line, beginning with `started`. `missed` means that events may be
    /// missing. `error` ends the stream unless its kind is `unreadable`.
    #[serde(tag = "event", rename_all = "lowercase")]
    pub(super) enum Events {
        Started,
        Written(Found),
        Taken(Found),
        Missed,
        Error(Problem),
    }

    /// One JSON object on each line. `synced` follows the present values, and each recovery from
    /// missed events. `error` ends the stream.
    #[serde(tag = "event", rename_all = "lowercase")]
    pub(super) enum KeyEvents {
        Error(Problem),
        #[serde(untagged)]
        Event(crate::keys::KeyEventView),
    }

    /// The value and its author, or nulls. A key that was never set has version 0.
    pub(super) struct Key {
        pub(super) value: Option<Field>,
        pub(super) version: u64,
        pub(super) author: Option<Author>,
    }

    /// The spaces that the client may read. Only operators see the bytes of other clients.
    pub(super) struct Spaces {
        pub(super) spaces: Vec<SpaceView>,
    }

    /// The keys, sorted by name.
    pub(super) struct Keys {
        pub(super) keys: Vec<KeyView>,
    }

    /// One item for each holder.
    pub(super) struct Locks {
        pub(super) locks: Vec<LockView>,
    }

    /// The new version.
    pub(super) struct Version {
        pub(super) version: u64,
    }

    /// Whether the key had a value.
    pub(super) struct Deleted {
        pub(super) deleted: bool,
    }

    /// The queues, sorted by name.
    pub(super) struct Queues {
        pub(super) queues: Vec<Queue>,
    }

    /// The numbers of the queue.
    pub(super) struct OneQueue {
        #[serde(flatten)]
        pub(super) queue: Queue,
        /// Names a similar queue, if this name may be mistyped.
        pub(super) hint: Option<String>,
    }

    /// The workers, as they describe themselves.
    pub(super) struct Workers {
        pub(super) workers: Vec<Worker>,
    }

    /// The id of the task, and whether this push has added it.
    pub(super) struct Pushed {
        pub(super) id: String,
        pub(super) is_new: bool,
    }

    /// The outcome of each input.
    pub(super) struct Mapped {
        pub(super) results: Vec<Outcome>,
    }

    /// Waiting and scheduled tasks in the order in which they will run, and finished ones from the
    /// oldest.
    pub(super) struct Tasks {
        pub(super) tasks: Vec<Task<Author>>,
    }

    /// One JSON object on each line, beginning with `started`. `error` ends the stream unless it
    /// concerns only one task.
    #[serde(tag = "event", rename_all = "lowercase")]
    pub(super) enum Finished {
        Started,
        Done(FinishedTask),
        Failed(FinishedTask),
        Error(Problem),
    }

    pub(super) struct FinishedTask {
        #[serde(flatten)]
        pub(super) outcome: Outcome,
        pub(super) id: String,
        pub(super) task: Field,
    }

    /// Whether the state of the task allowed the change.
    pub(super) struct Changed {
        pub(super) changed: bool,
    }

    /// A claimed task. Attempts are counted from 1. An idempotency key needs both the submitter and
    /// the id.
    pub(super) struct Claimed {
        pub(super) id: String,
        pub(super) submitter: Author,
        pub(super) task: Field,
        pub(super) attempt: u32,
        /// Only for a task with files: its directory on the host of `bts serve`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub(super) directory: Option<String>,
        pub(super) claim: String,
    }

    /// A claimed tuple. Deliveries are counted from 1.
    pub(super) struct ClaimedTuple {
        #[serde(flatten)]
        pub(super) found: Found,
        pub(super) deliveries: u32,
        pub(super) claim: String,
    }
}
