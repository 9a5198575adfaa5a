//! What the submitter learns, and what it decides.

use std::collections::BTreeSet;
use std::fmt;

use crate::failed::Failed;
use crate::tasks::inspect::found::{Ended, Target};
use crate::tasks::ordinary::parts::Part;
use crate::tasks::record::parts::Layout;
use crate::tasks::record::{InputId, Recipe, Task, TaskState};
use crate::tuple::Field;

/// How long the tasks live.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Lifetime {
    /// They end with this process. The submitter pushes them as fast as the workers need them, puts
    /// short inputs into batches, and removes each task once it has its result.
    Ephemeral {
        first_input: InputId,
        /// What the client key may store in tuples.
        quota_bytes: u64,
        /// The number of runs of each task: 0, unless tasks are checked.
        runs: usize,
    },
    /// They stay. The submitter pushes a task for each input first, and then collects them as fast
    /// as the program reads.
    Job,
}

/// The order in which the program gets the outcomes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    OfInputs,
    OfEnding,
}

/// Whether an input of a [`Feed`](crate::tasks::Feed) may share its task with others. A task costs
/// some milliseconds of CPU time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Batching {
    /// It gets a task of its own.
    Alone,
    /// Consecutive inputs with the same number take similar times. If these turn out to be short,
    /// the inputs travel in batches.
    Series(u64),
}

/// The submitter numbers the tasks that it deals with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TaskNumber(pub(crate) u64);

/// A task in the queue.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Queued {
    pub(crate) id: String,
    pub(crate) target: Target,
}

#[derive(Clone, Debug)]
pub(crate) struct Input {
    pub(crate) value: Field,
    /// If it has these, they stand in place of the value.
    pub(crate) parts: Option<Vec<Part>>,
    pub(crate) batching: Batching,
    /// The name of the directory for its result.
    pub(crate) directory: Option<String>,
    /// Only the inputs of a job have this and the further fields.
    pub(crate) recipe: Option<Recipe>,
    /// The task that an earlier run has pushed for it.
    pub(crate) task: Option<Queued>,
    pub(crate) retention: Retention,
    /// Whether this run has pushed it again, because its result could not be read.
    pub(crate) was_lost: bool,
}

/// How long the cluster keeps the files that the task of a job has returned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Retention {
    #[default]
    WithTask,
    /// This client has begun the job, and saves all these files.
    UntilSaved,
}

/// Where the result of a task goes on the disk.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Destination {
    /// The input, if the task has files, because it may be a part of their names.
    pub(crate) input: Field,
    pub(crate) directory: Option<String>,
}

/// The end of one input.
#[derive(Clone, Debug)]
pub(crate) struct Output {
    pub(crate) position: u64,
    pub(crate) ended: Ended<Field>,
    /// The id of its task, if that stays.
    pub(crate) task: Option<String>,
}

/// How a task has ended.
#[derive(Debug)]
pub(crate) enum Report {
    /// All its inputs have this outcome, unless it is a batch that has failed by itself.
    Whole(Ended<Field>),
    /// It is an ordinary task that is done, with its output downloaded.
    Done(Box<Task>),
    /// It stays, and its files are on this host's disk.
    Saved(Ended<Field>),
    /// It is done, but its result cannot be read any more.
    Lost(Ended<Field>),
}

#[derive(Debug)]
pub(crate) enum Event {
    /// The next input, or why it can get no task.
    Input(Result<Input, Failed>),
    InputsEnded,
    /// The program no longer wants the input at this position.
    Unwanted(u64),
    /// This task of an earlier run must go before any other is pushed.
    Obsolete(Queued),
    /// The workers have this many slots.
    Slots(usize),
    /// The cluster seems to store returned files for the tasks with these ids.
    Charged(BTreeSet<String>),
    /// The error says why the task cannot be pushed, for example because a file is missing.
    Pushed(TaskNumber, Result<Queued, Failed>),
    /// A worker runs only this many inputs of the batch with this id.
    Cut(String, usize),
    Collected(TaskNumber, Report),
    /// Answers [`Effect::Remove`] and [`Effect::Release`].
    Removed(TaskNumber),
    /// The two answers to [`Effect::Withdraw`].
    Withdrawn(TaskNumber),
    Begun(TaskNumber),
    /// All tasks have ended with their heartbeat, and no effect gets an answer.
    HeartbeatLost,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Effect {
    /// The driver gives the task its id, its place and its parent, and makes its input from the
    /// parts, if it has any.
    Push(TaskNumber, Box<Task>, Option<Layout<Part>>),
    /// Waits for the end of a task, and reads its result.
    Collect(TaskNumber, Queued, Destination),
    Remove(TaskNumber, Queued),
    /// Removes a task unless a worker has it. An earlier [`Collect`](Self::Collect) of it gets no
    /// answer.
    Withdraw(TaskNumber, Queued),
    /// Deletes the returned files of a task, if the task is still in this state.
    Release(TaskNumber, Queued, TaskState),
}

/// What the driver is to do after some events.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// Each with its reason, for people.
    pub(crate) effects: Vec<(Effect, &'static str)>,
    /// Why the submitter pushes no further task.
    pub(crate) waits_because: Option<&'static str>,
    /// The positions of unwanted inputs that will not begin, and of those for which it is too late.
    pub(crate) withdrawn: Vec<u64>,
    pub(crate) not_withdrawn: Vec<u64>,
}

impl From<Field> for Input {
    fn from(value: Field) -> Self {
        Self {
            value,
            parts: None,
            batching: Batching::Series(0),
            directory: None,
            recipe: None,
            task: None,
            retention: Retention::WithTask,
            was_lost: false,
        }
    }
}

/// Continues a sentence that begins with "the submitter".
impl fmt::Display for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Push(_, task, _) if task.is_batch() => {
                write!(f, "pushes a batch of {} inputs", task.inputs())
            }
            Self::Push(..) => f.write_str("pushes a task"),
            Self::Collect(_, task, _) => write!(f, "waits for task {}", task.id),
            Self::Remove(_, task) => write!(f, "removes task {}", task.id),
            Self::Withdraw(_, task) => write!(f, "tries to withdraw task {}", task.id),
            Self::Release(_, task, _) => write!(f, "releases the files of task {}", task.id),
        }
    }
}
