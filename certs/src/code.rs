//! The code with which a replica or client joins a cluster: its role, name, address and public key, in one string without spaces.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use bts_core::configuration::{Policy, ReplicaInfo};
use bts_core::ids::PublicKey;
use bts_link::cluster::check_address;
use bts_link::replica_name;
use data_encoding::BASE32_DNSSEC;
use sha2::{Digest, Sha256};

use crate::subject::{Subject, SubjectError};

/// The checksum detects errors in copying. It cannot detect a code that somebody has replaced on purpose.
const CHECKSUM_BYTES: usize = 3;

/// The public data of a replica or client, such as `replica/paris/paris.example:7400/<key>` or `client/alice/<key>`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinCode {
    pub role: JoinRole,
    pub name: String,
    pub key: PublicKey,
}

/// The role in a join code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinRole {
    /// A replica at this address, `host:port`.
    Replica(String),
    Client,
    /// A client that also approves changes of the cluster.
    Operator,
}

/// Why a text is not a join code.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinCodeError {
    #[error("the join code is incomplete or was altered: ask its owner to send it again")]
    Damaged,
    #[error(transparent)]
    Subject(#[from] SubjectError),
    #[error("{0}")]
    Address(String),
}

impl JoinRole {
    /// Returns the subject of the certificate. Fails if the name or the address is invalid.
    pub(crate) fn subject(&self, name: &str) -> Result<Subject, JoinCodeError> {
        Ok(match self {
            Self::Replica(address) => {
                check_address(address).map_err(JoinCodeError::Address)?;
                Subject::named_replica(name)?
            }
            Self::Client | Self::Operator => Subject::client(name)?,
        })
    }
}

impl JoinCode {
    /// Returns everything before the key.
    fn prefix(&self) -> String {
        match &self.role {
            JoinRole::Replica(address) => format!("replica/{}/{address}", self.name),
            JoinRole::Client => format!("client/{}", self.name),
            JoinRole::Operator => format!("operator/{}", self.name),
        }
    }
}

impl fmt::Display for JoinCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (prefix, key) = (self.prefix(), self.key.0.as_slice());
        let hash = Sha256::digest([prefix.as_bytes(), key].concat());
        let bytes = [key, &hash[..CHECKSUM_BYTES]].concat();
        write!(f, "{prefix}/{}", BASE32_DNSSEC.encode(&bytes))
    }
}

impl FromStr for JoinCode {
    type Err = JoinCodeError;

    fn from_str(text: &str) -> Result<Self, JoinCodeError> {
        let (role, name, encoded) = match text.split('/').collect::<Vec<_>>()[..] {
            ["replica", name, address, key] => (JoinRole::Replica(address.into()), name, key),
            ["client", name, key] => (JoinRole::Client, name, key),
            ["operator", name, key] => (JoinRole::Operator, name, key),
            _ => return Err(JoinCodeError::Damaged),
        };
        let bytes = BASE32_DNSSEC.decode(encoded.as_bytes()).unwrap_or_default();
        let key = PublicKey(*bytes.first_chunk().ok_or(JoinCodeError::Damaged)?);
        let name = name.to_owned();
        let code = Self { role, name, key };
        // Formatting computes the checksum again, so this comparison verifies it.
        if code.to_string() != text {
            return Err(JoinCodeError::Damaged);
        }
        // Codes from an authority contain names such as `replica-4`, which `JoinRole::subject` would refuse as reserved.
        let index = code.name.rsplit('-').next().and_then(|it| it.parse().ok());
        match (&code.role, index.map(replica_name)) {
            (JoinRole::Replica(address), Some(name)) if name == code.name => {
                check_address(address).map_err(JoinCodeError::Address)?;
            }
            (role, _) => drop(role.subject(&code.name)?),
        }
        Ok(code)
    }
}

pub(crate) fn replicas_of(codes: &[JoinCode]) -> Vec<ReplicaInfo> {
    let replica = |code: &JoinCode| match &code.role {
        JoinRole::Replica(address) => Some(ReplicaInfo {
            name: code.name.clone(),
            address: address.clone(),
            key: code.key,
        }),
        JoinRole::Client | JoinRole::Operator => None,
    };
    codes.iter().filter_map(replica).collect()
}

pub(crate) fn policy_of(codes: &[JoinCode]) -> Policy {
    let keys = |roles: &[JoinRole]| -> BTreeSet<PublicKey> {
        let matching = codes.iter().filter(|code| roles.contains(&code.role));
        matching.map(|code| code.key).collect()
    };
    let clients = codes
        .iter()
        .filter(|code| !matches!(code.role, JoinRole::Replica(_)));
    Policy {
        clients: keys(&[JoinRole::Client, JoinRole::Operator]),
        operators: keys(&[JoinRole::Operator]),
        names: clients.map(|code| (code.name.clone(), code.key)).collect(),
        ..Policy::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_with_any_character_changed_or_missing_is_refused() {
        let code = JoinCode {
            role: JoinRole::Replica("[2001:db8::7]:7400".into()),
            name: "paris".into(),
            key: PublicKey([7; 32]),
        };
        let text = code.to_string();
        assert_eq!(text.parse(), Ok(code));
        for at in 0..text.len() {
            for other in ["", "0", "1", "v", "/", "é"] {
                let altered = format!("{}{other}{}", &text[..at], &text[at + 1..]);
                assert!(
                    altered == text || altered.parse::<JoinCode>().is_err(),
                    "{altered}"
                );
            }
        }
    }
}
