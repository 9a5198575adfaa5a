//! Counts entries by a listing of their ids (R-4.6a), which has the guarantee of a full listing.

use std::future::ready;

use bts_core::client::{Op, Outcome};
use bts_core::hash::Digest;
use bts_core::ids::VersionId;
use bts_core::template::Origin;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::{Entries, READS_AT_ONCE, is_in_part, parts_of, placeholder, unexpected};
use crate::error::Error;
use crate::template::Template;

impl Entries {
    /// Returns the number of matches, as the replicas count them.
    pub(crate) async fn total(&self, template: Template) -> Result<u64, Error> {
        let groups = self.count(template, Vec::new()).await?.groups;
        Ok(groups.iter().map(|(_, count)| count).sum())
    }

    /// Returns the number of entries that
    /// [`list_including_partial`](Self::list_including_partial) would return.
    pub(crate) async fn count_listed(&self, template: Template) -> Result<u64, Error> {
        // Only the content shows whether an entry is a placeholder.
        if template.matches(&placeholder()) {
            let all = self.list_including_partial(template);
            return all.try_fold(0, |count, _| ready(Ok(count + 1))).await;
        }
        let counts = parts_of(|after| self.count_part(&template, after));
        counts
            .try_fold(0, |sum, count| ready(Ok(sum + count)))
            .await
    }

    /// Counts the part of a listing at this cursor. Also returns the cursor of the next part.
    async fn count_part(
        &self,
        template: &Template,
        after: Option<Digest>,
    ) -> Result<(u64, Option<Digest>), Error> {
        let op = Op::ListIds {
            space: self.name.clone(),
            template: template.clone(),
            after,
        };
        let part = match self.run(op).await? {
            Outcome::Listed(part) => part,
            other => unexpected(&other),
        };
        let checks = stream::iter(part.changed)
            .map(|entry| self.has_version_in(entry, template, after, part.end));
        let add = |count, is_present| ready(Ok(count + u64::from(is_present)));
        let checks = checks.buffer_unordered(READS_AT_ONCE);
        Ok((checks.try_fold(part.ids.len() as u64, add).await?, part.end))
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
