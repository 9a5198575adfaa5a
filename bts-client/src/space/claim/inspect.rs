//! Shows why `wait_none` waits or fails, and breaks claims.

use std::collections::HashSet;
use std::future::ready;
use std::pin::pin;
use std::time::Duration;

use bts_core::ids::PublicKey;
use bts_core::limits::FIELDS_MAX;
use bts_core::message::FoundVersion;
use bts_core::state::{Scope, State};
use futures_util::{Stream, StreamExt, TryStreamExt, stream};

use super::{content_of, staging};
use crate::access::now_ms;
use crate::entries::removal::{self, Removal};
use crate::error::Error;
use crate::runtime::calls;
use crate::runtime::stream::ResultStream;
use crate::space::convert::check_type;
use crate::space::search::{Purpose, Search};
use crate::space::{Mode, Space};
use crate::template::{Pattern, Query, Template};
use crate::tuple::Tuple;

/// Maximum number of concurrent listings of a dump.
const LISTINGS_AT_ONCE: usize = 8;

/// A hidden tuple or a dead letter, returned by [`Space::claims`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClaimInfo {
    /// The fields of the tuple. If this client cannot decode them, they are as replicas store them.
    pub tuple: Tuple,
    /// The client that holds the claim, or that has delayed the tuple or given up on it.
    pub holder: PublicKey,
    /// Why no worker gets the tuple.
    pub state: ClaimState,
}

/// The state of a [`ClaimInfo`]. Times rely on the holder's clock, and on its honesty.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the variants explain their fields")]
pub enum ClaimState {
    /// The holder works on the tuple, or has died recently. Clients of 0.1.0 store no age.
    Held {
        age: Option<Duration>,
        deliveries: u32,
    },
    /// The tuple becomes visible after this time.
    Delayed { due_in: Duration, deliveries: u32 },
    /// The commit is decided, and its tuples are appearing.
    Committing,
    /// The holder has given up on the tuple.
    Dead { reason: String },
}

impl ClaimState {
    /// Returns the name of the variant in lower case.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Held { .. } => "held",
            Self::Delayed { .. } => "delayed",
            Self::Committing => "committing",
            Self::Dead { .. } => "dead",
        }
    }

    fn of(hidden: &FoundVersion) -> Self {
        let &State::Claimed { deliveries } = hidden.state() else {
            return Self::Committing;
        };
        let (start, now) = (start_of(hidden), now_ms());
        if start > now {
            let due_in = Duration::from_millis(start - now);
            return Self::Delayed { due_in, deliveries };
        }
        let age = (start > 0).then(|| Duration::from_millis(now - start));
        Self::Held { age, deliveries }
    }
}

impl<M: Mode> Space<M> {
    /// Lists the matching tuples that are claimed or delayed, and then their dead letters.
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn claims(&self, query: impl Query) -> Result<Vec<ClaimInfo>, Error> {
        let template = query.template();
        calls::run(async {
            let mut all = Vec::new();
            let mut hidden = pin!(self.hidden(&template)?);
            while let Some(found) = hidden.try_next().await? {
                calls::note_progress();
                let decoded = match self.decode_or_skip(found.clone(), &template).await {
                    Err(Error::BadValue { .. }) => continue,
                    decoded => decoded?,
                };
                all.push(ClaimInfo {
                    holder: found.signer,
                    state: ClaimState::of(&found),
                    tuple: decoded.unwrap_or(found).tuple,
                });
            }
            let mut letters = pin!(self.dead_letters(template.clone(), Scope::Pending));
            while let Some(letter) = letters.try_next().await? {
                calls::note_progress();
                let (found, reason) = (letter.found, letter.reason);
                all.push(ClaimInfo {
                    tuple: found.tuple,
                    holder: found.signer,
                    state: ClaimState::Dead { reason },
                });
            }
            Ok(all)
        })
        .await
    }

    /// Makes the matching tuples that are claimed or delayed visible at once, as the expiry of
    /// their claims would. The holders can then no longer commit. The result counts the claims that
    /// the call has removed, and those that it has left: commits that are already decided, and
    /// tuples that this client may not take or cannot decode.
    ///
    /// # Errors
    ///
    /// Fails like a [write](crate::Error#writes). Some claims may already be broken.
    ///
    /// # Cancel safety
    ///
    /// After the future is dropped, the call may have done any part of its work.
    pub async fn break_claims(&self, query: impl Query) -> Result<Removal, Error> {
        self.check_not_raw()?;
        let search = &Search {
            template: query.template(),
            wait: false,
            purpose: Purpose::Rewrite,
            check_type: check_type::<Template>,
        };
        let hidden = self.hidden(&search.template)?;
        let breaks = hidden.map_ok(|found| self.break_claim(found, search));
        calls::run(removal::total(breaks.boxed())).await
    }

    /// Reads all tuples of the space, or all that match, like
    /// [`rd_all_stream`](Self::rd_all_stream). The stream includes claimed tuples, and the new
    /// tuples of decided commits.
    #[doc(hidden)]
    pub fn dump(&self, template: Option<Template>) -> ResultStream<Tuple> {
        let listed = self.templates_for(template.as_ref());
        let (lister, decoder, mut seen) = (self.clone(), self.clone(), HashSet::new());
        let found = stream::iter(listed)
            .flat_map_unordered(LISTINGS_AT_ONCE, move |listed| lister.surviving(&listed))
            .try_filter(move |found| ready(seen.insert(found.id.at(0))));
        ResultStream::new(found.try_filter_map(move |found| {
            let (space, template) = (decoder.clone(), template.clone());
            async move {
                let decoding = space.decode_stored(&found.id, found.tuple, found.signer);
                let tuple = decoding.await?.into_tuple(found.signer)?;
                Ok(tuple.filter(|tuple| template.is_none_or(|template| template.matches(tuple))))
            }
        }))
    }

    /// Returns this template, or else templates that together match all tuples. A template matches
    /// one length only, and sealed tuples cannot have all lengths.
    #[doc(hidden)]
    pub fn templates_for(&self, template: Option<&Template>) -> Vec<Template> {
        let all = (0..=FIELDS_MAX).map(|length| Template::new(vec![Pattern::Any; length]));
        let is_valid = |any: &Template| self.is_searchable(any);
        template.map_or_else(|| all.filter(is_valid).collect(), |one| vec![one.clone()])
    }

    /// Lists the matches, with the staged tuples of each commit record in place of this record.
    fn surviving(
        &self,
        template: &Template,
    ) -> stream::BoxStream<'static, Result<FoundVersion, Error>> {
        let entries = self.entries.clone();
        let listed = (self.encode_template(template))
            .map(|stored| entries.list_including_partial(stored.with_scope(Scope::Pending)));
        let resolve = move |found: FoundVersion| {
            let entries = entries.clone();
            async move {
                let versions = match found.state() {
                    State::Committed(_) | State::Unfinished(_) => {
                        staging::read_staged(&entries, &found).await?
                    }
                    _ => vec![found],
                };
                Ok(stream::iter(versions).map(Ok))
            }
        };
        let all = stream::iter([listed]).try_flatten();
        all.and_then(resolve).try_flatten().boxed()
    }

    fn hidden(
        &self,
        template: &Template,
    ) -> Result<impl Stream<Item = Result<FoundVersion, Error>> + Send + use<M>, Error> {
        let stored = self.encode_template(template)?.with_scope(Scope::Pending);
        let is_hidden = |found: &FoundVersion| ready(found.state().scope() > Scope::Visible);
        Ok(self.entries.list(stored).try_filter(is_hidden))
    }

    /// Swaps a claimed version for its patch, and repeats this if a renewal wins.
    async fn break_claim(
        &self,
        mut found: FoundVersion,
        search: &Search,
    ) -> Result<Removal, Error> {
        let (holder, arity) = (found.signer, found.tuple.arity());
        loop {
            if !matches!(found.state(), State::Claimed { .. }) {
                return Ok(Removal::LEFT);
            }
            let decoded = match self.decode_usable(found, search).await {
                Ok(Some(decoded)) => decoded,
                Ok(None) | Err(Error::BadValue { .. }) => return Ok(Removal::LEFT),
                Err(error) => return Err(error),
            };
            let Some(visible) = content_of(&decoded).patched() else {
                return Ok(Removal::LEFT);
            };
            if self.swap_version(&decoded, visible).await? {
                return Ok(Removal::of(true));
            }
            found = match self.entries.find_entry(&decoded.id, arity).await? {
                Some(next) if next.state().scope() == Scope::Visible => break,
                Some(next) if next.signer == holder => next,
                _ => break,
            };
        }
        Ok(Removal::default())
    }
}

/// Returns when a claim has begun, or when a delay ends, in milliseconds since 1970.
fn start_of(claimed: &FoundVersion) -> u64 {
    let attributes = claimed.attributes.as_ref();
    let expiry = attributes.and_then(|attributes| attributes.expiry.as_ref());
    expiry.map_or(0, |expiry| expiry.written_at_ms)
}
