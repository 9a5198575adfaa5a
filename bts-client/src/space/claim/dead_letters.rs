//! Dead letters: the tuples on which a holder has given up.
//!
//! A letter has the fields of its tuple, followed by [`MARKER`] and the reason. The two fields come
//! last, because a prefix would shift secret fields into open positions of a sealed layout.

use bts_core::message::FoundVersion;
use bts_core::state::Scope;
use futures_util::{Stream, StreamExt, TryFutureExt, TryStreamExt, stream};

use crate::access::{Access, WriteOptions};
use crate::entries::removal::{self, Removal};
use crate::error::Error;
use crate::large::reference::has_foreign_reference;
use crate::runtime::calls;
use crate::space::{Mode, Space};
use crate::template::{Pattern, Query, Template};
use crate::tuple::{Field, FieldType, Tuple};

const MARKER: &str = "bts-failed";
/// A letter keeps this many characters from the end of its reason, where a traceback has the cause.
const REASON_CHARS_MAX: usize = 4000;
const WITHHELD: &str =
    "the reason is only in the worker's log, because the layout does not keep this field secret";

pub(super) struct Letter {
    /// The decoded version, without the marker and the reason.
    pub(super) found: FoundVersion,
    pub(super) reason: String,
    /// Whether the stored form refers to a file that its signer may not be able to read.
    is_foreign: bool,
}

impl<M: Mode> Space<M> {
    /// Turns the dead letters of the matching tuples back into these tuples. Each tuple keeps its
    /// access lists, and has no deliveries, no author and no TTL. The result counts the letters
    /// that the call has removed in this way, and those that this client may not take.
    ///
    /// # Errors
    ///
    /// Fails like a [write](crate::Error#writes). Some letters may already have been retried. The
    /// call is safe to retry.
    ///
    /// # Cancel safety
    ///
    /// After the future is dropped, the call may have done any part of its work.
    pub async fn retry_dead_letters(&self, query: impl Query) -> Result<Removal, Error> {
        self.check_not_raw()?;
        let retry = |letter: Letter| async move {
            let found = letter.found;
            if letter.is_foreign || !self.entries.may_take(&found) {
                return Ok(Removal::LEFT);
            }
            let options = WriteOptions {
                access: Access::of(&found),
                ..WriteOptions::default()
            };
            let new = options.apply(found.tuple.clone()).anonymous();
            Ok(Removal::of(self.swap_version(&found, new).await?))
        };
        let letters = self.dead_letters(query.template(), Scope::Visible);
        calls::run(removal::total(letters.map_ok(retry).boxed())).await
    }

    /// Removes the dead letters of the matching tuples, so that [`wait_none`](Self::wait_none)
    /// succeeds without their results.
    ///
    /// # Errors
    ///
    /// Fails like [`remove_all`](Self::remove_all).
    ///
    /// # Cancel safety
    ///
    /// After the future is dropped, the call may have done any part of its work.
    pub async fn discard_dead_letters(&self, query: impl Query) -> Result<Removal, Error> {
        let Some(letters) = self.template_of_letters(query.template()) else {
            return Ok(Removal::default());
        };
        calls::run(self.remove_matches(letters, is_letter)).await
    }

    pub(super) fn dead_letter(&self, mut tuple: Tuple, reason: &str) -> Tuple {
        let mut probe = vec![Pattern::Any; tuple.arity() + 1];
        probe.push(Pattern::Exact(MARKER.into()));
        // A template can match the value of each field that is not secret.
        let is_exposed =
            self.encoding.is_sealed() && self.encode_template(&Template::new(probe)).is_ok();
        let cut = reason.char_indices().nth_back(REASON_CHARS_MAX - 1);
        let reason = &reason[cut.map_or(0, |(start, _)| start)..];
        let reason = if is_exposed { WITHHELD } else { reason };
        tuple.0.extend([MARKER.into(), reason.into()]);
        tuple
    }

    /// Returns the template for the letters of these tuples, unless they would have too many
    /// fields. If the marker is secret, the template also matches other tuples.
    pub(in crate::space) fn template_of_letters(&self, template: Template) -> Option<Template> {
        let text = Pattern::Typed(FieldType::Text);
        [Pattern::Exact(MARKER.into()), text.clone()]
            .map(|marker| [template.patterns(), &[marker, text.clone()]].concat())
            .into_iter()
            .map(Template::new)
            .find(|letters| self.is_searchable(letters))
    }

    /// Returns false if no tuple of this handle can match a template.
    pub(super) fn is_searchable(&self, template: &Template) -> bool {
        match self.encode_template(template) {
            Ok(stored) => stored.check().is_ok(),
            // The search itself reports this error.
            Err(error) => matches!(error, Error::Sealed { .. }),
        }
    }

    /// Lists the letters of the matching tuples. An unreadable candidate is an error, because it
    /// may be a letter.
    pub(super) fn dead_letters(
        &self,
        template: Template,
        scope: Scope,
    ) -> impl Stream<Item = Result<Letter, Error>> + Send {
        let listing = async move {
            let Some(letters) = self.template_of_letters(template) else {
                return Ok(stream::empty().boxed());
            };
            let stored = self.encode_template(&letters)?.with_scope(scope);
            if self.entries.find(stored.clone(), false).await?.is_none() {
                return Ok(stream::empty().boxed());
            }
            let read = move |found| self.read_letter(found, letters.clone());
            Ok::<_, Error>(self.entries.list(stored).try_filter_map(read).boxed())
        };
        Box::pin(listing).try_flatten_stream()
    }

    async fn read_letter(
        &self,
        found: FoundVersion,
        letters: Template,
    ) -> Result<Option<Letter>, Error> {
        let is_foreign = has_foreign_reference(&found.tuple, &[found.signer]);
        let mut found = match self.decode(found, &letters).await {
            Ok(Some(found)) if is_letter(&found.tuple) => found,
            Ok(_) | Err(Error::BadValue { .. }) => return Ok(None),
            Err(error) => return Err(error),
        };
        let Some(Field::Text(reason)) = found.tuple.0.pop() else {
            return Ok(None);
        };
        found.tuple.0.pop();
        Ok(Some(Letter {
            found,
            reason,
            is_foreign,
        }))
    }
}

/// Returns whether a tuple is a dead letter. Its last two fields are then the marker and the reason.
#[doc(hidden)]
pub fn is_letter(tuple: &Tuple) -> bool {
    matches!(tuple.fields(), [.., Field::Text(marker), Field::Text(_)] if marker == MARKER)
}

#[cfg(test)]
mod tests {
    use crate::text::parse_tuple;
    use crate::{ClaimState, Client, Config, template};

    #[tokio::test]
    async fn frozen_letter_is_kept() -> Result<(), Box<dyn std::error::Error>> {
        let cluster = bts_cluster::Cluster::start(1, &["alice"])?;
        let client = Client::connect(Config::load(cluster.settings("alice"))?).await?;
        let space = client.space("default")?.without_timeout();
        space
            .out(parse_tuple(crate::golden::text("dead-letter"))?)
            .await?;
        let listed = space.claims(template!["job", 1]).await?;
        std::assert_matches!(&listed[0].state, ClaimState::Dead { reason } if reason == "why");
        Ok(())
    }
}
