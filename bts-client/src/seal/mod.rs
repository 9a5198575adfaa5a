//! Sealed spaces: end-to-end encryption of tuples, which only the members of the space can read.
//!
//! ```
//! use bts_client::seal::Protection::{Matchable, Open, Secret};
//! use bts_client::template;
//!
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let cluster = bts_cluster::Cluster::start_with_faulty(4, 1, &["alice", "bob"])?;
//! # let connect = async |name| bts_client::Client::connect(bts_client::Config::load(cluster.settings(name)).unwrap()).await;
//! # let (alice, bob) = (connect("alice").await?, connect("bob").await?);
//! // Alice creates the sealing key, and shares it with Bob.
//! let space = alice.space("payroll.sealed")?;
//! let key = space.create_sealing_key(&[Open, Matchable, Secret], &[bob.public_key()]).await?;
//! space.sealed(&key).out(("salary", "carol", 5200)).await?;
//!
//! // Bob needs only Alice's public key.
//! let key = bob.space("payroll.sealed")?.load_sealing_key(alice.public_key()).await?;
//! let payroll = bob.space("payroll.sealed")?.sealed(&key);
//! let (_, _, amount) = payroll.rd(template!["salary", "carol", ?u64]).await?;
//! assert_eq!(amount, 5200);
//!
//! // Alice leaves. She cannot read the tuples that members write from now on.
//! key.replace(&[], &[alice.public_key()]).await?;
//! # Ok(()) }
//! ```
//!
//! Use `?i64` if a hidden field may be negative. Replicas cannot see the sign of a hidden integer,
//! so `?u64` also finds negative integers, and the read then fails.
//!
//! A sealing key can have about 500 members. With fewer than 250 members, the key can be rotated
//! about 1,000 times.
//!
//! The [guide](crate::guide::sealed) says what replicas and former members can still learn.
//!
//! The three protections are the public, comparable and private fields of DepSpace (Bessani et al.,
//! EuroSys 2008).

pub(crate) mod cipher;
pub(crate) mod keyring;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bts_core::content::{Attributes, NewTuple};
use bts_core::ids::PublicKey;
use bts_core::{codec, key};
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::config::Timeout;
use crate::entries::Entries;
use crate::error::{Error, SealingKeyError};
use crate::keys::Key;
use crate::large::reference::bytes_of;
use crate::runtime::calls::{self, CallState};
use crate::tuple::Field;
pub use cipher::Protection;
use keyring::{Keyring, Slot};

/// Number of known records that a client reads concurrently.
const READ_AHEAD: usize = 32;
/// How long a member that loads a sealing key tries to write its marker. The member's quota may be
/// full.
const MARKER_TIMEOUT: Duration = Duration::from_secs(3);

/// The group key that the members of a sealed space share. Cheap to clone. If another member
/// rotates the sealing key, this handle switches to the new key.
///
/// The sealing key is stored in its space, encrypted for the public key of each member, so that a
/// member needs no file besides its certificate and its private key.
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
        if entries.is_plain && !entries.is_sealed_for_all()? {
            // The read refreshes the policy.
            entries.is_sealed().await?;
            if !entries.is_sealed_for_all()? {
                let space = entries.name.base().into();
                return Err(SealingKeyError::NotSealed { space }.into());
            }
        }
        let key = Self::empty(entries, entries.shared.public_key());
        key.append(|keyring| keyring.first_record(layout, members))
            .await?;
        key.mark(entries.timeout).await?;
        Ok(key)
    }

    pub(crate) async fn load(entries: &Entries, founder: PublicKey) -> Result<Self, Error> {
        let key = Self::empty(entries, founder);
        let marker = marker(entries).get::<Field>().await?.value;
        let known = marker.and_then(|marker| codec::decode_payload(bytes_of(&marker)).ok());
        let known: Vec<Slot> = known.unwrap_or_default();
        apply_known(entries, &key.keyring, known.clone()).await?;
        update_keyring(entries, &key.keyring).await?;
        key.keyring.check_member()?;
        entries.shared.sealed.set(entries.name.keys(), true);
        let connections = &entries.shared.connections;
        let left = connections.left_of(entries.timeout, &CallState::current());
        let marker_time = MARKER_TIMEOUT.min(left.unwrap_or(Duration::MAX) / 2);
        if key.keyring.slots() != known
            && let Err(error) = CallState::begin()
                .scope(key.mark(Timeout::Total(marker_time)))
                .await
            && !entries.is_sealed_for_all()?
        {
            tracing::warn!(
                "other processes with this client key can write plain tuples into {} by mistake: set `sealed = true` in its policy ({error})",
                entries.name
            );
        }
        Ok(key)
    }

    pub(crate) async fn forget(entries: &Entries) -> Result<(), Error> {
        marker(entries).delete().await?;
        entries.shared.sealed.set(entries.name.keys(), false);
        Ok(())
    }

    /// Marks the space as sealed for all processes with this client key. The marker lists the
    /// locations of the records, so that the next process reads all records at once, and skips
    /// invalid values between them.
    async fn mark(&self, timeout: Timeout) -> Result<(), Error> {
        let entries = self.entries.with_timeout(timeout);
        entries.shared.sealed.set(entries.name.keys(), true);
        let slots = Field::Bytes(codec::encode(&self.keyring.slots()));
        marker(&entries).set(slots).await.map(drop)
    }

    /// Rotates the sealing key, and adds and removes members. Every member may do this. All writes
    /// that begin afterwards use the new sealing key. New members can also read the existing
    /// tuples.
    ///
    /// # Errors
    ///
    /// Fails like a [write](crate::Error#writes), or without effect with [`Error::SealingKey`]:
    /// this client is not a member, `add` has an invalid public key, or `remove` has this client or
    /// a client that is not a member.
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn replace(&self, add: &[PublicKey], remove: &[PublicKey]) -> Result<(), Error> {
        calls::run(async {
            let members = self.members().await?;
            if let Some(unknown) = remove.iter().find(|key| !members.contains(key)) {
                return Err(SealingKeyError::UnknownMember(*unknown).into());
            }
            self.append(|keyring| keyring.next_record(add, remove))
                .await
        })
        .await
    }

    /// Returns the current members.
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn members(&self) -> Result<BTreeSet<PublicKey>, Error> {
        calls::run(async {
            update_keyring(&self.entries, &self.keyring).await?;
            Ok(self.keyring.members())
        })
        .await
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
            entries: entries.even_if_sealed(),
            keyring: Arc::new(keyring),
        }
    }

    /// Writes the next record. If another member is faster, retries with a record that follows that
    /// member's record.
    async fn append(
        &self,
        record: impl Fn(&Keyring) -> Result<Vec<u8>, SealingKeyError>,
    ) -> Result<(), Error> {
        // Uses a private keyring, because another operation could apply the record to the shared
        // keyring first.
        let own = Self::empty(&self.entries, self.keyring.founder).keyring;
        let entries = &self.entries;
        apply_known(entries, &own, self.keyring.slots()).await?;
        loop {
            update_keyring(entries, &own).await?;
            let value = Field::Bytes(record(&own)?);
            let new = NewTuple {
                tuple: key::tuple(&own.next_log(), Some(value)),
                attributes: Some(Attributes::PERMANENT),
            };
            let id = own.id_of(own.next_slot());
            if entries
                .compare_and_swap(&id, key::UNWRITTEN, Some(new))
                .await?
                .is_some()
            {
                return update_keyring(entries, &self.keyring).await;
            }
        }
    }
}

/// Applies the records that have been written since the last call.
pub(crate) async fn update_keyring(entries: &Entries, keyring: &Keyring) -> Result<(), Error> {
    loop {
        let slot = keyring.next_slot();
        match entries.get(keyring.id_of(slot)).await?.value() {
            Some(value) => keyring.apply(slot, bytes_of(value)),
            None => return Ok(()),
        };
        calls::note_progress();
    }
}

/// Applies the records in these slots, where this client key has found them before.
async fn apply_known(entries: &Entries, keyring: &Keyring, slots: Vec<Slot>) -> Result<(), Error> {
    let read =
        |slot| async move { Ok::<_, Error>((slot, entries.get(keyring.id_of(slot)).await?)) };
    let mut versions = stream::iter(slots).map(read).buffered(READ_AHEAD);
    while let Some((slot, version)) = versions.try_next().await? {
        keyring.apply(slot, version.value().map_or(&[], bytes_of));
        calls::note_progress();
    }
    Ok(())
}

fn marker(entries: &Entries) -> Key {
    let entries = entries.unrestricted(entries.name.clone()).even_if_sealed();
    Key::internal(&entries, &entries.seal_marker())
}
