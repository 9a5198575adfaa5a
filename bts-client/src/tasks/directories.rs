//! Saves each result in a directory of its own. See [`Files::results`].
//!
//! A directory is filled elsewhere, and then renamed. It has a hidden list of its files with their hashes, as `sha256sum` prints it. By
//! this list, [`decide`] knows whether the user has touched the directory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use futures_util::TryStreamExt;
use serde_json::json;
use sha2::{Digest, Sha256};

use super::found::{Ended, Found};
use super::info::TaskInfo;
use super::logs::{self, LogPart};
use super::record::TaskState;
use super::store::disk::hash_of_file;
use super::store::files::Files;
use super::store::{Action, Overwrite, Queue};
use crate::error::Error;
use crate::failed::Failed;
use crate::large::reference::bytes_of;
use crate::scratch::{ScratchDirectory, directory_of};
use crate::text::json::field_value;
use crate::tuple::Field;
use crate::value::untyped;

const STATUS: &str = "status.json";
const SUMS: &str = ".sha256sums";
/// The directories that contain those of failures, and those that are being filled.
const FAILED: &str = "failed";
const UNFINISHED: &str = ".unfinished";
/// A longer name is cut, and ends with a hash.
const NAME_BYTES_MAX: usize = 200;

/// Gives each input of a map the name of its directory.
#[derive(Debug, Default)]
pub(super) struct Names {
    occurrences: BTreeMap<String, u64>,
}

/// The files of a directory, each with its hash in hexadecimal. That of anything but a regular file is empty.
type Sums = BTreeMap<String, String>;

/// What has the name of a new directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Occupant {
    Nothing,
    /// The same result, with all its files. The user may have added others.
    Same,
    /// It has no file that the user has added or changed.
    Own,
    OfUser,
}

/// The directory of one result.
#[derive(Clone, Debug)]
struct Directory {
    root: PathBuf,
    name: String,
    is_success: bool,
    /// Differs for any two results.
    status: Vec<u8>,
}

fn decide(occupant: Occupant, overwrite: Overwrite) -> Action {
    match (occupant, overwrite) {
        (Occupant::Nothing, _) => Action::Create,
        (Occupant::Same, _) => Action::Nothing,
        (Occupant::Own, _) | (Occupant::OfUser, Overwrite::Any) => Action::Replace,
        (Occupant::OfUser, Overwrite::Own) => Action::Yield,
    }
}

/// Works like [`Found::ended`], but uses a directory if the handle has any. The default of its name is the id of the task.
pub(super) async fn ended(
    queue: &Queue,
    finished: &Found,
    name: Option<&str>,
) -> Result<Option<Ended<Field>>, Error> {
    let Some(root) = queue.files.results_directory() else {
        return finished.ended(queue).await;
    };
    let info = finished.clone().info(queue);
    let id = || Names::default().next(&info.id.as_str().into());
    let directory = Directory {
        root,
        name: name.map_or_else(id, String::from),
        is_success: info.state == TaskState::Done,
        status: status_of(&info),
    };
    Box::pin(save(queue, finished, directory)).await
}

async fn save(
    queue: &Queue,
    finished: &Found,
    directory: Directory,
) -> Result<Option<Ended<Field>>, Error> {
    let beginning = directory.clone();
    let begin = move |_: &Files| {
        let scratch = beginning.begin();
        scratch.map_err(Error::file("write", &beginning.root))
    };
    let Some(scratch) = queue.on_disk(begin).await? else {
        return finished.ended(&queue.with_files(Files::default())).await;
    };
    let new = scratch.path().join("new");
    let saving = queue.with_files(Files::all_in(new.join("files")));
    let Some(mut ended) = finished.ended(&saving).await? else {
        return Ok(None);
    };
    let output = match &ended.result {
        Ok(output) => bytes_in(output),
        Err(_) if directory.is_success => return Ok(Some(ended)),
        Err(failed) => failed
            .output
            .as_deref()
            .map(bytes_of)
            .unwrap_or_default()
            .into(),
    };
    let log = logs::read(queue.clone(), finished.clone(), false).await?;
    let log = text_of_log(queue, log.try_collect().await?);
    let path = directory.path();
    let finish = move |files: &Files| {
        let contents = [("stdout", &output), ("stderr", &log)];
        let saved = directory.finish(scratch, &new, contents, files.overwrite);
        saved.map_err(Error::file("write", &directory.path()))
    };
    let saved = queue.on_disk(finish).await?;
    if saved != path
        && let Ok(output) = ended.result
    {
        let why = format!(
            "cannot replace {path:?}: it has files that BTS has not written, or that have changed since; the new directory is {saved:?}, and --overwrite allows replacing"
        );
        ended.result = Err(Failed::file_exists(why, output));
    }
    Ok(Some(ended))
}

impl Names {
    /// No two calls return the same name.
    pub(super) fn next(&mut self, input: &Field) -> String {
        let name = escape(&bytes_in(input));
        // Their file systems usually ignore case.
        let key = if cfg!(any(target_os = "macos", windows)) {
            name.to_lowercase()
        } else {
            name.clone()
        };
        let is_reserved = key.is_empty() || key == FAILED;
        let occurrence = self.occurrences.entry(key).or_default();
        *occurrence += 1;
        if *occurrence > 1 || is_reserved {
            return format!("{name}#{occurrence}");
        }
        name
    }
}

/// These functions block.
impl Directory {
    fn path(&self) -> PathBuf {
        if self.is_success {
            self.root.join(&self.name)
        } else {
            self.path_of_failure()
        }
    }

    fn path_of_failure(&self) -> PathBuf {
        self.root.join(FAILED).join(&self.name)
    }

    /// Returns a place for the new files, unless the directory has them already.
    fn begin(&self) -> io::Result<Option<ScratchDirectory>> {
        if self.occupant_of(&self.path())? == Occupant::Same {
            return self.remove_failure().map(|()| None);
        }
        let unfinished = self.root.join(UNFINISHED);
        loop {
            fs::create_dir_all(&self.root)?;
            // Another result removes the parent when it finds it empty.
            let parent = fs::create_dir(&unfinished);
            match ScratchDirectory::create(&unfinished, "result-") {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                Ok(scratch) => return Ok(Some(scratch)),
                Err(_) => parent.or_else(ignoring(ErrorKind::AlreadyExists))?,
            }
        }
    }

    /// Completes the directory `new`, and gives it its name, or one beside it. Returns this name.
    fn finish(
        &self,
        scratch: ScratchDirectory,
        new: &Path,
        contents: [(&str, &Vec<u8>); 2],
        mut overwrite: Overwrite,
    ) -> io::Result<PathBuf> {
        fs::create_dir_all(new)?;
        for (name, bytes) in contents.into_iter().chain([(STATUS, &self.status)]) {
            write_durably(&new.join(name), bytes)?;
        }
        let lines = sums_of(new)?.into_iter();
        let lines = String::from_iter(lines.map(|(name, hash)| format!("{hash}  {name}\n")));
        write_durably(&new.join(SUMS), lines.as_bytes())?;
        let mut path = self.path();
        fs::create_dir_all(directory_of(&path))?;
        for number in 1u64.. {
            match decide(self.occupant_of(&path)?, overwrite) {
                Action::Nothing => break,
                Action::Create => {}
                Action::Replace => fs::rename(&path, scratch.path().join("old"))?,
                Action::Yield => {
                    let number = (number > 1).then(|| format!("-{number}"));
                    path.set_file_name(format!("{}#new{}", self.name, number.unwrap_or_default()));
                    overwrite = Overwrite::Own;
                    continue;
                }
            }
            fs::rename(new, &path)?;
            break;
        }
        self.remove_failure()?;
        drop(scratch);
        let _ = fs::remove_dir(self.root.join(UNFINISHED));
        Ok(path)
    }

    /// A success removes the earlier failure of its input, unless the user has worked there.
    fn remove_failure(&self) -> io::Result<()> {
        let path = self.path_of_failure();
        if self.is_success && self.occupant_of(&path)? == Occupant::Own {
            fs::remove_dir_all(&path)?;
        }
        Ok(())
    }

    fn occupant_of(&self, path: &Path) -> io::Result<Occupant> {
        match fs::symlink_metadata(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Occupant::Nothing),
            Err(error) => return Err(error),
            Ok(metadata) if !metadata.is_dir() => return Ok(Occupant::OfUser),
            Ok(_) => {}
        }
        let text = fs::read_to_string(path.join(SUMS)).unwrap_or_default();
        let lines = text.lines().filter_map(|line| line.split_once("  "));
        let listed = Sums::from_iter(lines.map(|(hash, name)| (name.into(), hash.into())));
        let present = sums_of(path)?;
        let contains =
            |all: &Sums, some: &Sums| some.iter().all(|(name, hash)| all.get(name) == Some(hash));
        let status = bts_link::hex(&Sha256::digest(&self.status));
        Ok(
            if listed.get(STATUS) == Some(&status) && contains(&present, &listed) {
                Occupant::Same
            } else if contains(&listed, &present) {
                Occupant::Own
            } else {
                Occupant::OfUser
            },
        )
    }
}

fn ignoring(kind: ErrorKind) -> impl Fn(io::Error) -> io::Result<()> {
    move |error| {
        if error.kind() == kind {
            Ok(())
        } else {
            Err(error)
        }
    }
}

/// Hashes all files below a directory, except for its list. Follows no link.
fn sums_of(root: &Path) -> io::Result<Sums> {
    let mut sums = Sums::new();
    let mut directories = vec![String::new()];
    while let Some(prefix) = directories.pop() {
        for entry in fs::read_dir(root.join(&prefix))? {
            let entry = entry?;
            let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
            let kind = entry.file_type()?;
            if kind.is_dir() && entry.file_name().to_str().is_some() {
                directories.push(name + "/");
            } else if name != SUMS {
                let hash = kind.is_file().then(|| hash_of_file(&entry.path()));
                let hash = hash.and_then(Result::ok).map(|hash| bts_link::hex(&hash));
                sums.insert(name, hash.unwrap_or_default());
            }
        }
    }
    Ok(sums)
}

fn write_durably(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::create_new(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

fn status_of(task: &TaskInfo) -> Vec<u8> {
    let error = task.reason.and(task.errors.last());
    let exit_code = error.map_or(Some(0), |error| exit_code_in(error));
    let mut all = task.to_json(|_| json!(null));
    all["exit_code"] = exit_code.into();
    all["error"] = error.cloned().into();
    all["input"] = task.input.as_ref().map(field_value).into();
    let names = "id input state reason exit_code error worker duration attempts pushed".split(' ');
    let lines = Vec::from_iter(names.map(|name| format!("  \"{name}\": {}", all[name])));
    format!("{{\n{}\n}}\n", lines.join(",\n")).into()
}

/// The errors of `bts tasks work` begin with the exit code of its program.
fn exit_code_in(error: &str) -> Option<i32> {
    let rest = error.strip_prefix("exit code ")?;
    rest.split(':').next()?.parse().ok()
}

/// Names the author of each part only if there are several, as for a checked task.
pub(super) fn text_of_log(queue: &Queue, parts: Vec<LogPart>) -> Vec<u8> {
    let mut unnamed = BTreeSet::from_iter(parts.iter().map(|part| (part.worker, part.attempt)));
    if unnamed.len() == 1 {
        unnamed.clear();
    }
    let mut text = Vec::new();
    for part in parts {
        if unnamed.remove(&(part.worker, part.attempt)) {
            let worker = queue.name_of(part.worker);
            text.extend(format!("[{worker}, attempt {}]\n", part.attempt).bytes());
        }
        if part.omitted > 0 {
            text.extend(format!("\n[... {} bytes omitted ...]\n", part.omitted).bytes());
        }
        text.extend(part.bytes);
    }
    text
}

/// Returns a text or bytes as they are, and anything else as JSON.
pub(super) fn bytes_in(field: &Field) -> Vec<u8> {
    match &*untyped(field) {
        field @ (Field::Text(_) | Field::Bytes(_)) => bytes_of(field).into(),
        other => field_value(other).to_string().into(),
    }
}

/// Percent-encodes what a name cannot have, what would hide it, and `#`. The result stays readable in any language.
fn escape(input: &[u8]) -> String {
    let forbidden = if cfg!(windows) {
        "/%#\\:*?\"<>|"
    } else {
        "/%#"
    };
    let encode = |bytes: &[u8]| String::from_iter(bytes.iter().map(|byte| format!("%{byte:02X}")));
    let mut name = String::new();
    for chunk in input[..input.len().min(2 * NAME_BYTES_MAX)].utf8_chunks() {
        for character in chunk.valid().chars() {
            let would_hide = character == '.' && name.is_empty();
            if would_hide || character.is_control() || forbidden.contains(character) {
                name += &encode(character.to_string().as_bytes());
            } else {
                name.push(character);
            }
        }
        name += &encode(chunk.invalid());
    }
    if name.len() > NAME_BYTES_MAX {
        while name.len() > NAME_BYTES_MAX {
            name.pop();
        }
        name += &format!("%-{}", bts_link::hex(&Sha256::digest(input)[..12]));
    }
    name
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn each_input_gets_a_plain_name_of_its_own(inputs in vec("(failed|[a./%#2F\0é]{0,3}|é{99,102}[ab])", 0..20)) {
            let mut names = Names::default();
            let mut known = BTreeSet::from([FAILED.to_owned()]);
            for input in inputs {
                let name = names.next(&input.into());
                prop_assert!(!name.starts_with('.') && !name.contains(['/', '\0']));
                prop_assert!((1..=240).contains(&name.len()) && known.insert(name));
            }
        }
    }
}
