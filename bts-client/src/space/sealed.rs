//! The methods that create and use the sealing key of a space.

use std::sync::Arc;

use bts_core::ids::PublicKey;

use super::encoding::Encoding;
use super::{Sealed, Space};
use crate::calls;
use crate::error::Error;
use crate::seal::{Protection, SealingKey};

impl Space {
    /// Creates a sealing key for this space, and shares it with these members. This client becomes
    /// its *founder*, and a member too.
    ///
    /// `layout` says how the first fields of each tuple are protected. All further fields are
    /// secret.
    ///
    /// # Errors
    ///
    /// Fails like a [write](crate::Error#writes), or with [`Error::SealingKey`] if a member's
    /// public key is invalid, or if this client has already created a sealing key here.
    /// [Load](Self::load_sealing_key) the sealing key in the last case, which can also follow an
    /// error with a [possible effect](crate::Error::effect).
    ///
    /// # Cancel safety
    ///
    /// After the future is dropped, the key may exist although the space is not marked as sealed.
    /// Loading the key completes that.
    pub async fn create_sealing_key(
        &self,
        layout: &[Protection],
        members: &[PublicKey],
    ) -> Result<SealingKey, Error> {
        calls::run(SealingKey::create(&self.entries, layout, members)).await
    }

    /// Returns the sealing key that this founder has created for the space.
    ///
    /// Any client can create a sealing key, and make you a member. So get the founder's public key
    /// from a source that you trust.
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads), or with [`Error::SealingKey`] if the founder has
    /// created no sealing key here, or if this client is not a member.
    ///
    /// # Cancel safety
    ///
    /// The call may still mark the space as sealed after the future is dropped. It is safe to
    /// repeat.
    pub async fn load_sealing_key(&self, founder: PublicKey) -> Result<SealingKey, Error> {
        calls::run(SealingKey::load(&self.entries, founder)).await
    }

    /// Lets this client key write plain data here again, unless the policy says that the space is
    /// sealed. The sealing key stays.
    ///
    /// # Errors
    ///
    /// Fails like a [change of a key](crate::Error#keys-and-locks). The call is safe to repeat.
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn forget_sealing_key(&self) -> Result<(), Error> {
        SealingKey::forget(&self.entries).await
    }

    /// Returns a handle that seals the tuples that it writes, and opens those that it reads.
    pub fn sealed(&self, key: &SealingKey) -> Space<Sealed> {
        self.with_encoding(Encoding::Sealed(Arc::clone(&key.keyring)))
    }
}
