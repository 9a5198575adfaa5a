//! What a worker pays for the files of a job's results, and how the submitter relieves it.
//!
//! The files of such a result end with a *charge*: a small tuple of the worker, which has their
//! size, and ends with the task. The worker counts its charges like its tasks. It cannot count the
//! files in the task itself, because a run that reuses a result becomes the author of the task. The
//! submitter may take a charge, and thus *release* its files.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use bts_core::ids::{ContentHash, PublicKey, VersionId};
use bts_core::message::FoundVersion;
use bts_core::template::Origin;

use super::queue::{Queue, Stored};
use crate::access::{Access, WriteOptions};
use crate::error::Error;
use crate::mutex::lock;
use crate::tasks::record::Group;
use crate::tasks::record::tuple::{
    CHARGE, FIELDS, Phase, Position, Stage, VERSION, group_field, rounded_size,
};
use crate::tuple::{Field, Tuple};

/// What a worker stores for a task. In a charge, it stands at [`Position::State`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stock {
    /// The files that the task has returned. A host that has saved them can reuse the result
    /// without them.
    Outputs,
    /// All the rest, without which the task has to run again.
    Result,
}

impl From<Stock> for Field {
    fn from(stock: Stock) -> Self {
        Self::from(match stock {
            Stock::Outputs => "outputs",
            Stock::Result => "result",
        })
    }
}

/// Writes a charge for a claimed task or run. `bytes` are in the unit of the quota for tuples.
pub(crate) async fn write(
    queue: &Queue,
    claimed: &Stored,
    stock: Stock,
    bytes: u64,
) -> Result<(VersionId, ContentHash), Error> {
    let task = &claimed.task;
    let mut fields = vec![Field::from(false); FIELDS];
    for (position, field) in [
        (Position::Kind, CHARGE.into()),
        (Position::Version, VERSION.into()),
        (Position::Queue, queue.name.as_str().into()),
        (Position::Id, task.run_of().unwrap_or(&task.id).into()),
        (Position::State, stock.into()),
        (Position::Phase, Phase::Finished.into()),
        (Position::Stage, Stage::Held.into()),
        (Position::Group, group_field(task.terms.group.as_ref())),
        (Position::Submitter, key_field(claimed.submitter())),
        (Position::Size, rounded_size(bytes).into()),
    ] {
        fields[position as usize] = field;
    }
    let mut takers = BTreeSet::from([queue.me()]);
    // The receipt of a checked task needs the rest of its runs.
    if stock == Stock::Outputs || task.run_of().is_none() {
        takers.insert(claimed.submitter());
    }
    let options = WriteOptions {
        access: Access {
            read: claimed.access.read.clone(),
            take: Some(takers.into_iter().collect()),
        },
        ttl: Some(Duration::ZERO),
        parent: Some(claimed.version.at(u64::MAX)),
    };
    queue.entries().write(options.apply(Tuple(fields))).await
}

/// Removes what a worker stores for these finished tasks of this client's job. Returns the number
/// of tasks that had any.
///
/// This removes only tuples of which the worker is the author. So a client that only claims to lack
/// room can destroy nothing that it could not remove by itself.
pub(crate) async fn release(
    queue: &Queue,
    job: &str,
    worker: PublicKey,
    stock: Stock,
    ids: &BTreeSet<String>,
) -> Result<u64, Error> {
    let mut fields = vec![
        (Position::Group, group_field(Some(&Group::Job(job.into())))),
        (Position::Submitter, key_field(queue.me())),
        (Position::Phase, Phase::Finished.into()),
    ];
    if stock == Stock::Outputs {
        fields.extend([
            (Position::Kind, CHARGE.into()),
            (Position::State, stock.into()),
        ]);
    }
    let template = queue.work(fields).with_origin(Origin::Author(worker));
    let released = Mutex::new(BTreeSet::new());
    let is_wanted = |found: &FoundVersion| match &found.tuple.0[Position::Id as usize] {
        Field::Text(id) if ids.contains(id) => {
            lock(&released).insert(id.clone());
            true
        }
        _ => false,
    };
    queue.remove_all(template, is_wanted).await?;
    Ok(lock(&released).len() as u64)
}

fn key_field(key: PublicKey) -> Field {
    Field::Bytes(key.0.into())
}
