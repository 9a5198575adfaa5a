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
//! // Alice creates the sealing key, and shares it with Bob.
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
//! Replicas cannot see the sign of a hidden integer. So `?u64` also finds negative integers, and the read then fails: use `?i64`
//! if a field may be negative. A sealing key can have about 500 members. With fewer than 250 members, it can be replaced
//! about 1,000 times.
//!
//! `docs/guide/sealed.md` says what replicas and former members can still learn.

pub(crate) mod cipher;
pub(crate) mod keyring;

use std::collections::BTreeSet;
use std::sync::Arc;

use bts_core::ids::PublicKey;

use crate::entries::Entries;
use crate::error::Error;
pub use crate::error::SealingKeyError;
use crate::keys::{Key, Log};
use crate::large::reference::bytes_of;
use crate::tuple::Field;
pub use cipher::Protection;
use keyring::Keyring;

/// The name of the `Key` whose value marks a space as sealed.
pub(crate) const SEALED_MARKER: &str = "bts-sealed";
/// The prefix of the name of the log with the records of a sealing key. The public key of the founder follows.
pub(crate) const KEY_LOG: &str = "bts-space-key/";

/// The secret that the members of a sealed space share. Cheap to clone. If another member replaces the sealing key, this handle
/// switches to the new one.
///
/// The sealing key is stored in its space, encrypted for the public key of each member. So a member needs no file besides its
/// certificate and its private key.
#[derive(Clone, Debug)]
pub struct SealingKey {
    entries: Entries,
    pub(crate) keyring: Arc<Keyring>,
}

impl SealingKey {
    pub(crate) async fn create(
        entries: &Entries,
        layout: &[Protection],
        members: &[PublicKey],
    ) -> Result<Self, Error> {
        let key = Self::empty(entries, entries.shared.public_key());
        key.append(|keyring| keyring.first_record(layout, members))
            .await?;
        Key::new(&entries.unrestricted(entries.name.clone()), SEALED_MARKER)
            .set(true)
            .await?;
        Ok(key)
    }

    pub(crate) async fn load(entries: &Entries, founder: PublicKey) -> Result<Self, Error> {
        let key = Self::empty(entries, founder);
        update_keyring(entries, &key.keyring).await?;
        key.keyring.check_member()?;
        Ok(key)
    }

    /// Replaces the sealing key by a new one, and adds and removes members. Every member may do this. All writes that begin
    /// afterwards use the new sealing key. New members can also read the existing tuples.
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
        update_keyring(&self.entries, &self.keyring).await?;
        Ok(self.keyring.members())
    }

    /// Returns how the first fields of each tuple are protected.
    pub fn layout(&self) -> Vec<Protection> {
        self.keyring.layout()
    }

    /// Returns a handle that has not read any record yet.
    fn empty(entries: &Entries, founder: PublicKey) -> Self {
        let config = &entries.shared.config;
        let own = config.identity.signing_key().clone();
        let keyring = Keyring::new(config.cluster.id(), entries.name.clone(), founder, own);
        Self {
            entries: entries.clone(),
            keyring: Arc::new(keyring),
        }
    }

    /// Appends records until one is valid. A record is invalid if another member has appended a record first.
    async fn append(
        &self,
        record: impl Fn(&Keyring) -> Result<Vec<u8>, SealingKeyError>,
    ) -> Result<(), Error> {
        // Uses a private keyring, because another operation could apply the record to the shared one first.
        let own = Self::empty(&self.entries, self.keyring.founder).keyring;
        let log = log_of(&self.entries, &own);
        update_keyring(&self.entries, &own).await?;
        loop {
            let record = Field::Bytes(record(&own)?);
            log.append(&record).await?;
            if update_keyring(&self.entries, &own).await?.contains(&record) {
                return update_keyring(&self.entries, &self.keyring).await.map(drop);
            }
        }
    }
}

/// Applies the new values in the log of a sealing key. Returns those that were valid records.
pub(crate) async fn update_keyring(
    entries: &Entries,
    keyring: &Keyring,
) -> Result<Vec<Field>, Error> {
    let (log, next, mut valid) = (log_of(entries, keyring), keyring.next_index(), Vec::new());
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

fn log_of(entries: &Entries, keyring: &Keyring) -> Log {
    let name = format!("{KEY_LOG}{}", bts_link::hex(&keyring.founder.0));
    Log::new(&entries.unrestricted(keyring.space.clone()), &name)
}
