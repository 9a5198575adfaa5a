//! The index of a job: a list of the ids of its tasks, starting with the tasks of the latest run.
//! The list lets a client collect the results by the job's name alone.
//!
//! A run removes the previous list before its first push, and writes the new list after its last
//! push, so that nobody mistakes an interrupted submission for a complete job.

use std::time::Duration;

use bts_core::ids::{PublicKey, VersionId};
use bts_core::message::FoundVersion;
use bts_core::template::{Origin, Pattern, Template};
use futures_util::TryStreamExt;

use super::queue::{Queue, with_retry};
use crate::access::WriteOptions;
use crate::error::{Error, if_usable};
use crate::large;
use crate::tasks::record::tuple::INPUT_BYTES_MAX;
use crate::tuple::{Field, Tuple};

/// The first field of a list. The queue, the name of the job, the time of the run, and the ids
/// follow.
pub(crate) const JOB_LIST: &str = "task job";
pub(crate) const FIELDS: usize = 5;
const PLACE: usize = 3;
const IDS: usize = 4;

/// Returns the template for the lists of one job, or of all jobs.
pub(crate) fn template(queue: &Queue, job: Option<&str>) -> Template {
    let exact = |text: &str| Pattern::Exact(text.into());
    let mut patterns = vec![exact(JOB_LIST), exact(&queue.name)];
    patterns.extend(job.map(exact));
    patterns.resize(FIELDS, Pattern::Any);
    Template::new(patterns)
}

/// Returns the lists that the submitter of a job wrote. Several lists exist only after concurrent
/// runs, or after a crash.
pub(crate) async fn find_all(
    queue: &Queue,
    job: &str,
    submitter: PublicKey,
) -> Result<Vec<FoundVersion>, Error> {
    let authentic = template(queue, Some(job)).with_origin(Origin::Author(submitter));
    queue.entries().list(authentic).try_collect().await
}

/// Returns the ids in the latest list. An input without a task has an empty id.
pub(crate) async fn read(
    queue: &Queue,
    job: &str,
    submitter: PublicKey,
) -> Result<Option<Vec<String>>, Error> {
    let lists = find_all(queue, job, submitter).await?;
    let place_of = |list: &&FoundVersion| match list.tuple.0[PLACE] {
        Field::Int(place) => Some(place),
        _ => None,
    };
    let Some(latest) = lists.iter().max_by_key(place_of) else {
        return Ok(None);
    };
    let ids = queue.download_submitted(&latest.id, &latest.tuple.0[IDS]);
    Ok(match if_usable(ids.await)? {
        Some(Field::Text(ids)) => Some(ids.split_terminator('\n').map(String::from).collect()),
        _ => None,
    })
}

/// Writes a list that expires `keep` after the task in the entry `last` is removed.
pub(crate) async fn write(
    queue: &Queue,
    job: &str,
    ids: &[&str],
    last: Option<&VersionId>,
    keep: Duration,
) -> Result<(), Error> {
    let options = WriteOptions {
        access: queue.access(),
        ttl: Some(keep),
        parent: last.map(|entry| entry.at(u64::MAX)),
        ..WriteOptions::default()
    };
    let mut ids = Field::Text(ids.iter().flat_map(|id| [*id, "\n"]).collect());
    let upload = queue.upload(&[], [(&mut ids, INPUT_BYTES_MAX)], &options.access);
    let uploads = upload.await?;
    let list = options.apply(Tuple(vec![
        JOB_LIST.into(),
        queue.name.as_str().into(),
        job.into(),
        queue.next_place().into(),
        ids,
    ]));
    large::write(queue.entries(), list, uploads).await.map(drop)
}

pub(crate) async fn remove(queue: &Queue, lists: Vec<FoundVersion>) -> Result<(), Error> {
    for list in lists {
        with_retry(|| queue.entries().compare_and_swap(&list.id, list.hash, None)).await?;
    }
    Ok(())
}
