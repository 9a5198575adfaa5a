//! The join code of a replica or client: its name, its public key and, for a replica, its address,
//! in one string without spaces. A code grants no permissions, because the approver chooses the
//! role ([`Newcomers`](crate::Newcomers)).

use std::fmt;
use std::str::FromStr;

use bts_core::ids::PublicKey;
use bts_link::cluster::check_address;
use bts_link::text::unwrap_word;
use bts_link::{Role, is_usable_name};
use data_encoding::BASE32_DNSSEC;
use sha2::{Digest, Sha256};

/// The checksum detects copying errors, but not a code that was deliberately replaced.
const CHECKSUM_BYTES: usize = 3;

/// The public data of a replica or client, such as `replica/paris/paris.example:7400/<key>` or
/// `client/alice/<key>`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinCode {
    pub role: JoinRole,
    pub name: String,
    pub key: PublicKey,
}

/// The kind of program that uses the key of a join code. An operator has a client code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinRole {
    /// A replica at this address, `host:port`.
    Replica(String),
    Client,
}

/// Why a text is not a join code.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinCodeError {
    #[error("the join code is incomplete or was altered: ask its owner to send it again")]
    Damaged,
    #[error(
        "`{0}` is not a valid name: use 1 to 64 of the characters a-z A-Z 0-9 . _ - and start with a letter or digit"
    )]
    Name(String),
    #[error("{0}")]
    Address(String),
}

impl JoinRole {
    /// Returns whether this is a replica or a client.
    pub fn kind(&self) -> Role {
        match self {
            Self::Replica(_) => Role::Replica,
            Self::Client => Role::Client,
        }
    }
}

impl JoinCode {
    /// Fails if the name or the address is invalid.
    pub fn new(role: JoinRole, name: &str, key: PublicKey) -> Result<Self, JoinCodeError> {
        if !is_usable_name(name) {
            return Err(JoinCodeError::Name(name.into()));
        }
        if let JoinRole::Replica(address) = &role {
            check_address(address).map_err(JoinCodeError::Address)?;
        }
        let name = name.into();
        Ok(Self { role, name, key })
    }

    /// Returns everything before the key.
    fn prefix(&self) -> String {
        match &self.role {
            JoinRole::Replica(address) => format!("replica/{}/{address}", self.name),
            JoinRole::Client => format!("client/{}", self.name),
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
        let mut parts: Vec<_> = unwrap_word(text).split('/').map(String::from).collect();
        // Only the name and the address may contain capitals.
        for index in [0, parts.len() - 1] {
            parts[index].make_ascii_lowercase();
        }
        let (role, name, encoded) = match parts.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["replica", name, address, key] => (JoinRole::Replica(address.into()), name, key),
            ["client", name, key] => (JoinRole::Client, name, key),
            _ => return Err(JoinCodeError::Damaged),
        };
        let bytes = BASE32_DNSSEC.decode(encoded.as_bytes()).unwrap_or_default();
        let key = PublicKey(*bytes.first_chunk().ok_or(JoinCodeError::Damaged)?);
        let code = Self::new(role, name, key)?;
        // Formatting computes the checksum again, so this comparison verifies it.
        if code.to_string() == parts.join("/") {
            Ok(code)
        } else {
            Err(JoinCodeError::Damaged)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_survives_e_mail() {
        let code = JoinCode::new(JoinRole::Client, "Ann", PublicKey([7; 32])).expect("a name");
        let key = code.to_string()["client/Ann/".len()..].to_uppercase();
        let pasted = format!(" Client/Ann/{}\r\n> {}\u{a0}", &key[..9], &key[9..]);
        assert_eq!(pasted.parse(), Ok(code));
    }

    #[test]
    fn code_name_that_would_leave_the_directory_is_refused() {
        let code = |name: &str| JoinCode::new(JoinRole::Client, name, PublicKey([7; 32]));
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
            assert_eq!(code(name), Err(JoinCodeError::Name(name.into())));
        }
        assert!(code(&"x".repeat(64)).is_ok());
    }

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
