//! Previews and downloads of the input, the result and the files of a task.

use axum::body::Body;
use bts_client::tasks::{Handle, Payload};
use bts_client::{Error, Field};
use serde::Deserialize;
use serde_json::{Value, json};

use super::text::{shorten, shorten_lines};
use super::values::{self, attachment};
use super::{Answer, Refusal, Request, answer};

/// The console reads a larger value only for a download.
const PREVIEW_BYTES_MAX: u64 = 8 << 20;
/// A preview has this many values of a batch.
const VALUES_MAX: usize = 50;

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Side {
    Input,
    #[default]
    Output,
}

/// Answers with the previews of the input and the output.
pub(super) async fn previews(request: Request) -> Answer {
    let space = request.space()?.with_size_limit(PREVIEW_BYTES_MAX);
    let queue = space.tasks::<Field, Field>(&request.given.queue);
    let task = queue.task(&request.given.id);
    let (input, output) =
        tokio::try_join!(preview(&task, Side::Input), preview(&task, Side::Output))?;
    answer(json!({ "input": input, "output": output }))
}

/// Answers with a whole value, or with the file that has this index.
pub(super) async fn download(request: Request) -> Answer {
    let given = &request.given;
    let space = request.space()?.without_timeout();
    let task = space.tasks::<Field, Field>(&given.queue).task(&given.id);
    let missing = || Refusal::not_found("The task has no such value or file.");
    let mut payload = read(&task, given.side).await?.ok_or_else(missing)?;
    if let Some(index) = given.file {
        let file = payload.files.get(index).ok_or_else(missing)?;
        let name = file.name.rsplit('/').next().unwrap_or_default();
        // An error of the stream aborts the response, so the browser discards the download.
        return Ok(attachment(name, Body::from_stream(file.read()?)));
    }
    let value = payload.values.drain(..).nth(given.value);
    let value = value.ok_or_else(missing)?.unwrap_or_else(Field::Text);
    let name = match given.side {
        Side::Input => "input",
        Side::Output => "result",
    };
    Ok(values::whole(name, value, given.shown))
}

async fn read(task: &Handle<Field>, side: Side) -> Result<Option<Payload>, Error> {
    match side {
        Side::Input => task.input().await.map(Some),
        Side::Output => task.output().await,
    }
}

async fn preview(task: &Handle<Field>, side: Side) -> Result<Value, Error> {
    let payload = match read(task, side).await {
        Ok(Some(payload)) => payload,
        Ok(None) | Err(Error::NotSubmitter { .. }) => return Ok(Value::Null),
        Err(Error::BadValue { reason, .. }) => return Ok(json!({ "problem": shorten(&reason) })),
        Err(error) => return Err(error),
    };
    let values = payload.values.iter().take(VALUES_MAX).map(preview_value);
    let files = payload.files.iter();
    let files = files.map(|file| json!({ "name": shorten(&file.name), "bytes": file.bytes }));
    Ok(json!({
        "values": values.collect::<Value>(),
        "more": payload.values.len().saturating_sub(VALUES_MAX),
        "files": files.collect::<Value>(),
        "are_files_gone": are_files_gone(&payload).await?,
    }))
}

/// A job deletes all files of a task together, once its submitter has saved them.
async fn are_files_gone(payload: &Payload) -> Result<bool, Error> {
    let filled = payload.files.iter().filter(|file| file.bytes > 0);
    let Some(smallest) = filled.min_by_key(|file| file.bytes) else {
        return Ok(false);
    };
    match smallest.read()?.next().await {
        Some(Err(Error::Unreadable { .. })) => Ok(true),
        first => first.transpose().map(|_| false),
    }
}

fn preview_value(value: &Result<Field, String>) -> Value {
    match value {
        Err(error) => json!({ "text": shorten_lines(error), "is_error": true }),
        Ok(field) => values::preview(field),
    }
}
