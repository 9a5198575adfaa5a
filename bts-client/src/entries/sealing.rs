//! Finds out whether a space is sealed, so that a handle without the sealing key neither writes
//! plaintext nor overlooks tuples.

use std::future::ready;

use bts_core::ids::SpaceName;
use bts_core::key;
use bts_core::message::FoundVersion;
use bts_core::template::Pattern;
use futures_util::TryStreamExt;

use super::Entries;
use crate::error::Error;
use crate::template::Template;

/// The first bytes of the last field of a sealed tuple. Handles without the sealing key recognize
/// the tuple by this prefix.
pub(crate) const ENVELOPE_PREFIX: &[u8] = b"bts-sealed:";

const SEALED_SUFFIX: &str = ".sealed";

/// A part of the name of each log with the records of a sealing key. The founder owns the first log.
pub(crate) const KEYRING_LOG: &str = "space-key/";

impl Entries {
    /// Returns a handle that also writes into a sealed space.
    pub(crate) fn even_if_sealed(&self) -> Self {
        Self {
            is_plain: false,
            ..self.clone()
        }
    }

    /// Returns the name of the key by which this client key marks a space as sealed. No other client
    /// can write it.
    pub(crate) fn seal_marker(&self) -> String {
        key::owned(&self.shared.public_key(), "sealed")
    }

    /// Returns whether its name, the policy or this client key says that the space is sealed.
    pub(crate) async fn is_sealed(&self) -> Result<bool, Error> {
        if self.is_sealed_for_all()? {
            return Ok(true);
        }
        self.has_seal_marker().await
    }

    pub(super) async fn has_seal_marker(&self) -> Result<bool, Error> {
        match self.get(key::id(&self.name, &self.seal_marker(), 0)).await {
            Ok(marker) => Ok(marker.value().is_some()),
            // A client that may not read cannot have written the marker either.
            Err(Error::Refused { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// No mark that a client writes could seal a space for others: any stranger could then block
    /// their writes.
    pub(crate) fn is_sealed_for_all(&self) -> Result<bool, Error> {
        self.shared.check_process()?;
        Ok(self.name.base().ends_with(SEALED_SUFFIX)
            || self
                .shared
                .cluster()
                .configuration()
                .policy()
                .of(&self.name)
                .sealed)
    }

    /// Fails if the handle would write plaintext to a sealed space. Only the first check of an
    /// unsealed space costs a round trip.
    pub(crate) async fn check_not_sealed(&self) -> Result<(), Error> {
        if !self.is_plain {
            return Ok(());
        }
        let (known, space) = (&self.shared.sealed, self.name.keys());
        let is_sealed = self.is_sealed_for_all()?
            || match known.get(&space) {
                Some(is_sealed) => is_sealed,
                None => Box::pin(self.look_up_sealed(space)).await?,
            };
        self.refuse_if(is_sealed)
    }

    /// Fails if a search with this handle would overlook the tuples of a space that is known to be
    /// sealed.
    pub(crate) fn check_plain_search(&self) -> Result<(), Error> {
        if !self.is_plain {
            return Ok(());
        }
        let is_marked = self.shared.sealed.get(&self.name.keys()) == Some(true);
        self.refuse_if(is_marked || self.is_sealed_for_all()?)
    }

    /// Reads whether the space of these keys is sealed. Concurrent calls share one read.
    async fn look_up_sealed(&self, space: SpaceName) -> Result<bool, Error> {
        let known = &self.shared.sealed;
        let marker = key::id(&self.name, &self.seal_marker(), 1);
        let turn = self.shared.turn_for(marker, self.timeout).await?;
        let is_sealed = match known.get(&space) {
            Some(is_sealed) => is_sealed,
            None => self.is_sealed().await? || known.get_or_set(space, false),
        };
        if is_sealed {
            // The client does not remember this answer, so each waiting call needs its own read.
            turn.admit_all();
        } else {
            turn.finish();
        }
        Ok(is_sealed)
    }

    /// Returns how many clients have created a sealing key for this space.
    pub(crate) async fn count_sealing_keys(&self) -> Result<usize, Error> {
        let owned = vec![
            Pattern::Prefix(key::OWNED.into()),
            Pattern::Any,
            Pattern::Any,
        ];
        let count = |keys: usize, found: FoundVersion| {
            let first_log = key::owned(&found.signer, KEYRING_LOG);
            let is_first_record = found.id.at(0) == key::log_id(&self.name, &first_log, 0);
            ready(Ok(keys + usize::from(is_first_record)))
        };
        let keys = self.unrestricted(self.name.keys());
        Box::pin(keys.list(Template::new(owned)).try_fold(0, count)).await
    }

    fn refuse_if(&self, is_sealed: bool) -> Result<(), Error> {
        if is_sealed {
            let space = self.name.base().into();
            return Err(Error::Sealed { space });
        }
        Ok(())
    }
}
