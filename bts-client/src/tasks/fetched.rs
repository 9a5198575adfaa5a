//! Prepares a task on the user's own machine.

use std::path::{Path, PathBuf};

use bts_core::ids::PublicKey;

use super::found::Found;
use super::record::Form;
use super::store::Queue;
use super::store::disk::create_parents;
use super::store::files::Files;
use crate::error::Error;
use crate::tuple::Field;
use crate::value::untyped;

/// All that a worker gets of a task. See [`Handle::fetch`](super::Handle::fetch).
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Fetched {
    /// The id of the task, without its submitter.
    pub id: String,
    /// The client that has pushed it.
    pub submitter: PublicKey,
    /// The value that was pushed.
    pub input: Field,
    /// Whether the input was pushed as a [line](super::Tasks::lines).
    pub is_line: bool,
    /// Whether the task is [checked](super::Tasks::checked).
    pub is_checked: bool,
    /// The new directory with the files of the task, if it has any.
    pub directory: Option<PathBuf>,
}

pub(super) async fn fetch(queue: &Queue, task: &Found, parent: &Path) -> Result<Fetched, Error> {
    let invalid = Error::invalid("task");
    let (entry, terms, input) = task.push();
    let submitter = *entry.origin();
    match terms.form {
        Form::Batch(_) | Form::Parts(_) => return Err(invalid("it is a batch of a map".into())),
        _ if !queue.accepts_files_of(submitter) => {
            return Err(invalid(format!(
                "another client has written it, and its input or files could run as your own code: accept them with `--trust {}`",
                queue.name_of(submitter)
            )));
        }
        _ => {}
    }
    let parcel = queue.input_of(entry, (terms.form, input)).await;
    let parcel = parcel.map_err(|unusable| unusable.into_error(&invalid))?;
    let mut fetched = Fetched {
        id: task.id().into(),
        submitter,
        input: untyped(&parcel.value).into_owned(),
        is_line: terms.is_line,
        is_checked: matches!(task, Found::Checked(_)),
        directory: None,
    };
    let Some(manifest) = parcel.manifest.clone() else {
        return Ok(fetched);
    };
    let parent = parent.to_owned();
    let create = move |_: &Files| {
        let created = tempfile::Builder::new()
            .prefix("bts-task-")
            .tempdir_in(&parent);
        let directory = created.map_err(Error::file("create a directory in", &parent))?;
        if !fetched.is_checked {
            create_parents(directory.path(), &manifest);
        }
        Ok(directory)
    };
    let directory = queue.on_disk(create).await?;
    let saving = queue.with_files(Files::all_in(directory.path().into()));
    let saved = saving.unpack_all(parcel).await;
    saved.map_err(|unusable| unusable.into_error(&invalid))?;
    fetched.directory = Some(directory.keep());
    Ok(fetched)
}
