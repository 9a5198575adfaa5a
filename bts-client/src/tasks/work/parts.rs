//! The large parts of inputs that a worker has read. It reads a part that several tasks contain only once.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use bts_core::ids::VersionId;
use futures_util::{StreamExt, stream};
use tokio::sync::OnceCell;

use crate::error::Error;
use crate::large::reference::{bytes_of, is_reference, referenced_bytes};
use crate::mutex::lock;
use crate::tasks::record::batch;
use crate::tasks::store::{Queue, check_owner};
use crate::tuple::Field;

/// A worker keeps this many bytes of parts, or else those of its latest task. Each part counts with at least [`PART_BYTES_MIN`].
const CACHED_BYTES_MAX: u64 = 256 << 20;
const PART_BYTES_MIN: u64 = 16 * 1024;
/// Number of parts of one task that the worker reads at the same time.
const CONCURRENT: usize = 4;

/// The parts by their references. The latest one is last.
#[derive(Debug, Default)]
pub(super) struct PartCache(Mutex<VecDeque<(Field, Arc<OnceCell<Field>>)>>);

/// Why a part is missing.
enum Missing {
    Unreadable(String),
    Failed(Error),
}

impl PartCache {
    /// Returns the input that the list of parts of the task in this entry stands for. The inner error says why it cannot be read.
    pub(super) async fn join(
        &self,
        queue: &Queue,
        entry: &VersionId,
        packed: &Field,
    ) -> Result<Result<Field, String>, Error> {
        let items = batch::unpack(packed).and_then(|it| it.into_iter().map(Result::ok).collect());
        let Some::<Vec<Field>>(items) = items else {
            return Ok(Err("its list of parts is malformed".into()));
        };
        if let Err(why) = items.iter().try_for_each(|item| check_owner(entry, item)) {
            return Ok(Err(why));
        }
        let size = referenced_bytes(&items);
        let limit = queue.space.size_limit();
        if size > limit {
            return Ok(Err(format!(
                "it has {size} bytes, but the size limit of this reader is {limit}"
            )));
        }
        let cells = self.cells(&items, size.max(CACHED_BYTES_MAX));
        let read = |index: usize| {
            let item = &items[index];
            cells[index].get_or_try_init(move || async move {
                let part = queue.download(item).await.map_err(Missing::Failed)?;
                part.map_err(Missing::Unreadable)
            })
        };
        let mut parts = stream::iter(0..items.len()).map(read).buffered(CONCURRENT);
        let mut input = Vec::new();
        while let Some(part) = parts.next().await {
            match part {
                Ok(part) => input.extend(bytes_of(part)),
                Err(Missing::Unreadable(why)) => return Ok(Err(why)),
                Err(Missing::Failed(error)) => return Err(error),
            }
        }
        Ok(Ok(Field::Bytes(input)))
    }

    /// Returns a cell for each part, and drops the oldest cells beyond `bytes_max`.
    fn cells(&self, items: &[Field], bytes_max: u64) -> Vec<Arc<OnceCell<Field>>> {
        let mut cached = lock(&self.0);
        let cell = |item: &Field| {
            let position = cached.iter().position(|(reference, _)| reference == item);
            let known = position.and_then(|it| cached.remove(it));
            let cell = known.map(|it| it.1).unwrap_or_default();
            cached.extend(is_reference(item).then(|| (item.clone(), Arc::clone(&cell))));
            cell
        };
        let cells = items.iter().map(cell).collect();
        let mut bytes = 0u64;
        let fits = |(reference, _): &&(Field, _)| {
            let size = referenced_bytes(std::slice::from_ref(reference));
            bytes = bytes.saturating_add(size.max(PART_BYTES_MIN));
            bytes <= bytes_max
        };
        let excess = cached.len() - cached.iter().rev().take_while(fits).count();
        cached.drain(..excess);
        cells
    }
}
