//! Content-addressed deduplication for inputs that consist of parts. A large part that several
//! tasks contain is stored once.

use std::collections::{BTreeMap, HashMap};
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex, Weak};

use bts_core::ids::VersionId;
use sha2::{Digest, Sha256};
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};

use crate::error::Error;
use crate::large::reference::begins_like_reference;
use crate::large::{self, Attached};
use crate::runtime::calls;
use crate::runtime::mutex::lock;
use crate::tasks::record::parts::Layout;
use crate::tasks::store::{Queue, with_retry};
use crate::tuple::Field;

/// Smaller parts are stored inline in the task.
const SHARED_BYTES_MIN: usize = 16 * 1024;
/// The new parts and the files of unfinished tasks may use the file quota divided by this number,
/// so that free quota is left for results.
const QUOTA_DIVISOR: u64 = 4;

/// Bytes that several inputs may contain. Cheap to clone. See
/// [`Feed::send_parts`](crate::tasks::Feed::send_parts).
#[derive(Clone, Debug)]
pub struct Part {
    bytes: Arc<Vec<u8>>,
    hash: Option<PartHash>,
}

pub(crate) type PartHash = [u8; 32];

/// The reference and the file of a large part, once the part is uploaded. The file is kept until
/// this value is dropped, or the heartbeat is removed.
#[derive(Debug, Default)]
struct StoredPart(tokio::sync::Mutex<Option<(Field, Attached)>>);

/// The large parts of a heartbeat's tasks.
#[derive(Debug, Default)]
pub(crate) struct Parts {
    by_hash: Mutex<HashMap<PartHash, Weak<StoredPart>>>,
    /// Keeps the latest parts stored, for a program that pushes each task only after the previous
    /// task finished.
    latest: Mutex<Vec<Option<Arc<StoredPart>>>>,
    /// The free quota for new parts, and the total, in KiB.
    permits: OnceCell<(Arc<Semaphore>, u32)>,
}

/// What a task holds until its removal: its share of the file quota, and its large parts.
#[derive(Debug, Default)]
pub(crate) struct QuotaReservation {
    _permits: Option<OwnedSemaphorePermit>,
    /// One item for each part.
    parts: Vec<Option<Arc<StoredPart>>>,
}

impl Part {
    /// Creates a part. A large part is hashed, so clone a part that many inputs share instead of
    /// creating it again.
    pub fn new(bytes: Vec<u8>) -> Self {
        let is_large = bytes.len() >= SHARED_BYTES_MIN || begins_like_reference(&bytes);
        Self {
            hash: is_large.then(|| Sha256::digest(&bytes).into()),
            bytes: Arc::new(bytes),
        }
    }

    /// Returns the bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the hash of a *large* part, which is stored separately from its tasks.
    pub(crate) fn digest(&self) -> Option<PartHash> {
        self.hash
    }
}

impl PartialEq for Part {
    fn eq(&self, other: &Self) -> bool {
        self.hash == other.hash && (self.hash.is_some() || self.bytes == other.bytes)
    }
}

impl Eq for Part {}

impl Hash for Part {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // Hash only the end, because many inputs have the same first parts, which may be long.
        let end = &self.bytes[self.bytes.len().saturating_sub(32)..];
        (self.bytes.len(), end).hash(state);
    }
}

impl Parts {
    /// Backpressure: waits until the heartbeat's unfinished tasks may use `bytes` more of the file
    /// quota.
    pub(crate) async fn reserve_quota(
        &self,
        queue: &Queue,
        bytes: u64,
    ) -> Result<QuotaReservation, Error> {
        if bytes == 0 {
            return Ok(QuotaReservation::default());
        }
        let kib = |bytes: u64| u32::try_from(bytes >> 10).unwrap_or(u32::MAX);
        let measuring = self.permits.get_or_try_init(|| async {
            let quota = large::transfer::quota(queue.entries()).await?;
            let total = kib(quota / QUOTA_DIVISOR).clamp(1, 1 << 28);
            Ok::<_, Error>((Arc::new(Semaphore::new(total as usize)), total))
        });
        let (permits, total) = measuring.await?;
        let permits = Arc::clone(permits)
            .acquire_many_owned(kib(bytes).min(*total))
            .await;
        calls::note_progress();
        Ok(QuotaReservation {
            _permits: permits.ok(),
            parts: Vec::new(),
        })
    }

    /// Waits for free quota, uploads the new parts, and returns the field for their task.
    /// `heartbeat` is the entry of the heartbeat.
    pub(crate) async fn store(
        &self,
        Layout { parts, inputs }: Layout<Part>,
        queue: &Queue,
        heartbeat: &VersionId,
    ) -> Result<(Field, QuotaReservation), Error> {
        let (stored, new_bytes) = self.share(&parts);
        let mut holdings = self.reserve_quota(queue, new_bytes).await?;
        holdings.parts = stored;
        let large = parts.iter().zip(&holdings.parts);
        let large: BTreeMap<_, _> = large
            .filter_map(|(part, stored)| Some((part.hash?, (part, stored.as_deref()?))))
            .collect();
        let storing = with_retry(|| references(&large, queue, heartbeat));
        let references = Box::pin(storing).await?;
        let field_of = |part: &Part| match part.hash {
            Some(hash) => references[&hash].clone(),
            None => Field::Bytes(part.bytes().into()),
        };
        let parts = parts.iter().map(field_of).collect();
        Ok((Layout { parts, inputs }.pack(), holdings))
    }

    /// Finds or adds each large part. Also returns the total size of the new parts.
    fn share(&self, parts: &[Part]) -> (Vec<Option<Arc<StoredPart>>>, u64) {
        let mut by_hash = lock(&self.by_hash);
        by_hash.retain(|_, stored| stored.strong_count() > 0);
        let mut new_bytes = 0;
        let find = |part: &Part| {
            let known = by_hash.entry(part.hash?).or_default();
            let stored = known.upgrade().unwrap_or_else(|| {
                new_bytes += part.bytes.len() as u64;
                Arc::default()
            });
            *known = Arc::downgrade(&stored);
            Some(stored)
        };
        let stored: Vec<_> = parts.iter().map(find).collect();
        if new_bytes > 0 {
            lock(&self.latest).clone_from(&stored);
        }
        (stored, new_bytes)
    }
}

/// Uploads the parts that are not stored yet, together. Returns the references of all parts.
async fn references(
    parts: &BTreeMap<PartHash, (&Part, &StoredPart)>,
    queue: &Queue,
    heartbeat: &VersionId,
) -> Result<BTreeMap<PartHash, Field>, Error> {
    let entries = queue.entries();
    let mut references = BTreeMap::new();
    let mut new = Vec::new();
    let mut sources = Vec::new();
    // All tasks lock their parts in the order of the hashes, which prevents a deadlock.
    for (hash, (part, stored)) in parts {
        let stored = stored.0.lock().await;
        if let Some((reference, _)) = &*stored {
            references.insert(*hash, reference.clone());
            continue;
        }
        let mut reference = Field::Bytes(part.bytes().into());
        sources.push(large::move_to_file(entries, &mut reference, None)?);
        references.insert(*hash, reference.clone());
        new.push((stored, reference));
    }
    let readers = queue.access().read;
    let uploads = large::upload(entries, sources, readers).await?;
    let files = large::attach_all(uploads, &heartbeat.at(u64::MAX)).await?;
    for ((mut stored, reference), file) in new.into_iter().zip(files) {
        *stored = Some((reference, file));
    }
    Ok(references)
}

impl Drop for StoredPart {
    fn drop(&mut self) {
        if let Some((_, attached)) = self.0.get_mut().take() {
            attached.discard_in_background();
        }
    }
}
