//! The entries of a space, as replicas store them. The methods run the operations of the state machine.
//!
//! Leases, large values, keys and [`Space`](crate::Space) are built on this layer.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bts_core::client::{Counts, KeyVersion, Op, Outcome, TakeCallback};
use bts_core::content::NewTuple;
use bts_core::hash::Digest;
use bts_core::ids::{ContentHash, SpaceName, VersionId};
use bts_core::key;
use bts_core::limits::FIELDS_MAX;
use bts_core::message::FoundVersion;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};

use crate::access::WriteOptions;
use crate::client::Shared;
use crate::config::Timeout;
use crate::error::Error;
use crate::template::Template;
use crate::tuple::Tuple;

/// The entries of one space, and the settings of the handle that uses them.
#[derive(Clone, Debug)]
pub(crate) struct Entries {
    pub(crate) shared: Arc<Shared>,
    pub(crate) name: SpaceName,
    pub(crate) timeout: Timeout,
    pub(crate) options: WriteOptions,
    pub(crate) lease_ttl: Option<Duration>,
    /// Whether the handle writes plain data of the caller, which must not go into a sealed space.
    pub(crate) is_plain: bool,
}

/// The result of [`Entries::take`].
pub(crate) enum TakeOutcome {
    /// Nothing matches.
    Absent,
    /// The client has taken or replaced this entry. A replacement has this hash.
    Won(FoundVersion, Option<ContentHash>),
    /// The callback has declined this entry, so the client has not taken it.
    Declined(FoundVersion),
}

impl Entries {
    pub(crate) fn with_timeout(&self, timeout: Timeout) -> Self {
        Self {
            timeout,
            ..self.clone()
        }
    }

    /// Returns a handle for the space `name` that writes without access lists and TTL.
    pub(crate) fn unrestricted(&self, name: SpaceName) -> Self {
        Self {
            name,
            options: WriteOptions::default(),
            ..self.clone()
        }
    }

    /// Returns a handle that also writes into a sealed space.
    pub(crate) fn even_if_sealed(&self) -> Self {
        Self {
            is_plain: false,
            ..self.clone()
        }
    }

    /// Returns the name of the key by which this client key marks a space as sealed. No other client can write it.
    pub(crate) fn seal_marker(&self) -> String {
        key::owned(&self.shared.public_key(), "sealed")
    }

    /// Returns whether the policy or this client key says that the space is sealed.
    pub(crate) async fn is_sealed(&self) -> Result<bool, Error> {
        if self.policy_seals()? {
            return Ok(true);
        }
        match self.get(key::id(&self.name, &self.seal_marker(), 0)).await {
            Ok(marker) => Ok(marker.value().is_some()),
            // A client that may not read cannot have written the marker either.
            Err(Error::Refused { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn policy_seals(&self) -> Result<bool, Error> {
        self.shared.check_process()?;
        Ok(self
            .shared
            .cluster()
            .configuration()
            .policy()
            .of(&self.name)
            .sealed)
    }

    /// Fails if the handle would write plain data into a sealed space. Only the first check of a plain space costs a round trip.
    pub(crate) async fn check_not_sealed(&self) -> Result<(), Error> {
        if !self.is_plain {
            return Ok(());
        }
        let (known, space) = (&self.shared.sealed, self.name.keys());
        let is_sealed = self.policy_seals()?
            || match known.get(&space) {
                Some(is_sealed) => is_sealed,
                None => Box::pin(self.is_sealed()).await? || known.get_or_set(space, false),
            };
        match is_sealed {
            true => Err(Error::Sealed {
                space: self.name.base().into(),
            }),
            false => Ok(()),
        }
    }

    pub(crate) async fn write(&self, new: NewTuple) -> Result<(VersionId, ContentHash), Error> {
        self.check_not_sealed().await?;
        let space = self.name.clone();
        match self.run(Op::Out { space, new }).await? {
            Outcome::Written(id, hash) => Ok((id, hash)),
            other => unexpected(&other),
        }
    }

    pub(crate) async fn find(
        &self,
        template: Template,
        wait: bool,
    ) -> Result<Option<FoundVersion>, Error> {
        let op = Op::Read {
            space: self.name.clone(),
            template,
            wait,
        };
        match self.run(op).await? {
            Outcome::Found(found) => Ok(Some(found)),
            Outcome::None => Ok(None),
            other => unexpected(&other),
        }
    }

    pub(crate) async fn take(
        &self,
        template: Template,
        wait: bool,
        with: TakeCallback,
    ) -> Result<TakeOutcome, Error> {
        if let TakeCallback::Swap(_) = with {
            self.check_not_sealed().await?;
        }
        let op = Op::Take {
            space: self.name.clone(),
            template,
            wait,
            with,
        };
        match self.run(op).await? {
            Outcome::None => Ok(TakeOutcome::Absent),
            Outcome::Taken(found) => Ok(TakeOutcome::Won(found, None)),
            Outcome::Swapped(found, hash) => Ok(TakeOutcome::Won(found, Some(hash))),
            Outcome::Declined(found) => Ok(TakeOutcome::Declined(found)),
            other => unexpected(&other),
        }
    }

    /// Returns whether the access list of a version lets this client take it.
    pub(crate) fn may_take(&self, found: &FoundVersion) -> bool {
        let takers = found.attributes.as_ref().and_then(|it| it.take.as_ref());
        takers.is_none_or(|it| it.contains(&self.shared.public_key()))
    }

    /// Lets the replicas count the matches, in groups with equal fields at the positions `by`.
    pub(crate) async fn count(&self, template: Template, by: Vec<u8>) -> Result<Counts, Error> {
        let space = self.name.clone();
        let op = Op::Count {
            space,
            template,
            by,
        };
        match self.run(op).await? {
            Outcome::Counted(counts) => Ok(counts),
            other => unexpected(&other),
        }
    }

    /// Reads the current version of a key.
    pub(crate) async fn get(&self, id: VersionId) -> Result<KeyVersion, Error> {
        match self.run(Op::Get { id }).await? {
            Outcome::Current(current) => Ok(current),
            Outcome::Dropped(last) => Err(Error::Dropped { last }),
            other => unexpected(&other),
        }
    }

    /// Waits in line until the replicas offer a matching version of one of these keys: `id`, and those with the next indexes.
    pub(crate) async fn turn(
        &self,
        (id, keys): (VersionId, u64),
        template: Template,
        since_us: u64,
    ) -> Result<KeyVersion, Error> {
        let op = Op::Turn {
            id,
            keys,
            template,
            since_us,
        };
        match self.run(op).await? {
            Outcome::Current(current) => Ok(current),
            other => unexpected(&other),
        }
    }

    /// Replaces or removes a known version. Returns the hash of the replacement, or `None` if another client was faster.
    pub(crate) async fn compare_and_swap(
        &self,
        id: &VersionId,
        hash: ContentHash,
        replacement: Option<NewTuple>,
    ) -> Result<Option<ContentHash>, Error> {
        if replacement.is_some() {
            self.check_not_sealed().await?;
        }
        let op = Op::CompareAndSwap {
            id: id.clone(),
            hash,
            replacement,
        };
        match self.run(op).await? {
            Outcome::Replaced(hash) => Ok(Some(hash)),
            Outcome::None => Ok(None),
            other => unexpected(&other),
        }
    }

    /// Lists the matching entries, except for [placeholders](placeholder).
    pub(crate) fn list(
        &self,
        template: Template,
    ) -> impl Stream<Item = Result<FoundVersion, Error>> + Send + use<> {
        let (entries, placeholder) = (self.clone(), placeholder());
        let parts = stream::try_unfold(Some(None), move |next| {
            let (entries, template) = (entries.clone(), template.clone());
            async move {
                let Some(after) = next else {
                    return Ok::<_, Error>(None);
                };
                let (part, end) = entries.list_part(template, after).await?;
                Ok(Some((stream::iter(part).map(Ok), end.map(Some))))
            }
        });
        parts
            .try_flatten()
            .try_filter(move |found| ready(found.tuple != placeholder))
    }

    /// Returns the part of a listing that begins at the cursor `after`. Also returns the cursor of the next part, if there is one.
    async fn list_part(
        &self,
        template: Template,
        after: Option<Digest>,
    ) -> Result<(Vec<FoundVersion>, Option<Digest>), Error> {
        let op = Op::List {
            space: self.name.clone(),
            template,
            after,
        };
        match self.run(op).await? {
            Outcome::Listed(part, end) => Ok((part, end)),
            other => unexpected(&other),
        }
    }

    async fn run(&self, op: Op) -> Result<Outcome, Error> {
        let ended = self.shared.call(op, self.timeout).ended().await;
        self.shared.result_of(ended)
    }
}

/// Returns the temporary tuple that the client later swaps for a large one. Only the writer may read this tuple. It
/// has the maximum number of fields, so ordinary templates do not match it.
pub(crate) fn placeholder() -> Tuple {
    let mut fields = vec!["bts-placeholder".into()];
    fields.resize(FIELDS_MAX, false.into());
    Tuple(fields)
}

pub(crate) fn unexpected(outcome: &Outcome) -> ! {
    unreachable!("{outcome:?} is not an outcome of this operation")
}
