//! The format of sealed tuples.
//!
//! | protection | stored fields |
//! |---|---|
//! | open | the field |
//! | matchable | its type, and the HMAC-SHA-256 of the space, its position, its type and its value |
//! | secret | its type |
//!
//! One more field follows, the *envelope*: a fixed prefix, the number of the sealing key, a random
//! nonce, and the XChaCha20-Poly1305 encryption of all hidden values. The envelope authenticates
//! the space, the author and all other stored fields as associated data, so that nobody without the
//! sealing key can move a value to another position, tuple or author.

use bts_core::codec;
use bts_core::ids::{PublicKey, SpaceName};
use chacha20poly1305::XChaCha20Poly1305;
use chacha20poly1305::aead::{Aead, KeyInit, Payload};
use hkdf::Hkdf;
use hmac::{Hmac, Mac};
use serde::{Deserialize, Serialize};
use sha2::Sha256;

use crate::entries::sealing::ENVELOPE_PREFIX;
use crate::error::Error;
use crate::large::reference::bytes_of;
use crate::template::{Pattern, Template};
use crate::tuple::{Field, FieldType, Tuple, type_name, type_of};

/// A sealing key, or a secret that is derived from one for encryption or for hashes.
pub(crate) type SymmetricKey = [u8; 32];

/// The protection of a field in a sealed space. Replicas always see the field's type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Protection {
    /// Replicas see the value.
    Open,
    /// Replicas see a keyed hash of the value (a blind index). Templates can match the value, and
    /// replicas see which values are equal.
    Matchable,
    /// Replicas see only the total length of all hidden values of the tuple. Templates can match
    /// only the type.
    Secret,
}

/// Seals and opens the tuples of one space.
pub(crate) struct Cipher<'a> {
    pub(crate) space: &'a SpaceName,
    /// The protection of the first fields. All further fields are secret.
    pub(crate) layout: &'a [Protection],
    /// All sealing keys so far, the oldest first. There is at least one.
    pub(crate) keys: &'a [SymmetricKey],
}

impl Cipher<'_> {
    /// Seals a tuple with the latest sealing key.
    pub(crate) fn seal(&self, tuple: Tuple, author: PublicKey) -> Result<Tuple, Error> {
        let (mut stored, mut hidden) = (Tuple::default(), Vec::new());
        for (position, field) in tuple.0.into_iter().enumerate() {
            let protection = self.protection(position);
            if protection == Protection::Open {
                stored.0.push(field);
                continue;
            }
            stored.0.push(tag(type_of(&field)));
            if protection == Protection::Matchable {
                stored.0.push(self.hash(position, &field));
            }
            append_value(&field, &mut hidden);
        }
        let number = self.keys.len() - 1;
        let mut envelope = ENVELOPE_PREFIX.to_vec();
        envelope.extend((number as u64).to_le_bytes());
        envelope.extend(encrypt(
            &self.keys[number],
            &self.context(&stored, author),
            &hidden,
        ));
        stored.0.push(Field::Bytes(envelope));
        stored.check_arity().map_err(|error| {
            Error::Malformed(format!(
                "the sealed tuple has too many fields, because sealing adds one, and one for each matchable field: {error}"
            ))
        })?;
        Ok(stored)
    }

    /// Returns the template that matches the sealed tuples. This template cannot distinguish signed
    /// from unsigned integers.
    pub(crate) fn seal_template(&self, template: &Template) -> Result<Template, Error> {
        let mut stored = Vec::new();
        for (position, pattern) in template.patterns().iter().enumerate() {
            let of_type = |field_type| Pattern::Exact(tag(field_type));
            match (self.protection(position), pattern) {
                (Protection::Open, _) | (Protection::Secret, Pattern::Any) => {
                    stored.push(pattern.clone())
                }
                (Protection::Secret, Pattern::Typed(wanted)) => stored.push(of_type(*wanted)),
                (Protection::Secret, Pattern::Exact(_)) => {
                    return Err(Error::Malformed(format!(
                        "field {position} is secret, so a template cannot match its value: use a type or a wildcard"
                    )));
                }
                (Protection::Secret | Protection::Matchable, Pattern::Prefix(_)) => {
                    return Err(Error::Malformed(format!(
                        "field {position} is sealed, so a template cannot match its prefix: use a type or a wildcard"
                    )));
                }
                (Protection::Matchable, Pattern::Any) => {
                    stored.extend([Pattern::Any, Pattern::Any])
                }
                (Protection::Matchable, Pattern::Typed(wanted)) => {
                    stored.extend([of_type(*wanted), Pattern::Any])
                }
                (Protection::Matchable, Pattern::Exact(field)) => {
                    stored.extend([
                        of_type(type_of(field)),
                        Pattern::Exact(self.hash(position, field)),
                    ]);
                }
            }
        }
        stored.push(Pattern::Typed(FieldType::Bytes));
        Ok(Template {
            patterns: stored,
            ..template.clone()
        })
    }

    /// Returns the tuple, unless it was altered, or was not sealed by this author with one of the
    /// sealing keys.
    pub(crate) fn open(&self, mut stored: Tuple, author: PublicKey) -> Option<Tuple> {
        let key = self.keys.get(key_number(&stored)?)?;
        let envelope = stored.0.pop()?;
        let (_, encrypted) = parse_envelope(&envelope)?;
        let hidden = decrypt(key, &self.context(&stored, author), encrypted)?;
        let (mut stored, mut hidden) = (stored.0.into_iter(), hidden.as_slice());
        let mut fields = Vec::new();
        while let Some(first) = stored.next() {
            let protection = self.protection(fields.len());
            if protection == Protection::Matchable {
                stored.next()?;
            }
            fields.push(match protection {
                Protection::Open => first,
                Protection::Matchable | Protection::Secret => next_value(&first, &mut hidden)?,
            });
        }
        Some(Tuple(fields))
    }

    fn protection(&self, position: usize) -> Protection {
        self.layout
            .get(position)
            .copied()
            .unwrap_or(Protection::Secret)
    }

    /// Hashes a matchable field. The hash always uses the first sealing key, so that a template
    /// also matches tuples that were sealed with later keys.
    fn hash(&self, position: usize, field: &Field) -> Field {
        let key = derive(&self.keys[0], b"BTS matchable field");
        let hmac = Hmac::<Sha256>::new_from_slice(&key).expect("HMAC accepts keys of any length");
        let hmac = hmac.chain_update(codec::encode(&(self.space, position, field)));
        Field::Bytes(hmac.finalize().into_bytes().to_vec())
    }

    /// Returns the associated data of the envelope.
    fn context(&self, visible: &Tuple, author: PublicKey) -> Vec<u8> {
        codec::encode(&("tuple", self.space, author, visible))
    }
}

/// Returns the number of the sealing key that a sealed tuple names.
pub(crate) fn key_number(stored: &Tuple) -> Option<usize> {
    let (number, _) = parse_envelope(stored.fields().last()?)?;
    number.try_into().ok()
}

/// Splits an envelope into the number of its sealing key, and its nonce with the ciphertext.
fn parse_envelope(envelope: &Field) -> Option<(u64, &[u8])> {
    // An envelope of format 23 has no prefix, and only its author could add one.
    let bytes = bytes_of(envelope);
    let rest = bytes.strip_prefix(ENVELOPE_PREFIX).unwrap_or(bytes);
    let (number, encrypted) = rest.split_first_chunk()?;
    Some((u64::from_le_bytes(*number), encrypted))
}

/// Returns a random nonce, followed by the ciphertext.
pub(crate) fn encrypt(key: &SymmetricKey, aad: &[u8], msg: &[u8]) -> Vec<u8> {
    let nonce: [u8; 24] = crate::runtime::host::random();
    let encrypted = aead(key).encrypt(&nonce.into(), Payload { msg, aad });
    [
        &nonce[..],
        &encrypted.expect("the plaintext is shorter than 256 GiB"),
    ]
    .concat()
}

pub(crate) fn decrypt(key: &SymmetricKey, aad: &[u8], encrypted: &[u8]) -> Option<Vec<u8>> {
    let (nonce, msg) = encrypted.split_first_chunk::<24>()?;
    aead(key).decrypt(nonce.into(), Payload { msg, aad }).ok()
}

fn aead(key: &SymmetricKey) -> XChaCha20Poly1305 {
    XChaCha20Poly1305::new(&derive(key, b"BTS encryption").into())
}

fn derive(key: &SymmetricKey, purpose: &[u8]) -> SymmetricKey {
    let mut derived = [0; 32];
    let expanded = Hkdf::<Sha256>::new(None, key).expand(purpose, &mut derived);
    expanded.expect("HKDF can produce 32 bytes");
    derived
}

/// Returns the stored name of a type. All integers have the same name, which hides their signs.
fn tag(field_type: FieldType) -> Field {
    match field_type {
        FieldType::Uint => type_name(FieldType::Int).into(),
        other => type_name(other).into(),
    }
}

/// Appends the length and the bytes of a value. Numbers have a fixed length, which hides their
/// magnitude.
fn append_value(field: &Field, hidden: &mut Vec<u8>) {
    let bytes = match field {
        Field::Int(int) => &i128::from(*int).to_le_bytes()[..],
        Field::Float(float) => &f64::from(*float).to_le_bytes()[..],
        Field::Bool(bool) => &[u8::from(*bool)][..],
        Field::Text(_) | Field::Bytes(_) => bytes_of(field),
    };
    hidden.extend((bytes.len() as u64).to_le_bytes());
    hidden.extend(bytes);
}

/// Removes the first value from `hidden`. `stored` is the name of its type.
fn next_value(stored: &Field, hidden: &mut &[u8]) -> Option<Field> {
    let (length, rest) = hidden.split_first_chunk()?;
    let (bytes, rest) = rest.split_at_checked(u64::from_le_bytes(*length).try_into().ok()?)?;
    *hidden = rest;
    Some(
        match FieldType::ALL
            .into_iter()
            .find(|field_type| tag(*field_type) == *stored)?
        {
            FieldType::Int | FieldType::Uint => Field::Int(
                i128::from_le_bytes(bytes.try_into().ok()?)
                    .try_into()
                    .ok()?,
            ),
            FieldType::Float => f64::from_le_bytes(bytes.try_into().ok()?).into(),
            FieldType::Bool => (bytes == [1]).into(),
            FieldType::Text => str::from_utf8(bytes).ok()?.into(),
            FieldType::Bytes => Field::Bytes(bytes.into()),
        },
    )
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use proptest::prelude::*;

    use super::Protection::{Matchable, Open, Secret};
    use super::*;
    use crate::tuple::tests::any_field;
    use crate::{Query, template, to_tuple};

    const ALICE: PublicKey = PublicKey([1; 32]);
    static SPACE: LazyLock<SpaceName> =
        LazyLock::new(|| SpaceName::new("payroll").expect("a name"));

    fn cipher() -> Cipher<'static> {
        Cipher {
            space: &SPACE,
            layout: &[Open, Matchable, Secret, Matchable],
            keys: &[[7; 32], [8; 32]],
        }
    }

    fn sealed(tuple: impl Serialize) -> Tuple {
        cipher()
            .seal(to_tuple(&tuple).expect("a tuple"), ALICE)
            .expect("few fields")
    }

    proptest! {
        #[test]
        fn cipher_opens_what_it_has_sealed(fields in prop::collection::vec(any_field(), 0..8)) {
            prop_assert_eq!(cipher().open(sealed(&fields), ALICE), Some(Tuple(fields)));
        }
    }

    #[test]
    fn cipher_templates_match_values_types_and_lengths() {
        let stored = sealed(("pay", "bob", 5000));
        let matches = |template: Template| {
            cipher()
                .seal_template(&template)
                .map(|sealed| sealed.matches(&stored))
                .ok()
        };
        assert_eq!(
            matches(template!["pay", "bob", ?u64].template()),
            Some(true)
        );
        assert_eq!(matches(template![_, ?String, _].template()), Some(true));
        assert_eq!(matches(template!["pay", "eve", _].template()), Some(false));
        assert_eq!(
            matches(template!["pay", _, ?String].template()),
            Some(false)
        );
        assert_eq!(matches(template![_, _].template()), Some(false));
        assert_eq!(matches(template!["pay", _, 5000].template()), None);
    }

    #[test]
    fn cipher_binds_values_to_the_space_the_author_and_all_other_fields() {
        let (stored, other) = (sealed(("pay", "bob", 5000)), sealed(("tax", "eve", "none")));
        assert_eq!(cipher().open(stored.clone(), PublicKey([2; 32])), None);
        let space = &SpaceName::new("bonus").expect("a name");
        assert_eq!(
            Cipher { space, ..cipher() }.open(stored.clone(), ALICE),
            None
        );
        for position in [0, 2, 3, 4] {
            let mut mixed = stored.clone();
            mixed.0[position] = other.0[position].clone();
            assert_eq!(cipher().open(mixed, ALICE), None, "{position}");
        }
        let keys = &cipher().keys[..1];
        assert_eq!(Cipher { keys, ..cipher() }.open(stored, ALICE), None);
    }

    #[test]
    fn cipher_hides_magnitudes_and_equal_values_in_different_positions() {
        let (small, large) = (sealed((0, "a", 1, "a")), sealed((0, "a", i64::MIN, "a")));
        assert_eq!(small.0[..6], large.0[..6]);
        assert_eq!(codec::encoded_len(&small), codec::encoded_len(&large));
        assert_ne!(small.0[2], small.0[5]);
        assert_ne!(small, sealed((0, "a", 1, "a")));
    }
}
