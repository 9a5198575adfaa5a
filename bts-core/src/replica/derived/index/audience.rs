//! Makes access lists a part of index keys, so that a client finds exactly the versions that it may see. Versions that it may not
//! see cost no time, and cannot crowd the others out of a reply.

use crate::configuration::Policy;
use crate::content::Attributes;
use crate::hash::{Digest, Domain, Hasher};
use crate::ids::{PublicKey, SpaceName};

/// An index key: the first half of a digest. With 128 bits, it is still infeasible to find a tuple that has the key of a given
/// template without matching it.
pub(super) type Projection = [u8; 16];

fn truncate(digest: Digest) -> Projection {
    let (half, _) = digest.0.split_first_chunk().expect("a digest is longer");
    *half
}

/// A client that looks for versions. The policy lets it read the space, or take from it, so only the access lists of the versions
/// remain to be checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replica) struct Viewer {
    pub(super) key: PublicKey,
    /// Whether it looks for versions to take; otherwise it only reads.
    pub(super) is_take: bool,
}

impl Viewer {
    /// Returns the viewer, or `None` if the policy forbids the client the whole space.
    pub(in crate::replica) fn admit(
        policy: &Policy,
        key: PublicKey,
        space: &SpaceName,
        is_take: bool,
    ) -> Option<Self> {
        let is_forbidden = policy.forbids_space(&key, space, is_take);
        (!is_forbidden).then_some(Self { key, is_take })
    }
}

/// A group of clients that may see a version. A version has one index key for each of its audiences.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Audience {
    /// Every client may read and take the version.
    Unrestricted,
    /// Every client may read the version, or take it if `is_take` is true.
    AnyClient { is_take: bool },
    /// This client may read the version, or take it if `is_take` is true.
    OneClient { is_take: bool, key: PublicKey },
}

impl Audience {
    /// Returns the audiences of a version with these attributes.
    pub(super) fn of(attributes: Option<&Attributes>) -> Vec<Self> {
        let lists = attributes.map_or((None, None), |a| (a.read.as_deref(), a.take.as_deref()));
        let (readers, takers) = match lists {
            (None, None) => return vec![Self::Unrestricted],
            // To take a version, a client must also have the right to read it.
            (Some(read), Some(take)) => {
                let both = take.iter().filter(|key| read.contains(key));
                (Some(read.to_vec()), Some(both.copied().collect()))
            }
            (Some(read), None) => (Some(read.to_vec()), Some(read.to_vec())),
            (None, Some(take)) => (None, Some(take.to_vec())),
        };
        let audiences = |keys: Option<Vec<PublicKey>>, is_take| match keys {
            None => vec![Self::AnyClient { is_take }],
            Some(keys) => keys
                .into_iter()
                .map(|key| Self::OneClient { is_take, key })
                .collect(),
        };
        let mut all = audiences(readers, false);
        all.extend(audiences(takers, true));
        all
    }

    /// Returns the audiences to which a client belongs.
    pub(super) fn including(viewer: &Viewer) -> [Self; 3] {
        let Viewer { key, is_take } = *viewer;
        [
            Self::Unrestricted,
            Self::AnyClient { is_take },
            Self::OneClient { is_take, key },
        ]
    }

    /// Returns the index key for this audience and the projection of a tuple.
    pub(super) fn key(self, projection: Digest) -> Projection {
        let hasher = || Hasher::new(Domain::Audience).part(&projection.0);
        truncate(match self {
            Self::Unrestricted => projection,
            Self::AnyClient { is_take } => hasher().number(u64::from(is_take)).finish(),
            Self::OneClient { is_take, key } => {
                let hasher = hasher().number(u64::from(is_take));
                hasher.part(&key.0).finish()
            }
        })
    }
}
