//! Keeps a submitter from reusing the id or the job of a held task, which has no binding yet.

use std::sync::atomic::Ordering;

use bts_core::template::{Origin, Pattern};
use futures_util::future::try_join_all;

use crate::error::Error;
use crate::tasks::checked::{self, entry};
use crate::tasks::record::Group;
use crate::tasks::record::tuple::{HELD_VERSION, Position, group_field};
use crate::tasks::store::Queue;

/// What a held task may have in common with a new one.
#[derive(Clone, Copy)]
pub(crate) enum Name<'a> {
    Id(&'a str),
    Group(&'a Group),
}

/// Fails if this client key has a held task with this name.
pub(crate) async fn check_not_held(queue: &Queue, name: Name<'_>) -> Result<(), Error> {
    // Only a restore adds held tasks.
    if queue.holds_none.load(Ordering::Relaxed) || !holds(queue, None).await? {
        queue.holds_none.store(true, Ordering::Relaxed);
    } else if holds(queue, Some(name)).await? {
        let reason = "it belongs to a task of data version 23: run `bts tasks migrate` first";
        let what = match name {
            Name::Id(_) => "id",
            Name::Group(_) => "job",
        };
        return Err(Error::invalid(what)(reason.into()));
    }
    Ok(())
}

async fn holds(queue: &Queue, name: Option<Name<'_>>) -> Result<bool, Error> {
    let version = || [(Position::Version, HELD_VERSION.into())];
    let kinds = [
        (queue.tasks(version()), Position::Group as usize),
        (entry::in_queue(queue, version()), checked::GROUP),
    ];
    let searches = kinds.map(|(mut template, group_position)| {
        let patterns = &mut template.patterns;
        match name {
            Some(Name::Id(id)) => patterns[Position::Id as usize] = Pattern::Exact(id.into()),
            Some(Name::Group(group)) => {
                patterns[group_position] = Pattern::Exact(group_field(Some(group)));
            }
            None => {}
        }
        let own = template.with_origin(Origin::Author(queue.me()));
        queue.entries().find(own, false)
    });
    Ok(try_join_all(searches).await?.iter().any(Option::is_some))
}
