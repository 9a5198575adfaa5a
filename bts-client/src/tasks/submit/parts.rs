//! Inputs that consist of parts. A large part that several tasks contain is stored once.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

use bts_core::ids::VersionId;
use futures_util::{StreamExt, TryStreamExt, stream};
use sha2::{Digest, Sha256};
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};

use crate::calls;
use crate::error::Error;
use crate::large::reference::{bytes_of, is_reference};
use crate::large::{self, Attached};
use crate::mutex::lock;
use crate::tasks::record::batch;
use crate::tasks::store::{Queue, patiently};
use crate::tuple::Field;

/// Shorter parts stay in the task.
const SHARED_BYTES_MIN: usize = 16 * 1024;
/// The new parts and the files of unfinished tasks may use this part of the quota for files, so that room is left for results.
const QUOTA_DIVISOR: u64 = 4;
/// Number of parts of one task that the client writes at the same time.
const CONCURRENT: usize = 4;

#[derive(Debug)]
enum Part {
    Short(Field),
    /// The value until it is stored, and then its reference. The file stays until the part is dropped, or its owner ends.
    Large(Mutex<Field>, Box<OnceCell<(Field, Attached)>>),
}

/// The large parts of an owner's tasks.
#[derive(Debug, Default)]
pub(crate) struct Parts {
    by_hash: Mutex<HashMap<[u8; 32], Weak<Part>>>,
    /// Keeps the parts for a program that pushes each task after the end of the previous one.
    latest: Mutex<Vec<Arc<Part>>>,
    /// The room for new parts, and its total, in KiB.
    room: OnceCell<(Arc<Semaphore>, u32)>,
}

/// The parts of one task.
#[derive(Debug, Default)]
pub(crate) struct Input {
    parts: Vec<Arc<Part>>,
    /// The bytes of the large parts that no earlier task had, and the room for them.
    new_bytes: u64,
    room: Option<OwnedSemaphorePermit>,
}

impl Parts {
    /// Replaces each large part by the known one with the same bytes.
    pub(crate) fn share(&self, mut parts: Vec<Vec<u8>>) -> Input {
        if parts.len() > batch::ITEMS_MAX {
            let rest = parts.split_off(batch::ITEMS_MAX - 1).concat();
            parts.push(rest);
        }
        let mut input = Input::default();
        let mut by_hash = lock(&self.by_hash);
        by_hash.retain(|_, part| part.strong_count() > 0);
        for bytes in parts {
            let length = bytes.len();
            let field = Field::Bytes(bytes);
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

    /// Waits until the owner's unfinished tasks may have further files with this many bytes.
    pub(crate) async fn room_for(
        &self,
        queue: &Queue,
        bytes: u64,
    ) -> Result<Option<OwnedSemaphorePermit>, Error> {
        if bytes == 0 {
            return Ok(None);
        }
        let kib = |bytes: u64| u32::try_from(bytes >> 10).unwrap_or(u32::MAX);
        let measuring = self.room.get_or_try_init(|| async {
            let quota = large::transfer::quota(queue.entries()).await?;
            let total = kib(quota / QUOTA_DIVISOR).clamp(1, 1 << 28);
            Ok::<_, Error>((Arc::new(Semaphore::new(total as usize)), total))
        });
        let (room, total) = measuring.await?;
        let room = Arc::clone(room)
            .acquire_many_owned(kib(bytes).min(*total))
            .await;
        calls::note_progress();
        Ok(room.ok())
    }

    /// Waits for room, stores the new parts, and returns the field for their task. `owner` is the entry of the owner.
    pub(crate) async fn store(
        &self,
        input: &mut Input,
        queue: &Queue,
        owner: &VersionId,
    ) -> Result<Field, Error> {
        input.room = self.room_for(queue, input.new_bytes).await?;
        let parts = &input.parts;
        let storing = stream::iter(0..parts.len()).map(|index| parts[index].store(queue, owner));
        let fields: Vec<_> = storing.buffered(CONCURRENT).try_collect().await?;
        Ok(batch::pack(fields.into_iter().map(Ok)))
    }
}

impl Part {
    async fn store(&self, queue: &Queue, owner: &VersionId) -> Result<Field, Error> {
        let (value, stored) = match self {
            Self::Short(value) => return Ok(value.clone()),
            Self::Large(value, stored) => (value, stored),
        };
        let entries = queue.entries();
        let store = || async {
            let mut field = lock(value).clone();
            let upload = large::upload(
                entries,
                &mut field,
                entries.options.access.read.clone(),
                None,
            );
            let attached = upload.await?.attach(owner.at(u64::MAX)).await?;
            *lock(value) = false.into();
            Ok((field, attached))
        };
        let storing = stored.get_or_try_init(|| patiently(store));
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
