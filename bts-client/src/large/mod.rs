//! Out-of-line storage of large values. The client stores a large value as a file on the
//! replicas' disks, and leaves a reference in the tuple.
//!
//! The replicas keep a file while its *anchor* exists: a small tuple in the space `NAME#files` that
//! names the file. No client has to clean up, because the TTL of an entry can start when another
//! entry, its *parent*, is removed. During the upload, the anchor is a lease, which expires
//! if the writer dies. Afterwards, the anchor has the signatures of the replicas that stored the
//! file, and its parent is the tuple with the reference.

pub(crate) mod reference;
pub(crate) mod source;
pub(crate) mod transfer;

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bts_core::client::{Draft, TakeCallback};
use bts_core::content::NewTuple;
use bts_core::file::{Anchor, Root};
use bts_core::ids::{ContentHash, PublicKey, VersionId};
use bts_core::template::{Origin, Pattern, Template};
use bts_link::os::budget::Reservation;
use futures_util::future::OptionFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::{OwnedSemaphorePermit, SetOnce};

use crate::access::{Access, WriteOptions};
use crate::client::transfers::UNATTACHED_MAX;
use crate::entries::lease::Lease;
use crate::entries::{Entries, placeholder};
use crate::error::{Error, Unusable};
use crate::runtime::calls::{self, CallState};
use crate::runtime::clock::uptime;
use crate::runtime::host;
use crate::runtime::mutex::lock;
use crate::tuple::{Field, Tuple, TupleError};
use reference::{Reference, bytes_of, is_reference, referenced_bytes};
use source::{Bytes, FileKey, Source};
use transfer::{DownloadError, Reader, Stored};

/// Number of anchors of one tuple that the client changes concurrently.
const CONCURRENT: usize = 16;
/// Number of files of one tuple or task that the client transfers concurrently.
pub(crate) const FILES_AT_ONCE: usize = 8;
/// How long the replicas keep a file after its writer has died or its tuple was removed, unless the
/// handle has its own TTL for leases. Placeholders have the same TTL.
const FILE_TTL: Duration = Duration::from_secs(30);
/// An upload's TTL grows by one second for each multiple of this size, so that the upload of a
/// larger file survives a longer interruption.
const BYTES_PER_SECOND_OF_TTL: u64 = 1 << 20;
/// How long an upload waits for free capacity. This is long enough for the files of removed tuples
/// to expire.
const CAPACITY_WAIT: Duration = Duration::from_secs(45);
const CAPACITY_BACKOFF: Duration = Duration::from_secs(1);

/// A stored file to which no tuple refers yet. Dropping the upload removes the file.
#[derive(Debug)]
pub(crate) struct Upload {
    anchor: Attached,
    lease: Lease,
    stored: Stored,
    /// The bytes and the TTL of the lease, in case the upload has to be repeated.
    source: Arc<Source>,
    lease_ttl: Option<Duration>,
    /// The permits of all uploads for the same tuple.
    permits: Option<Arc<OwnedSemaphorePermit>>,
}

/// The lease of an upload in progress, and the anchor that replaces the lease when this value is
/// dropped, so that an interrupted upload can resume.
struct ResumeGuard(Option<(Lease, NewTuple)>);

/// An anchor. Once the anchor has a parent, the file is kept until the parent is removed.
#[derive(Debug)]
pub(crate) struct Attached {
    /// The space of the anchor, with the access list for reading.
    space: Entries,
    entry: VersionId,
    pub(crate) root: Root,
}

/// Why a large value cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Defect {
    #[error("the value has {size} bytes, but the size limit of this reader is {limit}")]
    TooLarge { size: u64, limit: u64 },
    #[error("{0}")]
    NoMemory(String),
    #[error("the file of a large value is missing")]
    Missing,
    #[error("{0}")]
    Invalid(String),
}

impl From<Defect> for Unusable<Defect> {
    fn from(defect: Defect) -> Self {
        Self::Defect(defect)
    }
}

impl From<DownloadError> for Unusable<Defect> {
    fn from(unread: DownloadError) -> Self {
        match unread {
            DownloadError::Absent => Self::Defect(Defect::Missing),
            DownloadError::Failed(error) => Self::Failed(error),
        }
    }
}

/// Replaces a text or bytes field by a reference. Returns the file to [`upload`].
pub(crate) fn move_to_file(
    entries: &Entries,
    field: &mut Field,
    key: Option<FileKey>,
) -> Result<Arc<Source>, Error> {
    let bytes = Bytes::Memory(match field {
        Field::Text(text) => std::mem::take(text).into_bytes(),
        Field::Bytes(bytes) => std::mem::take(bytes),
        Field::Int(_) | Field::Float(_) | Field::Bool(_) => Vec::new(),
    });
    let source = calls::outside(|| Source::scan(bytes, key, |_| {}))?;
    *field = Reference::of(entries, &source).to_field(field);
    Ok(source)
}

/// Works like [`move_to_file`], but keeps the head of a text before the reference, so that
/// templates can match a prefix.
pub(crate) fn move_field_of_tuple(
    entries: &Entries,
    field: &mut Field,
    key: Option<FileKey>,
) -> Result<Arc<Source>, Error> {
    let head = reference::head_of(field).to_owned();
    let source = move_to_file(entries, field, key)?;
    if let Field::Text(reference) = field {
        reference.insert_str(0, &head);
    }
    Ok(source)
}

/// Uploads all files of one tuple or task, readable by `readers`. No file may be empty. Returns the
/// uploads in the order of the sources.
///
/// If the quota or the disks are full, the call removes all its files before it waits and retries.
/// Otherwise, two callers that each kept a part of their files could deadlock.
pub(crate) async fn upload(
    entries: &Entries,
    sources: Vec<Arc<Source>>,
    readers: Option<Vec<PublicKey>>,
) -> Result<Vec<Upload>, Error> {
    if sources.is_empty() {
        return Ok(Vec::new());
    }
    let mut space = anchors_of(entries);
    space.options.access.read = readers.map(|mut readers| {
        let me = entries.shared.public_key();
        readers.extend((!readers.contains(&me)).then_some(me));
        readers
    });
    Box::pin(upload_with_retry(entries, &space, &sources)).await
}

async fn upload_with_retry(
    entries: &Entries,
    space: &Entries,
    sources: &[Arc<Source>],
) -> Result<Vec<Upload>, Error> {
    let transfers = &entries.shared.transfers;
    let mut waited = Duration::ZERO;
    loop {
        // Retries take turns, so that they do not split the free quota among themselves.
        let turn = OptionFuture::from((!waited.is_zero()).then(|| transfers.retry_turn.lock()));
        let turn = turn.await;
        let began = uptime();
        let uploaded = try_upload_all(space, entries.lease_ttl, sources).await;
        drop(turn);
        let connections = &entries.shared.connections;
        let left = connections.left_of(entries.timeout, &CallState::current());
        let left = left.unwrap_or(Duration::MAX);
        let may_retry = waited < CAPACITY_WAIT && left > 3 * CAPACITY_BACKOFF;
        let error = match uploaded {
            Err(error @ Error::NoCapacityForFile(_)) if may_retry => error,
            other => return other,
        };
        let period = uptime().as_secs() / CAPACITY_WAIT.as_secs();
        if waited >= CAPACITY_BACKOFF && entries.should_warn("no capacity for a file", period) {
            tracing::warn!("{error}; waiting for free capacity");
        }
        // The longer a failed attempt took, the longer the backoff.
        let pause = uptime()
            .saturating_sub(began)
            .clamp(CAPACITY_BACKOFF, CAPACITY_WAIT);
        let pause = pause.min(left / 3).mul_f64(0.5 + host::random::<f64>());
        *lock(&transfers.waits_until) = uptime() + pause + 3 * CAPACITY_BACKOFF;
        entries.shared.sleep(pause).await;
        waited += pause;
    }
}

/// Stores all files, or none if any file does not fit.
async fn try_upload_all(
    space: &Entries,
    lease_ttl: Option<Duration>,
    sources: &[Arc<Source>],
) -> Result<Vec<Upload>, Error> {
    let permits = &Arc::new(admit(space, sources.len()).await?);
    let full = &SetOnce::new();
    let upload = |index: usize| async move {
        let source = &sources[index];
        let mut first = Some(source.was_sent.lock().await).filter(|was_sent| !**was_sent);
        // The upload of the same file for another task may have taken long.
        if first.is_none() {
            calls::note_progress();
        }
        if full.initialized() {
            return Ok(None);
        }
        let refused = async { Error::clone(full.wait().await) };
        match try_upload(space, lease_ttl, source, first.is_none(), refused).await {
            Ok(mut upload) => {
                upload.permits = Some(Arc::clone(permits));
                first.iter_mut().for_each(|was_sent| **was_sent = true);
                Ok(Some((index, upload)))
            }
            // The other uploads must end on their own, because a dropped upload keeps its quota.
            Err(error @ Error::NoCapacityForFile(_)) => {
                let _ = full.set(error);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    };
    let uploading = stream::iter(0..sources.len()).map(upload);
    let ended: Vec<_> = uploading
        .buffer_unordered(FILES_AT_ONCE)
        .try_collect()
        .await?;
    if let Some(error) = full.get() {
        return Err(error.clone());
    }
    let uploads: BTreeMap<_, _> = ended.into_iter().flatten().collect();
    Ok(uploads.into_values().collect())
}

/// Waits until the client may begin this many uploads. A tuple gets all its permits at once, so that
/// two tuples cannot deadlock.
async fn admit(space: &Entries, uploads: usize) -> Result<OwnedSemaphorePermit, Error> {
    let shared = &space.shared;
    shared.check_process()?;
    let unattached = Arc::clone(&shared.transfers.unattached);
    tokio::select! {
        biased;
        permits = unattached.acquire_many_owned(uploads.min(UNATTACHED_MAX) as u32) => {
            permits.or(Err(Error::Closed))
        }
        error = shared.time_out(space.timeout, &shared.transfers.uploading) => Err(error),
    }
}

/// Returns whether an upload of this client is waiting for free capacity.
#[cfg(feature = "tasks")]
pub(crate) fn waits_for_capacity(entries: &Entries) -> bool {
    uptime() < *lock(&entries.shared.transfers.waits_until)
}

/// Stores one file. Stops, and removes the partial file, when `cancelled` returns its error.
async fn try_upload(
    space: &Entries,
    lease_ttl: Option<Duration>,
    source: &Arc<Source>,
    may_be_stored: bool,
    cancelled: impl Future<Output = Error>,
) -> Result<Upload, Error> {
    let root = source.root();
    let by_length = FILE_TTL + Duration::from_secs(root.length / BYTES_PER_SECOND_OF_TTL);
    let mut leasing = space.clone();
    leasing.lease_ttl = lease_ttl.or(Some(by_length.min(Lease::TTL_MAX)));
    let written = Lease::write(&leasing, Anchor::provisional(root)).await;
    let (entry, lease) = written.map_err(stalled)?;
    let lost = lease.lost();
    let lingering = anchor_options(&leasing, None).apply(Anchor::provisional(root));
    let mut unfinished = ResumeGuard(Some((lease, lingering)));
    let sent = tokio::select! {
        biased;
        sent = transfer::send(space, entry.at(0), Arc::clone(source), may_be_stored) => sent,
        () = lost => Err(Error::UploadStalled),
        error = cancelled => Err(error),
    };
    let is_interrupted = matches!(sent, Err(Error::Timeout { .. } | Error::Closed));
    let lease = unfinished.0.take_if(|_| !is_interrupted);
    let stored = sent?;
    let (lease, _) = lease.expect("the upload was not interrupted");
    let space = space.clone();
    Ok(Upload {
        anchor: Attached { space, entry, root },
        lease,
        stored,
        source: Arc::clone(source),
        lease_ttl,
        permits: None,
    })
}

/// Replaces the references among these fields by their values, if the values have at most `limit`
/// bytes in total.
pub(crate) async fn download(
    entries: &Entries,
    fields: &mut [Field],
    limit: u64,
) -> Result<(), Unusable<Defect>> {
    let size = referenced_bytes(fields);
    if size > limit {
        return Err(Defect::TooLarge { size, limit }.into());
    }
    // The caller converts the values to its own types, which copies them.
    let reserved = Reservation::wait_for(size, entries.timeout.duration()).await;
    let mut reservation = reserved.map_err(|error| Defect::NoMemory(error.to_string()))?;
    for field in fields.iter_mut().filter(|field| is_reference(field)) {
        let reference = Reference::expect(field)?;
        let value = read_whole(entries, reference, |bytes| reservation.note_arrived(bytes)).await?;
        if reference::split(field).is_some_and(|(head, _)| !value.starts_with(head.as_bytes())) {
            let reason = "a large text does not match the prefix stored in its tuple";
            return Err(Defect::Invalid(reason.into()).into());
        }
        *field = match field {
            Field::Text(_) => match String::from_utf8(value) {
                Ok(text) => Field::Text(text),
                Err(_) => return Err(Defect::Invalid("a large text is not UTF-8".into()).into()),
            },
            _ => Field::Bytes(value),
        };
    }
    Ok(())
}

/// Downloads a value whose size the caller has checked. `on_block` gets the size of each block.
pub(crate) async fn read_whole(
    entries: &Entries,
    reference: Reference,
    mut on_block: impl FnMut(usize),
) -> Result<Vec<u8>, DownloadError> {
    let mut reader = Reader::start(entries, reference)?;
    let mut value = Vec::new();
    // The size is untrusted, but reserving touches no page.
    let _ = value.try_reserve_exact(reference.root.length as usize);
    while let Some(bytes) = reader.next().await? {
        on_block(bytes.len());
        value.extend(bytes);
    }
    Ok(value)
}

/// Writes a tuple that refers to these uploads. The files are kept only as long as this version
/// exists, so that no other client can extend their lifetime.
pub(crate) async fn write(
    entries: &Entries,
    new: NewTuple,
    uploads: Vec<Upload>,
) -> Result<VersionId, Error> {
    if uploads.is_empty() {
        return Ok(entries.write(new).await?.0);
    }
    let written = write_through_placeholder(entries, uploads, |entry| (new, entry.next()));
    Ok(written.await?.0)
}

/// Works like [`write`], but the files are kept as long as the version that reveals this staged
/// tuple exists.
pub(crate) async fn write_staged(
    entries: &Entries,
    new: NewTuple,
    uploads: Vec<Upload>,
) -> Result<(VersionId, ContentHash), Error> {
    if uploads.is_empty() {
        return entries.write(new).await;
    }
    write_through_placeholder(entries, uploads, |entry| (new, entry.next().next())).await
}

/// Works like [`write`], but the files are kept as long as the entry exists, because later versions
/// of a task keep the references.
pub(crate) async fn write_task(
    entries: &Entries,
    draft: Draft,
    uploads: Vec<Upload>,
) -> Result<VersionId, Error> {
    if uploads.is_empty() {
        return Ok(entries.write_draft(draft).await?.0);
    }
    let finish = |entry: &VersionId| ((draft.finish)(entry), entry.at(u64::MAX));
    Ok(write_through_placeholder(entries, uploads, finish).await?.0)
}

/// Creates the entry with a placeholder, because the anchors need a parent before the tuple exists.
/// The placeholder expires if the client dies. `finish` returns the tuple for this entry, and the
/// parent of the anchors.
async fn write_through_placeholder(
    entries: &Entries,
    uploads: Vec<Upload>,
    finish: impl FnOnce(&VersionId) -> (NewTuple, VersionId),
) -> Result<(VersionId, ContentHash), Error> {
    let me = Some(vec![entries.shared.public_key()]);
    let options = WriteOptions {
        access: Access {
            read: me.clone(),
            take: me,
        },
        ttl: anchors_of(entries).lease_ttl,
        parent: None,
        ..WriteOptions::default()
    };
    let (id, hash) = entries.write(options.apply(placeholder())).await?;
    let (new, parent) = finish(&id);
    let written = Box::pin(swap(entries, &id, hash, new, uploads, parent)).await?;
    Ok((id.next(), written.ok_or(Error::UploadStalled)?))
}

/// Replaces a version by a tuple that refers to these uploads. The files are then kept until the
/// version `parent` is removed. Returns the hash of the tuple, or `None` if another client was
/// faster.
pub(crate) async fn swap(
    entries: &Entries,
    id: &VersionId,
    hash: ContentHash,
    new: NewTuple,
    uploads: Vec<Upload>,
    parent: VersionId,
) -> Result<Option<ContentHash>, Error> {
    let attached = attach_all(uploads, &parent).await?;
    let written = entries.compare_and_swap(id, hash, Some(new)).await?;
    if written.is_none() {
        Box::pin(stream::iter(attached).for_each(Attached::discard)).await;
    }
    Ok(written)
}

/// Keeps these files until this version of an entry is removed.
pub(crate) async fn attach_all(
    uploads: Vec<Upload>,
    parent: &VersionId,
) -> Result<Vec<Attached>, Error> {
    let attaching = stream::iter(uploads).map(|upload| upload.attach(parent.clone()));
    Box::pin(attaching.buffered(CONCURRENT).try_collect()).await
}

/// Returns a handle for the anchors of a space.
fn anchors_of(entries: &Entries) -> Entries {
    let mut space = entries.unrestricted(entries.name.files());
    space.lease_ttl.get_or_insert(FILE_TTL);
    space
}

/// Returns the options of an anchor that nobody renews. The TTL starts when the parent is removed,
/// or at once if there is no parent.
fn anchor_options(space: &Entries, parent: Option<VersionId>) -> WriteOptions {
    WriteOptions {
        access: Access {
            read: space.options.access.read.clone(),
            take: Some(vec![space.shared.public_key()]),
        },
        ttl: space.lease_ttl,
        parent,
        ..WriteOptions::default()
    }
}

impl Drop for ResumeGuard {
    fn drop(&mut self) {
        if let Some((lease, lingering)) = self.0.take() {
            lease.leave(lingering);
        }
    }
}

impl Upload {
    #[cfg(feature = "tasks")]
    pub(crate) fn root(&self) -> Root {
        self.anchor.root
    }

    /// Makes the file expire as soon as its parent is removed. Use this for files that nobody reads
    /// after the removal.
    #[cfg(feature = "tasks")]
    pub(crate) fn expire_with_parent(&mut self) {
        self.anchor.space.lease_ttl = Some(Duration::ZERO);
    }

    /// Keeps the file until this version of an entry is removed. Success proves that the file is
    /// stored.
    pub(crate) async fn attach(mut self, parent: VersionId) -> Result<Attached, Error> {
        loop {
            let space = &self.anchor.space;
            let stored = Anchor::tuple(self.anchor.root, &self.stored.certificate);
            let stored = anchor_options(space, Some(parent.clone())).apply(stored);
            let Err(error) = self.lease.end(Some(stored), space.timeout).await else {
                return Ok(self.anchor);
            };
            let is_outdated =
                *space.shared.cluster().configuration().signing_context() != self.stored.context;
            if !is_outdated || !matches!(error, Error::Refused { .. }) {
                return Err(stalled(error));
            }
            // A checkpoint or a change has invalidated the signatures. The replicas that have the
            // file only need to sign again.
            let repeated = try_upload(space, self.lease_ttl, &self.source, true, pending());
            let mut repeated = Box::pin(repeated).await?;
            repeated.permits = self.permits;
            self.anchor.discard_in_background();
            self = repeated;
        }
    }
}

impl Attached {
    /// Runs [`discard`](Self::discard) in the background. A closing client waits for the removal.
    pub(crate) fn discard_in_background(self) {
        let client = Arc::clone(&self.space.shared);
        let shutdown = client.shutdown.guard();
        let _ = client.spawn(async move {
            let _shutdown = shutdown;
            self.discard().await
        });
    }

    /// Removes an anchor to which no tuple will refer. If this fails, the anchor expires after its
    /// parent is removed.
    pub(crate) async fn discard(self) {
        let anchor = Template::new(vec![Pattern::Any; Anchor::FIELDS]);
        let anchor = anchor.with_origin(Origin::Entry(Box::new(self.entry.at(0))));
        let _ = self.space.take(anchor, false, TakeCallback::any()).await;
    }
}

/// Returns the position of the next field to store as a file: the longest field while the tuple is
/// too large, and then the fields that look like references. Skips the positions in `moved`.
pub(crate) fn next_field_to_move(tuple: &Tuple, moved: &[usize]) -> Option<usize> {
    let others = tuple
        .fields()
        .iter()
        .enumerate()
        .filter(|(position, _)| !moved.contains(position));
    let is_too_long = tuple.check_arity().is_ok() && tuple.check().is_err();
    let movable = others.filter(|(_, field)| is_too_long || is_reference(field));
    movable
        .max_by_key(|(_, field)| bytes_of(field).len())
        .map(|(position, _)| position)
}

/// Returns the size of a tuple if it exceeds the 64 KiB that replicas accept, and otherwise 0.
pub(crate) fn large_bytes(tuple: &Tuple) -> u64 {
    match tuple.check() {
        Err(TupleError::TooLong { bytes }) => bytes as u64,
        _ => 0,
    }
}

fn stalled(error: Error) -> Error {
    match error {
        Error::LeaseLost => Error::UploadStalled,
        other => other,
    }
}
