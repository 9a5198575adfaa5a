//! The visibility state of a content, which determines which templates match the content (R-8.23).
//!
//! Clients build claims and commits from these states (R-8.24). Replicas only hide the contents,
//! and apply the transitions that an expiry causes:
//!
//! ```text
//! Free, Anonymous --claim--> Claimed --commit--> Committed --expiry--> Unfinished
//!       Anonymous <-expiry--'                    Staged --reveal--> Free, Anonymous
//! ```

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

/// The signed state of a content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// An ordinary tuple. Its signer is its author.
    #[default]
    Free,
    /// An ordinary tuple that has no author, because its signer only passes it on (R-4.3b).
    Anonymous {
        /// How many claims of the tuple have ended without a commit.
        #[serde(with = "crate::format23::absent")]
        deliveries: u32,
    },
    /// A tuple that its signer has claimed. It becomes `Anonymous` when the claim expires.
    Claimed {
        /// The number of claims, including this one.
        deliveries: u32,
    },
    /// A *commit record*: a claimed tuple whose commit is decided. It becomes `Unfinished` when it
    /// expires.
    Committed(Note),
    /// A commit record whose signer has not finished the commit in time.
    Unfinished(Note),
    /// A new tuple of a commit that may not be decided yet. Its parent is the claimed entry.
    Staged {
        /// The TTL that begins when the tuple is revealed, in milliseconds.
        ttl_ms: Option<u64>,
    },
}

/// The list of staged tuples in a commit record, with at most
/// [`NOTE_BYTES_MAX`](crate::limits::NOTE_BYTES_MAX) bytes. Replicas do not decode the list. The
/// list is boxed, so that the attributes of all other contents stay small.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note(pub Box<ByteBuf>);

/// The states that a template sees. Each scope includes the scopes before it.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum Scope {
    /// Free and anonymous tuples.
    #[default]
    Visible,
    /// Also unfinished commits. `claim` has this scope.
    Claimable,
    /// Also claimed and committed tuples. `wait_none` has this scope.
    Pending,
    /// Also staged tuples.
    All,
}

impl From<Vec<u8>> for Note {
    fn from(bytes: Vec<u8>) -> Self {
        Self(Box::new(bytes.into()))
    }
}

impl State {
    /// Returns the narrowest scope that sees this state.
    pub fn scope(&self) -> Scope {
        match self {
            Self::Free | Self::Anonymous { .. } => Scope::Visible,
            Self::Unfinished(_) => Scope::Claimable,
            Self::Claimed { .. } | Self::Committed(_) => Scope::Pending,
            Self::Staged { .. } => Scope::All,
        }
    }

    /// Returns whether the signer only passes on a tuple that another client may have chosen.
    pub fn is_anonymous(&self) -> bool {
        !matches!(self, Self::Free | Self::Staged { .. })
    }

    /// Returns how often the tuple has been claimed. A malicious signer can name any number.
    pub fn deliveries(&self) -> u32 {
        match self {
            Self::Anonymous { deliveries } | Self::Claimed { deliveries } => *deliveries,
            Self::Free | Self::Committed(_) | Self::Unfinished(_) | Self::Staged { .. } => 0,
        }
    }

    /// Returns the state of the replacement that a patch writes (R-8.10).
    pub(crate) fn after_expiry(&self) -> Self {
        match self {
            Self::Claimed { deliveries } => Self::Anonymous {
                deliveries: *deliveries,
            },
            Self::Committed(note) => Self::Unfinished(note.clone()),
            other => other.clone(),
        }
    }
}
