//! Converts the tuples of callers to those that replicas store, and back. A writer first seals a tuple, and then moves its long
//! fields into pieces. A reader does the opposite.
//!
//! The futures of these rare steps are boxed. Otherwise the futures of all operations would be large, and could overflow the
//! stack.

use std::pin::pin;
#[cfg(feature = "seal")]
use std::sync::Arc;

use bts_core::content::NewTuple;
use bts_core::ids::{PublicKey, VersionId};
use bts_core::message::FoundVersion;
use futures_util::TryStreamExt;
use tokio::time::Instant;

use super::{Mode, Space};
use crate::client::Suspect;
use crate::config::Timeout;
use crate::error::Error;
use crate::large::reference::{Reference, has_foreign_reference, is_reference};
use crate::large::{self, Upload, next_field_to_move};
#[cfg(feature = "seal")]
use crate::seal::keyring::Keyring;
#[cfg(feature = "seal")]
use crate::seal::update_keyring;
use crate::template::Template;
use crate::tuple::{Field, Tuple};
use crate::watch::{Watch, WatchOptions};

/// How a handle converts the tuples of the caller to those that replicas store.
#[derive(Clone, Debug)]
pub(super) enum Encoding {
    /// Leaves the tuples unchanged.
    Raw,
    /// Moves long fields into pieces.
    Plain,
    /// Seals the tuples, and then moves long fields into pieces.
    #[cfg(feature = "seal")]
    Sealed(Arc<Keyring>),
}

impl Encoding {
    /// Returns whether this tuple is the same for the caller and for the replicas.
    pub(super) fn leaves_unchanged(&self, tuple: &Tuple) -> bool {
        match self {
            Self::Raw => true,
            Self::Plain => tuple.check().is_ok() && !tuple.fields().iter().any(is_reference),
            #[cfg(feature = "seal")]
            Self::Sealed(_) => false,
        }
    }
}

impl<M: Mode> Space<M> {
    pub(super) async fn encode_and_write(&self, new: NewTuple) -> Result<VersionId, Error> {
        let (new, uploads) = self.encode(new).await?;
        large::write(&self.entries, new, uploads).await
    }

    pub(super) async fn find_and_decode(
        &self,
        template: Template,
        wait: bool,
    ) -> Result<Option<FoundVersion>, Error> {
        match self
            .entries
            .find(self.encode_template(&template)?, wait)
            .await?
        {
            Some(found) if self.encoding.leaves_unchanged(&found.tuple) => Ok(Some(found)),
            Some(found) => Box::pin(self.decode_any(found, &template, wait, false)).await,
            None => Ok(None),
        }
    }

    /// Decodes a match that the replicas have chosen. If it cannot be read, searches another one, because otherwise one malicious
    /// tuple could hide all others. With `to_take`, the other one is a tuple that this client may take.
    pub(super) async fn decode_any(
        &self,
        found: FoundVersion,
        template: &Template,
        wait: bool,
        to_take: bool,
    ) -> Result<Option<FoundVersion>, Error> {
        let began = Instant::now();
        let first_readable = || self.first_readable(template, to_take, (began, wait));
        match self.decode_or_skip(found, template).await {
            Ok(None) => {}
            Err(mismatch @ Error::BadValue { .. }) => {
                return first_readable().await?.ok_or(mismatch).map(Some);
            }
            decoded => return decoded,
        }
        let mut watch = None;
        loop {
            if let Some(found) = first_readable().await? {
                return Ok(Some(found));
            }
            self.check_member().await?;
            match &mut watch {
                _ if !wait => return Ok(None),
                // A match may arrive before the watch starts, so the client lists again.
                None => {
                    let stored = self.encode_template(template)?;
                    watch =
                        Some(Watch::start(&self.entries, stored, WatchOptions::default()).await?);
                }
                Some(watch) => {
                    watch.next().await?;
                    while watch.has_event() {
                        watch.next().await?;
                    }
                    self.entries.note_wait();
                }
            }
        }
    }

    async fn first_readable(
        &self,
        template: &Template,
        to_take: bool,
        (began, wait): (Instant, bool),
    ) -> Result<Option<FoundVersion>, Error> {
        let mut all = pin!(self.entries.list(self.encode_template(template)?));
        while let Some(found) = all.try_next().await? {
            self.check_timeout(began, wait)?;
            if to_take && !self.entries.may_take(&found) {
                continue;
            }
            match self.decode_or_skip(found, template).await {
                Ok(None) | Err(Error::BadValue { .. }) => {}
                decoded => return decoded,
            }
        }
        Ok(None)
    }

    /// Fails if an operation of several steps has used up its time.
    pub(super) fn check_timeout(&self, began: Instant, wait: bool) -> Result<(), Error> {
        let after = match self.entries.timeout {
            Timeout::Total(after) => after,
            Timeout::ExceptWaiting(after) if !wait => after,
            Timeout::ExceptWaiting(_) | Timeout::Never => return Ok(()),
        };
        let name = format!("the matching tuples in {}", self.name());
        match began.elapsed() < after {
            true => Ok(()),
            false => Err(Error::Contended { name, after }),
        }
    }

    /// Works like [`decode`](Self::decode), but also returns `None` for an unreadable tuple. Only the first attempt to read such a
    /// tuple costs time, and logs a warning.
    pub(super) async fn decode_or_skip(
        &self,
        found: FoundVersion,
        template: &Template,
    ) -> Result<Option<FoundVersion>, Error> {
        if self.encoding.leaves_unchanged(&found.tuple) {
            return Ok(Some(found));
        }
        // A correct client refers to each upload once. A malicious one could make many small tuples cost the same download.
        // But whoever puts a tuple back has not chosen its references. Nor has a worker, whose claims must not cast suspicion on its
        // tuples of other lengths.
        let fields = found.tuple.fields();
        let references = fields.iter().filter_map(Reference::parse);
        let uploads = references
            .filter_map(|it| Some(Suspect::Upload(found.author()?, fields.len(), it.upload)));
        let suspects: Vec<_> = uploads.chain([Suspect::Content(found.hash)]).collect();
        let attempt = |suspect: &Suspect| match &self.encoding {
            Encoding::Raw | Encoding::Plain => (*suspect, self.size_limit, None),
            #[cfg(feature = "seal")]
            Encoding::Sealed(keyring) => (*suspect, self.size_limit, Some(keyring.last_hash())),
        };
        let unreadable = &self.entries.shared.unreadable;
        if suspects
            .iter()
            .any(|it| unreadable.get(&attempt(it)).is_some())
        {
            return Ok(None);
        }
        match self.decode(found, template).await {
            Err(error @ Error::Unreadable { .. }) => {
                tracing::warn!(
                    "{error}. Operations skip it, and `bts purge` removes damaged tuples"
                );
                suspects
                    .iter()
                    .for_each(|it| unreadable.set(attempt(it), ()));
                Ok(None)
            }
            decoded => decoded,
        }
    }

    /// Returns the tuple that replicas store, and the uploads of the values that it refers to.
    pub(crate) async fn encode(&self, mut new: NewTuple) -> Result<(NewTuple, Vec<Upload>), Error> {
        let mut uploads: Vec<Upload> = Vec::new();
        if self.encoding.leaves_unchanged(&new.tuple) {
            return Ok((new, uploads));
        }
        #[cfg(feature = "seal")]
        if let Encoding::Sealed(keyring) = &self.encoding {
            // The tuple needs the latest sealing key, so that removed members cannot read it.
            Box::pin(update_keyring(&self.entries, keyring)).await?;
            new.tuple = keyring.seal(&self.entries.name, new.tuple)?;
        }
        let readers = new.attributes.as_ref().and_then(|it| it.read.clone());
        let mut moved = Vec::new();
        while let Some(position) = next_field_to_move(&new.tuple, &moved) {
            uploads.push(
                Box::pin(large::upload(
                    &self.entries,
                    &mut new.tuple.0[position],
                    readers.clone(),
                ))
                .await?,
            );
            moved.push(position);
        }
        Ok((new, uploads))
    }

    /// Replaces the references among these fields by their values. The inner error says why a value cannot be read.
    pub(crate) async fn download(&self, fields: &mut [Field]) -> Result<Result<(), String>, Error> {
        large::download(&self.entries, fields, self.size_limit).await
    }

    /// Fails if the space is sealed, and this client lacks the latest sealing key.
    pub(super) async fn check_member(&self) -> Result<(), Error> {
        #[cfg(feature = "seal")]
        if let Encoding::Sealed(keyring) = &self.encoding {
            Box::pin(update_keyring(&self.entries, keyring)).await?;
            keyring.check_member()?;
        }
        Ok(())
    }

    pub(super) fn encode_template(&self, template: &Template) -> Result<Template, Error> {
        match &self.encoding {
            Encoding::Raw | Encoding::Plain => Ok(template.clone()),
            #[cfg(feature = "seal")]
            Encoding::Sealed(keyring) => keyring.seal_template(&self.entries.name, template),
        }
    }

    /// Returns the caller's form of a match for this template. Returns `None` if the tuple was removed before the client had all
    /// its pieces.
    pub(super) async fn decode(
        &self,
        mut found: FoundVersion,
        template: &Template,
    ) -> Result<Option<FoundVersion>, Error> {
        let Some(tuple) = self
            .decode_tuple(&found.id, found.tuple, found.signer, template)
            .await?
        else {
            return Ok(None);
        };
        found.tuple = tuple;
        Ok(Some(found))
    }

    pub(super) async fn decode_tuple(
        &self,
        id: &VersionId,
        stored: Tuple,
        signer: PublicKey,
        template: &Template,
    ) -> Result<Option<Tuple>, Error> {
        if self.encoding.leaves_unchanged(&stored) {
            return Ok(Some(stored));
        }
        let unreadable = |reason| Error::Unreadable { signer, reason };
        if has_foreign_reference(&stored, id, signer) {
            return Err(unreadable(
                "it refers to a large value of another client".into(),
            ));
        }
        let mut tuple = stored.clone();
        if let Err(reason) = Box::pin(self.download(&mut tuple.0)).await? {
            return match self.entries.find(stored.into(), false).await? {
                Some(_) => Err(unreadable(reason)),
                None => Ok(None),
            };
        }
        #[cfg(feature = "seal")]
        if let Encoding::Sealed(keyring) = &self.encoding {
            if keyring.lacks_key_of(&tuple) {
                Box::pin(update_keyring(&self.entries, keyring)).await?;
            }
            tuple = keyring
                .open(&self.entries.name, tuple, signer)
                .map_err(unreadable)?;
        }
        // Replicas cannot match hidden fields or large values, so the client does.
        match template.matches(&tuple) {
            true => Ok(Some(tuple)),
            false => Err(Error::BadValue {
                name: "a hidden or large field".into(),
                reason: "it does not match the template, which replicas cannot check: use a wildcard for this field".into(),
            }),
        }
    }
}
