//! Group key management: the current and earlier sealing keys of a space, and the hash chain of
//! signed records by which members share the keys.
//!
//! Each record contains a new sealing key, encrypted for each member with HPKE (RFC 9180), and all
//! earlier keys. A record is valid only if it names the previous record, and is signed by a member
//! of the previous record. The founder signs the first record. As a result, neither other clients
//! nor any number of replicas can inject their own sealing key.
//!
//! Each record has its own log, in which the first valid value counts. Only the founder may write
//! the first log. The name of each further log is derived from the previous sealing key,
//! whose record publishes only the hash of the name. All clients can therefore read the log, but
//! only members can write invalid values to it before the record. A faulty replica learns the name
//! from the request that writes the record, and can then try to front-run that request.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Mutex;

use bts_core::codec;
use bts_core::hash::Digest as NameHash;
use bts_core::ids::{ClusterId, PublicKey, SpaceName, VersionId};
use bts_core::key;
use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::cipher::{Cipher, Protection, SymmetricKey, decrypt, encrypt, key_number};
use crate::entries::sealing::KEYRING_LOG;
use crate::error::{Error, SealingKeyError};
use crate::runtime::mutex::lock;
use crate::template::Template;
use crate::tuple::Tuple;
use crate::value::encryption::{decrypt_with, encrypt_for};

/// The prefix of the signed bytes, for domain separation from everything else that a client signs.
const SIGNATURE_PREFIX: &[u8] = b"BTS space key 1 ";
/// The associated data of the earlier sealing keys. The associated data of a tuple has a different
/// prefix.
const EARLIER_KEYS: &[u8] = b"earlier keys";

/// The location of a value: the hash of the name of its log, and its index.
pub(crate) type Slot = (NameHash, u64);

/// One client's view of the sealing keys of a space.
pub(crate) struct Keyring {
    /// The space whose log has the records.
    pub(crate) space: SpaceName,
    pub(crate) founder: PublicKey,
    signing_key: SigningKey,
    state: Mutex<State>,
}

#[derive(Clone)]
struct State {
    /// Where the next record may be.
    next_slot: Slot,
    /// Where the valid records are.
    slots: Vec<Slot>,
    /// The hash of the last valid record. Before the first record, the hash of the cluster, the
    /// space and the founder.
    last_hash: [u8; 32],
    /// The members in the last valid record. Empty before the first record.
    members: BTreeSet<PublicKey>,
    layout: Vec<Protection>,
    /// The sealing keys that this client could decrypt, the oldest first.
    keys: Vec<SymmetricKey>,
    /// Whether this client could decrypt the sealing key of the last valid record.
    is_member: bool,
}

#[derive(Serialize, Deserialize)]
struct KeyringRecord {
    previous: [u8; 32],
    signer: PublicKey,
    layout: Vec<Protection>,
    /// The new sealing key, encrypted for each member.
    wrapped_keys: BTreeMap<PublicKey, Vec<u8>>,
    /// All earlier sealing keys, encrypted with the new key.
    earlier: Vec<u8>,
    /// The hash of the name of the log for the next record.
    next_log: NameHash,
}

impl Keyring {
    pub(crate) fn new(
        cluster: ClusterId,
        space: SpaceName,
        founder: PublicKey,
        signing_key: SigningKey,
    ) -> Self {
        let state = Mutex::new(State {
            next_slot: (key::hash_of(&key::owned(&founder, KEYRING_LOG)), 0),
            slots: Vec::new(),
            last_hash: Sha256::digest(codec::encode(&(cluster, &space, founder))).into(),
            members: BTreeSet::new(),
            layout: Vec::new(),
            keys: Vec::new(),
            is_member: false,
        });
        Self {
            space,
            founder,
            signing_key,
            state,
        }
    }

    pub(crate) fn next_slot(&self) -> Slot {
        lock(&self.state).next_slot
    }

    pub(crate) fn slots(&self) -> Vec<Slot> {
        lock(&self.state).slots.clone()
    }

    pub(crate) fn id_of(&self, (log, index): Slot) -> VersionId {
        key::log_id_by_hash(&self.space, log, index)
    }

    /// Returns the name of the log for the next record. The name is correct only if this client is
    /// a member, or there is no record yet.
    pub(crate) fn next_log(&self) -> String {
        let first = || key::owned(&self.founder, KEYRING_LOG);
        lock(&self.state).keys.last().map_or_else(first, log_after)
    }

    pub(crate) fn last_hash(&self) -> [u8; 32] {
        lock(&self.state).last_hash
    }

    pub(crate) fn members(&self) -> BTreeSet<PublicKey> {
        lock(&self.state).members.clone()
    }

    pub(crate) fn layout(&self) -> Vec<Protection> {
        lock(&self.state).layout.clone()
    }

    /// Checks that this client has the latest sealing key.
    pub(crate) fn check_member(&self) -> Result<(), SealingKeyError> {
        self.state_as_member().map(drop)
    }

    /// Applies a value. The caller must know that the earlier values of the same log are not valid
    /// records. Returns whether the value is the next record.
    pub(crate) fn apply(&self, (log, index): Slot, value: &[u8]) -> bool {
        let mut state = lock(&self.state);
        if log != state.next_slot.0 || index < state.next_slot.1 {
            return false;
        }
        state.next_slot.1 = index + 1;
        let Some(record) = self.verify(&state, value) else {
            return false;
        };
        let keys = self.decrypt_keys(&record);
        state.is_member = keys.is_some();
        if let Some(keys) = keys {
            state.keys = keys;
        }
        if state.members.is_empty() {
            state.layout = record.layout;
        }
        state.members = record.wrapped_keys.into_keys().collect();
        state.last_hash = Sha256::digest(value).into();
        state.next_slot = (record.next_log, 0);
        state.slots.push((log, index));
        true
    }

    /// Returns the first record, which shares a new sealing key with these members.
    pub(crate) fn first_record(
        &self,
        layout: &[Protection],
        members: &[PublicKey],
    ) -> Result<Vec<u8>, SealingKeyError> {
        let mut state = lock(&self.state).clone();
        if !state.members.is_empty() {
            return Err(SealingKeyError::AlreadyCreated {
                space: self.space.to_string(),
            });
        }
        state.layout = layout.into();
        state.members.extend(members.iter().chain([&self.founder]));
        self.record(state)
    }

    /// Returns the next record, which shares a new sealing key with the updated members.
    pub(crate) fn next_record(
        &self,
        add: &[PublicKey],
        remove: &[PublicKey],
    ) -> Result<Vec<u8>, SealingKeyError> {
        let mut state = self.state_as_member()?;
        if remove.contains(&self.public_key()) {
            return Err(SealingKeyError::RemovesItself);
        }
        state.members.extend(add);
        state.members.retain(|member| !remove.contains(member));
        self.record(state)
    }

    pub(crate) fn seal(&self, space: &SpaceName, tuple: Tuple) -> Result<Tuple, Error> {
        self.state_as_member()?
            .cipher(space)
            .seal(tuple, self.public_key())
    }

    pub(crate) fn seal_template(
        &self,
        space: &SpaceName,
        template: &Template,
    ) -> Result<Template, Error> {
        lock(&self.state).cipher(space).seal_template(template)
    }

    /// Returns whether a sealed tuple names a newer sealing key than this client knows.
    pub(crate) fn is_missing_key_for(&self, stored: &Tuple) -> bool {
        key_number(stored).is_some_and(|number| number >= lock(&self.state).keys.len())
    }

    /// Decrypts a sealed tuple, or returns the reason for the failure.
    pub(crate) fn open(
        &self,
        space: &SpaceName,
        stored: Tuple,
        author: PublicKey,
    ) -> Result<Tuple, String> {
        let state = lock(&self.state).clone();
        state.cipher(space).open(stored, author).ok_or_else(|| {
            if state.is_member {
                "its author did not seal it with the space's sealing key".into()
            } else {
                "this client is no longer a member of the sealed space".into()
            }
        })
    }

    fn state_as_member(&self) -> Result<State, SealingKeyError> {
        let (state, space, founder) = (
            lock(&self.state).clone(),
            self.space.to_string(),
            self.founder,
        );
        match (state.is_member, state.members.is_empty()) {
            (true, _) => Ok(state),
            (false, true) => Err(SealingKeyError::NotCreated { space, founder }),
            (false, false) => Err(SealingKeyError::NotAMember { space }),
        }
    }

    /// Returns a signed record with a new sealing key for the members in `state`.
    fn record(&self, state: State) -> Result<Vec<u8>, SealingKeyError> {
        let key: SymmetricKey = crate::runtime::host::random();
        let wrap = |member: &PublicKey| {
            let wrap = encrypt_for(member, &state.last_hash, &key);
            Ok((
                *member,
                wrap.ok_or(SealingKeyError::InvalidMember(*member))?,
            ))
        };
        let mut record = codec::encode(&KeyringRecord {
            previous: state.last_hash,
            signer: self.public_key(),
            wrapped_keys: state.members.iter().map(wrap).collect::<Result<_, _>>()?,
            earlier: encrypt(&key, EARLIER_KEYS, state.keys.as_flattened()),
            layout: state.layout,
            next_log: key::hash_of(&log_after(&key)),
        });
        record.extend(
            self.signing_key
                .sign(&[SIGNATURE_PREFIX, &record].concat())
                .to_bytes(),
        );
        Ok(record)
    }

    fn verify(&self, state: &State, value: &[u8]) -> Option<KeyringRecord> {
        let (encoded, signature) = value.split_last_chunk()?;
        let record: KeyringRecord = codec::decode_payload(encoded).ok()?;
        let may_sign = if state.members.is_empty() {
            record.signer == self.founder
        } else {
            state.members.contains(&record.signer)
        };
        if !may_sign
            || record.previous != state.last_hash
            || !record.wrapped_keys.contains_key(&record.signer)
        {
            return None;
        }
        let signer = VerifyingKey::from_bytes(&record.signer.0).ok()?;
        let signed = [SIGNATURE_PREFIX, encoded].concat();
        signer
            .verify_strict(&signed, &Signature::from_bytes(signature))
            .ok()?;
        Some(record)
    }

    /// Returns all sealing keys in a record, if this client can decrypt them.
    fn decrypt_keys(&self, record: &KeyringRecord) -> Option<Vec<SymmetricKey>> {
        let wrapped = record.wrapped_keys.get(&self.public_key())?;
        let key = decrypt_with(&self.signing_key, &record.previous, wrapped)?;
        let key: SymmetricKey = key.try_into().ok()?;
        let earlier = decrypt(&key, EARLIER_KEYS, &record.earlier)?;
        Some([earlier.as_chunks().0, &[key]].concat())
    }

    fn public_key(&self) -> PublicKey {
        PublicKey(self.signing_key.verifying_key().to_bytes())
    }
}

impl State {
    fn cipher<'a>(&'a self, space: &'a SpaceName) -> Cipher<'a> {
        Cipher {
            space,
            layout: &self.layout,
            keys: &self.keys,
        }
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "keys of {} by {}", self.space, self.founder)
    }
}

/// Returns the name of the log for the record that replaces this sealing key.
fn log_after(key: &SymmetricKey) -> String {
    let secret = Sha256::digest([b"BTS next log ", &key[..]].concat());
    format!("{KEYRING_LOG}{}", bts_link::hex(&secret))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the keyrings of the founder and of two other clients.
    fn keyrings() -> [Keyring; 3] {
        let keys = [1, 2, 3].map(|seed| SigningKey::from_bytes(&[seed; 32]));
        let founder = PublicKey(keys[0].verifying_key().to_bytes());
        let space = SpaceName::new("payroll").expect("a name");
        keys.map(|own| Keyring::new(ClusterId([0; 32]), space.clone(), founder, own))
    }

    /// Appends a value to the log. Returns whether it is a valid record.
    fn append(all: &[Keyring; 3], value: Result<Vec<u8>, SealingKeyError>) -> bool {
        let value = value.expect("a record");
        all.each_ref()
            .map(|keyring| keyring.apply(keyring.next_slot(), &value))
            == [true; 3]
    }

    #[test]
    fn keyring_new_member_reads_old_tuples_and_removed_member_no_new_ones() {
        let all @ [alice, bob, carol] = &keyrings();
        let seal = || {
            alice
                .seal(&alice.space, Tuple(vec![1.into()]))
                .expect("a member")
        };
        let opens = |stored: &Tuple| {
            all.each_ref().map(|keyring| {
                keyring
                    .open(&keyring.space, stored.clone(), alice.founder)
                    .is_ok()
            })
        };
        assert!(append(all, alice.first_record(&[], &[bob.public_key()])));
        let old = seal();
        assert_eq!(opens(&old), [true, true, false]);
        assert!(append(
            all,
            alice.next_record(&[carol.public_key()], &[bob.public_key()])
        ));
        assert_eq!(
            (opens(&old), opens(&seal())),
            ([true; 3], [true, false, true])
        );
        assert!(bob.seal(&bob.space, Tuple::default()).is_err());
    }

    #[test]
    fn keyring_ignores_records_of_non_members_and_of_former_members() {
        let all @ [alice, bob, carol] = &keyrings();
        let forged = |by: &Keyring| {
            let mut state = lock(&by.state).clone();
            state.members.extend([by.public_key(), alice.founder]);
            by.record(state)
        };
        assert!(
            !append(all, forged(carol)),
            "only the founder creates the key"
        );
        let first = alice.first_record(&[], &[bob.public_key()]);
        let mut altered = first.clone().expect("a record");
        *altered.last_mut().expect("a signature") ^= 1;
        assert!(!append(all, Ok(altered)));
        assert!(append(all, first.clone()));
        assert!(!append(all, forged(carol)));
        assert!(append(all, alice.next_record(&[], &[bob.public_key()])));
        assert!(!append(all, forged(bob)));
        assert!(
            !append(all, first),
            "an old record cannot bring a member back"
        );
        assert_eq!(alice.members(), [alice.founder].into());
    }
}
