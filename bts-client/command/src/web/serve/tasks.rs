//! The endpoints that submit, show and manage tasks, and read their results.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::routing::{get, post};
use bts_client::tasks::{Ended, Finished, Handle, Tasks};
use bts_client::views::Outcome;
use bts_client::{Error, Field, PublicKey};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::answers::{
    self, Changed, Count, FinishedTask, Mapped, OneQueue, Pushed, Queues, Workers,
};
use super::body::{parse, parse_large};
use super::data::unless_sealed;
use super::json::{Answer, Kind, Problem, answer, answer_lines};
use super::requests::{Clear, Empty, List, Map, Push, Results, Wait};
use super::{Server, Shared};
use crate::options::Seconds;
use crate::tasks::json;

/// The default limit for the number of tasks in a list.
const LISTED: usize = 100;
/// Maximum time spent on searching for a similar queue name after a request has timed out.
const HINT_TIME: Duration = Duration::from_secs(1);

pub(super) type Queue = Tasks<Field, Field>;
/// The names of a space and of a queue in it.
pub(super) type Names = (String, String);
/// The names of a space and of a queue, and the id of a task.
type TaskPath = Path<(String, String, String)>;

pub(super) fn routes() -> Router<Arc<Server>> {
    let queue = |rest: &str| format!("/spaces/{{space}}/queues/{{queue}}{rest}");
    Router::new()
        .route("/spaces/{space}/queues", get(queues))
        .route("/spaces/{space}/workers", get(workers))
        .route(&queue(""), get(counts).delete(clear))
        .route(&queue("/push"), post(push))
        .route(&queue("/map"), post(map))
        .route(&queue("/list"), post(list))
        .route(&queue("/results"), post(results))
        .route(&queue("/retry"), post(retry_failed))
        .route(&queue("/tasks/{id}"), get(show).delete(remove))
        .route(&queue("/tasks/{id}/wait"), post(wait))
        .route(&queue("/tasks/{id}/cancel"), post(cancel))
        .route(&queue("/tasks/{id}/retry"), post(retry))
}

/// Waits for workers or tasks. After the timeout, drops the future, and fails with a message that
/// begins with `what`.
pub(super) async fn within<T>(
    queue: &Queue,
    timeout: Option<Seconds>,
    what: &str,
    future: impl Future<Output = Result<T, Error>>,
) -> Result<T, Problem> {
    let after = timeout.map_or(Duration::MAX, |timeout| timeout.0);
    if let Ok(ended) = tokio::time::timeout(after, future).await {
        return Ok(ended?);
    }
    let hint = tokio::time::timeout(after.min(HINT_TIME), queue.hint()).await;
    let advice = hint.ok().flatten().unwrap_or("try again".into());
    Err(Kind::Timeout.because(format!("{what} within {after:?}: {advice}")))
}

async fn queues(State(server): Shared, Path(space): Path<String>, body: Bytes) -> Answer {
    let Empty {} = parse(body)?;
    let queues = server.space(&space, None)?.queues().await?;
    let queues = queues.iter().map(Into::into).collect();
    answer(Queues { queues })
}

async fn workers(State(server): Shared, Path(space): Path<String>, body: Bytes) -> Answer {
    let Empty {} = parse(body)?;
    let workers = server.space(&space, None)?.workers().await?;
    let workers = workers.iter().map(Into::into).collect();
    answer(Workers { workers })
}

async fn counts(State(server): Shared, Path(names): Path<Names>, body: Bytes) -> Answer {
    let Empty {} = parse(body)?;
    let queue = server.queue(&names, None)?;
    answer(OneQueue {
        queue: (&queue.info().await?).into(),
        hint: queue.hint().await,
    })
}

async fn clear(State(server): Shared, Path(names): Path<Names>, body: Bytes) -> Answer {
    let Clear { all } = parse(body)?;
    let queue = server.queue(&names, None)?;
    let count = if all {
        queue.clear_all().await?
    } else {
        queue.clear().await?
    };
    answer(Count { count })
}

async fn retry_failed(State(server): Shared, Path(names): Path<Names>, body: Bytes) -> Answer {
    let Empty {} = parse(body)?;
    let count = server.queue(&names, None)?.retry_failed().await?;
    answer(Count { count })
}

async fn push(State(server): Shared, Path(names): Path<Names>, body: Bytes) -> Answer {
    let push: Push = parse_large(body, "task")?;
    let space = server.space(&names.0, push.timeout)?;
    let queue = push.limits.apply(space.tasks(&names.1));
    let queue = push.needs.apply(push.retention.apply(queue));
    let queue = push.signers.apply(queue, |names| server.keys_of(names))?;
    let pushing = queue.push_with(push.task.0, push.schedule.push());
    let task = unless_sealed(&space, pushing).await?;
    answer(Pushed {
        id: task.id().into(),
        is_new: task.is_new(),
    })
}

async fn map(State(server): Shared, Path(names): Path<Names>, body: Bytes) -> Answer {
    let map: Map = parse_large(body, "tasks")?;
    let space = server.space(&names.0, None)?;
    let queue = map.needs.apply(map.limits.apply(space.tasks(&names.1)));
    let queue = map.signers.apply(queue, |names| server.keys_of(names))?;
    let inputs: Vec<_> = map.tasks.into_iter().map(|task| task.0).collect();
    let all = async {
        let mut running = unless_sealed(&space, queue.map(inputs)).await?;
        let mut results = Vec::new();
        while let Some(result) = running.next_outcome().await? {
            results.push(Outcome::of(&result, running.verdict()));
        }
        Ok(results)
    };
    let what = "the map was cancelled, because it did not finish";
    let results = within(&queue, map.timeout, what, all).await;
    let results = results.map_err(Problem::with_possible_effect)?;
    answer(Mapped { results })
}

async fn list(State(server): Shared, Path(names): Path<Names>, body: Bytes) -> Answer {
    let List { state, limit } = parse(body)?;
    let listed = server.queue(&names, None)?.list(state);
    let listed = listed.take(limit.unwrap_or(LISTED));
    let shown = listed.map_ok(|task| json::task(&server.client, &task));
    let tasks = shown.try_collect().await?;
    answer(answers::Tasks { tasks })
}

async fn results(State(server): Shared, Path(names): Path<Names>, body: Bytes) -> Answer {
    let Results { follow, trust } = parse(body)?;
    let submitters = server.keys_of(&trust.unwrap_or_default())?;
    let queue = server.queue(&names, None)?.trust(submitters);
    let results = if follow {
        queue.follow().await?
    } else {
        queue.results()
    };
    let line = |finished: Result<Finished<Field, Field>, Error>| match finished {
        Ok(finished) => {
            let task = FinishedTask {
                outcome: Outcome::of(&finished.result, finished.verdict.as_ref()),
                id: finished.id,
                task: (&finished.task).into(),
            };
            match finished.result {
                Ok(_) => answers::Finished::Done(task),
                Err(_) => answers::Finished::Failed(task),
            }
        }
        Err(error) => answers::Finished::Error(error.into()),
    };
    let started = stream::once(ready(answers::Finished::Started));
    answer_lines(started.chain(results.map(line)))
}

async fn show(State(server): Shared, path: TaskPath, body: Bytes) -> Answer {
    let Empty {} = parse(body)?;
    let task = server.task(path, None)?.info().await?;
    answer(json::task(&server.client, &task))
}

async fn wait(State(server): Shared, path: TaskPath, body: Bytes) -> Answer {
    let Wait { timeout } = parse(body)?;
    let task = server.task(path, timeout)?;
    let (
        Ended {
            result, verdict, ..
        },
        id,
    ) = (task.ended().await?, task.id().into());
    let result = result.map_err(|failed| Error::TaskFailed { id, failed })?;
    answer(Outcome::of(&Ok(result), verdict.as_ref()))
}

async fn remove(State(server): Shared, path: TaskPath, body: Bytes) -> Answer {
    let Empty {} = parse(body)?;
    let changed = server.task(path, None)?.remove().await?;
    answer(Changed { changed })
}

async fn cancel(State(server): Shared, path: TaskPath, body: Bytes) -> Answer {
    let Empty {} = parse(body)?;
    let changed = server.task(path, None)?.cancel().await?;
    answer(Changed { changed })
}

async fn retry(State(server): Shared, path: TaskPath, body: Bytes) -> Answer {
    let Empty {} = parse(body)?;
    let changed = server.task(path, None)?.retry().await?;
    answer(Changed { changed })
}

impl Server {
    pub(super) fn queue(&self, names: &Names, timeout: Option<Seconds>) -> Result<Queue, Problem> {
        Ok(self.space(&names.0, timeout)?.tasks(&names.1))
    }

    /// Resolves public keys or names in the cluster file to public keys.
    pub(super) fn keys_of(&self, clients: &[String]) -> Result<Vec<PublicKey>, Problem> {
        let key_of = |text: &String| {
            let unknown =
                || format!("the cluster file has no client named {text:?}: give its public key");
            (self.client.public_key_of(text)).ok_or_else(|| Kind::Invalid.because(unknown()))
        };
        clients.iter().map(key_of).collect()
    }

    fn task(&self, path: TaskPath, timeout: Option<Seconds>) -> Result<Handle<Field>, Problem> {
        let Path((space, queue, id)) = path;
        Ok(self.queue(&(space, queue), timeout)?.task(id))
    }
}
