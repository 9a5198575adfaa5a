//! Counts what a client can list in a space, for programs that display it. The replicas count, so
//! the duration does not depend on the number of tuples.

use bts_core::limits::FIELDS_MAX;
use bts_core::state::Scope;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::internal::KINDS;
use crate::error::Error;
use crate::keys::list;
use crate::runtime::calls;
use crate::space::Space;
use crate::template::Pattern;

const COUNTS_AT_ONCE: usize = 24;

/// The result of [`Space::contents`].
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, serde::Serialize)]
pub struct Contents {
    /// Includes claimed tuples and dead letters, but not the tuples of task queues.
    pub tuples: u64,
    /// The keys that have a value.
    pub keys: u64,
}

impl Space {
    /// Counts the tuples and the keys.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    #[doc(hidden)]
    pub async fn contents(&self) -> Result<Contents, Error> {
        let counts = stream::iter(0..=FIELDS_MAX).map(|fields| self.count_with_length(fields));
        let add = async |sum, count| Ok(sum + count);
        let tuples = counts.buffer_unordered(COUNTS_AT_ONCE).try_fold(0, add);
        let counting = async { tokio::try_join!(tuples, list::count(&self.entries)) };
        let (tuples, keys) = calls::run(Box::pin(counting)).await?;
        Ok(Contents { tuples, keys })
    }

    async fn count_with_length(&self, fields: usize) -> Result<u64, Error> {
        let mut count = 0;
        for template in self.templates_without_tasks(fields).await?.0 {
            let mut template = template.with_scope(Scope::Pending);
            count += self.entries.total(template.clone()).await?;
            let may_be_internal = template.patterns.first() == Some(&Pattern::Any);
            for (kind, length) in KINDS {
                if may_be_internal && length == fields && count > 0 {
                    template.patterns[0] = Pattern::Exact(kind.into());
                    count = count.saturating_sub(self.entries.total(template.clone()).await?);
                }
            }
        }
        Ok(count)
    }
}
