//! The methods that create and use the sealing key of a space.

use std::sync::Arc;

use bts_core::ids::PublicKey;

use super::encoding::Encoding;
use super::{Sealed, Space};
use crate::error::Error;
use crate::runtime::calls;
use crate::seal::{Protection, SealingKey};

impl Space {
    /// Creates a sealing key for this space, and shares it with these members. This client becomes
    /// the *founder* of the key, and a member. The name of the space must end in `.sealed`, unless its
    /// policy seals it, or the handle is [raw](Self::raw).
    ///
    /// `layout` says how the first fields of each tuple are protected. All further fields are
    /// secret.
    ///
    /// # Errors
    ///
    /// Fails like a [write](crate::Error#writes), or with [`Error::SealingKey`] if the space is not sealed, if a member's
    /// public key is invalid, or if this client has already created a sealing key for this space.
    /// In the last case, [load](Self::load_sealing_key) the sealing key. That case can also occur
    /// when you retry after an error with a [possible effect](crate::Error::effect).
    ///
    /// # Cancel safety
    ///
    /// After the future is dropped, the key may exist.
    pub async fn create_sealing_key(
        &self,
        layout: &[Protection],
        members: &[PublicKey],
    ) -> Result<SealingKey, Error> {
        calls::run(SealingKey::create(&self.entries, layout, members)).await
    }

    /// Returns the sealing key that this founder has created for the space.
    ///
    /// Get the founder's public key from a trusted source, because any client can create a sealing
    /// key, and make you a member.
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads), or with [`Error::SealingKey`] if the founder has
    /// created no sealing key here, or if this client is not a member.
    ///
    /// # Cancel safety
    ///
    /// The call may still mark the space as sealed after the future is dropped. The call is safe to
    /// retry.
    pub async fn load_sealing_key(&self, founder: PublicKey) -> Result<SealingKey, Error> {
        calls::run(SealingKey::load(&self.entries, founder)).await
    }

    /// Lets this client key write plaintext to this space again, unless its name or its policy
    /// seals it. The sealing key is not deleted.
    ///
    /// # Errors
    ///
    /// Fails like a [change of a key](crate::Error#keys-and-locks). The call is safe to retry.
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn forget_sealing_key(&self) -> Result<(), Error> {
        SealingKey::forget(&self.entries).await
    }

    /// Returns a handle that seals (encrypts) the tuples that it writes, and opens (decrypts) the
    /// tuples that it reads.
    pub fn sealed(&self, key: &SealingKey) -> Space<Sealed> {
        self.with_encoding(Encoding::Sealed(Arc::clone(&key.keyring)))
    }
}
