//! Counts entries by a listing of their ids (R-4.6a), which has the guarantee of a full listing.

use std::future::ready;

use bts_core::client::{ListedPart, Op, Outcome};
use bts_core::hash::Digest;
use bts_core::ids::VersionId;
use bts_core::template::Origin;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::{Entries, READS_AT_ONCE, is_in_part, placeholder, unexpected};
use crate::error::Error;
use crate::runtime::calls;
use crate::template::Template;

impl Entries {
    /// Returns the number of entries that
    /// [`list_including_partial`](Self::list_including_partial) would return.
    pub(crate) async fn count_listed(&self, template: Template) -> Result<u64, Error> {
        // Only the content shows whether an entry is a placeholder.
        if template.matches(&placeholder()) {
            let all = self.list_including_partial(template);
            return all.try_fold(0, |count, _| ready(Ok(count + 1))).await;
        }
        let mut count = 0;
        let mut after = None;
        loop {
            let part = self.list_ids(&template, after).await?;
            let checks = stream::iter(part.changed)
                .map(|entry| self.has_version_in(entry, &template, after, part.end));
            let present: Vec<_> = checks.buffer_unordered(READS_AT_ONCE).try_collect().await?;
            count += part.ids.len() + present.into_iter().filter(|is_present| *is_present).count();
            if part.end.is_none() {
                return Ok(count as u64);
            }
            after = part.end;
            calls::note_progress();
        }
    }

    async fn list_ids(
        &self,
        template: &Template,
        after: Option<Digest>,
    ) -> Result<ListedPart, Error> {
        let op = Op::ListIds {
            space: self.name.clone(),
            template: template.clone(),
            after,
        };
        match self.run(op).await? {
            Outcome::Listed(part) => Ok(part),
            other => unexpected(&other),
        }
    }

    /// Lists one entry with its content. Returns whether it belongs to this part of a listing.
    async fn has_version_in(
        &self,
        entry: VersionId,
        template: &Template,
        after: Option<Digest>,
        end: Option<Digest>,
    ) -> Result<bool, Error> {
        let only_entry = template.clone().with_origin(Origin::Entry(Box::new(entry)));
        let versions = self.list_including_partial(only_entry);
        let is_counted = |version| ready(is_in_part(&version, template, after, end));
        Box::pin(versions.try_any(is_counted)).await
    }
}
