//! `bts key`, `bts counter`, `bts log` and `bts lock leader`.

pub(crate) mod hold;
pub(crate) mod lists;
mod waiting;

use bts_client::keys::{KeyChange, KeyEvent, Versioned};
use bts_client::text::escape_json;
use bts_client::views::{self, Author};
use bts_client::{Authored, Client, Field, Space};
use clap::Subcommand;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;

use self::hold::HeldValue;
use crate::authors::ShowAuthors;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::value;
use crate::writing::Writing;

const VALUES: &str = r#"The value, written like a field of a tuple: 17, 0.5, true, '"17"', 'x"00ff"'. Anything else is text."#;

#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Print the value of a key
    ///
    /// A line feed follows the value. Text and bytes are written unchanged unless you use a
    /// terminal, --author or --json. --json also prints the version.
    Get {
        /// The name of the key
        name: String,
        #[command(flatten)]
        authors: ShowAuthors,
    },
    /// Set the value of a key
    Set {
        #[command(flatten)]
        new: NamedValue,
        /// Compare and set: write only if the key has this version. A key that was never set has
        /// version 0
        #[arg(long, value_name = "VERSION")]
        if_version: Option<u64>,
        #[command(flatten)]
        writing: Writing,
    },
    /// Set a write-once value, unless the key already has one, and print the permanent value
    Once(NamedValue),
    /// Set a value unless the key has one, and print the value that the key then has
    ///
    /// Unlike the value of `once`, this value can expire, and can be changed and deleted.
    SetIfAbsent {
        #[command(flatten)]
        new: NamedValue,
        #[command(flatten)]
        writing: Writing,
    },
    /// Delete the value of a key
    Delete {
        /// The name of the key
        name: String,
        /// Delete all keys with the prefix NAME, which must not be empty, and print their number
        #[arg(long)]
        prefix: bool,
    },
    /// Wait until a key has no value, set the value, and delete it when a program exits
    Hold(HeldValue),
    /// List the keys and counters that have a value
    Ls {
        /// List only the names with this prefix
        #[arg(default_value = "", hide_default_value = true)]
        prefix: String,
    },
    /// Print the current version and value, and then each change
    Watch {
        /// The name of the key
        name: String,
        /// Watch all keys with the prefix NAME. Prints `set NAME VALUE` for each current value and
        /// each change, `deleted NAME` for each deletion, and `synced` when the output is up to
        /// date
        #[arg(long)]
        prefix: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum CounterCommand {
    /// Add a number, and print the new count
    Add {
        /// The name of the counter
        name: String,
        /// The number to add, which may be negative
        #[arg(default_value_t = 1, allow_negative_numbers = true)]
        amount: i64,
    },
    /// Print the count
    Get {
        /// The name of the counter
        name: String,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum LogCommand {
    /// Append a value, and print its index
    Append(NamedValue),
    /// Print the values with their indexes
    Read {
        /// The name of the log
        name: String,
        /// The first index
        #[arg(long, value_name = "INDEX", default_value_t = 0)]
        from: u64,
        /// Wait for further values
        #[arg(long, short)]
        follow: bool,
        #[command(flatten)]
        authors: ShowAuthors,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct NamedValue {
    /// The name of the key, log or election
    pub(crate) name: String,
    #[arg(value_parser = value::parse, allow_negative_numbers = true, help = VALUES)]
    pub(crate) value: Field,
}

pub(crate) async fn key(
    client: &Client,
    space: &Space,
    command: &KeyCommand,
    output: &Output,
) -> Result<Exit, Failure> {
    match command {
        KeyCommand::Get { name, authors } => {
            let Versioned { value, version } = space.key(name).get_with_author::<Field>().await?;
            let (author, value) = value
                .map(|authored| (authored.author, authored.value))
                .unzip();
            let line = match (output.json, authors.is_wanted() && value.is_some()) {
                (true, _) => numbered(output, "version", version, value.as_ref()),
                (false, true) => output.show_value(value.as_ref()),
                (false, false) => return output.value(value),
            };
            output.line(&match author {
                Some(author) => authors.add(client, output, line, author),
                None => line,
            })?;
            Ok(Exit::found(value.is_some()))
        }
        KeyCommand::Set {
            new: NamedValue { name, value },
            if_version,
            writing,
        } => {
            let key = writing.apply(client, space)?.key(name);
            match *if_version {
                None => drop(key.set(value).await?),
                Some(version) if key.compare_and_set(version, value).await?.is_some() => {}
                Some(version) => {
                    let message = format!(
                        "key {name:?} does not have version {version}; `bts key get --json` shows its version"
                    );
                    return Err(Failure::new(Exit::NotFound, message));
                }
            }
            Ok(Exit::Done)
        }
        KeyCommand::Once(new) => {
            output.value(Some(space.key(&new.name).once(new.value.clone()).await?))
        }
        KeyCommand::SetIfAbsent { new, writing } => {
            let key = writing.apply(client, space)?.key(&new.name);
            output.value(Some(key.set_if_absent(new.value.clone()).await?))
        }
        KeyCommand::Delete { name, prefix } => delete(space, name, *prefix, output).await,
        KeyCommand::Hold(HeldValue { new, program }) => {
            let hold = async |space: Space| space.key(&new.name).hold(&new.value).await;
            let waiting = waiting::explain(waiting::Wanted::Key(&new.name), client, space, output);
            program.run(space, hold, waiting).await
        }
        KeyCommand::Ls { prefix } => lists::keys(client, space, prefix, output).await,
        KeyCommand::Watch { name, prefix: true } => {
            let events = space.watch_keys::<Field>(name).await?;
            let line = |event| event_line(client, output, &event);
            output.stream(events, line).await
        }
        KeyCommand::Watch { name, .. } => watch(space, name, output).await,
    }
}

async fn watch(space: &Space, name: &str, output: &Output) -> Result<Exit, Failure> {
    let changes = space.key(name).watch::<Field>().await?;
    let line = |change: KeyChange<Field>| {
        if change.missed > 0 {
            output.message(&format!("missed {} versions", change.missed));
        }
        numbered(output, "version", change.version, change.value.as_ref())
    };
    output.stream(changes, line).await
}

async fn delete(
    space: &Space,
    name: &str,
    is_prefix: bool,
    output: &Output,
) -> Result<Exit, Failure> {
    if !is_prefix {
        return Ok(Exit::found(space.key(name).delete().await?));
    }
    // An unset shell variable must not delete all keys.
    if name.is_empty() {
        return Err(Failure::new(Exit::Usage, "the prefix is empty"));
    }
    let why = "they are permanent, held or write-protected, or have changed meanwhile";
    output.removal(space.delete_keys(name).await?, why)
}

pub(crate) async fn counter(
    space: &Space,
    command: &CounterCommand,
    output: &Output,
) -> Result<Exit, Failure> {
    let count = match command {
        CounterCommand::Add { name, amount } => space.counter(name).add(*amount).await?,
        CounterCommand::Get { name } => space.counter(name).get().await?,
    };
    output.value(Some(count.into()))
}

pub(crate) async fn log(
    client: &Client,
    space: &Space,
    command: &LogCommand,
    output: &Output,
) -> Result<Exit, Failure> {
    match command {
        LogCommand::Append(new) => output
            .for_ids()
            .value(Some(space.log(&new.name).append(&new.value).await?.into())),
        LogCommand::Read {
            name,
            from,
            follow,
            authors,
        } => {
            let values = space.log(name).read_with_authors(*from, *follow);
            let line = |(index, Authored { author, value })| {
                authors.add(
                    client,
                    output,
                    numbered(output, "index", index, Some(&value)),
                    author,
                )
            };
            output.stream(values, line).await
        }
    }
}

async fn leader(space: &Space, name: &str, follow: bool, output: &Output) -> Result<Exit, Failure> {
    let election = space.election(name);
    if !follow {
        return output.value(election.leader().await?);
    }
    let line = |leader: Option<Field>| output.show_value(leader.as_ref());
    output.stream(election.watch().await?, line).await
}

fn event_line(client: &Client, output: &Output, event: &KeyEvent<Field>) -> String {
    if output.json {
        return escape_json(&json!(event_view(client, event)).to_string());
    }
    match event {
        KeyEvent::Set { name, value, .. } => {
            format!("set {name:?} {}", output.show_value(Some(value)))
        }
        KeyEvent::Deleted { name, .. } => format!("deleted {name:?}"),
        KeyEvent::Synced => "synced".into(),
        other => format!("{other:?}"),
    }
}

#[derive(Serialize, JsonSchema)]
#[serde(tag = "event", rename_all = "lowercase")]
#[schemars(rename = "KeyEvent")]
pub(crate) enum KeyEventView {
    Set {
        name: String,
        value: views::Field,
        version: u64,
        author: Option<Author>,
    },
    Deleted {
        name: String,
    },
    Synced,
}

/// Describes a key watch event, for `--json` and `bts serve`.
pub(crate) fn event_view(client: &Client, event: &KeyEvent<Field>) -> KeyEventView {
    match event {
        KeyEvent::Set {
            name,
            value,
            version,
            author,
            ..
        } => KeyEventView::Set {
            name: name.clone(),
            value: value.into(),
            version: *version,
            author: author.map(|author| Author::of(client, author)),
        },
        KeyEvent::Deleted { name, .. } => KeyEventView::Deleted { name: name.clone() },
        KeyEvent::Synced => KeyEventView::Synced,
        _ => unreachable!("the library of this release has no other events"),
    }
}

/// Returns the line for a value with its version or index.
fn numbered(output: &Output, label: &str, number: u64, value: Option<&Field>) -> String {
    let value = output.show_value(value);
    if output.json {
        format!(r#"{{"{label}":{number},"value":{value}}}"#)
    } else {
        format!("{number} {value}")
    }
}
