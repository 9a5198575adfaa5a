//! The messages of a listing of spaces.

use serde::{Deserialize, Serialize};

use crate::codec;
use crate::ids::{PublicKey, SpaceName};
use crate::limits::{CLIENTS_PER_SPACE_MAX, PAGE_GROUPS_MAX};

/// One page of the spaces for which a replica charges anything.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpacesPage {
    /// In ascending order of their names. Only the last page may be empty.
    #[serde(deserialize_with = "codec::at_most::<PAGE_GROUPS_MAX, _, _>")]
    pub spaces: Vec<SpaceUsage>,
    pub is_last: bool,
}

/// What a space holds. `NAME#keys` and `NAME#files` are spaces of their own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpaceUsage {
    pub name: SpaceName,
    /// Present entries, including those that access lists hide.
    pub entries: u64,
    /// The bytes that are charged for its entries, kept decisions and tombstone ranges.
    pub bytes: u64,
    /// The part of `bytes` that is charged to the receiver. Operators see all client keys, or those
    /// with the most bytes.
    #[serde(deserialize_with = "codec::at_most::<CLIENTS_PER_SPACE_MAX, _, _>")]
    pub clients: Vec<(PublicKey, u64)>,
}
