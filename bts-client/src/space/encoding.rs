//! Encodes the caller's tuples into the form that replicas store, and decodes them. A writer first
//! seals a tuple, and then moves its long fields into files. A reader does the opposite. A streamed
//! field becomes a file first, which is encrypted if the space is sealed.
//!
//! The futures of these rare steps are boxed. Otherwise the futures of all operations would be
//! large, and could overflow the stack.

use std::sync::Arc;
use std::time::Duration;

use bts_core::content::NewTuple;
use bts_core::ids::{PublicKey, VersionId};
use bts_core::message::FoundVersion;
use tokio::time::Instant;

use super::{Mode, Space};
use crate::client::{Decoding, UnreadableItem};
use crate::config::Timeout;
use crate::error::{Error, Unusable};
use crate::large::reference::{self, Reference, has_foreign_reference, is_reference};
use crate::large::source::{Bytes, FileKey, Source};
use crate::large::transfer::Reader;
use crate::large::{self, Defect, Upload, next_field_to_move};
use crate::runtime::calls::CallState;
#[cfg(feature = "seal")]
use crate::seal::keyring::Keyring;
#[cfg(feature = "seal")]
use crate::seal::update_keyring;
use crate::template::Template;
use crate::tuple::{Field, Tuple};

/// How a handle encodes the caller's tuples for storage.
#[derive(Clone, Debug)]
pub(super) enum Encoding {
    /// Leaves the tuples unchanged.
    Raw,
    /// Moves long fields into files.
    Plain,
    /// Seals the tuples, and then moves long fields into files.
    #[cfg(feature = "seal")]
    Sealed(Arc<Keyring>),
}

/// The position of a streamed field, and the source of its bytes.
pub(super) type Stream = (usize, Arc<Bytes>);

/// The result of decoding a stored tuple.
pub(super) enum Decoded {
    Tuple(Tuple),
    /// The tuple was removed before the client had read its files.
    Removed,
    Unreadable(Defect),
}

impl Decoded {
    /// Returns `None` if the tuple was removed.
    pub(super) fn into_tuple(self, signer: PublicKey) -> Result<Option<Tuple>, Error> {
        match self {
            Self::Tuple(tuple) => Ok(Some(tuple)),
            Self::Removed => Ok(None),
            Self::Unreadable(defect) => {
                let reason = defect.to_string();
                Err(Error::Unreadable { signer, reason })
            }
        }
    }
}

impl Encoding {
    pub(super) fn is_sealed(&self) -> bool {
        !matches!(self, Self::Raw | Self::Plain)
    }

    fn new_file_key(&self) -> Option<FileKey> {
        self.is_sealed().then(crate::runtime::host::random)
    }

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
    pub(super) async fn encode_and_write(
        &self,
        new: NewTuple,
        stream: Option<Stream>,
    ) -> Result<VersionId, Error> {
        let (new, uploads) = self.encode(new, stream).await?;
        large::write(&self.entries, new, uploads).await
    }

    /// Fails if an operation of several steps has timed out.
    pub(super) fn check_timeout(&self, began: Instant, wait: bool) -> Result<(), Error> {
        let after = match self.entries.timeout {
            Timeout::Total(after) | Timeout::ExceptPauses(after) => after,
            Timeout::ExceptWaiting(after) if !wait => after,
            Timeout::ExceptWaiting(_) | Timeout::Never => return Ok(()),
        };
        let name = format!("the matching tuples in {}", self.name());
        let connections = &self.entries.shared.connections;
        let after_pause = connections.left_after_pause(self.entries.timeout);
        let queued = match self.entries.timeout {
            Timeout::Total(_) => Duration::ZERO,
            _ => CallState::current().queued(),
        };
        if began.elapsed().saturating_sub(queued) < after || !after_pause.is_zero() {
            Ok(())
        } else {
            Err(Error::Contended { name, after })
        }
    }

    /// Works like [`decode`](Self::decode), but also returns `None` for an unreadable tuple.
    /// Unreadable tuples are cached, so that only the first attempt costs time, and logs a warning.
    pub(super) async fn decode_or_skip(
        &self,
        mut found: FoundVersion,
        template: &Template,
    ) -> Result<Option<FoundVersion>, Error> {
        if self.encoding.leaves_unchanged(&found.tuple) {
            return Ok(Some(found));
        }
        // The cache also covers uploads, because a malicious client could make many small tuples
        // cost the same download. Uploads are cached only for tuples with an author, because a
        // client that puts a tuple back has not chosen its references. Nor has a worker, so the
        // cache key includes the arity: a worker's claims must not affect its tuples of other
        // arities.
        let fields = found.tuple.fields();
        let references = fields.iter().filter_map(Reference::parse);
        let uploads = references.filter_map(|reference| {
            Some(UnreadableItem::Upload(
                found.author()?,
                fields.len(),
                reference.root,
            ))
        });
        let suspects: Vec<_> = [UnreadableItem::Content(found.hash)]
            .into_iter()
            .chain(uploads)
            .collect();
        if suspects.iter().any(|suspect| self.is_skipped(*suspect)) {
            return Ok(None);
        }
        let signer = found.signer;
        let defect = match self
            .try_decode(&found.id, found.tuple, signer, template)
            .await?
        {
            Decoded::Tuple(tuple) => {
                found.tuple = tuple;
                return Ok(Some(found));
            }
            Decoded::Removed => return Ok(None),
            Decoded::Unreadable(defect) => defect,
        };
        // A missing upload is not cached, because the author may store the same bytes later, for
        // another tuple.
        let blamed = if defect == Defect::Missing {
            1
        } else {
            suspects.len()
        };
        self.skip(&suspects[..blamed], signer, &defect);
        Ok(None)
    }

    /// Caches that this handle cannot read a tuple, and logs a warning.
    pub(super) fn skip(&self, suspects: &[UnreadableItem], signer: PublicKey, defect: &Defect) {
        for suspect in suspects {
            self.remember_unreadable(*suspect);
        }
        let reason = defect.to_string();
        let error = Error::Unreadable { signer, reason };
        tracing::warn!("{error}. Operations skip it, and `bts purge` removes corrupt tuples");
    }

    pub(super) fn remember_unreadable(&self, suspect: UnreadableItem) {
        let unreadable = &self.entries.shared.unreadable;
        unreadable.set((suspect, self.decoding()), ());
    }

    pub(super) fn is_skipped(&self, suspect: UnreadableItem) -> bool {
        let unreadable = &self.entries.shared.unreadable;
        unreadable.get(&(suspect, self.decoding())).is_some()
    }

    pub(super) fn decoding(&self) -> Decoding {
        let keyring = match &self.encoding {
            Encoding::Raw | Encoding::Plain => None,
            #[cfg(feature = "seal")]
            Encoding::Sealed(keyring) => Some(keyring.last_hash()),
        };
        (self.size_limit(), self.streamed, keyring)
    }

    /// Returns the tuple that replicas store, and the uploads of the values that it refers to.
    pub(super) async fn encode(
        &self,
        mut new: NewTuple,
        stream: Option<Stream>,
    ) -> Result<(NewTuple, Vec<Upload>), Error> {
        if stream.is_none() && self.encoding.leaves_unchanged(&new.tuple) {
            return Ok((new, Vec::new()));
        }
        let entries = &self.entries;
        let readers = new
            .attributes
            .as_ref()
            .and_then(|attributes| attributes.read.clone());
        let mut sources = Vec::new();
        let mut moved = Vec::new();
        if let Some((position, bytes)) = stream {
            // Checks the rights first, so that a client that may not write fails before it reads
            // the whole file.
            entries
                .check_write(&entries.name, crate::entries::Rights::Both)
                .await?;
            let key = self.encoding.new_file_key();
            let scan = move || Source::scan(bytes, key, |_| {});
            let source = entries.shared.blocking(scan).await??;
            let field = &mut new.tuple.0[position];
            // A text that is put back keeps its head, so that prefixes still match.
            let head = reference::split(field).map(|(head, _)| head.to_owned());
            *field = Reference::of(entries, &source).to_field(field);
            if let (Field::Text(text), Some(head)) = (field, head) {
                text.insert_str(0, &head);
            }
            sources.push(source);
            moved.push(position);
        }
        #[cfg(feature = "seal")]
        if let Encoding::Sealed(keyring) = &self.encoding {
            let fields = new.tuple.0.iter_mut().enumerate();
            for (_, field) in
                fields.filter(|field| !moved.contains(&field.0) && is_reference(field.1))
            {
                let key = self.encoding.new_file_key();
                sources.push(large::move_field_of_tuple(entries, field, key)?);
            }
            // The tuple needs the latest sealing key, so that removed members cannot read it.
            Box::pin(update_keyring(entries, keyring)).await?;
            new.tuple = keyring.seal(&entries.name, new.tuple)?;
            moved.clear();
        }
        while let Some(position) = next_field_to_move(&new.tuple, &moved) {
            let field = &mut new.tuple.0[position];
            sources.push(large::move_field_of_tuple(entries, field, None)?);
            moved.push(position);
        }
        Ok((new, large::upload(entries, sources, readers).await?))
    }

    /// Replaces the references among these fields by their values.
    pub(crate) async fn download(&self, fields: &mut [Field]) -> Result<(), Unusable<Defect>> {
        large::download(&self.entries, fields, self.size_limit()).await
    }

    /// Returns the position and the reference of the field that this handle streams, if that field
    /// of the decoded tuple is a reference.
    pub(super) fn streamed_reference(&self, tuple: &Tuple) -> Option<(usize, Reference)> {
        let position = self
            .streamed
            .filter(|_| !matches!(self.encoding, Encoding::Raw))?;
        Some((position, Reference::parse(tuple.0.get(position)?)?))
    }

    /// Replaces the references in a version by their values. For the reference at the position
    /// `kept`, only checks that the file exists.
    async fn resolve(
        &self,
        tuple: &mut Tuple,
        uploaders: &[PublicKey],
        kept: Option<usize>,
    ) -> Result<(), Unusable<Defect>> {
        if has_foreign_reference(tuple, uploaders) {
            let reason = "it refers to a large value of another client";
            return Err(Defect::Invalid(reason.into()).into());
        }
        let Some((position, reference)) = kept.and_then(|_| self.streamed_reference(tuple)) else {
            return self.download(&mut tuple.0).await;
        };
        let mut quiet = self.entries.clone();
        quiet.progress = None;
        Reader::start(&quiet, reference)?.next().await?;
        let field = std::mem::replace(&mut tuple.0[position], false.into());
        let downloaded = self.download(&mut tuple.0).await;
        tuple.0[position] = field;
        downloaded
    }

    /// Fails if the space is sealed, and this client does not have the latest sealing key.
    pub(super) async fn check_member(&self) -> Result<(), Error> {
        #[cfg(feature = "seal")]
        if let Encoding::Sealed(keyring) = &self.encoding {
            Box::pin(update_keyring(&self.entries, keyring)).await?;
            keyring.check_member()?;
        }
        Ok(())
    }

    /// Fails if this handle is plain, and this client key has marked the space as sealed. This can
    /// cost a round trip, so a search calls it only before it reports an absence.
    pub(super) async fn check_not_overlooked(&self) -> Result<(), Error> {
        match self.encoding {
            Encoding::Plain => self.entries.check_not_sealed().await,
            _ => Ok(()),
        }
    }

    pub(super) fn encode_template(&self, template: &Template) -> Result<Template, Error> {
        if matches!(self.encoding, Encoding::Plain) {
            self.entries.check_plain_search()?;
        }
        if !matches!(self.encoding, Encoding::Raw) {
            reference::check_prefixes(template)?;
        }
        match &self.encoding {
            Encoding::Raw | Encoding::Plain => Ok(template.clone()),
            #[cfg(feature = "seal")]
            Encoding::Sealed(keyring) => keyring.seal_template(&self.entries.name, template),
        }
    }

    /// Decodes a match for this template. Returns `None` if the tuple was removed before the client
    /// had read its files.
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
        let decoded = self.try_decode(id, stored, signer, template).await?;
        decoded.into_tuple(signer)
    }

    pub(super) async fn try_decode(
        &self,
        id: &VersionId,
        stored: Tuple,
        signer: PublicKey,
        template: &Template,
    ) -> Result<Decoded, Error> {
        match self.decode_stored(id, stored, signer).await? {
            // Replicas cannot match hidden fields or large values, so the client does.
            Decoded::Tuple(tuple) if !template.matches(&tuple) => Err(Error::BadValue {
                name: "a hidden or large field".into(),
                reason: "the value does not match the template, which replicas cannot check: use a wildcard for this field".into(),
            }),
            decoded => Ok(decoded),
        }
    }

    pub(super) async fn decode_stored(
        &self,
        id: &VersionId,
        stored: Tuple,
        signer: PublicKey,
    ) -> Result<Decoded, Error> {
        if self.encoding.leaves_unchanged(&stored) {
            return Ok(Decoded::Tuple(stored));
        }
        let mut tuple = stored.clone();
        let kept = self.streamed.filter(|_| !self.encoding.is_sealed());
        // Later versions of a task keep the references of its submitter.
        let uploaders = [signer, *id.origin()];
        #[cfg_attr(not(feature = "seal"), expect(unused_mut))]
        let mut resolved = Box::pin(self.resolve(&mut tuple, &uploaders, kept)).await;
        #[cfg(feature = "seal")]
        if let (Encoding::Sealed(keyring), Ok(())) = (&self.encoding, &resolved) {
            if keyring.is_missing_key_for(&tuple) {
                Box::pin(update_keyring(&self.entries, keyring)).await?;
            }
            tuple = match keyring.open(&self.entries.name, tuple, signer) {
                Ok(opened) => opened,
                Err(reason) => return Ok(Decoded::Unreadable(Defect::Invalid(reason))),
            };
            resolved = Box::pin(self.resolve(&mut tuple, &[signer], self.streamed)).await;
        }
        if let Err(unusable) = resolved {
            let defect = match unusable.into_defect()? {
                // The tuple is not skipped, because memory may be free again soon.
                Defect::NoMemory(reason) => return Err(Error::Unreadable { signer, reason }),
                defect => defect,
            };
            // Another tuple may have the same fields.
            let is_removed = defect == Defect::Missing
                && self
                    .entries
                    .find_entry(id, stored.arity())
                    .await?
                    .is_none_or(|found| found.tuple != stored);
            return Ok(if is_removed {
                Decoded::Removed
            } else {
                Decoded::Unreadable(defect)
            });
        }
        Ok(Decoded::Tuple(tuple))
    }
}
