//! The methods that create and use the sealing key of a space.

use std::sync::Arc;

use bts_core::ids::PublicKey;

use super::encoding::Encoding;
use super::{Sealed, Space};
use crate::error::Error;
use crate::seal::{Protection, SEALED_MARKER, SealingKey};
use crate::tuple::Field;

impl Space {
    /// Creates a sealing key for this space, and shares it with these members. This client becomes its *founder*, and a member too.
    ///
    /// `layout` says how the first fields of each tuple are protected. All further fields are secret.
    pub async fn create_sealing_key(
        &self,
        layout: &[Protection],
        members: &[PublicKey],
    ) -> Result<SealingKey, Error> {
        SealingKey::create(&self.entries, layout, members).await
    }

    /// Returns the sealing key that this founder has created for the space. Fails unless this client is a member.
    ///
    /// Any client can create a sealing key, and make you a member. So get the founder's public key from a source that you trust.
    pub async fn load_sealing_key(&self, founder: PublicKey) -> Result<SealingKey, Error> {
        SealingKey::load(&self.entries, founder).await
    }

    /// Returns whether a client has created a sealing key for this space. Use this to notice a missing call of
    /// [`sealed`](Self::sealed). The result is only a hint: it comes from the [`key`](Self::key) `bts-sealed`, which any client
    /// that may write can set or delete.
    pub async fn is_sealed(&self) -> Result<bool, Error> {
        Ok(self
            .key(SEALED_MARKER)
            .get::<Field>()
            .await?
            .value
            .is_some())
    }

    /// Returns a handle that seals the tuples that it writes, and opens those that it reads.
    pub fn sealed(&self, key: &SealingKey) -> Space<Sealed> {
        self.with_encoding(Encoding::Sealed(Arc::clone(&key.keyring)))
    }
}
