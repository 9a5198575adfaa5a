//! Reads the input or the output of a task without saving anything, for programs that show a task.

use std::future::ready;
use std::ops::Range;

use bts_core::ids::PublicKey;
use futures_util::{TryStreamExt, stream};
use sha2::{Digest, Sha256};

use super::found::Found;
use crate::entries::Entries;
use crate::error::{Error, Unusable};
use crate::large::reference::Reference;
use crate::large::transfer::{DownloadError, Reader};
use crate::runtime::stream::ResultStream;
use crate::tasks::record::bundle::Bundle;
use crate::tasks::record::manifest_entry::Extent;
use crate::tasks::record::{Form, TaskState, batch};
use crate::tasks::store::Queue;
use crate::tuple::Field;
use crate::value::untyped;

/// The values and the files of a task's [input](crate::tasks::Handle::input) or
/// [output](crate::tasks::Handle::output).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Payload {
    /// One value, or one for each input of a batch of `map`. A failed input has its error instead.
    pub values: Vec<Result<Field, String>>,
    /// The files, sorted by name, without empty directories.
    pub files: Vec<StoredFile>,
}

/// A file of a [`Payload`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct StoredFile {
    /// The path within the task's directory, as chosen by the submitter or a worker.
    pub name: String,
    /// The size in bytes.
    pub bytes: u64,
    sha256: [u8; 32],
    extent: Option<Extent>,
    reference: Reference,
    entries: Entries,
}

impl StoredFile {
    /// Returns the bytes of the file, block by block.
    ///
    /// # Errors
    ///
    /// The stream fails like a [read](crate::Error#reads). The last item is [`Error::Unreadable`]
    /// if the file is missing, or does not match the hash in its task. In that case, discard the
    /// bytes.
    pub fn read(&self) -> Result<ResultStream<Vec<u8>>, Error> {
        let reader = Reader::start(&self.entries, self.reference)?;
        let (author, expected) = (self.reference.author, self.sha256);
        let next = move |(mut reader, mut hash, wanted): (Reader, Sha256, Range<usize>)| async move {
            match reader.next().await {
                Ok(Some(mut block)) => {
                    let length = block.len();
                    block.truncate(wanted.end);
                    block.drain(..wanted.start.min(block.len()));
                    hash.update(&block);
                    let rest =
                        wanted.start.saturating_sub(length)..wanted.end.saturating_sub(length);
                    Ok(Some((block, (reader, hash, rest))))
                }
                Ok(None) if hash.finalize()[..] == expected => Ok(None),
                Ok(None) => Err(unreadable(author, "the file does not match its hash")),
                Err(DownloadError::Absent) => Err(unreadable(author, "the file is missing")),
                Err(DownloadError::Failed(error)) => Err(error),
            }
        };
        let wanted = self.extent.map_or(0..usize::MAX, Extent::range);
        let blocks = stream::try_unfold((reader, Sha256::new(), wanted), next);
        let blocks = blocks.try_filter(|block| ready(!block.is_empty()));
        Ok(ResultStream::new(blocks))
    }
}

pub(crate) async fn input(queue: &Queue, task: &Found) -> Result<Payload, Unusable> {
    let (entry, terms, input) = task.as_pushed();
    let bundle = queue.input_of(entry, terms.form, input).await?;
    Ok(describe(queue, bundle, terms.form))
}

/// Returns `None` if the task has neither a result nor the partial output of a failure.
pub(crate) async fn output(queue: &Queue, task: &Found) -> Result<Option<Payload>, Unusable> {
    task.check_own(queue)?;
    let is_done = task.state() == TaskState::Done;
    let bundle = match task {
        Found::Checked(tally) if is_done => tally.agreed_bundle(queue).await?,
        Found::Ordinary(stored) if stored.task.has_output() => {
            queue.download_outcome(stored).await?
        }
        Found::Checked(_) | Found::Ordinary(_) => return Ok(None),
    };
    let (_, terms, _) = task.as_pushed();
    let mut payload = describe(queue, bundle, terms.form);
    if !is_done {
        payload.values.retain(|value| *value != Ok(false.into()));
    }
    Ok(Some(payload))
}

fn describe(queue: &Queue, Bundle { value, manifest }: Bundle, form: Form) -> Payload {
    let batch = match form {
        Form::Batch(_) | Form::Parts(_) => batch::unpack(&value),
        Form::Value | Form::Files => None,
    };
    let plain = |item: batch::Item| match item {
        Ok(value) => Ok(untyped(&value).into_owned()),
        Err(failure) => Err(failure.error),
    };
    let items = batch.unwrap_or_else(|| vec![Ok(value)]);
    let mut files = Vec::new();
    if let Some(manifest) = manifest {
        let regular = manifest.files.iter().filter(|file| !file.1.is_directory());
        files.extend(regular.map(|(name, file)| StoredFile {
            name: name.as_str().into(),
            bytes: file.length(),
            extent: file.extent,
            sha256: file.sha256,
            reference: manifest.reference(file),
            entries: queue.entries().clone(),
        }));
    }
    let values = items.into_iter().map(plain).collect();
    Payload { values, files }
}

fn unreadable(signer: PublicKey, reason: &str) -> Error {
    let reason = reason.into();
    Error::Unreadable { signer, reason }
}
