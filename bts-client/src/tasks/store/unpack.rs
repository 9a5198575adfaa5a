//! Saves the files of a result.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use bts_core::ids::VersionId;
use sha2::{Digest, Sha256};

use super::disk::{update_attributes, write_attributes};
use super::files::{Files, Saving};
use super::queue::Queue;
use super::returned::{Arrival, Returned, Saved, destination, is_saved, why_beside};
use crate::error::{Error, Unusable, if_usable};
use crate::failed::Failed;
use crate::large::transfer::{self, Unread};
use crate::mutex::lock;
use crate::tasks::record::names::{FileName, FilePattern};
use crate::tasks::record::parcel::{Manifest, Packed, Parcel};
use crate::tasks::record::{Fingerprint, Form, TextTemplate};
use crate::tuple::Field;

/// The files that a reader wants from one task.
#[derive(Debug, Default)]
pub(crate) struct Wanted {
    patterns: Vec<FilePattern>,
    /// The files that this client key has sent with the task.
    sent: BTreeMap<FileName, Packed>,
    input: Option<Fingerprint>,
}

/// The value of an output whose files are saved.
#[derive(Debug)]
pub(crate) struct Unpacked {
    value: Field,
    /// A message for each file that could not get its name.
    conflicts: Vec<String>,
}

/// A file of a parcel.
type Item<'a> = (&'a FileName, &'a Manifest, &'a Packed);

/// What has become of one file.
enum Fate {
    Done,
    /// Something else has its name. With a message.
    Conflict(String),
}

impl Unpacked {
    pub(crate) fn into_result(self) -> Result<Field, Failed> {
        if self.conflicts.is_empty() {
            return Ok(self.value);
        }
        Err(Failed::file_exists(self.conflicts.join("\n"), self.value))
    }
}

impl Queue {
    pub(crate) fn with_files(&self, files: Files) -> Self {
        Self {
            files: Arc::new(files),
            ..self.clone()
        }
    }

    /// Returns a queue that saves the files of the task with this input, whatever the stored task says.
    pub(crate) fn for_input(&self, input: &Field) -> Result<Self, Error> {
        let mut queue = self.clone();
        if self.files.may_collide() {
            let fixed = |pattern: &FilePattern| TextTemplate::fixed(pattern.as_str());
            let patterns = self.files.returns(input)?;
            Arc::make_mut(&mut queue.files).returned = patterns.iter().map(fixed).collect();
        }
        Ok(queue)
    }

    /// Returns the files that this handle wants from the task in this entry.
    pub(crate) async fn wanted_files(
        &self,
        entry: &VersionId,
        input: (Form, &Field),
    ) -> Result<Wanted, Unusable> {
        let files = &self.files;
        let is_own = *entry.origin() == self.me();
        let wants_any = match files.saving {
            Saving::Named => !files.returned.is_empty(),
            Saving::AsPushed => is_own && input.0 == Form::Files,
            Saving::All => input.0 == Form::Files,
        };
        if !wants_any {
            return Ok(Wanted::default());
        }
        if !is_own && !files.has_fixed_returns() {
            // Not even a trusted client may choose which file is written.
            let why = "another client has written its input, which therefore cannot replace {}: give the whole name, or use --results";
            return Err(Unusable::Defect(why.into()));
        }
        let parcel = self.input_of(entry, input).await?;
        let (sent, pushed) = parcel
            .manifest
            .map(|manifest| (manifest.files, manifest.returns))
            .unwrap_or_default();
        Ok(Wanted {
            patterns: match files.saving {
                Saving::Named => files.returns(&parcel.value)?,
                Saving::AsPushed | Saving::All => pushed,
            },
            sent: if is_own { sent } else { BTreeMap::new() },
            input: Some(Fingerprint::of(&parcel.value)),
        })
    }

    /// Saves these files of an output, and no others.
    pub(crate) async fn unpack(
        &self,
        output: Parcel,
        wanted: &Wanted,
    ) -> Result<Unpacked, Unusable> {
        let names = || output.manifest.iter().flat_map(|list| list.files.keys());
        let is_unmatched = |pattern: &&FilePattern| !names().any(|name| pattern.covers(name));
        if let Some(pattern) = wanted.patterns.iter().find(is_unmatched) {
            return Err(Unusable::Defect(format!(
                "it has not returned the file {pattern}: `bts tasks show` names those that it has"
            )));
        }
        self.unpack_matches(output, wanted).await
    }

    /// Returns the output that a failed task has left, if it can be read. Saves its files only in a new directory.
    pub(crate) async fn unpack_failure(
        &self,
        entry: &VersionId,
        (form, input): (Form, &Field),
        output: &Field,
    ) -> Result<Option<Field>, Error> {
        let Some(output) = if_usable(self.download_output(form, output).await)? else {
            return Ok(None);
        };
        let value = output.value.clone();
        if self.files.saving == Saving::All
            && let Some(wanted) = if_usable(self.wanted_files(entry, (form, input)).await)?
            && let Err(unusable) = self.unpack_matches(output, &wanted).await
        {
            let why = unusable.into_defect()?;
            tracing::warn!("cannot save the files of a failed task: {why}");
        }
        Ok(Some(value).filter(|value| *value != false.into()))
    }

    /// Warns of the files that earlier runs have left among those that wildcards or directories have returned. Removing them could
    /// destroy the input or the output of something else.
    pub(crate) async fn warn_of_leftovers(&self) -> Result<(), Error> {
        if lock(&self.files.arrivals).is_empty() {
            return Ok(());
        }
        let leftovers = self
            .on_disk(|files| Ok(lock(&files.arrivals).leftovers()))
            .await?;
        if let Some(first) = leftovers.first() {
            tracing::warn!(
                files = leftovers.len(),
                "files of earlier runs lie among the returned ones, for example {first:?}: remove them, or use --results, which replaces whole directories"
            );
        }
        Ok(())
    }

    /// Writes all files of a parcel into the new directory of this handle.
    pub(crate) async fn unpack_all(&self, input: Parcel) -> Result<(), Unusable> {
        let names = input.manifest.iter().flat_map(|list| list.files.keys());
        let wanted = Wanted {
            patterns: names.cloned().map(FilePattern::from).collect(),
            ..Wanted::default()
        };
        self.unpack_matches(input, &wanted).await.map(drop)
    }

    /// Writes a file of a parcel into an empty local one, which has this path in error messages.
    pub(crate) async fn fetch(
        &self,
        (name, manifest, file): Item<'_>,
        to: (File, &Path),
    ) -> Result<File, Unusable> {
        let reference = manifest.reference(file);
        let why = match transfer::save(self.entries(), reference, to, Some(Sha256::new())).await {
            Ok((local, Some(hash))) if hash.clone().finalize()[..] == file.sha256 => {
                return Ok(local);
            }
            Ok(_) => format!("the file {name} does not match its hash"),
            Err(Unread::Absent) => format!("the replicas lack the file {name}"),
            Err(Unread::Failed(error)) => return Err(Unusable::Failed(error)),
        };
        Err(Unusable::Defect(why))
    }

    async fn unpack_matches(&self, parcel: Parcel, wanted: &Wanted) -> Result<Unpacked, Unusable> {
        let mut conflicts = Vec::new();
        if let Some(manifest) = parcel.manifest.filter(|_| !wanted.patterns.is_empty()) {
            let limit = self.space.size_limit();
            manifest.check_size(limit).map_err(Unusable::Defect)?;
            for (name, file) in &manifest.files {
                match Box::pin(self.save((name, &manifest, file), wanted)).await? {
                    Fate::Done => {}
                    Fate::Conflict(why) => conflicts.push(format!("cannot replace {name}: {why}")),
                }
            }
        }
        let value = parcel.value;
        Ok(Unpacked { value, conflicts })
    }

    /// Saves a file, if it is wanted.
    async fn save(&self, item: Item<'_>, wanted: &Wanted) -> Result<Fate, Unusable> {
        let (name, _, &packed) = item;
        let covering = wanted
            .patterns
            .iter()
            .filter(|pattern| pattern.covers(name));
        let Some(named) = covering.map(|pattern| pattern.base()).max() else {
            return Ok(Fate::Done);
        };
        let arrival = Arrival {
            input: wanted.input,
            sha256: packed.sha256,
            is_named: named == name.as_path() && self.files.saving == Saving::Named,
        };
        let name = name.clone();
        let path = self.files.directory.join(name.as_path());
        let sent = wanted.sent.get(&name).map(|file| file.sha256);
        let begin = move |files: &Files| files.begin_saving(&name, &named, &packed, arrival);
        let (mut new, is_taken) = match self.on_disk(begin).await? {
            Begun::Empty { new, is_taken } => (new, is_taken),
            Begun::Ended(fate) => return Ok(fate),
        };
        new.file = self.fetch(item, (new.file, &path)).await?;
        let finish = move |files: &Files| {
            let finish = || {
                write_attributes(&new.file, &packed)?;
                if files.saving == Saving::All {
                    return new.finish_new().map(|()| Fate::Done);
                }
                if is_taken {
                    return Ok(Fate::Conflict(why_taken(&new.finish_beside()?)));
                }
                Ok(match new.finish(sent, files.overwrite)? {
                    Saved::InPlace => Fate::Done,
                    Saved::Beside(other) => Fate::Conflict(why_beside(&other)),
                })
            };
            finish().map_err(Error::file::<std::io::Error>("write", &path))
        };
        self.on_disk(finish).await.map_err(Unusable::Failed)
    }
}

enum Begun {
    /// The file is to be filled. `is_taken` says whether another task has returned its name.
    Empty {
        new: Returned,
        is_taken: bool,
    },
    Ended(Fate),
}

impl Files {
    /// `named` is the part of the name that the user has chosen. Blocks.
    fn begin_saving(
        &self,
        name: &FileName,
        named: &Path,
        packed: &Packed,
        arrival: Arrival,
    ) -> Result<Begun, Error> {
        // A worker must not reach other directories through the user's links.
        let is_obstacle = |directory: &FileName| {
            let path = self.directory.join(directory.as_path());
            if named.starts_with(directory.as_path()) && path.is_dir() {
                return false;
            }
            path.symlink_metadata()
                .is_ok_and(|metadata| !metadata.is_dir())
        };
        if let Some(obstacle) = name.directories().find(is_obstacle) {
            let why = format!(
                "{obstacle} is a file or a symbolic link here: remove it, or use --results"
            );
            return Ok(Begun::Ended(Fate::Conflict(why)));
        }
        let path = self.directory.join(name.as_path());
        let failed = Error::file("write", &path);
        if packed.is_directory() {
            if path.symlink_metadata().is_ok() && !path.is_dir() {
                return Ok(Begun::Ended(Fate::Conflict(
                    "the task has returned an empty directory".into(),
                )));
            }
            std::fs::create_dir_all(&path).map_err(failed)?;
            return Ok(Begun::Ended(Fate::Done));
        }
        let is_taken = !lock(&self.arrivals).admit(destination(&path), arrival);
        if !is_taken && is_saved(&path, packed) {
            update_attributes(&path, packed).map_err(failed)?;
            return Ok(Begun::Ended(Fate::Done));
        }
        let new = Returned::begin(&path, packed.sha256).map_err(failed)?;
        Ok(Begun::Empty { new, is_taken })
    }
}

/// Completes the sentence "cannot replace FILE:".
fn why_taken(other: &Path) -> String {
    format!(
        "another input has returned it too; the new file is {other:?}, and --results gives each input a directory"
    )
}
