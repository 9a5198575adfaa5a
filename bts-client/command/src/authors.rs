//! Displays the authors of tuples and values, and resolves client names to public keys.

use std::path::Path;

use bts_client::views::Author;
use bts_client::{Client, PublicKey};
use bts_link::{Identity, hex};

use crate::exit::{Exit, Failure};
use crate::output::Output;

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct ShowAuthors {
    /// Also print the client that wrote the tuple or value: its name in the cluster file, or else
    /// its public key. A tuple that was put back after a take has no author
    #[arg(long)]
    author: bool,
}

impl ShowAuthors {
    /// Adds the author to a line if the user has passed `--author`. With `--json`, the line must be
    /// a JSON object.
    pub(crate) fn add(
        self,
        client: &Client,
        output: &Output,
        line: String,
        author: Option<PublicKey>,
    ) -> String {
        match (self.author, output.json) {
            (false, _) => line,
            (true, false) => match author {
                Some(key) => format!(
                    "{line} by {}",
                    client.name_of(key).unwrap_or_else(|| key.to_string())
                ),
                None => format!("{line} without author"),
            },
            (true, true) => {
                let fields = line.strip_suffix('}').expect("a JSON object");
                let author = serde_json::json!(author.map(|key| json(client, key)));
                format!(r#"{fields},"author":{author}}}"#)
            }
        }
    }

    pub(crate) fn is_wanted(self) -> bool {
        self.author
    }
}

/// Returns a client's name in the cluster file, or else a prefix of its public key.
pub(crate) fn short_name(client: &Client, key: PublicKey) -> String {
    client
        .name_of(key)
        .unwrap_or_else(|| format!("key {}…", hex(&key.0[..8])))
}

pub(crate) fn json(client: &Client, key: PublicKey) -> serde_json::Value {
    serde_json::json!(Author::of(client, key))
}

/// Resolves a public key, a certificate file, or a name in the cluster file to a public key. Names
/// have the lowest precedence, because a client can choose a name that looks like a file or a key.
pub(crate) fn resolve(client: &Client, text: &str) -> Result<PublicKey, Failure> {
    if text.contains('/') || text.ends_with(".crt") || text.ends_with(".pem") {
        let identity = Identity::load(Path::new(text));
        return identity
            .map(|identity| PublicKey(identity.key))
            .map_err(|error| Failure::new(Exit::Usage, error));
    }
    client.public_key_of(text).ok_or_else(|| {
        let message = format!("the cluster file has no client named {text:?}: give its certificate file or its public key");
        Failure::new(Exit::Usage, message)
    })
}

pub(crate) fn resolve_all(client: &Client, texts: &[String]) -> Result<Vec<PublicKey>, Failure> {
    texts.iter().map(|text| resolve(client, text)).collect()
}
