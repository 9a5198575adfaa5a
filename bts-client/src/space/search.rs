//! Finds a match that the caller can use. The replicas choose a match without knowing whether the
//! client can decode and convert it. If the client cannot, it lists the other matches, because
//! otherwise one unusable tuple could hide all others.

use std::pin::pin;

use bts_core::message::FoundVersion;
use bts_core::state::State;
use futures_util::TryStreamExt;
use tokio::time::Instant;

use super::claim::check_unsealed;
use super::convert::{TypeCheck, check_type};
use super::{Mode, Space};
use crate::client::UnreadableItem;
use crate::entries::watch::{Watch, WatchOptions};
use crate::error::Error;
use crate::large::large_bytes;
use crate::large::reference::has_foreign_reference;
use crate::template::{Query, Template};

/// A search for one tuple.
pub(super) struct Search {
    pub(super) template: Template,
    /// Whether the search waits for a usable match.
    pub(super) wait: bool,
    pub(super) purpose: Purpose,
    pub(super) check_type: TypeCheck,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Read,
    /// The search skips the tuples that this client may not take.
    Take,
    /// Like `Take`. A handle without the sealing key also skips sealed tuples.
    Rewrite,
}

impl<M: Mode> Space<M> {
    pub(super) async fn find_and_decode<Q: Query>(
        &self,
        template: Template,
        wait: bool,
    ) -> Result<Option<FoundVersion>, Error> {
        let stored = self.encode_template(&template)?;
        let Some(found) = self.entries.find(stored, wait).await? else {
            self.check_not_overlooked().await?;
            return Ok(None);
        };
        if self.encoding.leaves_unchanged(&found.tuple) && check_type::<Q>(&found).is_ok() {
            return Ok(Some(found));
        }
        let search = Search {
            template,
            wait,
            purpose: Purpose::Read,
            check_type: check_type::<Q>,
        };
        Box::pin(self.decode_any(found, &search)).await
    }

    /// Decodes the match that the replicas have chosen, or else another match. Returns a commit
    /// record without decoding it.
    pub(super) async fn decode_any(
        &self,
        found: FoundVersion,
        search: &Search,
    ) -> Result<Option<FoundVersion>, Error> {
        let began = Instant::now();
        let mismatch = match self.decode_usable(found, search).await {
            Ok(None) => None,
            Err(mismatch @ (Error::BadValue { .. } | Error::WrongType { .. })) => Some(mismatch),
            decoded => return decoded,
        };
        let other = self.search_by_listing(search, began).await;
        match (other, mismatch) {
            (Ok(None) | Err(Error::Timeout { .. } | Error::Contended { .. }), Some(mismatch)) => {
                Err(mismatch)
            }
            (other, _) => other,
        }
    }

    async fn search_by_listing(
        &self,
        search: &Search,
        began: Instant,
    ) -> Result<Option<FoundVersion>, Error> {
        let mut watch = None;
        loop {
            if let Some(found) = self.first_usable(search, began).await? {
                return Ok(Some(found));
            }
            self.check_member().await?;
            match &mut watch {
                _ if !search.wait => return Ok(None),
                // A match may arrive before the watch starts, so the client lists again.
                None => {
                    let stored = self.encode_template(&search.template)?;
                    let options = WatchOptions::default();
                    watch = Some(Watch::start(&self.entries, stored, options).await?);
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

    async fn first_usable(
        &self,
        search: &Search,
        began: Instant,
    ) -> Result<Option<FoundVersion>, Error> {
        let mut all = pin!(self.entries.list(self.encode_template(&search.template)?));
        while let Some(found) = all.try_next().await? {
            self.check_timeout(began, search.wait)?;
            match self.decode_usable(found, search).await {
                Ok(None) | Err(Error::BadValue { .. } | Error::WrongType { .. }) => {}
                decoded => return decoded,
            }
        }
        Ok(None)
    }

    /// Decodes a match, and checks its type. Returns `None` if the match is unreadable, was
    /// removed, or may be taken only by other clients.
    pub(super) async fn decode_usable(
        &self,
        found: FoundVersion,
        search: &Search,
    ) -> Result<Option<FoundVersion>, Error> {
        if search.purpose != Purpose::Read && !self.entries.may_take(&found) {
            return Ok(None);
        }
        if let State::Unfinished(_) = found.state() {
            return Ok(self.can_finish(&found).then_some(found));
        }
        // A taker may upload the values again, with the access lists of this version. The signer of
        // the version could then obtain a file of the entry's creator that the signer may not read.
        let is_decoded = !self.encoding.leaves_unchanged(&found.tuple);
        if search.purpose != Purpose::Read
            && is_decoded
            && has_foreign_reference(&found.tuple, &[found.signer])
        {
            let reason =
                "it refers to a large value of another client, so only a raw handle can take it"
                    .into();
            self.warn_of_skipped(&Error::Unreadable {
                signer: found.signer,
                reason,
            });
            return Ok(None);
        }
        let mistyped = UnreadableItem::TypeMismatch(found.hash, search.check_type as usize);
        if self.is_skipped(mistyped) {
            return Ok(None);
        }
        let Some(found) = self.decode_or_skip(found, &search.template).await? else {
            return Ok(None);
        };
        let mut checked = (search.check_type)(&found);
        if search.purpose == Purpose::Rewrite && !self.encoding.is_sealed() {
            checked = check_unsealed(&self.entries, &found).await.and(checked);
        }
        let error = match checked {
            Ok(()) => return Ok(Some(found)),
            Err(mismatch @ (Error::BadValue { .. } | Error::WrongType { .. })) => mismatch,
            Err(error) => return Err(error),
        };
        self.warn_of_skipped(&error);
        // Caches the mismatch, because each further listing would download the values again.
        if large_bytes(&found.tuple) > 0 && (search.check_type)(&found).is_err() {
            self.remember_unreadable(mistyped);
        }
        Err(error)
    }

    /// Logs at most one warning a minute for each space.
    fn warn_of_skipped(&self, error: &Error) {
        let minute = crate::runtime::clock::uptime().as_secs() / 60;
        if self.entries.should_warn("wrong type", minute) {
            let space = self.name();
            tracing::warn!(
                "{error}. The tuple stays in the space {space}, and the search skips it"
            );
        }
    }
}
