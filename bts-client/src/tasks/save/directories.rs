//! Saves each result in a separate directory. See [`Files::results`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use futures_util::TryStreamExt;
use serde_json::json;
use sha2::{Digest, Sha256};

use crate::error::failed::Failed;
use crate::error::{Error, Unusable, if_usable};
use crate::tasks::inspect::found::{Ended, Found};
use crate::tasks::inspect::info::TaskInfo;
use crate::tasks::inspect::logs::{self, LogPart};
use crate::tasks::local::files::{FAILED, Files, ResultDirectory, Saving};
use crate::tasks::local::outputs::OutputTree;
use crate::tasks::record::TaskState;
use crate::tasks::record::bundle::Bundle;
use crate::tasks::record::names::Need;
use crate::tasks::store::Queue;
use crate::tasks::store::unpack::bytes_in;
use crate::text::json::field_value;
use crate::tuple::Field;

/// A longer name is truncated, and gets a hash as a suffix.
const NAME_BYTES_MAX: usize = 200;

/// Assigns a unique directory name to each input of a map.
#[derive(Debug, Default)]
pub(crate) struct Names {
    occurrences: BTreeMap<String, u64>,
}

/// Works like [`Found::ended`], but saves into a subdirectory if the handle has a results
/// directory. `name` defaults to the id of the task. Also returns whether the task's files were
/// saved: the wanted files of a success, or the whole partial output of a failure.
pub(crate) async fn collect(
    queue: &Queue,
    finished: &Found,
    name: Option<&str>,
) -> Result<(Option<Ended<Field>>, bool), Error> {
    if queue.files.results_directory().is_some() {
        return Box::pin(save(queue, finished, name)).await;
    }
    let ended = finished.ended(queue).await?;
    let is_saved = ended.as_ref().is_some_and(|ended| ended.result.is_ok());
    Ok((ended, is_saved))
}

async fn save(
    queue: &Queue,
    finished: &Found,
    name: Option<&str>,
) -> Result<(Option<Ended<Field>>, bool), Error> {
    let info = finished.clone().info(queue);
    let id = || Names::default().next(&info.id.as_str().into());
    let names = queue
        .files
        .directories_of(&name.map_or_else(id, String::from));
    let names = names.expect("results get directories");
    let [success, failure] = names.map(|name| queue.files.path_of(&name));
    let log = logs::read(queue.clone(), finished.clone(), false).await?;
    let description = vec![
        ("stderr", text_of_log(queue, log.try_collect().await?)),
        ("status.json", status_of(&info)),
    ];
    let saving_in = |path| queue.with_saving(Saving::Within(ResultDirectory { path, description }));
    if info.state == TaskState::Done {
        let ended = finished.ended(&saving_in(success)).await?;
        let is_saved = ended.as_ref().is_some_and(|ended| ended.result.is_ok());
        if is_saved {
            queue
                .entries()
                .shared
                .blocking(|| remove_failure(failure))
                .await?;
        }
        return Ok((ended, is_saved));
    }
    let ended = finished.ended(queue).await?;
    let saved = save_partial_output(&saving_in(failure), finished).await?;
    if let Err(failed) = &saved {
        tracing::warn!(
            task = info.id,
            "cannot save the partial output of a failed task: {failed}"
        );
    }
    Ok((ended, saved.unwrap_or(false)))
}

/// Saves the directory of a failed task. Returns whether the directory contains partial output,
/// which is omitted if it cannot be read.
async fn save_partial_output(queue: &Queue, failed: &Found) -> Result<Result<bool, Failed>, Error> {
    if let Found::Ordinary(stored) = failed
        && stored.task.output != false.into()
    {
        let task = &stored.task;
        let saving = async {
            let mut left = queue.download_outcome(stored).await?;
            if left.value == false.into() {
                left.value = "".into();
            }
            let input = (task.terms.form, &task.input);
            let mut wanted = queue.wanted_files(&stored.version, input).await?;
            wanted
                .returns
                .iter_mut()
                .for_each(|one| one.need = Need::Optional);
            queue.unpack(left, &wanted).await
        };
        if let Some(saved) = if_usable(saving.await)? {
            return Ok(saved.map(|_| true));
        }
    }
    let nothing = Bundle {
        value: "".into(),
        manifest: None,
    };
    let saved = async {
        let (entry, terms, input) = failed.as_pushed();
        let wanted = if_usable(queue.wanted_files(entry, (terms.form, input)).await)?;
        let mut wanted = wanted.unwrap_or_default();
        wanted.returns.clear();
        queue.unpack(nothing, &wanted).await
    };
    let saved = saved.await;
    let saved = saved.map_err(|unusable: Unusable| unusable.into_error(Error::invalid("task")))?;
    Ok(saved.map(|_| false))
}

/// Deletes the directory of an earlier failure after a success, unless the user modified the
/// directory. Blocks.
fn remove_failure(path: PathBuf) {
    let files = BTreeMap::new();
    if path.exists() {
        let _ = Files::default().saver().save(vec![OutputTree {
            path,
            files,
            denied: Default::default(),
        }]);
    }
}

impl Names {
    /// No two calls return the same name.
    pub(crate) fn next(&mut self, input: &Field) -> String {
        let name = escape(&bytes_in(input));
        // The file systems of these platforms are usually case-insensitive.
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

fn status_of(task: &TaskInfo) -> Vec<u8> {
    let error = task.reason.and(task.errors.last());
    let exit_code = error.map_or(Some(0), |error| exit_code_in(error));
    let mut all = task.to_json(|_| json!(null));
    all["exit_code"] = exit_code.into();
    all["error"] = error.cloned().into();
    all["input"] = task.input.as_ref().map(field_value).into();
    let names =
        "id input state reason exit_code error author worker duration attempts pushed".split(' ');
    let lines: Vec<_> = names
        .map(|name| format!("  \"{name}\": {}", all[name]))
        .collect();
    format!("{{\n{}\n}}\n", lines.join(",\n")).into()
}

/// The errors of `bts tasks work` begin with the exit code of its program.
fn exit_code_in(error: &str) -> Option<i32> {
    let rest = error.strip_prefix("exit code ")?;
    rest.split(':').next()?.parse().ok()
}

/// Concatenates the parts of a log. Adds a header for each worker and attempt only if there are
/// several, as for a checked task.
pub(crate) fn text_of_log(queue: &Queue, parts: Vec<LogPart>) -> Vec<u8> {
    let mut unnamed: BTreeSet<_> = parts
        .iter()
        .map(|part| (part.worker, part.attempt))
        .collect();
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

/// Percent-encodes `#`, a leading dot, and the characters that are invalid in a file name. Other
/// Unicode characters are kept, so that the name is readable in any language.
fn escape(input: &[u8]) -> String {
    let forbidden = if cfg!(windows) {
        "/%#\\:*?\"<>|"
    } else {
        "/%#"
    };
    let encode = |bytes: &[u8]| {
        bytes
            .iter()
            .map(|byte| format!("%{byte:02X}"))
            .collect::<String>()
    };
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
