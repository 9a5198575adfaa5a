//! `bts cluster spaces`, `bts key ls` and `bts lock list`. `bts serve` answers with the same JSON.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bts_client::keys::{KeyInfo, LockInfo};
use bts_client::text::escape;
use bts_client::views::Author;
use bts_client::{Client, PublicKey, Space, SpaceInfo};
use indicatif::HumanBytes;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use crate::authors::short_name;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::output::table::table;

/// Maximum number of clients that the table names for one space.
const CLIENTS_SHOWN: usize = 5;

pub(crate) async fn spaces(client: &Client, output: &Output) -> Result<Exit, Failure> {
    let spaces = client.spaces().await?;
    let row = |space: &SpaceInfo| {
        [
            space.name.clone(),
            space.tuples.to_string(),
            space.keys.to_string(),
            HumanBytes(space.bytes).to_string(),
            charges(client, &space.clients),
        ]
    };
    let titles = ["SPACE", "TUPLES", "KEYS", "SIZE", "CHARGED TO"];
    let exit = print(output, &spaces, titles, row, |space| {
        json!(space_view(client, space))
    })?;
    let files = client.file_usage().await?;
    if !files.clients.is_empty() && !output.json {
        let quota = HumanBytes(files.quota_bytes);
        let charged = charges(client, &files.clients);
        output.lines([
            "",
            &format!("files on disk: {charged}; each client may use {quota} in each zone"),
        ])?;
    }
    Ok(exit)
}

/// Lists the clients with the highest quota usage.
fn charges(client: &Client, bytes: &BTreeMap<PublicKey, u64>) -> String {
    let mut all: Vec<_> = bytes.iter().collect();
    all.sort_by_key(|(_, bytes)| Reverse(**bytes));
    let show = |(key, bytes): &(&PublicKey, &u64)| {
        format!("{} {}", short_name(client, **key), HumanBytes(**bytes))
    };
    let mut shown: Vec<_> = all.iter().take(CLIENTS_SHOWN).map(show).collect();
    if all.len() > CLIENTS_SHOWN {
        shown.push(format!("and {} more", all.len() - CLIENTS_SHOWN));
    }
    shown.join(", ")
}

pub(crate) async fn keys(
    client: &Client,
    space: &Space,
    prefix: &str,
    output: &Output,
) -> Result<Exit, Failure> {
    let keys = space.keys(prefix).await?;
    if output.json {
        let keys: Value = keys
            .iter()
            .map(|key| json!(key_view(client, key)))
            .collect();
        output.line(&keys.to_string())?
    } else {
        // Only names, so that scripts can pass them on.
        output.lines(keys.iter().map(|key| escape(&key.name)))?
    }
    Ok(Exit::Done)
}

pub(crate) async fn locks(
    client: &Client,
    space: &Space,
    output: &Output,
) -> Result<Exit, Failure> {
    let row = |lock: &LockInfo| {
        [
            lock.name.clone(),
            lock.kind.name().into(),
            short_name(client, lock.holder),
        ]
    };
    print(
        output,
        &space.locks().await?,
        ["LOCK", "KIND", "HOLDER"],
        row,
        |lock| json!(lock_view(client, lock)),
    )
}

fn print<T, const N: usize>(
    output: &Output,
    items: &[T],
    titles: [&str; N],
    row: impl Fn(&T) -> [String; N],
    json: impl Fn(&T) -> Value,
) -> Result<Exit, Failure> {
    if output.json {
        output.line(&items.iter().map(json).collect::<Value>().to_string())?
    } else {
        output.lines(table(&titles, items.iter().map(row)))?
    }
    Ok(Exit::Done)
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Space")]
pub(crate) struct SpaceView {
    name: String,
    tuples: u64,
    keys: u64,
    bytes: u64,
    clients: Vec<Usage>,
}

#[derive(Serialize, JsonSchema)]
struct Usage {
    client: Author,
    bytes: u64,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "KeyName")]
pub(crate) struct KeyView {
    name: String,
    version: u64,
    author: Option<Author>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Lock")]
pub(crate) struct LockView {
    name: String,
    /// `exclusive`, `shared`, `semaphore` or `election`.
    kind: &'static str,
    holder: Author,
}

pub(crate) fn space_view(client: &Client, space: &SpaceInfo) -> SpaceView {
    let usage = |(key, bytes): (&PublicKey, &u64)| Usage {
        client: Author::of(client, *key),
        bytes: *bytes,
    };
    SpaceView {
        name: space.name.clone(),
        tuples: space.tuples,
        keys: space.keys,
        bytes: space.bytes,
        clients: space.clients.iter().map(usage).collect(),
    }
}

pub(crate) fn key_view(client: &Client, key: &KeyInfo) -> KeyView {
    KeyView {
        name: key.name.clone(),
        version: key.version,
        author: key.author.map(|author| Author::of(client, author)),
    }
}

pub(crate) fn lock_view(client: &Client, lock: &LockInfo) -> LockView {
    LockView {
        name: lock.name.clone(),
        kind: lock.kind.name(),
        holder: Author::of(client, lock.holder),
    }
}
