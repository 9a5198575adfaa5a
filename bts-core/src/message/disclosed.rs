//! Marks the parts of a reply that may contain take requests.

use serde::{Deserialize, Serialize};

/// A part of a reply whose take requests the receiving client may see.
///
/// In a replica, only `replica/reads/disclose.rs` creates one, after it has checked the client's
/// rights.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Disclosed<T>(pub T);
