//! The pages of a listing that vouch for contents instead of carrying them (R-4.6b, R-4.6c).

use serde::{Deserialize, Serialize};

use super::{Candidate, Disclosed, VersionStatus};
use crate::content::Attributes;
use crate::ids::{ContentHash, PublicKey, VersionId};
use crate::rank::Rank;
use crate::tuple::Tuple;

/// A listed content, without its tuple and its proof.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    pub id: VersionId,
    pub hash: ContentHash,
    /// Its `contents` omit `hash`.
    pub status: VersionStatus,
    pub rank: Option<Rank>,
    /// Present if the request asks for outlines.
    pub outline: Option<Disclosed<Outline>>,
}

/// The beginning of a content. The hash cannot prove it, so `f+1` replicas must agree on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outline {
    pub signer: PublicKey,
    pub first_fields: Tuple,
    pub attributes: Option<Attributes>,
}

impl Summary {
    /// Returns the summary as a report by hash.
    pub fn candidate(&self) -> Candidate {
        Candidate {
            id: self.id.clone(),
            hash: self.hash,
            full: None,
            status: self.status.clone(),
        }
    }
}
