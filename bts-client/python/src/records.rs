//! The records that calls return. Python gets each as a dict, whose keys are the fields of a class or the
//! parameters of a function.

use std::collections::BTreeMap;

use pyo3::prelude::*;

use crate::convert::Value;

/// A value with the name and the public key of its author. An anonymous value has neither.
#[derive(IntoPyObject)]
pub(crate) struct Found<V> {
    pub(crate) value: V,
    pub(crate) author: Option<String>,
    pub(crate) author_key: Option<String>,
}

#[derive(IntoPyObject)]
pub(crate) struct SpaceInfo {
    pub(crate) name: String,
    pub(crate) tuples: u64,
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    pub(crate) clients: BTreeMap<String, u64>,
}

#[derive(IntoPyObject)]
pub(crate) struct KeyInfo {
    pub(crate) name: String,
    pub(crate) version: u64,
    pub(crate) author: Option<String>,
}

#[derive(Default, IntoPyObject)]
pub(crate) struct KeyEvent {
    pub(crate) kind: &'static str,
    pub(crate) name: String,
    pub(crate) value: Option<Value>,
    pub(crate) version: Option<u64>,
    pub(crate) author: Option<String>,
}

#[derive(IntoPyObject)]
pub(crate) struct LockInfo {
    pub(crate) name: String,
    pub(crate) kind: &'static str,
    pub(crate) holder: String,
}

#[derive(IntoPyObject)]
pub(crate) struct ClaimInfo {
    pub(crate) tuple: Vec<Value>,
    pub(crate) state: &'static str,
    pub(crate) holder: String,
    pub(crate) deliveries: Option<u32>,
    pub(crate) age: Option<f64>,
    pub(crate) due_in: Option<f64>,
    pub(crate) reason: Option<String>,
}

#[derive(IntoPyObject)]
pub(crate) struct LogPart {
    pub(crate) worker: String,
    pub(crate) attempt: u32,
    pub(crate) omitted: u64,
    pub(crate) text: String,
}

#[derive(IntoPyObject)]
pub(crate) struct Removal {
    removed: u64,
    left: u64,
}

#[derive(IntoPyObject)]
pub(crate) struct Worked {
    finished: u64,
    failed: u64,
    lost: u64,
}

impl From<bts_client::Removal> for Removal {
    fn from(removal: bts_client::Removal) -> Self {
        Self {
            removed: removal.removed,
            left: removal.left,
        }
    }
}

impl From<bts_client::Worked> for Worked {
    fn from(worked: bts_client::Worked) -> Self {
        Self {
            finished: worked.finished,
            failed: worked.failed,
            lost: worked.lost,
        }
    }
}
