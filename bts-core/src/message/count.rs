//! The messages of a count.

use serde::{Deserialize, Serialize};

use crate::codec;
use crate::ids::SpaceName;
use crate::limits::{FIELDS_MAX, PAGE_GROUPS_MAX};
use crate::template::Template;
use crate::tuple::Tuple;

/// Requests one page of a count. Groups are ordered by a hash of their values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountRequest {
    pub space: SpaceName,
    pub template: Template,
    /// The positions of the wildcards by whose values the matches are grouped, in ascending order.
    #[serde(deserialize_with = "codec::at_most::<FIELDS_MAX, _, _>")]
    pub by: Vec<u8>,
    /// The hash at which the page begins, or 0 for the first page.
    pub from: u64,
}

/// One page of a count.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountPage {
    /// The values of each group, and the number of its contents.
    #[serde(deserialize_with = "codec::at_most::<PAGE_GROUPS_MAX, _, _>")]
    pub groups: Vec<(Tuple, u64)>,
    /// Where the next page begins, or `None` after the last one.
    pub next: Option<u64>,
    /// The size of a client key's quota at this replica, in bytes.
    pub quota_bytes: u64,
}
