//! Saves the answer of each attester of a checked task. See
//! [`Handle::save_answers`](crate::tasks::Handle::save_answers).

use std::fs;
use std::path::{Path, PathBuf};

use bts_core::ids::PublicKey;
use bts_link::os::durable::{self, Existing, Visibility};
use futures_util::TryStreamExt;

use super::directories::{Names, text_of_log};
use crate::error::{Error, Unusable};
use crate::tasks::checked::{Stance, Tally, Vote};
use crate::tasks::inspect::logs::{self, LogPart};
use crate::tasks::local::disk::Denied;
use crate::tasks::local::files::Files;
use crate::tasks::store::Queue;
use crate::tasks::store::unpack::bytes_in;

/// The directory with the answer of one attester.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct SavedAnswer {
    /// The attester and its stance.
    pub vote: Vote,
    /// Contains the log in `stderr`. If the attester delivered a result, also contains `stdout`,
    /// and the returned files in `files/`.
    pub directory: PathBuf,
    /// Why a part of the signed answer is missing from the directory.
    pub error: Option<String>,
}

pub(crate) async fn save(
    queue: &Queue,
    tally: Tally,
    root: &Path,
) -> Result<Vec<SavedAnswer>, Error> {
    let created = root.to_owned();
    let create = move |_: &Files| {
        create_empty(&created)?;
        // The answers are encrypted for the submitter, and may stem from private files.
        Denied::ALL
            .apply(&created)
            .map_err(Error::file("write", &created))
    };
    queue.on_disk(create).await?;
    let log = logs::read(queue.clone(), tally.clone().into(), false).await?;
    let log: Vec<LogPart> = log.try_collect().await?;
    let mut names = Names::default();
    let mut saved = Vec::new();
    for vote in tally.verdict(queue).votes {
        let directory = root.join(names.next(&vote.name.as_str().into()));
        let own = log.iter().filter(|part| part.worker == vote.key);
        let text = text_of_log(queue, own.cloned().collect());
        write(queue, &directory, "stderr", text).await?;
        let mut error = None;
        if matches!(
            vote.stance,
            Stance::Agreed | Stance::Differed | Stance::Answered
        ) && let Err(unusable) = save_output(queue, &tally, vote.key, &directory).await
        {
            error = Some(match unusable {
                // One attester must not be able to hide the other answers, for example with a name
                // that this file system rejects.
                Unusable::Failed(error @ Error::File { .. }) => error.to_string(),
                other => other.into_defect()?,
            });
        }
        saved.push(SavedAnswer {
            vote,
            directory,
            error,
        });
    }
    Ok(saved)
}

async fn save_output(
    queue: &Queue,
    tally: &Tally,
    attester: PublicKey,
    directory: &Path,
) -> Result<(), Unusable> {
    let output = tally.output_of(queue, attester).await?;
    write(queue, directory, "stdout", bytes_in(&output.value)).await?;
    let Some(manifest) = output.manifest.filter(|list| !list.files.is_empty()) else {
        return Ok(());
    };
    let files = directory.join("files");
    let created = files.clone();
    queue.on_disk(move |_| create_empty(&created)).await?;
    queue.unpack_all(&manifest, &files).await
}

async fn write(queue: &Queue, directory: &Path, name: &str, bytes: Vec<u8>) -> Result<(), Error> {
    let directory = directory.to_owned();
    let path = directory.join(name);
    let write = move |_: &Files| {
        let created = durable::create_dir_all(&directory, Visibility::Public);
        let written = created
            .and_then(|()| durable::write(&path, &bytes, Visibility::Public, Existing::Replace));
        written.map_err(Error::file("write", &path))
    };
    queue.on_disk(write).await
}

/// Creates a directory, which must be empty because older files would look like answers.
fn create_empty(path: &Path) -> Result<(), Error> {
    let created =
        durable::create_dir_all(path, Visibility::Public).and_then(|()| fs::read_dir(path));
    match created.map_err(Error::file("create", path))?.next() {
        None => Ok(()),
        Some(_) => Err(Error::file("use", path)(
            "it is not empty: name a new directory",
        )),
    }
}
