//! Each worker keeps a tuple in the space, so that people and other workers can see it.

use std::time::Duration;

use bts_core::ids::PublicKey;
use bts_core::template::{Pattern, Template};
use futures_util::TryStreamExt;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use super::error::TaskError;
use crate::access::WriteOptions;
use crate::entries::Entries;
use crate::error::Error;
use crate::space::Space;
use crate::tuple::{Field, Tuple};

/// The first field of a worker's tuple. Its queue and a [`WorkerInfo`] as JSON follow.
pub(super) const WORKER: &str = "task worker";
/// How often a busy worker updates its numbers.
const UPDATE_EVERY: Duration = Duration::from_secs(1);
/// How long the tuple of a dead worker stays, at least.
const TTL_MIN: Duration = Duration::from_secs(4);

/// A worker, as it describes itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WorkerInfo {
    /// The name of its queue.
    pub queue: String,
    /// Its name: `CLIENT@HOST:PID/NUMBER`.
    pub name: String,
    /// Its client key. Unlike the other fields, nobody can forge this.
    #[serde(skip)]
    pub client: Option<PublicKey>,
    /// The name of its host.
    pub host: String,
    /// How many tasks it can run at a time.
    pub slots: usize,
    /// How many inputs it has finished successfully.
    pub finished: u64,
    /// How many of its attempts have failed.
    pub failed: u64,
    /// The token of the only owner that it serves, if it is [local](super::Tasks::with_local_workers).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) local_token: Option<u64>,
}

impl WorkerInfo {
    /// Returns whether the worker claims the tasks that have this token of an owner.
    pub(super) fn serves(&self, token: Option<u64>) -> bool {
        self.local_token.is_none() || self.local_token == token
    }
}

impl Space {
    /// Returns the workers of all queues, sorted by queue and name. A worker that was killed stays for the TTL of its claims.
    pub async fn workers(&self) -> Result<Vec<WorkerInfo>, TaskError> {
        Ok(list(self, None).await?)
    }
}

pub(super) fn template(queue: Option<&str>) -> Template {
    let queue = queue.map_or(Pattern::Any, |it| Pattern::Exact(it.into()));
    Template::new(vec![Pattern::Exact(WORKER.into()), queue, Pattern::Any])
}

pub(super) async fn list(space: &Space, queue: Option<&str>) -> Result<Vec<WorkerInfo>, Error> {
    let all: Vec<_> = space.entries.list(template(queue)).try_collect().await?;
    let parsed = all.iter().filter_map(|found| match found.tuple.fields() {
        [_, _, Field::Text(json)] => Some(WorkerInfo {
            client: found.author(),
            ..serde_json::from_str(json).ok()?
        }),
        _ => None,
    });
    let mut workers: Vec<WorkerInfo> = parsed.collect();
    workers.sort_by(|one, next| (&one.queue, &one.name).cmp(&(&next.queue, &next.name)));
    // A listing may contain two versions of a tuple.
    workers.dedup_by(|one, next| one.name == next.name);
    Ok(workers)
}

/// Keeps the tuple of a worker up to date with what `now` returns. Removes the tuple when `alive` or the client closes.
pub(super) async fn announce(
    now: impl Fn() -> Option<(Entries, WorkerInfo)>,
    ttl: Duration,
    mut alive: watch::Receiver<()>,
) -> Result<(), Error> {
    let ttl = ttl.max(TTL_MIN);
    let mut written = None;
    let (mut last, mut last_at) = (None, Instant::now());
    while let Some((entries, info)) = now() {
        let mut closing = entries.shared.closing.subscribe();
        if last.as_ref() != Some(&info) || last_at.elapsed() >= ttl / 4 {
            let json = serde_json::to_string(&info).expect("it has no maps");
            let options = WriteOptions {
                ttl: Some(ttl),
                ..WriteOptions::default()
            };
            let content = options.apply(Tuple(vec![
                WORKER.into(),
                info.queue.as_str().into(),
                json.into(),
            ]));
            let writing = async {
                let Some((version, hash)) = &written else {
                    return match entries.write(content).await {
                        Err(Error::Forgotten) => Ok(None),
                        written => written.map(Some),
                    };
                };
                let swapped = entries.compare_and_swap(version, *hash, Some(content));
                match swapped.await {
                    Err(Error::Forgotten) => Ok(None),
                    swapped => Ok(swapped?.map(|hash| (version.next(), hash))),
                }
            };
            // The tuple expires if a quota or an outage holds up the write.
            let gave_up = async {
                let _ = alive.changed().await;
                tokio::time::sleep(UPDATE_EVERY).await;
            };
            written = tokio::select! {
                written = writing => written?,
                () = gave_up => return Ok(()),
            };
            (last, last_at) = (written.as_ref().map(|_| info), Instant::now());
        }
        tokio::select! {
            () = tokio::time::sleep(UPDATE_EVERY) => continue,
            _ = alive.changed() => {}
            _ = closing.wait_for(|is_closing| *is_closing) => {}
        }
        if let Some((version, hash)) = &written {
            let removal = entries.compare_and_swap(version, *hash, None);
            let _ = tokio::time::timeout(ttl, removal).await;
        }
        break;
    }
    Ok(())
}

#[cfg(unix)]
pub(super) fn host_name() -> String {
    let system = rustix::system::uname();
    system.nodename().to_string_lossy().into_owned()
}

#[cfg(not(unix))]
pub(super) fn host_name() -> String {
    std::env::var("COMPUTERNAME").unwrap_or_default()
}
