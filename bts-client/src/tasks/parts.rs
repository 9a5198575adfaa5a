//! Inputs that consist of parts. A large part that several tasks contain is stored once, and each worker reads it once.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, Weak};

use bts_core::ids::VersionId;
use futures_util::{StreamExt, TryStreamExt, stream};
use sha2::{Digest, Sha256};
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};

use super::batch;
use super::queue::Queue;
use crate::calls;
use crate::error::Error;
use crate::large::reference::{bytes_of, is_reference, referenced_bytes};
use crate::large::{self, Attached};
use crate::mutex::lock;
use crate::tuple::Field;

/// Shorter parts stay in the task.
const SHARED_BYTES_MIN: usize = 16 * 1024;
/// The new parts of unfinished tasks may use this part of a quota, so that room is left for results.
const QUOTA_DIVISOR: u64 = 4;
/// A worker keeps this many bytes of parts, or else those of its latest task.
const CACHED_BYTES_MAX: u64 = 256 << 20;
/// Number of parts of one task that the client writes or reads at the same time.
const CONCURRENT: usize = 4;

#[derive(Debug)]
enum Part {
    Short(Field),
    /// The value until it is stored, and then its reference. The pieces stay until the part is dropped, or the owner's lease ends.
    Large(Mutex<Field>, Box<OnceCell<(Field, Attached)>>),
}

/// The large parts of an owner's tasks.
#[derive(Debug, Default)]
pub(super) struct Parts {
    by_hash: Mutex<HashMap<[u8; 32], Weak<Part>>>,
    /// Keeps the parts for a program that pushes each task after the end of the previous one.
    latest: Mutex<Vec<Arc<Part>>>,
    /// The room for new parts, and its total, in KiB.
    room: OnceCell<(Arc<Semaphore>, u32)>,
}

/// The parts of one task.
#[derive(Debug, Default)]
pub(super) struct Input {
    parts: Vec<Arc<Part>>,
    /// The bytes of the large parts that no earlier task had, and the room for them.
    new_bytes: u64,
    room: Option<OwnedSemaphorePermit>,
}

/// The parts that a worker has read, by their references. The latest one is last.
#[derive(Debug, Default)]
pub(super) struct PartCache(Mutex<VecDeque<(Field, Arc<OnceCell<Field>>)>>);

impl Parts {
    /// Replaces each large part by the known one with the same bytes.
    pub(super) fn share(&self, mut parts: Vec<Vec<u8>>) -> Input {
        if parts.len() > batch::ITEMS_MAX {
            let rest = parts.split_off(batch::ITEMS_MAX - 1).concat();
            parts.push(rest);
        }
        let (mut by_hash, mut input) = (lock(&self.by_hash), Input::default());
        by_hash.retain(|_, part| part.strong_count() > 0);
        for bytes in parts {
            let (length, field) = (bytes.len(), Field::Bytes(bytes));
            if length < SHARED_BYTES_MIN && !is_reference(&field) {
                input.parts.push(Arc::new(Part::Short(field)));
                continue;
            }
            let known = by_hash
                .entry(Sha256::digest(bytes_of(&field)).into())
                .or_default();
            let part = known.upgrade().unwrap_or_else(|| {
                input.new_bytes += length as u64;
                Arc::new(Part::Large(field.into(), Box::default()))
            });
            *known = Arc::downgrade(&part);
            input.parts.push(part);
        }
        if input.new_bytes > 0 {
            *lock(&self.latest) = input.parts.clone();
        }
        input
    }

    /// Waits for room, stores the new parts, and returns the field for their task. `lease` is the entry of the owner.
    pub(super) async fn store(
        &self,
        input: &mut Input,
        queue: &Queue,
        lease: &VersionId,
    ) -> Result<Field, Error> {
        let kib = |bytes: u64| u32::try_from(bytes >> 10).unwrap_or(u32::MAX);
        if input.new_bytes > 0 {
            let measuring = self.room.get_or_try_init(|| async {
                let counts = queue.entries().count(queue.with_id(""), Vec::new()).await?;
                let total = kib(counts.quota_bytes / QUOTA_DIVISOR).clamp(1, 1 << 28);
                Ok::<_, Error>((Arc::new(Semaphore::new(total as usize)), total))
            });
            let (room, total) = measuring.await?;
            let room = Arc::clone(room).acquire_many_owned(kib(input.new_bytes).min(*total));
            input.room = room.await.ok();
            calls::note_progress();
        }
        let parts = &input.parts;
        let storing = stream::iter(0..parts.len()).map(|index| parts[index].store(queue, lease));
        let fields: Vec<_> = storing.buffered(CONCURRENT).try_collect().await?;
        Ok(batch::pack(fields.into_iter().map(Ok)))
    }
}

impl Part {
    async fn store(&self, queue: &Queue, lease: &VersionId) -> Result<Field, Error> {
        let (value, stored) = match self {
            Self::Short(value) => return Ok(value.clone()),
            Self::Large(value, stored) => (value, stored),
        };
        let storing = stored.get_or_try_init(|| async {
            let (mut field, entries) = (lock(value).clone(), queue.entries());
            let upload = large::upload(entries, &mut field, entries.options.access.read.clone());
            let attached = upload.await?.attach(lease.at(u64::MAX)).await?;
            *lock(value) = false.into();
            Ok::<_, Error>((field, attached))
        });
        Ok(Box::pin(storing).await?.0.clone())
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        if let Self::Large(_, stored) = self
            && let Some((_, attached)) = stored.take()
        {
            attached.discard_in_background();
        }
    }
}

impl PartCache {
    /// Returns the input that a list of parts stands for. The inner error says why it cannot be read.
    pub(super) async fn join(
        &self,
        queue: &Queue,
        packed: &Field,
    ) -> Result<Result<Field, String>, Error> {
        let items = batch::unpack(packed).and_then(|it| it.into_iter().map(Result::ok).collect());
        let Some::<Vec<Field>>(items) = items else {
            return Ok(Err("its list of parts is malformed".into()));
        };
        let (size, limit) = (referenced_bytes(&items), queue.space.size_limit());
        if size > limit {
            return Ok(Err(format!(
                "it has {size} bytes, but the size limit of this reader is {limit}"
            )));
        }
        let cells = self.cells(&items, size.max(CACHED_BYTES_MAX));
        let read = |index: usize| {
            let download = async move |item| queue.download(item).await.map_err(Err)?.map_err(Ok);
            let item = &items[index];
            cells[index].get_or_try_init(move || download(item))
        };
        let (mut parts, mut input) = (
            stream::iter(0..items.len()).map(read).buffered(CONCURRENT),
            Vec::new(),
        );
        while let Some(part) = parts.next().await {
            match part {
                Ok(part) => input.extend(bytes_of(part)),
                Err(error) => return error.map(Err),
            }
        }
        Ok(Ok(Field::Bytes(input)))
    }

    /// Returns a cell for each part, and drops the oldest cells beyond `bytes_max`.
    fn cells(&self, items: &[Field], bytes_max: u64) -> Vec<Arc<OnceCell<Field>>> {
        let mut cached = lock(&self.0);
        let cell = |item: &Field| {
            let position = cached.iter().position(|(reference, _)| reference == item);
            let cell = position
                .and_then(|it| cached.remove(it))
                .map(|it| it.1)
                .unwrap_or_default();
            cached.extend(is_reference(item).then(|| (item.clone(), Arc::clone(&cell))));
            cell
        };
        let (cells, mut bytes) = (items.iter().map(cell).collect(), 0u64);
        let fits = |(reference, _): &&(Field, _)| {
            let size = referenced_bytes(std::slice::from_ref(reference));
            bytes = bytes.saturating_add(size.max(SHARED_BYTES_MIN as u64));
            bytes <= bytes_max
        };
        let excess = cached.len() - cached.iter().rev().take_while(fits).count();
        cached.drain(..excess);
        cells
    }
}
