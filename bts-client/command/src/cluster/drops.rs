//! `bts cluster change --drop`: selects the data that a change deletes.

use std::str::FromStr;

use bts_client::text::escape;
use bts_client::{Client, PublicKey, SpaceInfo};
use bts_core::ids::SpaceName;
use bts_core::key;
use bts_core::reconfiguration::Selection;
use indicatif::HumanBytes;

use crate::exit::Failure;

/// The kinds of keys that operators can name, each with the prefixes of its stored names.
const KINDS: [(&str, &[&str]); 7] = [
    ("key", &["key"]),
    ("counter", &["key"]),
    ("log", &["log", "appenders"]),
    ("lock", &["lock", "readers"]),
    ("semaphore", &["semaphore"]),
    ("election", &["election"]),
    ("barrier", &["barrier"]),
];

/// An argument of `--drop`.
#[derive(Clone, Debug)]
pub(crate) enum Target {
    Client(String),
    Space(SpaceName),
    /// The kind, its prefixes, and the name.
    Keys(&'static str, &'static [&'static str], String),
}

/// Data to drop, with the stored name if it consists of keys.
pub(crate) struct Dropped {
    pub(crate) selection: Selection,
    stored_name: String,
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (kind, name) = text.split_once('/').unwrap_or_default();
        match (kind, KINDS.iter().find(|entry| entry.0 == kind)) {
            ("client", _) => Ok(Self::Client(name.into())),
            ("space", _) => SpaceName::new(name)
                .map(Self::Space)
                .map_err(|error| error.to_string()),
            (_, Some((kind, prefixes))) => Ok(Self::Keys(kind, prefixes, name.into())),
            (_, None) => {
                let kinds = KINDS.map(|entry| entry.0).join(", ");
                Err(format!(
                    "write KIND/NAME, where KIND is one of client, space, {kinds}"
                ))
            }
        }
    }
}

impl Target {
    /// Returns what to drop. Keys are in `space`. `below` limits a log to its first indexes.
    pub(crate) fn resolve(
        &self,
        space: &str,
        below: Option<u64>,
        client_named: impl Fn(&str) -> Result<PublicKey, String>,
    ) -> Result<Vec<Dropped>, String> {
        let whole = |selection| {
            vec![Dropped {
                selection,
                stored_name: String::new(),
            }]
        };
        let (prefixes, name) = match (self, below) {
            (Self::Keys("log", _, name), Some(_)) => (&["log"][..], name),
            (_, Some(_)) => return Err("--below applies only to --drop log/NAME".into()),
            (Self::Client(name), None) => return Ok(whole(Selection::Author(client_named(name)?))),
            (Self::Space(space), None) => return Ok(whole(Selection::Space(space.clone()))),
            (Self::Keys(_, prefixes, name), None) => (*prefixes, name),
        };
        let space = SpaceName::new(space).map_err(|error| error.to_string())?;
        let keys = |prefix| {
            let stored_name = format!("{prefix}/{name}");
            let selection = Selection::Keys {
                space: space.clone(),
                name_hash: key::hash_of(&stored_name),
                below: below.unwrap_or(u64::MAX),
            };
            Dropped {
                selection,
                stored_name,
            }
        };
        Ok(prefixes.iter().map(keys).collect())
    }
}

impl Dropped {
    /// Returns a line that says what is dropped.
    pub(crate) fn title(&self, client: impl Fn(&PublicKey) -> String) -> String {
        title(&self.selection, &format!("{:?}", self.stored_name), client)
    }

    /// Returns lines that show how much of the selected data exists now. `spaces` lists all spaces.
    pub(crate) async fn amounts(
        &self,
        client: &Client,
        spaces: &[SpaceInfo],
    ) -> Result<Vec<String>, Failure> {
        let lines: Vec<_> = match &self.selection {
            Selection::Client(key) | Selection::Author(key) => {
                let used = |space: &SpaceInfo| {
                    let bytes = HumanBytes(*space.clients.get(key)?);
                    Some(format!("up to {bytes} in space {}", escape(&space.name)))
                };
                spaces.iter().filter_map(used).collect()
            }
            Selection::Space(space) => {
                let named = spaces.iter().filter(|info| info.name == space.base());
                let size = |info: &SpaceInfo| {
                    format!(
                        "{} tuples and {} keys, {}",
                        info.tuples,
                        info.keys,
                        HumanBytes(info.bytes)
                    )
                };
                named.map(size).collect()
            }
            Selection::File(_) => unreachable!("`--drop` names no file"),
            Selection::Keys { space, below, .. } => {
                let keys = client
                    .space(space.keys().as_str())
                    .expect("a legal name")
                    .raw();
                let mut with_value = key::template(&self.stored_name);
                with_value.patterns[1] = bts_core::template::Pattern::Exact(true.into());
                let count = keys.count(with_value).await?.min(*below);
                (count > 0)
                    .then(|| format!("up to {count} values"))
                    .into_iter()
                    .collect::<Vec<_>>()
            }
        };
        Ok(if lines.is_empty() {
            vec!["nothing is stored".into()]
        } else {
            lines
        })
    }
}

/// Describes a selection. `keys` names the selected keys, because the selection contains only the
/// hash of their name.
pub(crate) fn title(
    selection: &Selection,
    keys: &str,
    client: impl Fn(&PublicKey) -> String,
) -> String {
    match selection {
        Selection::Client(key) | Selection::Author(key) => {
            format!("drop the data of client {}", client(key))
        }
        Selection::File(name) => format!("drop the lost file {name}"),
        Selection::Space(space) => format!("drop space {:?}", space.base()),
        Selection::Keys { space, below, .. } => {
            let part = (*below < u64::MAX).then(|| format!(" below index {below}"));
            format!(
                "drop {keys}{} in space {:?}",
                part.unwrap_or_default(),
                space.base()
            )
        }
    }
}
