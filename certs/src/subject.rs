//! The subject of a certificate: its role and name.
//!
//! Names are also used for files and in logs, so only a few characters are allowed. The name of a client must not be `ca` or
//! `cluster`, or begin with `replica-`, because other files have these names.

use bts_link::{Role, is_usable_name, replica_name};
use rustls::pki_types::DnsName;

/// The replica or client for which a certificate is issued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    pub(crate) role: Role,
    pub(crate) name: String,
}

/// Why a subject was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SubjectError {
    #[error(
        "`{0}` is not a usable name: use 1 to 64 of the characters a-z A-Z 0-9 . _ - and start \
         with a letter or digit"
    )]
    Name(String),
    #[error("`{0}` is reserved: choose another name than `ca`, `cluster` or `replica-...`")]
    Reserved(String),
}

impl Subject {
    /// Returns the subject of the replica with this index.
    pub fn replica(index: u32) -> Self {
        Self {
            role: Role::Replica,
            name: replica_name(index),
        }
    }

    /// Returns the subject of a replica that has chosen its name, because its index is not known yet.
    pub(crate) fn named_replica(name: &str) -> Result<Self, SubjectError> {
        DnsName::try_from(name).map_err(|_| SubjectError::Name(name.into()))?;
        Ok(Self {
            role: Role::Replica,
            ..Self::client(name)?
        })
    }

    pub fn client(name: &str) -> Result<Self, SubjectError> {
        if !is_usable_name(name) {
            return Err(SubjectError::Name(name.into()));
        }
        let lower = name.to_ascii_lowercase();
        if lower == "ca" || lower == "cluster" || lower.starts_with("replica-") {
            return Err(SubjectError::Reserved(name.into()));
        }
        Ok(Self {
            role: Role::Client,
            name: name.into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subject_client_name_that_would_leave_the_directory_is_refused() {
        for name in [
            "",
            "../x",
            "a/b",
            ".hidden",
            "-x",
            "a b",
            "ä",
            "a\nb",
            &"x".repeat(65),
        ] {
            assert_eq!(Subject::client(name), Err(SubjectError::Name(name.into())));
        }
        assert!(Subject::client(&"x".repeat(64)).is_ok());
    }

    #[test]
    fn subject_client_named_like_a_replica_or_the_authority_is_refused() {
        for name in ["ca", "CA", "cluster", "replica-0", "Replica-1"] {
            assert_eq!(
                Subject::client(name),
                Err(SubjectError::Reserved(name.into()))
            );
        }
    }
}
