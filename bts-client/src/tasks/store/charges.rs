//! Quota accounting for the files that a job's tasks return.
//!
//! A *charge* is a small tuple in which the worker records the size of a task's returned files. The
//! files expire when the charge is removed, and the charge expires when the task is removed. The
//! worker counts its charges like its tasks. The submitter *releases* the files by taking the
//! charge, which leaves the small result in place.

use std::collections::BTreeSet;
use std::future::ready;
use std::time::Duration;

use bts_core::ids::{ContentHash, VersionId};
use bts_core::message::FoundVersion;
use futures_util::{Stream, TryStreamExt};

use super::queue::{Queue, Stored};
use crate::access::{Access, WriteOptions};
use crate::error::Error;
use crate::tasks::record::tuple::{
    CHARGE, FIELDS, Phase, Position, Stage, VERSION, group_field, parent_of, rounded_size,
};
use crate::tuple::{Field, Tuple};

/// Writes a charge for a claimed task or run. `bytes` is in the unit of the tuple quota.
pub(crate) async fn write(
    queue: &Queue,
    claimed: &Stored,
    bytes: u64,
) -> Result<(VersionId, ContentHash), Error> {
    let task = &claimed.task;
    let submitter = claimed.submitter();
    let mut fields = vec![Field::from(false); FIELDS];
    for (position, field) in [
        (Position::Kind, CHARGE.into()),
        (Position::Version, VERSION.into()),
        (Position::Queue, queue.name.as_str().into()),
        (Position::Id, task.run_of().unwrap_or(&task.id).into()),
        (Position::Phase, Phase::Finished.into()),
        (Position::Stage, Stage::Held.into()),
        (Position::Group, group_field(task.terms.group.as_ref())),
        (Position::Submitter, Field::Bytes(submitter.0.into())),
        (Position::Size, rounded_size(bytes).into()),
    ] {
        fields[position as usize] = field;
    }
    let takers = BTreeSet::from([queue.me(), submitter]);
    let options = WriteOptions {
        access: Access {
            read: claimed.access.read.clone(),
            take: Some(takers.into_iter().collect()),
        },
        ttl: Some(Duration::ZERO),
        parent: Some(claimed.version.at(u64::MAX)),
        ..WriteOptions::default()
    };
    queue.entries().write(options.apply(Tuple(fields))).await
}

/// Lists the charges that have this field, and that this client may take. Any client can write a
/// charge.
pub(crate) fn list(
    queue: &Queue,
    field: (Position, Field),
) -> impl Stream<Item = Result<FoundVersion, Error>> + Send {
    let entries = queue.entries();
    let listed = entries.list(queue.tasks([(Position::Kind, CHARGE.into()), field]));
    listed.try_filter(|charge| ready(entries.may_take(charge)))
}

/// Returns whether the parent of a charge is the task or run in this entry.
pub(crate) fn belongs_to(charge: &FoundVersion, entry: &VersionId) -> bool {
    parent_of(charge) == Some(&entry.at(u64::MAX))
}
