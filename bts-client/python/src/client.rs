//! A client with its runtime, and the mapping between client names and public keys. The client's
//! Python methods are in space.rs.

use bts_client::{Authored, PublicKey, Tuple};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::call::Runtime;
use crate::convert::{Value, fields};
use crate::records::Found;

#[pyclass(frozen, module = "bts._native")]
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) runtime: Runtime,
    pub(crate) client: bts_client::Client,
}

impl Client {
    pub(crate) fn found(&self, Authored { author, value }: Authored<Tuple>) -> Found<Vec<Value>> {
        self.authored(fields(value), author)
    }

    /// Adds the name and the public key of an author.
    pub(crate) fn authored<V>(&self, value: V, author: Option<PublicKey>) -> Found<V> {
        Found {
            value,
            author: author.map(|key| self.name_of(key)),
            author_key: author.map(|key| key.to_string()),
        }
    }

    pub(crate) fn name_of(&self, key: PublicKey) -> String {
        let named = self.client.name_of(key);
        named.unwrap_or_else(|| key.to_string())
    }

    /// Returns the public keys of clients, each given in hexadecimal or by its name in the cluster
    /// file.
    pub(crate) fn keys_of(&self, clients: &[String]) -> PyResult<Vec<PublicKey>> {
        let key_of = |text: &String| {
            self.client.public_key_of(text).ok_or_else(|| {
                PyValueError::new_err(format!(
                    "the cluster file has no client named {text:?}: give its public key"
                ))
            })
        };
        clients.iter().map(key_of).collect()
    }
}
