//! All that the page shows of the task that the user has opened.

use std::path::PathBuf;

use bts_client::tasks::{Handle, LogPart};
use bts_client::{Client, Error, Field};
use futures_util::TryStreamExt;
use serde_json::{Value, json};

use super::queues::show_task;
use super::text::{escape_lines, shorten, shorten_lines};
use crate::authors::short_name;
use crate::tasks::show::{hashes, input};
use crate::value;

/// Returns the answer to `/task`.
pub(super) async fn read(client: &Client, handle: &Handle<Field>) -> Result<Value, Error> {
    let task = handle.info().await?;
    let log = match handle.logs(false).await {
        Err(Error::NotSubmitter { .. }) => None,
        parts => Some(parts?.try_collect::<Vec<_>>().await?),
    };
    let names = |files: &[PathBuf]| -> Value {
        files
            .iter()
            .map(|file| shorten(&file.to_string_lossy()))
            .collect()
    };
    let mut shown = show_task(client, &task);
    shown["input"] = shorten_lines(&input(&task, value::show)).into();
    shown["submitter"] = short_name(client, task.submitter).into();
    shown["errors"] = task
        .errors
        .iter()
        .map(|error| shorten_lines(error))
        .collect();
    shown["files"] = names(&task.files);
    shown["returns"] = names(&task.returns);
    shown["logs"] = log.map(|parts| show_logs(client, &parts)).into();
    if let Some(verdict) = &task.verdict {
        shown["has_receipt"] = verdict.receipt.is_some().into();
        for (index, vote) in verdict.votes.iter().enumerate() {
            let lines = hashes(vote, &verdict.votes)
                .into_iter()
                .chain(vote.error.clone());
            let lines: Vec<_> = lines.map(|line| shorten_lines(&line)).collect();
            shown["verdict"]["votes"][index]["detail"] = lines.join("\n").into();
        }
    }
    Ok(shown)
}

/// Returns one text for each worker and attempt.
fn show_logs(client: &Client, parts: &[LogPart]) -> Value {
    let attempts =
        parts.chunk_by(|one, next| (one.worker, one.attempt) == (next.worker, next.attempt));
    let show = |parts: &[LogPart]| {
        let mut bytes = Vec::new();
        for part in parts {
            if part.omitted > 0 {
                bytes.extend(format!("\n[... {} bytes omitted ...]\n", part.omitted).bytes());
            }
            bytes.extend(&part.bytes);
        }
        json!({
            "worker": shorten(&short_name(client, parts[0].worker)),
            "attempt": parts[0].attempt,
            "text": escape_lines(&String::from_utf8_lossy(&bytes)),
        })
    };
    attempts.map(show).collect()
}
