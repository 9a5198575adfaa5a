//! Protocol version negotiation. In the *greeting*, both sides of a link announce the versions that
//! they support, and then use the highest common version. The format of the greeting is the same in
//! all versions (docs/compatibility.md).

use std::fmt;

/// The first bytes of a greeting. The versions follow.
pub(crate) const MAGIC: [u8; 4] = *b"BTS\x02";

/// The protocol versions that a program supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    /// The lowest supported version.
    pub oldest: u16,
    /// The highest supported version.
    pub newest: u16,
}

impl Versions {
    /// The versions of this program. A release still supports the newest version of its
    /// predecessor.
    pub const OURS: Self = Self {
        oldest: 25,
        newest: 27,
    };

    /// Returns the greeting that names these versions.
    pub fn greeting(self) -> [u8; 8] {
        let mut greeting = [0; 8];
        greeting[..4].copy_from_slice(&MAGIC);
        greeting[4..6].copy_from_slice(&self.oldest.to_be_bytes());
        greeting[6..].copy_from_slice(&self.newest.to_be_bytes());
        greeting
    }

    /// Decodes the bytes that follow [`MAGIC`].
    pub(crate) fn decode([a, b, c, d]: [u8; 4]) -> Self {
        Self {
            oldest: u16::from_be_bytes([a, b]),
            newest: u16::from_be_bytes([c, d]),
        }
    }

    /// Returns the highest common version.
    pub(crate) fn common(self, other: Self) -> Option<u16> {
        let highest = self.newest.min(other.newest);
        (highest >= self.oldest.max(other.oldest)).then_some(highest)
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.oldest == self.newest {
            write!(f, "version {}", self.newest)
        } else {
            write!(f, "versions {} to {}", self.oldest, self.newest)
        }
    }
}
