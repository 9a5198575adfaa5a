//! Low-level access to the entries of a space, as replicas store them. The methods run the
//! operations of the state machine.
//!
//! Leases, large values, keys and [`Space`](crate::Space) are built on this layer.

#[cfg_attr(not(feature = "tasks"), expect(dead_code))]
pub(crate) mod awaited;
pub(crate) mod count;
pub(crate) mod fields;
pub(crate) mod lease;
pub(crate) mod page;
pub(crate) mod removal;
pub(crate) mod sealing;
pub(crate) mod watch;

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bts_core::client::{
    Counts, Draft, KeyVersion, ListedPart, Op, Outcome, Reserved, TakeCallback, Wanted,
};
use bts_core::content::{Content, NewTuple};
use bts_core::hash::Digest;
use bts_core::ids::{ContentHash, SpaceName, VersionId};
use bts_core::key;
use bts_core::limits::FIELDS_MAX;
use bts_core::message::FoundVersion;
use bts_core::rank;
use bts_core::state::Scope;
use bts_core::template::{Origin, Pattern};
use futures_util::{Stream, StreamExt, TryStreamExt, stream};

use crate::access::WriteOptions;
use crate::client::Shared;
use crate::client::transfers::Progress;
use crate::config::Timeout;
use crate::driver::operation::Loan;
use crate::error::{Effect, Error};
use crate::runtime::calls::{self, CallState};
use crate::runtime::clock::uptime;
use crate::template::Template;
use crate::tuple::Tuple;
use fields::Fields;

/// How long a call whose wait has failed may take to undo its earlier steps.
pub(crate) const UNDO_TIMEOUT: Duration = Duration::from_secs(2);

/// Number of changed entries that a listing reads concurrently.
const READS_AT_ONCE: usize = 64;

/// The entries of one space, and the settings of the handle that uses them.
#[derive(Clone, Debug)]
pub(crate) struct Entries {
    pub(crate) shared: Arc<Shared>,
    pub(crate) name: SpaceName,
    pub(crate) timeout: Timeout,
    pub(crate) options: WriteOptions,
    pub(crate) lease_ttl: Option<Duration>,
    /// Whether the handle writes the caller's plaintext, which must not be written to a sealed
    /// space.
    pub(crate) is_plain: bool,
    pub(crate) progress: Option<Progress>,
}

/// The result of [`Entries::take`].
pub(crate) enum TakeOutcome {
    /// Nothing matches.
    Absent,
    /// The client has taken this entry, or replaced it by a content with this hash.
    Won(FoundVersion, Option<ContentHash>),
    /// The callback declined this entry, so the client did not take it.
    Declined(FoundVersion, Loan),
}

/// The rights that a write needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rights {
    Insert,
    Take,
    /// For a swap, and for a tuple with a TTL.
    Both,
}

/// How a listing treats a *partial* entry: one that fewer than `q` replicas had the capacity to
/// store (R-4.2f).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Partial {
    /// Reads the entry, which may wait until the replicas have free capacity.
    Confirm,
    Include,
}

impl Rights {
    fn to_write(new: &NewTuple) -> Self {
        match &new.attributes {
            Some(attributes) if attributes.expiry.is_some() => Self::Both,
            _ => Self::Insert,
        }
    }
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

    /// Checks that the client may sign a write to this space now.
    ///
    /// The client signs nothing that the policy forbids, because a faulty replica can keep a
    /// refused request, and replay it once operators grant the right. The client also signs nothing
    /// in a generation that may have ended long ago. In both cases, a read first refreshes the
    /// configuration.
    pub(crate) async fn check_write(&self, space: &SpaceName, rights: Rights) -> Result<(), Error> {
        self.shared.check_process()?;
        let connections = &self.shared.connections;
        if !connections.is_current() || self.check_rights(space, rights).is_err() {
            let asked_at = uptime();
            Box::pin(self.has_seal_marker()).await?;
            connections.confirm(asked_at);
            self.check_rights(space, rights)?;
        }
        match rights {
            Rights::Take => Ok(()),
            Rights::Insert | Rights::Both => self.check_not_sealed().await,
        }
    }

    pub(crate) fn check_rights(&self, space: &SpaceName, rights: Rights) -> Result<(), Error> {
        let cluster = self.shared.cluster();
        let policy = cluster.configuration().policy();
        let me = self.shared.public_key();
        let may_take = policy.may_take(&me, space, None);
        let reason = match rights {
            Rights::Insert | Rights::Both if !policy.may_insert(&me, space) => {
                format!("no permission to insert into space {space}")
            }
            Rights::Take if !may_take => format!("no permission to take from space {space}"),
            Rights::Both if !may_take => {
                format!("no permission to take from space {space}, which a swap or a TTL needs")
            }
            _ => return Ok(()),
        };
        Err(Error::Refused { reason })
    }

    pub(crate) async fn write(&self, new: NewTuple) -> Result<(VersionId, ContentHash), Error> {
        let rights = Rights::to_write(&new);
        let space = self.name.clone();
        self.run_out(Op::Out { space, new }, rights).await
    }

    pub(crate) async fn write_draft(
        &self,
        draft: Draft,
    ) -> Result<(VersionId, ContentHash), Error> {
        let rights = Rights::to_write(&draft.unfinished);
        let space = self.name.clone();
        self.run_out(Op::OutDraft { space, draft }, rights).await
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
        let rights = match with {
            TakeCallback::Swap(_) => Rights::Both,
            TakeCallback::Check(_) => Rights::Take,
        };
        self.check_write(&self.name, rights).await?;
        let op = Op::Take {
            space: self.name.clone(),
            template,
            wait,
            with,
        };
        match self.run_write(op).await? {
            Outcome::None => Ok(TakeOutcome::Absent),
            Outcome::Taken(found) => {
                // The decision may have outlasted the default timeout.
                self.note_wait();
                Ok(TakeOutcome::Won(found, None))
            }
            Outcome::Swapped(found, hash) | Outcome::Claimed(found, hash) => {
                Ok(TakeOutcome::Won(found, Some(hash)))
            }
            Outcome::Declined(found) => {
                let loan = self.shared.loan(found.id.clone());
                Ok(TakeOutcome::Declined(found, loan))
            }
            other => unexpected(&other),
        }
    }

    /// Reserves up to `count` matches, which the caller means to replace (R-4.3d).
    pub(crate) async fn reserve(
        &self,
        template: Template,
        wait: bool,
        count: usize,
        has_lost: bool,
    ) -> Result<Reserved, Error> {
        self.check_write(&self.name, Rights::Both).await?;
        let op = Op::Reserve(Wanted {
            space: self.name.clone(),
            template,
            wait,
            count,
            has_lost,
        });
        match self.run(op).await? {
            Outcome::Reserved(reserved) => Ok(reserved),
            Outcome::None => Ok(Reserved::default()),
            other => unexpected(&other),
        }
    }

    /// Returns whether the access list of a version lets this client take it.
    pub(crate) fn may_take(&self, found: &FoundVersion) -> bool {
        let takers = found
            .attributes
            .as_ref()
            .and_then(|attributes| attributes.take.as_ref());
        takers.is_none_or(|takers| takers.contains(&self.shared.public_key()))
    }

    /// Lets the replicas count the matches, in groups with equal fields at the positions `by`
    ///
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

    /// Waits in the wait queue until the replicas offer a matching version of one of `keys` keys
    /// with consecutive indexes, starting at `id`.
    pub(crate) async fn turn(
        &self,
        id: VersionId,
        keys: u64,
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

    /// Replaces or removes a known version. Returns the hash of the replacement, or `None` if
    /// another client was faster.
    pub(crate) async fn compare_and_swap(
        &self,
        id: &VersionId,
        hash: ContentHash,
        replacement: Option<NewTuple>,
    ) -> Result<Option<ContentHash>, Error> {
        self.run_compare_and_swap(id, hash, replacement, None).await
    }

    /// Removes a version that [`list_including_partial`](Self::list_including_partial) has
    /// returned, or marks a key as deleted. Returns false if another client was faster.
    pub(crate) async fn remove_listed(&self, found: FoundVersion) -> Result<bool, Error> {
        let deleted = key::deleted_tuple(&found.id, &found.tuple).map(Into::into);
        let removal =
            self.run_compare_and_swap(&found.id, found.hash, deleted, found.partial_content);
        Ok(removal.await?.is_some())
    }

    async fn run_compare_and_swap(
        &self,
        id: &VersionId,
        hash: ContentHash,
        replacement: Option<NewTuple>,
        partial_content: Option<Box<Content>>,
    ) -> Result<Option<ContentHash>, Error> {
        let rights = match replacement {
            Some(_) => Rights::Both,
            None => Rights::Take,
        };
        self.check_write(id.space(), rights).await?;
        let op = Op::CompareAndSwap {
            id: id.clone(),
            hash,
            replacement,
            partial_content,
        };
        match self.run_write(op).await? {
            Outcome::Replaced(hash) => Ok(Some(hash)),
            Outcome::None => Ok(None),
            other => unexpected(&other),
        }
    }

    /// Lists the matching entries, except for [placeholders](placeholder). Returns every entry that
    /// matches throughout the listing and keeps its rank, however often the entry is swapped
    ///
    pub(crate) fn list(
        &self,
        template: Template,
    ) -> impl Stream<Item = Result<FoundVersion, Error>> + Send + use<> {
        self.list_with(template, Partial::Confirm, Fields::All)
    }

    /// Like [`list`](Self::list), but never waits for free capacity: also returns partial entries,
    /// which only some replicas could store. The caller may show or remove a partial entry, but
    /// must not swap it, because the swap would stay undecided and block reads.
    pub(crate) fn list_including_partial(
        &self,
        template: Template,
    ) -> impl Stream<Item = Result<FoundVersion, Error>> + Send + use<> {
        self.list_with(template, Partial::Include, Fields::All)
    }

    /// The general form of [`list`](Self::list).
    pub(crate) fn list_with(
        &self,
        template: Template,
        partial: Partial,
        fields: Fields,
    ) -> impl Stream<Item = Result<FoundVersion, Error>> + Send + use<> {
        let (entries, placeholder) = (self.clone(), placeholder());
        let parts = parts_of(move |after| {
            let (entries, template) = (entries.clone(), template.clone());
            async move { entries.list_part(template, after, partial, fields).await }
        });
        parts
            .map_ok(|part| stream::iter(part).map(Ok))
            .try_flatten()
            .try_filter(move |found| ready(found.tuple != placeholder))
    }

    /// Returns the part of a listing that begins at the cursor `after`. Also returns the cursor of
    /// the next part, if there is one.
    pub(crate) async fn list_part(
        &self,
        template: Template,
        after: Option<Digest>,
        if_partial: Partial,
        fields: Fields,
    ) -> Result<(Vec<FoundVersion>, Option<Digest>), Error> {
        let op = fields.listing(self.name.clone(), template.clone(), after);
        let ListedPart {
            mut found,
            partial,
            mut changed,
            end,
            ..
        } = match self.run(op).await? {
            Outcome::Listed(part) => part,
            other => unexpected(&other),
        };
        let confirmed = found.len();
        match if_partial {
            Partial::Confirm => changed.extend(partial.into_iter().map(|version| version.id)),
            Partial::Include => found.extend(partial),
        }
        let arity = template.arity();
        let reads =
            stream::iter(changed).map(|id| async move { self.find_entry(&id, arity).await });
        let reads = reads.buffered(READS_AT_ONCE);
        let reads = reads.inspect_ok(calls::progress_every(READS_AT_ONCE));
        let current: Vec<_> = reads.try_collect().await?;
        let belongs_here = |version: &FoundVersion| is_in_part(version, &template, after, end);
        found.extend(current.into_iter().flatten().filter(belongs_here));
        if found.len() > confirmed {
            found.sort_by_cached_key(position_of);
        }
        Ok((found, end))
    }

    /// Reads the current version of the entry to which `id` belongs, if the version has `arity`
    /// fields. The version may be in any state. No other entry can hide the version.
    pub(crate) async fn find_entry(
        &self,
        id: &VersionId,
        arity: usize,
    ) -> Result<Option<FoundVersion>, Error> {
        let any = Template::new(vec![Pattern::Any; arity]);
        let entry = Origin::Entry(Box::new(id.at(0)));
        self.find(any.with_origin(entry).with_scope(Scope::All), false)
            .await
    }

    /// Runs a write that must not be interrupted in the background, and waits for it until the
    /// timeout. `write` gets a handle without a timeout. If the call ends first, the result is
    /// dropped, and dropping the result must undo the write.
    pub(crate) async fn write_in_background<T, F>(
        &self,
        write: impl FnOnce(Self) -> F,
    ) -> Result<T, Error>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let work = CallState::begin();
        let writing = Box::pin(write(self.with_timeout(Timeout::Never)));
        let running = self.shared.spawn(work.clone().scope(writing))?;
        let call = self.accountable_call();
        call.count_write();
        let result = tokio::select! {
            biased;
            result = running => result.map_err(|_| Error::Closed.after_write())?,
            error = self.shared.time_out(self.timeout, &work) => return Err(error.after_write()),
        };
        if work.effect() == Effect::None {
            call.discount_write();
        }
        result
    }

    /// Undoes one write of a call that failed with `error`. Returns the result of `undo`, or `None`
    /// if `undo` failed or continues in the background. Waits only if the replicas answered the
    /// call.
    pub(crate) async fn undo<T: Send + 'static>(
        &self,
        error: &Error,
        undo: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Option<T> {
        let shutdown = self.shared.shutdown.guard();
        let running = self.shared.spawn(async move {
            let _shutdown = shutdown;
            undo.await.ok()
        });
        if matches!(error, Error::NoQuorum { .. }) {
            return None;
        }
        let undone = tokio::select! {
            undone = running.ok()? => undone.ok().flatten()?,
            () = self.shared.sleep(UNDO_TIMEOUT) => return None,
        };
        CallState::current().discount_write();
        Some(undone)
    }

    /// Records that the call has waited for other clients until now. Only an explicit timeout
    /// counts this time.
    pub(crate) fn note_wait(&self) {
        if let Timeout::ExceptWaiting(_) = self.timeout {
            calls::note_progress();
        }
    }

    /// Deduplicates warnings, so that a program that polls does not repeat them. Returns whether
    /// `number` exceeds every number reported for this topic in this space, and records the number.
    pub(crate) fn should_warn(&self, topic: &'static str, number: u64) -> bool {
        let client = &self.shared;
        let key = (self.name.clone(), topic);
        let should_warn = client.check_process().is_ok() && client.warned.get(&key) < Some(number);
        if should_warn {
            client.warned.set(key, number);
        }
        should_warn
    }

    /// Returns the call that counts the writes of this handle. The current call does not count
    /// anchors, because an anchor without its tuple expires.
    fn accountable_call(&self) -> CallState {
        if self.name.holds_files() {
            CallState::begin()
        } else {
            CallState::current()
        }
    }

    async fn run_out(&self, op: Op, rights: Rights) -> Result<(VersionId, ContentHash), Error> {
        self.check_write(&self.name, rights).await?;
        match self.run_write(op).await? {
            Outcome::Written(id, hash) => Ok((id, hash)),
            other => unexpected(&other),
        }
    }

    async fn run_write(&self, op: Op) -> Result<Outcome, Error> {
        let call = self.accountable_call();
        call.count_write();
        let result = self.run(op).await;
        let effect = match &result {
            Ok(Outcome::None | Outcome::Declined(_)) => Effect::None,
            // A faulty replica, or the parent of a forked process, may keep the signed request.
            Ok(_) | Err(Error::Refused { .. } | Error::Forked(_)) => Effect::Possible,
            Err(error) => error.effect(),
        };
        if effect == Effect::None {
            call.discount_write();
        }
        result
    }

    async fn run(&self, op: Op) -> Result<Outcome, Error> {
        let waits = op.waits();
        let ended = self.shared.invoke(op, self.timeout).ended().await;
        if waits {
            self.note_wait();
        }
        self.shared.result_of(ended)
    }
}

/// Returns all parts of a listing. `read` returns the part at a cursor, and the cursor of the next
/// part, if there is one.
fn parts_of<P, F: Future<Output = Result<(P, Option<Digest>), Error>>>(
    read: impl Fn(Option<Digest>) -> F,
) -> impl Stream<Item = Result<P, Error>> {
    stream::try_unfold(Some(None), move |next| {
        let reading = next.map(&read);
        async move {
            let Some(reading) = reading else {
                return Ok(None);
            };
            let (part, end) = reading.await?;
            if end.is_some() {
                calls::note_progress();
            }
            Ok(Some((part, end.map(Some))))
        }
    })
}

/// Returns whether a version belongs to the part of a listing between these cursors.
fn is_in_part(
    version: &FoundVersion,
    template: &Template,
    after: Option<Digest>,
    end: Option<Digest>,
) -> bool {
    let position = position_of(version);
    after < Some(position)
        && end.is_none_or(|end| position <= end)
        && version.is_selected_by(template)
}

fn position_of(version: &FoundVersion) -> Digest {
    let attributes = version.attributes.as_ref();
    rank::position(
        &version.id,
        attributes.and_then(|attributes| attributes.rank),
    )
}

/// Returns the temporary tuple that the client later swaps for a large tuple. Only the writer may
/// read the placeholder. The placeholder has the maximum number of fields, so that ordinary
/// templates do not match it.
pub(crate) fn placeholder() -> Tuple {
    let mut fields = vec!["bts-placeholder".into()];
    fields.resize(FIELDS_MAX, false.into());
    Tuple(fields)
}

pub(crate) fn unexpected(outcome: &Outcome) -> ! {
    unreachable!("{outcome:?} is not an outcome of this operation")
}
