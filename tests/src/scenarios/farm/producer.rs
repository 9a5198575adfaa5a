//! Pushes the tasks of the farm. The number of a task determines its kind.

use std::ops::Range;
use std::time::Duration;

use bts_client::tasks::Push;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::PRODUCERS;
use crate::process::Failure;
use crate::process::farm_worker::{Squares, Task};

pub(super) const ATTEMPTS: u32 = 3;
const BACKOFF: Duration = Duration::from_millis(100);
const DELAY: Duration = Duration::from_secs(1);
/// The kinds repeat after this many tasks. A task depends only on earlier tasks of its group.
const GROUP: u64 = 20;
/// Number of groups that are pushed at the same time.
const CONCURRENT: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Plain,
    Delayed,
    /// Succeeds in its last attempt.
    Flaky,
    /// Both producers push it at the same time, with the same id.
    Duplicate,
    /// Depends on the three tasks before it.
    Dependent,
    /// Fails in every attempt.
    Hopeless,
    /// Depends on the task before it, and therefore fails.
    AfterHopeless,
}

impl Kind {
    pub(super) fn of(number: u64) -> Self {
        match number % GROUP {
            1 => Self::Delayed,
            2 => Self::Flaky,
            3 => Self::Duplicate,
            4 | 5 => Self::Dependent,
            6 => Self::Hopeless,
            7 => Self::AfterHopeless,
            _ => Self::Plain,
        }
    }

    /// Returns how many attempts fail.
    pub(super) fn failures(self) -> u32 {
        match self {
            Self::Flaky => ATTEMPTS - 1,
            Self::Hopeless => ATTEMPTS,
            _ => 0,
        }
    }
}

/// Pushes the tasks with these numbers.
pub(super) async fn push(
    queues: &[Squares; PRODUCERS],
    numbers: Range<u64>,
) -> Result<(), Failure> {
    let queues = &queues
        .clone()
        .map(|queue| queue.attempts(ATTEMPTS).backoff(BACKOFF));
    let push_group = |group: u64| {
        let numbers = numbers.start.max(group * GROUP)..numbers.end.min((group + 1) * GROUP);
        async move {
            let mut ids = Vec::new();
            for number in numbers {
                ids.push(push_one(queues, number, &ids).await?);
            }
            Ok(())
        }
    };
    let groups = stream::iter(0..numbers.end.div_ceil(GROUP)).map(push_group);
    groups.buffer_unordered(CONCURRENT).try_collect().await
}

/// Pushes the duplicates among these numbers once more. Fails if this adds a task.
pub(super) async fn repeat(queue: &Squares, numbers: Range<u64>) -> Result<(), Failure> {
    let duplicates = numbers.filter(|number| Kind::of(*number) == Kind::Duplicate);
    let push = async |number| match queue.push_with(task(number), with_id(number)).await? {
        handle if handle.is_new() => Err(format!("the id of task {number} was free").into()),
        _ => Ok(()),
    };
    let pushes = stream::iter(duplicates).map(push);
    pushes.buffer_unordered(CONCURRENT).try_collect().await
}

/// Pushes a task, and returns its id. `earlier` has the ids of the group so far.
async fn push_one(
    [queue, rival]: &[Squares; PRODUCERS],
    number: u64,
    earlier: &[String],
) -> Result<String, Failure> {
    let (mut task, mut options) = (task(number), Push::default());
    match Kind::of(number) {
        Kind::Plain | Kind::Flaky | Kind::Hopeless => {}
        Kind::Delayed => {
            // The queue rounds times to milliseconds.
            task.not_before += DELAY - Duration::from_millis(2);
            options = options.delay(DELAY);
        }
        Kind::Dependent => task.after = earlier[earlier.len() - 3..].to_vec(),
        Kind::AfterHopeless => task.after = earlier[earlier.len() - 1..].to_vec(),
        Kind::Duplicate => {
            let [one, other] =
                [queue, rival].map(|queue| queue.push_with(task.clone(), with_id(number)));
            let (one, other) = tokio::try_join!(one, other)?;
            return if one.is_new() != other.is_new() {
                Ok(one.id().into())
            } else {
                Err(format!("both pushes of task {number} had the same answer").into())
            };
        }
    }
    let options = options.after(&task.after);
    Ok(queue.push_with(task, options).await?.id().into())
}

fn task(number: u64) -> Task {
    let mut task = Task::plain(number);
    task.failures = Kind::of(number).failures();
    // A repeated push needs the same input.
    if Kind::of(number) == Kind::Duplicate {
        task.not_before = std::time::UNIX_EPOCH;
    }
    task
}

fn with_id(number: u64) -> Push {
    Push::default().id(format!("square-{number}"))
}
