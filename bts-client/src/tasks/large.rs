//! Tasks and results that do not fit into the tuple of the task. Their pieces stay until the task leaves the queue.

use super::find;
use super::queue::Queue;
use super::task_tuple::TaskTuple;
use crate::error::Error;
use crate::large::reference::is_reference;
use crate::large::{self, Attached, Upload};
use crate::template::Query;
use crate::tuple::{Field, to_tuple};

impl Queue {
    /// Writes a new task. Returns it as it is stored.
    pub(super) async fn write(&self, mut task: TaskTuple) -> Result<TaskTuple, Error> {
        let mut uploads = Vec::new();
        if !task.fits_with_notes() || is_reference(&task.input) {
            uploads.push(self.upload(&mut task.input).await?);
        }
        let new = self.space.entries.options.apply(to_tuple(&task.to_row())?);
        large::write(&self.space.entries, new, uploads).await?;
        Ok(task)
    }

    /// Moves the result of a task into pieces, unless it fits into the task's tuple.
    pub(super) async fn store_result(
        &self,
        task: &TaskTuple,
        result: &mut Field,
    ) -> Result<Option<Attached>, Error> {
        if !is_reference(result) && task.fits_with_result(result) {
            return Ok(None);
        }
        let upload = self.upload(result).await?;
        let template = find::with_id(&task.id, &self.name).template();
        match self.space.entries.find(template, false).await? {
            Some(entry) if entry.author() == Some(self.space.entries.shared.public_key()) => {
                upload.attach(entry.id.at(u64::MAX)).await.map(Some)
            }
            Some(_) => Err(Error::BadValue {
                name: format!("task {}", task.id),
                reason: "another client has written a task with this id".into(),
            }),
            // The worker learns that it has lost the claim when it delivers the result.
            None => Ok(None),
        }
    }

    async fn upload(&self, field: &mut Field) -> Result<Upload, Error> {
        let entries = &self.space.entries;
        large::upload(entries, field, entries.options.access.read.clone()).await
    }
}
