//! Downloads a task so that the user can run it locally.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bts_core::ids::PublicKey;

use crate::error::Error;
use crate::tasks::inspect::found::Found;
use crate::tasks::local::disk::Confined;
use crate::tasks::local::files::{Files, total_length};
use crate::tasks::record::Form;
use crate::tasks::record::bundle::Manifest;
use crate::tasks::store::Queue;
use crate::tasks::store::bundles::Direction;
use crate::tuple::Field;
use crate::value::untyped;

/// Everything that a worker receives with a task. See
/// [`Handle::fetch`](crate::tasks::Handle::fetch).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Fetched {
    /// The id of the task, without its submitter.
    pub id: String,
    /// The client that pushed the task.
    pub submitter: PublicKey,
    /// The value that was pushed.
    pub input: Field,
    /// Whether the input was pushed as a [line](crate::tasks::Tasks::lines).
    pub is_line: bool,
    /// Whether the task is [checked](crate::tasks::Tasks::checked).
    pub is_checked: bool,
    /// The new directory with the files of the task, if it has any.
    pub directory: Option<PathBuf>,
    /// The submitter's time limit for an attempt.
    pub time_limit: Option<Duration>,
    manifest: Option<Manifest>,
    queue: Queue,
}

impl Fetched {
    /// Returns whether the submitter has uploaded anything into the directory.
    pub fn has_input_files(&self) -> bool {
        (self.manifest.as_ref()).is_some_and(|manifest| !manifest.files.is_empty())
    }

    /// Validates the files to return, as a worker does after a success. Returns the reason if the
    /// attempt would fail.
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads), or with [`Error::File`] if the directory cannot be
    /// opened.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn defect_of_outputs(&self) -> Result<Option<String>, Error> {
        let Some((path, manifest)) = self.directory.clone().zip(self.manifest.clone()) else {
            return Ok(None);
        };
        let select = move |_: &Files| {
            let directory = Confined::open(&path).map_err(Error::file("read", &path))?;
            Ok(directory.returned(&manifest))
        };
        let bytes = match self.queue.on_disk(select).await? {
            Ok(files) => total_length(files.values()),
            Err(why) => return Ok(Some(why)),
        };
        match self.queue.check_size(bytes, Direction::Upload).await {
            Ok(()) => Ok(None),
            Err(unusable) => unusable.into_defect().map(Some),
        }
    }
}

pub(crate) async fn fetch(queue: &Queue, task: &Found, parent: &Path) -> Result<Fetched, Error> {
    let invalid = Error::invalid("task");
    let (entry, terms, input) = task.as_pushed();
    let submitter = *entry.origin();
    match terms.form {
        Form::Batch(_) | Form::Parts(_) => return Err(invalid("it is a batch of a map".into())),
        _ if !queue.accepts_files_of(submitter) => {
            return Err(invalid(format!(
                "another client wrote it, and its input or files could run as your own code: accept them with `--trust {}`",
                queue.name_of(submitter)
            )));
        }
        _ => {}
    }
    let bundle = queue.input_of(entry, terms.form, input).await;
    let bundle = bundle.map_err(|unusable| unusable.into_error(&invalid))?;
    let mut fetched = Fetched {
        id: task.id().into(),
        submitter,
        input: untyped(&bundle.value).into_owned(),
        is_line: terms.is_line,
        is_checked: matches!(task, Found::Checked(_)),
        directory: None,
        time_limit: terms.limits.time_limit_ms.map(Duration::from_millis),
        manifest: bundle.manifest.clone(),
        queue: queue.clone(),
    };
    let Some(manifest) = bundle.manifest else {
        return Ok(fetched);
    };
    let parent = parent.to_owned();
    let create = move |_: &Files| {
        let created = bts_link::os::private::temporary_dir(&parent, "bts-task-");
        let directory = created.map_err(Error::file("create a directory in", &parent))?;
        if !fetched.is_checked {
            let opened = Confined::open(directory.path());
            let opened = opened.map_err(Error::file("write", directory.path()))?;
            opened.create_parents(&manifest);
        }
        Ok((directory, manifest))
    };
    let (directory, manifest) = queue.on_disk(create).await?;
    let saved = queue.unpack_all(&manifest, directory.path()).await;
    saved.map_err(|unusable| unusable.into_error(&invalid))?;
    fetched.directory = Some(directory.keep());
    Ok(fetched)
}
