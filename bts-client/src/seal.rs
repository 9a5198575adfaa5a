//! Sealed spaces, whose tuples only their members can read.
//!
//! ```
//! use bts_client::seal::Protection::{Matchable, Open, Secret};
//! use bts_client::template;
//!
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let cluster = bts_examples::cluster::Cluster::start_with_faulty(4, 1, &["alice", "bob"])?;
//! # let connect = async |name| bts_client::Client::connect(bts_client::Config::load(cluster.settings(name)).unwrap()).await;
//! # let (alice, bob) = (connect("alice").await?, connect("bob").await?);
//! // Alice creates the key, and shares it with Bob.
//! let space = alice.space("payroll")?;
//! let key = space.create_sealing_key(&[Open, Matchable, Secret], &[bob.public_key()]).await?;
//! space.sealed(&key).out(("salary", "carol", 5200)).await?;
//!
//! // Bob needs only Alice's public key.
//! let key = bob.space("payroll")?.load_sealing_key(alice.public_key()).await?;
//! let payroll = bob.space("payroll")?.sealed(&key);
//! let (_, _, amount) = payroll.rd(template!["salary", "carol", ?u64]).await?;
//! assert_eq!(amount, 5200);
//!
//! // Alice leaves. She cannot read the tuples that members write from now on.
//! key.replace(&[], &[alice.public_key()]).await?;
//! # Ok(()) }
//! ```
//!
//! `docs/guide/sealed.md` says what replicas and former members can still learn.

use std::collections::BTreeSet;
use std::sync::Arc;

use bts_core::ids::PublicKey;
use data_encoding::HEXLOWER;

use crate::access::WriteOptions;
pub use crate::cipher::Protection;
use crate::error::Error;
pub use crate::error::SealingKeyError;
use crate::keyring::Keyring;
use crate::keys::Log;
use crate::reference::bytes_of;
use crate::space::{Encoding, Mode, Sealed, Space};
use crate::tuple::Field;

/// The name of the key that marks a space as sealed.
pub(crate) const MARK: &str = "bts-sealed";
/// Begins the name of the log with the records of a key. The public key of the founder follows.
pub(crate) const KEY_LOG: &str = "bts-space-key/";

/// The key that the members of a sealed space share. Cheap to clone. It follows replacements by other members.
///
/// The key is stored in its space, encrypted for the certificate of each member. So members need no files besides their own.
#[derive(Clone, Debug)]
pub struct SealingKey {
    space: Space,
    keyring: Arc<Keyring>,
}

impl Space {
    /// Creates a key for this space, and shares it with these members. This client is the *founder* of the key, and a member too.
    ///
    /// `layout` says how the first fields of each tuple are protected. All further fields are secret.
    pub async fn create_sealing_key(
        &self,
        layout: &[Protection],
        members: &[PublicKey],
    ) -> Result<SealingKey, Error> {
        let key = self.key_of(self.shared.public_key());
        key.append(|keyring| keyring.first_record(layout, members))
            .await?;
        let mut space = self.clone();
        space.options = WriteOptions::default();
        space.key(MARK).set(true).await?;
        Ok(key)
    }

    /// Returns the key that this founder has created for the space. Fails unless this client is a member.
    ///
    /// Any client can create a key, and make you a member. So get the founder's public key from a source that you trust.
    pub async fn load_sealing_key(&self, founder: PublicKey) -> Result<SealingKey, Error> {
        let key = self.key_of(founder);
        self.update_keyring(&key.keyring).await?;
        key.keyring.check_member()?;
        Ok(key)
    }

    /// Returns whether a client has created a key for this space. Use this to notice a missing call of [`sealed`](Self::sealed).
    /// It is only a hint: any client that may write can set or delete the key `bts-sealed`.
    pub async fn is_sealed(&self) -> Result<bool, Error> {
        Ok(self.key(MARK).get::<Field>().await?.value.is_some())
    }

    /// Returns a handle that seals the tuples that it writes, and opens those that it reads.
    pub fn sealed(&self, key: &SealingKey) -> Space<Sealed> {
        self.with_encoding(Encoding::Sealed(Arc::clone(&key.keyring)))
    }

    fn key_of(&self, founder: PublicKey) -> SealingKey {
        let config = &self.shared.config;
        let own = config.identity.signing_key().clone();
        let keyring = Keyring::new(config.cluster.id(), self.name.clone(), founder, own);
        SealingKey {
            space: self.clone(),
            keyring: Arc::new(keyring),
        }
    }
}

impl SealingKey {
    /// Replaces the key by a new one, and adds and removes members. Every member may do this. All writes that begin afterwards use
    /// the new key. New members can also read the existing tuples.
    pub async fn replace(&self, add: &[PublicKey], remove: &[PublicKey]) -> Result<(), Error> {
        let members = self.members().await?;
        if let Some(unknown) = remove.iter().find(|it| !members.contains(it)) {
            return Err(SealingKeyError::UnknownMember(*unknown).into());
        }
        self.append(|keyring| keyring.next_record(add, remove))
            .await
    }

    /// Returns the current members.
    pub async fn members(&self) -> Result<BTreeSet<PublicKey>, Error> {
        self.space.update_keyring(&self.keyring).await?;
        Ok(self.keyring.members())
    }

    /// Returns how the first fields of each tuple are protected.
    pub fn layout(&self) -> Vec<Protection> {
        self.keyring.layout()
    }

    /// Appends records until one is valid. A record is invalid if that of another member comes first.
    async fn append(
        &self,
        record: impl Fn(&Keyring) -> Result<Vec<u8>, SealingKeyError>,
    ) -> Result<(), Error> {
        // Uses a private keyring, because another operation could apply the record to the shared one first.
        let own = self.space.key_of(self.keyring.founder).keyring;
        let log = self.space.log_of(&own);
        self.space.update_keyring(&own).await?;
        loop {
            let record = Field::Bytes(record(&own)?);
            log.append(&record).await?;
            if self.space.update_keyring(&own).await?.contains(&record) {
                return self.space.update_keyring(&self.keyring).await.map(drop);
            }
        }
    }
}

impl<M: Mode> Space<M> {
    /// Returns the keyring of a handle that seals tuples.
    pub(crate) fn keyring(&self) -> Option<&Keyring> {
        match &self.encoding {
            Encoding::Sealed(keyring) => Some(keyring),
            Encoding::Raw | Encoding::Plain => None,
        }
    }

    /// Applies the new values in the log of a key. Returns those that were valid records.
    pub(crate) async fn update_keyring(&self, keyring: &Keyring) -> Result<Vec<Field>, Error> {
        let (log, next, mut valid) = (self.log_of(keyring), keyring.next_index(), Vec::new());
        if !log.has_index(next).await? {
            return Ok(valid);
        }
        let mut values = log.read_from::<Field>(next);
        while let Some((index, value)) = values.next().await.transpose()? {
            if keyring.apply(index, bytes_of(&value)) {
                valid.push(value);
            }
        }
        Ok(valid)
    }

    fn log_of(&self, keyring: &Keyring) -> Log {
        let mut space = self.raw();
        space.name = keyring.space.clone();
        space.log(&format!("{KEY_LOG}{}", HEXLOWER.encode(&keyring.founder.0)))
    }
}
